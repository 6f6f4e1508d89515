//! `listrecentevents` and `deleteeventsfrom`, which look up events by their sender's IP address.
//! They only cover the recent events that the connection registry tracks.

mod selection;

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use zeolite_policy::Network;
use zeolite_settings::read;
use zeolite_store::note_removal;

pub(super) use self::selection::{read_time, top_by_count};
use super::usage::client_ip_range;
use super::{Admin, Caller, Reply};
use crate::conn::log::shorten;
use crate::limits::{PURGE_BATCH_EVENTS, RECENT_EVENTS_MAX, USAGE_ENTRIES_MAX};

impl Admin {
    /// Lists recently received events with their sender's IP, optionally filtered by range or id.
    pub(super) fn list_recent_events(
        &self,
        caller: Caller,
        params: &[Value],
    ) -> anyhow::Result<Reply> {
        ensure!(
            matches!(caller, Caller::ControlSocket),
            "listrecentevents reveals client IP addresses, so only the operator may call it; run \
             `zeolite-relay admin` on the relay's machine, without --url"
        );
        let recent = &self.app.registry.tracking.recent;
        let found = if params.is_empty() {
            recent.events(|_| true)
        } else if let Ok(id) = read::event_id(first_string_param(params)) {
            recent.events(|event| event.id == id)
        } else {
            let range = Network::read(first_string_param(params)).ok().context(
                "listrecentevents: parameter 1 must be an event's id, an IP address or a range",
            )?;
            recent.events(|event| range.contains(event.address))
        };
        let mut list = Vec::new();
        for sent in found {
            let snapshot = self.store.snapshot()?;
            let Some((_, event)) = snapshot.by_id(&sent.id)? else { continue };
            list.push(json!({
                "content": shorten(&String::from_utf8_lossy(&event.content())),
                "id": sent.id,
                "ip": client_ip_range(sent.address),
                "kind": event.kind().0,
                "pubkey": event.pubkey(),
            }));
            if list.len() == USAGE_ENTRIES_MAX {
                break;
            }
        }
        let message = list.is_empty().then(|| format!("none found; {}", tracking_limits_hint()));
        Ok(Reply { result: list.into(), message })
    }

    /// Handles `deleteeventsfrom`. Blocks until the removals are committed.
    pub(super) fn delete_events_from(&self, params: &[Value]) -> anyhow::Result<Reply> {
        let selection = self.select_events_from(params)?;
        let events = &selection.events;
        for slice in events.chunks(PURGE_BATCH_EVENTS) {
            let (seqs, times): (Vec<_>, Vec<_>) = slice.iter().copied().unzip();
            let notify_mirrors = || {
                note_removal(&self.dir, &times).context("cannot record the removal for the mirrors")
            };
            notify_mirrors()?;
            self.delete(seqs, &[], None)?;
            // Notify again, because a mirror may have rescanned these timestamps during the
            // removal.
            notify_mirrors()?;
        }
        let spared = match selection.exempt_event_count() {
            0 => String::new(),
            count => format!(" and {count} spared (a dry run says why)"),
        };
        let noun = if events.len() == 1 { "event" } else { "events" };
        Ok(Reply::done(format!(
            "{} {noun} removed{spared}; {}",
            events.len(),
            tracking_limits_hint()
        )))
    }
}

fn first_string_param(params: &[Value]) -> &str {
    params.first().and_then(Value::as_str).unwrap_or_default()
}

fn tracking_limits_hint() -> String {
    format!(
        "the relay remembers the sender's IP address for the last {RECENT_EVENTS_MAX} client \
         events, for a day or until it restarts or upgrades"
    )
}
