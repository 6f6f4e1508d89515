//! `freenonmemberquota [SINCE]`, which removes the non-members' events that have arrived since a given
//! time. It needs no IP address, so it also works after a restart and behind Tor.

mod burst;

use std::collections::HashMap;
use std::sync::Arc;

use anyhow::{Context, ensure};
use bytesize::ByteSize;
use serde_json::{Value, json};
use zeolite_proto::{PubKey, TagStr, Timestamp};

use self::burst::latest_burst;
use super::events_by_ip::{read_time, top_by_count};
use super::{Admin, Reply};
use crate::ingest::NonMemberQuota;
use crate::limits::PURGE_BATCH_EVENTS;
use crate::system::clock;
use crate::upkeep::non_member_events::{NonMemberEvent, removable_events};

const NO_BURST: &str = "no burst of events has filled the quota, so none are removed; raise \
    policy.stranger_events_bytes_max, or say when the spam began, as in `freenonmemberquota 2d`";

struct Selection<'a> {
    quota: &'a NonMemberQuota,
    /// Each event with its arrival time, in that order. `None` if there is no burst to remove.
    events: Option<Vec<(Timestamp, NonMemberEvent)>>,
}

impl Admin {
    pub(super) fn preview_freeing_quota(&self, params: &[Value]) -> anyhow::Result<Value> {
        let Some(events) = self.select_non_member_events(params)?.events else {
            return Ok(json!({ "events": 0, "connections": 0, "note": NO_BURST }));
        };
        let mut recipients: HashMap<PubKey, u64> = HashMap::new();
        for (_, found) in &events {
            let snapshot = self.store.snapshot()?;
            let tags = snapshot.get(found.seq)?.into_iter().flat_map(|event| event.letter_tags());
            let mut keys = tags.filter_map(|tag| match tag {
                (b'p', TagStr::Hex(key)) => Some(PubKey(*key)),
                _ => None,
            });
            if let Some(key) = keys.next() {
                *recipients.entry(key).or_default() += 1;
            }
        }
        Ok(json!({
            "events": events.len(),
            "connections": 0,
            "first_arrival": events.first().map(|(time, _)| time),
            "last_arrival": events.last().map(|(time, _)| time),
            "recipients": top_by_count("pubkey", &recipients),
        }))
    }

    /// Blocks until the removals are committed.
    pub(super) fn free_non_member_quota(&self, params: &[Value]) -> anyhow::Result<Reply> {
        let Selection { quota, events } = self.select_non_member_events(params)?;
        let Some(events) = events else { return Ok(Reply::done(NO_BURST.to_owned())) };
        let metrics = &self.app.metrics;
        let removed = metrics.counter(&metrics.retention_removed, &[("rule", "strangers")]);
        for batch in events.chunks(PURGE_BATCH_EVENTS) {
            self.delete(batch.iter().map(|(_, event)| event.seq).collect(), &[], None)?;
            for (_, event) in batch {
                quota.release(&event.charge.entry.id);
            }
            removed.increment(batch.len() as u64);
        }
        Ok(Reply::done(format!(
            "{} events removed; non-members now use {} of their quota of {}",
            events.len(),
            ByteSize(quota.used_bytes()),
            ByteSize(quota.bytes_max)
        ))
        .having_removed(events.len()))
    }

    fn select_non_member_events(&self, params: &[Value]) -> anyhow::Result<Selection<'_>> {
        let quota = self.app.non_member_quota.as_deref().filter(|quota| quota.bytes_max > 0);
        let quota = quota.context(
            "this relay has no non-member quota to free; it needs policy.authors_only, and a \
             policy.stranger_events_bytes_max other than 0",
        )?;
        let since = read_time("freenonmemberquota", params, 0)?;
        ensure!(
            since <= Some(clock::steady()),
            "freenonmemberquota: that time is in the future; say when the spam began"
        );
        let policy = Arc::clone(&self.app.policy.current());
        let mut events = with_arrival_times(removable_events(&self.store, &policy, quota)?);
        // Once the quota has space, a second call must not go on to an older burst.
        let burst = || {
            let arrivals = Vec::from_iter(events.iter().map(|(time, it)| (*time, it.charge.bytes)));
            latest_burst(&arrivals, quota.bytes_max).filter(|_| quota.is_rationed())
        };
        let Some(since) = since.or_else(burst) else {
            return Ok(Selection { quota, events: None });
        };
        events.retain(|(time, _)| *time >= since);
        Ok(Selection { quota, events: Some(events) })
    }
}

/// An event without a recorded time has arrived no earlier than any before it was created.
fn with_arrival_times(events: Vec<NonMemberEvent>) -> Vec<(Timestamp, NonMemberEvent)> {
    let first_recorded = events.iter().find_map(|event| event.charge.entry.arrived_at);
    let unrecorded_max = first_recorded.unwrap_or_else(clock::steady);
    let mut latest = Timestamp(0);
    let with_time = |event: NonMemberEvent| {
        let time = event.charge.entry.arrived_at.unwrap_or(event.created_at.min(unrecorded_max));
        latest = latest.max(time);
        (latest, event)
    };
    events.into_iter().map(with_time).collect()
}
