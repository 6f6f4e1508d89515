//! `freenonmemberquota`, which removes events from the non-members who have stored the most. It
//! needs no IP address, so it also works after a restart and behind Tor.

use std::sync::Arc;

use anyhow::Context;
use bytesize::ByteSize;
use serde_json::{Value, json};

use super::{Admin, Reply};
use crate::ingest::NonMemberQuota;
use crate::limits::PURGE_BATCH_EVENTS;
use crate::upkeep::non_member_events::{NonMemberEvent, select_to_free_quota};

impl Admin {
    pub(super) fn preview_freeing_quota(&self) -> anyhow::Result<Value> {
        let (_, events) = self.select_non_member_events()?;
        Ok(json!({ "events": events.len(), "connections": 0 }))
    }

    /// Blocks until the removals are committed.
    pub(super) fn free_non_member_quota(&self) -> anyhow::Result<Reply> {
        let (quota, events) = self.select_non_member_events()?;
        let metrics = &self.app.metrics;
        let removed = metrics.counter(&metrics.retention_removed, &[("rule", "strangers")]);
        for batch in events.chunks(PURGE_BATCH_EVENTS) {
            self.delete(batch.iter().map(|event| event.seq).collect(), &[], None)?;
            for event in batch {
                quota.release(&event.charge.entry.id);
            }
            removed.increment(batch.len() as u64);
        }
        Ok(Reply::done(format!(
            "{} events removed; non-members now use {} of their quota of {}",
            events.len(),
            ByteSize(quota.used_bytes()),
            ByteSize(quota.bytes_max)
        )))
    }

    fn select_non_member_events(&self) -> anyhow::Result<(&NonMemberQuota, Vec<NonMemberEvent>)> {
        let quota = self.app.non_member_quota.as_deref().filter(|quota| quota.bytes_max > 0);
        let quota = quota.context(
            "this relay has no non-member quota to free; it needs policy.authors_only, and a \
             policy.stranger_events_bytes_max other than 0",
        )?;
        let policy = Arc::clone(&self.app.policy.current());
        Ok((quota, select_to_free_quota(&self.store, &policy, quota)?))
    }
}
