//! Builds the restored store's events: one store is the base, and the other is merged into it.

use std::io;
use std::path::Path;

use zeolite_policy::Moderation;
use zeolite_proto::{EventRef, Timestamp};
use zeolite_relay::cli::clock::now;
use zeolite_relay::cli::restore::archived_at;
use zeolite_store::{
    ArchivePart, DATA_FILE, MergeReport, Removal, RepairSource, Store, Writer, create_private_file,
};

use super::source::Backup;
use crate::commands::repair::explain_error;
use crate::commands::store::EventCursor;
use crate::commands::terminal;

pub(super) fn copy_data_file(backup: &Backup, staging: &Path) -> io::Result<()> {
    let bytes = backup.data_file.metadata()?.len();
    let template = "copying the backup {wide_bar} {bytes}/{total_bytes} (left: {eta})";
    let bar = terminal::progress_bar(Some(bytes), template);
    let mut file = create_private_file(&staging.join(DATA_FILE))?;
    let mut reader = io::BufReader::with_capacity(1 << 20, bar.wrap_read(&backup.data_file));
    io::copy(&mut reader, &mut file)?;
    file.sync_all()
}

/// Removes the events that a relay would remove for these bans, and returns their number.
pub(super) fn remove_banned(
    store: &Store,
    writer: &mut Writer,
    bans: &Moderation,
) -> anyhow::Result<u64> {
    let authors = bans.banned_pubkeys.keys().copied().map(ArchivePart::Author);
    let events = bans.banned_events.keys().copied().map(ArchivePart::Event);
    let mut archived: Vec<ArchivePart> = authors.chain(events).collect();
    if !bans.has_bans() {
        return Ok(0);
    }
    for address in bans.banned_event_addresses.keys() {
        archived.extend(archived_at(store, address)?);
    }
    let mut removed = 0;
    let mut cursor = EventCursor::log_order(store, &[])?;
    let mut has_more = true;
    while has_more {
        let mut seqs = Vec::new();
        has_more = cursor.slice(|seq, event| {
            seqs.extend(seq.filter(|_| is_banned(bans, event)));
            true
        })?;
        removed += seqs.len() as u64;
        writer.remove(Removal::Events(seqs))?;
    }
    writer.remove(Removal::Archived(archived))?;
    Ok(removed)
}

pub(super) fn merge(
    source: &RepairSource,
    store: &Store,
    writer: &mut Writer,
    bans: &Moderation,
) -> anyhow::Result<MergeReport> {
    let bar = terminal::event_bar("merging", source.events());
    let is_wanted = |event: EventRef<'_>| !is_banned(bans, event);
    source
        .merge_into(store, writer, &is_wanted, now(), &mut |done| bar.set_position(done))
        .map_err(explain_error)
}

/// Finishes all removals, and writes everything to disk.
pub(super) fn finish(mut writer: Writer) -> anyhow::Result<()> {
    // Nothing has expired at time 0, which leaves expiry to the relay.
    writer.expire(Timestamp(0))?;
    Ok(writer.flush()?)
}

fn is_banned(bans: &Moderation, event: EventRef<'_>) -> bool {
    bans.banned_pubkeys.contains_key(&event.pubkey())
        || bans.is_event_banned(event)
        || bans.is_repost_of_banned(event)
}
