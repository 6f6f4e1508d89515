//! `delete`: removes the events that match the given filters, without leaving tombstones.

use std::collections::BTreeMap;

use anyhow::Context;
use serde_json::json;
use zeolite_proto::{Address, EventRef, Filter};
use zeolite_settings::read;
use zeolite_store::{ArchivePart, Removal, note_removal};

use super::search::SearchMatcher;
use super::store::{EventCursor, open_to_read, open_to_write};
use super::{Exit, filters, terminal};
use crate::args::DeleteArgs;
use zeolite_relay::cli::audit::{AuditEntry, AuditLog, own_address};
use zeolite_relay::cli::control::RunningRelay;
use zeolite_relay::config::Config;

pub(crate) fn run(args: &DeleteArgs, config: &Config) -> anyhow::Result<Exit> {
    let filters = filters::parse(&args.filters)?;
    let mut matcher = SearchMatcher::new(&filters, config)?;
    if let Some(filter) = filters.iter().position(filters::selects_all)
        && !args.all
        && !args.dry_run
    {
        terminal::print_error(format_args!(
            "the filter {} matches every event; add --all if you really want to delete them all",
            args.filters[filter]
        ));
        return Ok(Exit::Usage);
    }
    let relay = if args.dry_run { None } else { RunningRelay::find(&config.db)? };
    let (store, mut writer) = if args.dry_run || relay.is_some() {
        (open_to_read(config)?, None)
    } else {
        let (store, writer) = open_to_write(config, "stop it first")?;
        (store, Some(writer))
    };
    if config.cluster.is_on() && !args.archived && !args.dry_run {
        terminal::say(match relay {
            Some(_) => "this applies to all nodes; a node that is down catches up when it returns",
            None => "this node is stopped, so the other nodes will sync the events back to it",
        });
    }
    let candidates = SearchMatcher::candidates(&filters);
    let mut cursor = match args.archived {
        true => EventCursor::archived(&store, &filters)?,
        false => EventCursor::newest_first(&store, &candidates),
    };
    let (mut kinds, mut has_more) = (CountsByKind::new(), true);
    let node = own_address(&config.cluster, config.listen).ok().filter(|_| config.cluster.is_on());
    let audit_log = AuditLog::new(&config.db, node.as_ref().map(|node| node.url()));
    let addresses = args.filters.iter().map(|text| read::event_address(text)?.ok());
    let addresses: Option<Vec<_>> = addresses.collect();
    // An address's filter also matches a second `d` tag, which belongs to another address.
    let is_at_other_address = |event: EventRef<'_>| {
        addresses.as_ref().zip(event.address()).is_some_and(|(named, own)| !named.contains(&own))
    };
    let mut audit = audit_entry(args, &filters, addresses.as_deref());
    let mut is_recorded = true;
    while has_more && !matcher.is_complete() {
        let (mut seqs, mut archived) = (Vec::new(), Vec::new());
        let mut times = Vec::new();
        has_more = cursor.slice(|seq, event| {
            if is_at_other_address(event) || !matcher.select(event) {
                return true;
            }
            match seq {
                Some(seq) => {
                    seqs.push(seq);
                    times.push(event.created_at());
                }
                None => archived.push(event.id()),
            }
            *kinds.entry(event.kind().0).or_default() += 1;
            true
        })?;
        if seqs.is_empty() && archived.is_empty() {
            continue;
        }
        // Delete each batch before scanning the next, to bound the transaction size.
        let notify_mirrors = || {
            note_removal(&config.db, &times).context("cannot record the removal for the mirrors")
        };
        audit.events = Some(kinds.values().sum());
        if let Some(relay) = &relay {
            notify_mirrors()?;
            is_recorded = relay.delete(&filters, &seqs, &archived, &audit)?;
            // Notify again, in case a mirror resynced these timestamps during the deletion.
            notify_mirrors()?;
        } else if let Some(writer) = &mut writer {
            notify_mirrors()?;
            let archived = archived.into_iter().map(ArchivePart::Event).collect();
            writer.remove(Removal::Events(seqs))?;
            writer.remove(Removal::Archived(archived))?;
            is_recorded = audit_log.record(vec![audit.clone()]).is_ok();
        }
    }
    if let Some(writer) = &mut writer {
        writer.flush()?;
    }
    report(&kinds, args.dry_run)?;
    if !is_recorded {
        terminal::warn("the deletion could not be written to the audit log, audit.jsonl");
    }
    Ok(Exit::Done)
}

/// An event address is recorded as such, so that searching the log for it finds the deletion.
fn audit_entry(args: &DeleteArgs, filters: &[Filter], addresses: Option<&[Address]>) -> AuditEntry {
    let target = match addresses {
        Some(addresses) => Vec::from_iter(addresses.iter().map(Address::to_string)).join(" "),
        None => json!(filters).to_string(),
    };
    let method = if args.archived { "delete --archived" } else { "delete" };
    let reason = args.reason.clone().unwrap_or_default();
    AuditEntry { reason, ..AuditEntry::new(None, method, &target) }
}

type CountsByKind = BTreeMap<u16, u64>;

fn report(kinds: &CountsByKind, dry_run: bool) -> anyhow::Result<()> {
    let total: u64 = kinds.values().sum();
    let done = if dry_run { "would be removed" } else { "removed" };
    let mut lines = vec![format!("{total:>12} events {done}")];
    lines.extend(kinds.iter().map(|(kind, count)| format!("{count:>12} of kind {kind}")));
    terminal::print(lines.join("\n"))
}
