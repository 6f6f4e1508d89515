//! Spans of `created_at`, and sets of them.

use std::fmt;

use serde::{Deserialize, Serialize};
use zeolite_proto::limits::CREATED_AT_MAX;
use zeolite_proto::{Filter, Timestamp};

/// Nostr's launch, around November 2020. Splitting assumes that nearly all events are newer.
const NOSTR_EPOCH: u64 = 1_604_000_000;

/// The seconds from `since` to `until`, both inclusive. It is never empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Span {
    pub since: u64,
    pub until: u64,
}

impl Span {
    pub(crate) const ALL: Self = Self { since: 0, until: CREATED_AT_MAX };

    pub(in crate::machine) fn new(since: u64, until: u64) -> Option<Self> {
        (since <= until).then_some(Self { since, until })
    }

    pub(in crate::machine) fn second(time: u64) -> Self {
        Self { since: time, until: time }
    }

    /// A filter's time range, or `None` if it is empty.
    pub(in crate::machine) fn of(filter: &Filter) -> Option<Self> {
        let since = filter.since.map_or(0, |since| since.0);
        let until = filter.until.map_or(CREATED_AT_MAX, |until| until.0.min(CREATED_AT_MAX));
        Self::new(since, until)
    }

    pub(in crate::machine) fn contains(self, time: u64) -> bool {
        (self.since..=self.until).contains(&time)
    }

    pub(in crate::machine) fn intersect(self, other: Self) -> Option<Self> {
        Self::new(self.since.max(other.since), self.until.min(other.until))
    }

    /// The smallest span that contains both.
    pub(crate) fn hull(self, other: Self) -> Self {
        Self { since: self.since.min(other.since), until: self.until.max(other.until) }
    }

    /// Applies this span to a filter. Open ends are omitted, which relays handle most reliably.
    pub(in crate::machine) fn bound(self, filter: &Filter) -> Filter {
        let since = (self.since > 0).then_some(Timestamp(self.since));
        let until = (self.until < CREATED_AT_MAX).then_some(Timestamp(self.until));
        Filter { since, until, ..filter.clone() }
    }

    /// Splits into the parts before `at` and from `at` on. `at` must be greater than `since`.
    pub(in crate::machine) fn cut(self, at: u64) -> (Self, Self) {
        debug_assert!(self.since < at && at <= self.until, "{at} cuts {self:?}");
        (Self { until: at - 1, ..self }, Self { since: at, ..self })
    }

    /// Splits into (older, newer) halves of similar event count, assuming that most events lie
    /// between Nostr's launch and the current time `wall`. Returns `None` for a single second.
    pub(in crate::machine) fn split(self, wall: Timestamp) -> Option<(Self, Self)> {
        if self.since >= self.until {
            return None;
        }
        let busy_since = self.since.max(NOSTR_EPOCH);
        let busy_until = self.until.min(wall.0);
        let at = if busy_since < busy_until {
            middle(busy_since, busy_until)
        } else if self.since <= wall.0 && wall.0 < self.until {
            wall.0 + 1
        } else if self.since < NOSTR_EPOCH && NOSTR_EPOCH <= self.until {
            NOSTR_EPOCH
        } else {
            middle(self.since, self.until)
        };
        Some(self.cut(at))
    }
}

/// The first second of the upper half.
fn middle(since: u64, until: u64) -> u64 {
    since + (until - since).div_ceil(2)
}

/// Formats as "events created ...", with dates that `--since` and `--until` accept.
impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [since, until] = [self.since, self.until].map(date);
        match (self.since, self.until) {
            (0, CREATED_AT_MAX) => f.write_str("events of any time"),
            (0, _) => write!(f, "events created until {until}"),
            (_, CREATED_AT_MAX) => write!(f, "events created since {since}"),
            _ if since == until => write!(f, "events created at {since}"),
            _ => write!(f, "events created from {since} to {until}"),
        }
    }
}

/// Formats a timestamp as a date, or as a plain number if it is out of range.
fn date(second: u64) -> String {
    let date = second.try_into().ok().and_then(|second| jiff::Timestamp::from_second(second).ok());
    date.map_or_else(|| second.to_string(), |date| date.to_string())
}

/// An interval set of timestamps. Its spans are sorted, disjoint and non-adjacent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<Span>")]
pub(in crate::machine) struct Spans(Vec<Span>);

impl From<Vec<Span>> for Spans {
    fn from(spans: Vec<Span>) -> Self {
        let mut set = Self::default();
        set.extend(spans.into_iter().filter_map(|span| span.intersect(Span::ALL)));
        set
    }
}

impl Spans {
    pub(in crate::machine) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over the spans, oldest first.
    pub(in crate::machine) fn iter(&self) -> impl DoubleEndedIterator<Item = Span> {
        self.0.iter().copied()
    }

    pub(in crate::machine) fn insert(&mut self, span: Span) {
        let first = self.0.partition_point(|known| known.until + 1 < span.since);
        let end = self.0.partition_point(|known| known.since <= span.until + 1);
        let merged = self.0[first..end].iter().copied().fold(span, Span::hull);
        self.0.splice(first..end, [merged]);
    }

    pub(in crate::machine) fn extend(&mut self, spans: impl IntoIterator<Item = Span>) {
        spans.into_iter().for_each(|span| self.insert(span));
    }

    pub(in crate::machine) fn covers(&self, span: Span) -> bool {
        self.iter().any(|known| known.hull(span) == known)
    }

    pub(in crate::machine) fn remove(&mut self, span: Span) {
        let first = self.0.partition_point(|known| known.until < span.since);
        let end = self.0.partition_point(|known| known.since <= span.until);
        let Some(hit) = self.0[first..end].iter().copied().reduce(Span::hull) else { return };
        let older = span.since.checked_sub(1).and_then(|until| Span::new(hit.since, until));
        let newer = Span::new(span.until + 1, hit.until);
        self.0.splice(first..end, older.into_iter().chain(newer));
    }

    /// Joins the closest spans until there are at most `spans_max`.
    pub(in crate::machine) fn coarsen(&mut self, spans_max: usize) {
        while self.0.len() > spans_max
            && let Some(closest) = self.0.array_windows().min_by_key(|[a, b]| b.since - a.until)
        {
            self.insert(closest[0].hull(closest[1]));
        }
    }

    /// Intersects this set with `other`.
    pub(in crate::machine) fn intersect_with(&mut self, other: &Self) {
        other.gaps(Span::ALL).iter().for_each(|gap| self.remove(gap));
    }

    /// The parts of `span` that are in this set.
    pub(in crate::machine) fn within(&self, span: Span) -> Self {
        Self(self.iter().filter_map(|known| known.intersect(span)).collect())
    }

    /// The parts of `span` that are not in this set.
    pub(in crate::machine) fn gaps(&self, span: Span) -> Self {
        let mut gaps = Self(vec![span]);
        for known in self.iter() {
            gaps.remove(known);
        }
        gaps
    }
}

#[cfg(test)]
mod tests {
    use rand::RngExt;
    use zeolite_testkit::for_seeds;

    use super::*;

    const WALL: Timestamp = Timestamp(1_800_000_000);

    #[test]
    fn repeated_splits_leave_no_gaps_and_reach_a_single_second() {
        let edges = [0, 1, NOSTR_EPOCH - 1, NOSTR_EPOCH, WALL.0, WALL.0 + 1, CREATED_AT_MAX];
        for crowded in edges.into_iter().chain([1_777_777_777]) {
            let mut span = Span::ALL;
            let mut splits = 0;
            while let Some((older, newer)) = span.split(WALL) {
                assert_eq!(older.since, span.since);
                assert_eq!(older.until + 1, newer.since);
                assert_eq!(newer.until, span.until);
                span = if newer.contains(crowded) { newer } else { older };
                splits += 1;
            }
            assert!(splits < 80, "{splits} splits to {crowded}");
            assert_eq!(span, Span::second(crowded));
        }
    }

    #[test]
    fn open_ends_are_omitted_from_the_filter() {
        for (filter, expected) in [
            (r#"{"kinds":[1]}"#, Some(r#"{"kinds":[1]}"#)),
            (r#"{"since":5,"until":9}"#, Some(r#"{"since":5,"until":9}"#)),
            (r#"{"until":18446744073709551615}"#, Some("{}")),
            (r#"{"since":9,"until":5}"#, None),
        ] {
            let read = |json| Filter::from_json(json).expect("a filter");
            let bound = Span::of(&read(filter)).map(|span| span.bound(&read(filter)));
            assert_eq!(bound, expected.map(read), "{filter}");
        }
    }

    #[test]
    fn random_inserts_and_removals_match_a_bitmap_model() {
        for_seeds(50, |rng| {
            let mut spans = Spans::default();
            let mut seconds = [false; 40];
            for _ in 0..30 {
                let since = rng.random_range(0..40);
                let span = Span { since, until: rng.random_range(since..40.min(since + 8)) };
                let is_added = rng.random();
                if is_added {
                    spans.insert(span);
                } else {
                    spans.remove(span);
                }
                seconds[span.since as usize..=span.until as usize].fill(is_added);
                let gaps = spans.gaps(Span { since: 0, until: 39 });
                for (second, is_in) in (0..).zip(seconds) {
                    assert_eq!(spans.iter().any(|span| span.contains(second)), is_in);
                    assert_eq!(gaps.iter().any(|span| span.contains(second)), !is_in);
                }
                assert!(spans.0.windows(2).all(|pair| pair[0].until + 1 < pair[1].since));
            }
        });
    }
}
