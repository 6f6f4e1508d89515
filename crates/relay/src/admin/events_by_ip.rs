//! `deleteeventsfrom`, which removes events by their sender's IP address. It only covers the recent
//! events that the connection registry tracks.

mod selection;

use anyhow::Context;
use serde_json::Value;
use zeolite_store::note_removal;

pub(super) use self::selection::{read_time, top_by_count};
use super::{Admin, Reply};
use crate::limits::{PURGE_BATCH_EVENTS, RECENT_EVENTS_MAX};

impl Admin {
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
        let message =
            format!("{} {noun} removed{spared}; {}", events.len(), tracking_limits_hint());
        Ok(Reply::done(message).having_removed(events.len()))
    }
}

pub(super) fn first_string_param(params: &[Value]) -> &str {
    params.first().and_then(Value::as_str).unwrap_or_default()
}

pub(super) fn tracking_limits_hint() -> String {
    format!(
        "the relay remembers the sender's IP address for the last {RECENT_EVENTS_MAX} client \
         events, for a day or until it restarts or upgrades"
    )
}
