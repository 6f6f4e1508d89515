//! When each stored event arrived, and whether the operator imported it.
//!
//! The log is in order of arrival, so a list of marks is enough: each covers the events since the
//! mark before it. Marks are merged as they age, as in an exponential histogram.

use serde::{Deserialize, Serialize};
use zeolite_proto::{Seq, Timestamp};

/// Merging marks may shift an arrival time by at most 1/N of its age.
const MERGE_ERROR_DIVISOR: u64 = 64;

/// Marks are merged above this count. A year of one mark per second merges into about 900.
const ARRIVAL_MARKS_MAX: usize = 4_096;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum ArrivalSource {
    /// From a client, a mirror or another node.
    Network,
    /// From `import`, or stored before the size limit was set.
    Operator,
}

/// A run of arrivals: its last `Seq`, the Unix time by which that had arrived, and its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ArrivalMark(u64, u64, ArrivalSource);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Arrivals(Vec<ArrivalMark>);

impl Arrivals {
    /// Records that the events after the last mark, up to `through`, have arrived by `now`.
    pub(super) fn record(&mut self, through: Seq, now: Timestamp, source: ArrivalSource) {
        let ArrivalMark(last, time, last_route) =
            self.0.last().copied().unwrap_or(ArrivalMark(0, 0, source));
        if through.0 <= last {
            return;
        }
        // The clock may have been set back.
        let now = now.0.max(time);
        if (time, last_route) == (now, source) {
            self.0.pop();
        }
        self.0.push(ArrivalMark(through.0, now, source));
        if self.0.len() > ARRIVAL_MARKS_MAX {
            self.merge(now);
        }
    }

    /// Returns an event's arrival time and source, or `None` if it is newer than the last mark.
    pub(super) fn of(&self, seq: Seq) -> Option<(Timestamp, ArrivalSource)> {
        self.0
            .get(self.position(seq))
            .map(|ArrivalMark(_, time, source)| (Timestamp(*time), *source))
    }

    /// The last event that was imported, or had arrived by `time`.
    pub(super) fn established_through(&self, time: Timestamp) -> Seq {
        let is_established = |ArrivalMark(_, at, source): &&ArrivalMark| {
            *at <= time.0 || *source == ArrivalSource::Operator
        };
        Seq(self.0.iter().rfind(is_established).map_or(0, |ArrivalMark(through, ..)| *through))
    }

    fn position(&self, seq: Seq) -> usize {
        self.0.partition_point(|ArrivalMark(through, ..)| *through < seq.0)
    }

    /// Discards marks beyond `last`, for example after restoring an older backup.
    pub(super) fn truncate(&mut self, last: Seq) {
        let rest = self.of(last);
        self.0.retain(|ArrivalMark(through, ..)| *through < last.0);
        if let Some((time, source)) = rest {
            self.record(last, time, source);
        }
    }

    fn merge(&mut self, now: u64) {
        let mut merged: Vec<ArrivalMark> = Vec::new();
        let mut first_time = 0;
        for mark @ ArrivalMark(_, time, source) in self.0.drain(..) {
            let is_close =
                time.saturating_sub(first_time) <= now.saturating_sub(time) / MERGE_ERROR_DIVISOR;
            match merged.last_mut() {
                Some(last) if is_close && last.2 == source => *last = mark,
                _ => {
                    first_time = time;
                    merged.push(mark);
                }
            }
        }
        // Alternating import and network marks never merge, so collapse the oldest into one.
        let surplus = merged.len().saturating_sub(ARRIVAL_MARKS_MAX / 2);
        if surplus > 0 {
            merged.drain(..surplus);
            merged[0].2 = ArrivalSource::Operator;
        }
        self.0 = merged;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merging_bounds_arrival_time_error_and_preserves_source() {
        let seconds = 100_000;
        let source =
            |seq: u64| if seq == 777 { ArrivalSource::Operator } else { ArrivalSource::Network };
        let mut arrivals = Arrivals::default();
        for second in 1..=seconds {
            arrivals.record(Seq(second), Timestamp(second), source(second));
            assert!(arrivals.0.len() <= ARRIVAL_MARKS_MAX);
        }
        for second in (1..=seconds).step_by(97) {
            let (time, found) = arrivals.of(Seq(second)).unwrap();
            assert!((second..=second + (seconds - second) / 16).contains(&time.0), "{second}");
            assert_eq!(found, source(second));
        }
        assert_eq!(arrivals.of(Seq(seconds + 1)), None);
    }

    #[test]
    fn truncate_discards_arrivals_beyond_last_seq() {
        let mut arrivals = Arrivals::default();
        arrivals.record(Seq(10), Timestamp(100), ArrivalSource::Operator);
        arrivals.record(Seq(20), Timestamp(200), ArrivalSource::Network);
        arrivals.truncate(Seq(15));
        assert_eq!(arrivals.of(Seq(15)), Some((Timestamp(200), ArrivalSource::Network)));
        assert_eq!(arrivals.of(Seq(16)), None);
    }
}
