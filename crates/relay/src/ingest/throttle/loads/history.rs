//! What a store holds, as far as loads are concerned.

use zeolite_proto::Timestamp;

use crate::ingest::throttle::usual_traffic::DAY_S;

/// A rate is not extrapolated from a shorter history.
const SPAN_S_MIN: u64 = 3_600;

/// What the store holds, estimated from a sample.
#[derive(Debug, Default)]
pub(crate) struct History {
    /// The size of the evictable events, up to the limit.
    pub(crate) bytes: u64,
    /// The size of the oldest quarter of them.
    pub(crate) quarter_bytes: u64,
    /// An eviction time within that quarter. `None` if there are no events.
    pub(crate) protected_since: Option<Timestamp>,
    /// Dates in ascending order, each with the size of the events up to it.
    pub(crate) totals: Vec<(u64, u64)>,
}

impl History {
    /// The steady traffic until `end`. It is the second lowest of four equal periods, so that neither
    /// a burst nor one quiet period counts.
    pub(super) fn bytes_per_day(&self, end: u64) -> u64 {
        let Some((start, _)) = self.totals.first() else { return 0 };
        let period_s = end.saturating_sub(*start).max(SPAN_S_MIN).div_ceil(4);
        let total_before = |periods: u64| {
            let time = end.saturating_sub(periods * period_s);
            let events = self.totals.partition_point(|(date, _)| *date <= time);
            self.totals[..events].last().map_or(0, |(_, total)| *total)
        };
        let mut volumes = [0, 1, 2, 3].map(|nth| total_before(nth) - total_before(nth + 1));
        volumes.sort_unstable();
        volumes[1].saturating_mul(DAY_S) / period_s
    }
}
