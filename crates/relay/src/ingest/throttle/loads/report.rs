//! Which of a mirror's loads the operator hears about, and for how long.

use serde::{Deserialize, Serialize};

use super::account::Account;
use super::{History, LoadSource, SLACK_DIVISOR};
use crate::ingest::throttle::usual_traffic::DAY_S;

/// A load that evicts events is reported if it exceeds the usual traffic by 1/N of the size limit.
const LARGE_DIVISOR: u64 = 8;

/// Even a load that fits is reported if it has 1/N of the limit in new events, since they may be spam.
const SURGE_DIVISOR: u64 = 4;

/// How long a load is reported after it last grew, if it has left nothing out.
const REPORTED_S: u64 = 7 * DAY_S;

/// A mirror that has not run for this long is assumed to be gone, and is not reported.
const GONE_AFTER_S: u64 = 32 * DAY_S;

/// A load that has stopped, has made the store evict, or has used much of its free space.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Overflow {
    pub(crate) mirror: String,
    pub(crate) upstream: String,
    pub(crate) offered_bytes: u64,
    pub(crate) left_out_events: u64,
    /// The size that the store would have with nothing evicted or left out.
    pub(crate) needed_bytes: u64,
    pub(crate) bytes_max: u64,
    /// When the load last grew.
    at: u64,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Report {
    /// The mirror's name, and the upstream that has brought the most. `None` for an import.
    mirror: Option<(String, String)>,
    /// That upstream's lead over a collector's others, as in the Boyer-Moore majority vote.
    lead_bytes: u64,
    /// The overflow of an earlier load.
    ended: Option<Overflow>,
}

impl Report {
    pub(super) fn count(&mut self, source: &LoadSource, bytes: u64) {
        if self.mirror == source.mirror {
            self.lead_bytes += bytes;
        } else if bytes < self.lead_bytes {
            self.lead_bytes -= bytes;
        } else {
            self.mirror.clone_from(&source.mirror);
            self.lead_bytes = bytes - self.lead_bytes;
        }
    }

    /// The overflow of the account's current load, if it has one.
    pub(super) fn overflow_of(&self, account: &Account, bytes_max: u64) -> Option<Overflow> {
        let (load, (mirror, upstream)) = account.load.as_ref().zip(self.mirror.as_ref())?;
        let needed_bytes = load.held_bytes + load.offered_bytes;
        let is_requested = account.request.is_some();
        let had_space = load.held_bytes < bytes_max - bytes_max / SLACK_DIVISOR;
        let is_too_large = needed_bytes > bytes_max
            && (load.peak_bytes > bytes_max / LARGE_DIVISOR || (is_requested && had_space));
        let is_surge =
            !is_requested && load.new_bytes.min(load.peak_bytes) > bytes_max / SURGE_DIVISOR;
        (load.left_out_events > 0 || is_too_large || is_surge).then(|| Overflow {
            mirror: mirror.clone(),
            upstream: upstream.clone(),
            offered_bytes: load.offered_bytes,
            left_out_events: load.left_out_events,
            needed_bytes,
            bytes_max,
            at: load.peak_at,
        })
    }

    /// Call this whenever the mirror is caught up without a load.
    pub(super) fn on_load_ended(&mut self, overflow: Option<Overflow>, history: &History) {
        self.lead_bytes = 0;
        // What was left out would have been evicted by now.
        let start = history.totals.first().map_or(0, |(date, _)| *date);
        self.ended = graver(overflow, self.ended.take()).filter(|it| it.at + DAY_S >= start);
    }

    pub(super) fn clear(&mut self) {
        self.ended = None;
    }

    /// What to report now, given the overflow of the current load and when the mirror last ran.
    pub(super) fn current(
        &self,
        overflow: Option<Overflow>,
        used_at: u64,
        now: u64,
    ) -> Option<Overflow> {
        let overflow = graver(overflow, self.ended.clone())?;
        let is_current = overflow.left_out_events > 0 || now < overflow.at + REPORTED_S;
        (is_current && now < used_at + GONE_AFTER_S).then_some(overflow)
    }
}

/// The later overflow, unless only the earlier one has left events out.
fn graver(later: Option<Overflow>, earlier: Option<Overflow>) -> Option<Overflow> {
    earlier.into_iter().chain(later).max_by_key(|overflow| overflow.left_out_events > 0)
}
