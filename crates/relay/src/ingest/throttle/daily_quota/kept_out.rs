//! The periods from which the budget has rejected an upstream's events.
//!
//! An upstream may keep a flood for good. A mirror remembers what was rejected, but offers it again
//! with `--full`, with new settings, or after losing its sync state. Without this record, the flood
//! would then take whatever the bucket has regained, and all of a backfill or an initial sync.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use zeolite_proto::Timestamp;
use zeolite_proto::limits::BACKDATED_S_MAX;

use super::budget::DAY_S;

/// Beyond this many spans for one upstream, the two closest are merged.
const SPANS_MAX: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Period {
    Open,
    /// Events were rejected, but the mirror may still be on its first pass, or the limit was raised.
    Rationed,
    /// The mirror has had its chance, so what it offers now is the rest of the flood.
    Closed,
}

/// An inclusive `created_at` range.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Span {
    since: u64,
    until: u64,
    /// The time of the first rejection under the current size limit.
    rejected_at: Option<u64>,
}

/// Sorted, disjoint spans, by the hash of the upstream's URL.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct KeptOut(BTreeMap<u64, Vec<Span>>);

impl KeptOut {
    pub(super) fn has_upstream(&self, upstream: u64) -> bool {
        self.0.contains_key(&upstream)
    }

    pub(super) fn period(&self, upstream: u64, date: Timestamp, now: Timestamp) -> Period {
        let mut spans = self.0.get(&upstream).into_iter().flatten();
        let Some(span) = spans.find(|span| (span.since..=span.until).contains(&date.0)) else {
            return Period::Open;
        };
        let yesterday = now.0.saturating_sub(DAY_S);
        // A new gift wrap may be backdated into the span.
        let is_old = date.0 < yesterday.saturating_sub(BACKDATED_S_MAX);
        if is_old && span.rejected_at.is_some_and(|at| at < yesterday) {
            Period::Closed
        } else {
            Period::Rationed
        }
    }

    pub(super) fn add(&mut self, upstream: u64, Timestamp(date): Timestamp, now: Timestamp) {
        let spans = self.0.entry(upstream).or_default();
        let at = spans.partition_point(|span| span.until < date);
        if let Some(span) = spans.get_mut(at).filter(|span| span.since <= date) {
            span.rejected_at.get_or_insert(now.0);
            return;
        }
        spans.insert(at, Span { since: date, until: date, rejected_at: Some(now.0) });
        let gap_before = |at: &usize| spans[*at].since.saturating_sub(spans[at - 1].until);
        if spans.len() > SPANS_MAX
            && let Some(at) = (1..spans.len()).min_by_key(gap_before)
        {
            let later = spans.remove(at);
            let earlier = &mut spans[at - 1];
            earlier.until = later.until;
            earlier.rejected_at = earlier.rejected_at.max(later.rejected_at);
        }
    }

    /// Gives the events another chance under a higher limit.
    pub(super) fn reopen(&mut self) {
        for span in self.0.values_mut().flatten() {
            span.rejected_at = None;
        }
    }

    /// Forgets the spans that the eviction watermark has passed: they are older than the history.
    pub(super) fn forget_through(&mut self, watermark: Timestamp) {
        self.0.retain(|_, spans| {
            spans.retain(|span| span.until > watermark.0);
            !spans.is_empty()
        });
    }
}

#[cfg(test)]
mod tests {
    use rand::RngExt;
    use zeolite_testkit::for_seeds;

    use super::*;

    #[test]
    fn every_rejected_date_stays_covered_in_bounded_space() {
        for_seeds(10, |rng| {
            let now = Timestamp(100 * DAY_S);
            let dates: Vec<_> = (0..500).map(|_| Timestamp(rng.random_range(1..now.0))).collect();
            let mut kept_out = KeptOut::default();
            for date in &dates {
                kept_out.add(1, *date, now);
            }
            assert!(kept_out.0[&1].len() <= SPANS_MAX);
            for date in dates {
                assert_eq!(kept_out.period(1, date, now), Period::Rationed);
                assert_eq!(kept_out.period(1, date, Timestamp(2 * now.0)), Period::Closed);
                assert_eq!(kept_out.period(2, date, now), Period::Open);
            }
            kept_out.forget_through(now);
            assert!(kept_out.0.is_empty());
        });
    }
}
