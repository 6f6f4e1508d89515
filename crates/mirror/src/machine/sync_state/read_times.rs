//! When each synced span was last read, so that it expires if no rescan reaches it in time.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use zeolite_proto::Timestamp;

use crate::machine::limits::DAY_S;
use crate::machine::plan::span::{Span, Spans};

/// Disjoint sets of spans, by the Unix time of the read. Expired ones share the time 0.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ReadTimes(BTreeMap<u64, Spans>);

impl ReadTimes {
    /// Records a read. Reads within half a day share the time of the first, to keep the map small.
    pub(super) fn record(&mut self, span: Span, wall: Timestamp) {
        let latest = self.0.range(wall.0.saturating_sub(DAY_S / 2)..=wall.0).next_back();
        let time = latest.map_or(wall.0, |(time, _)| *time);
        self.0.retain(|_, spans| {
            spans.remove(span);
            !spans.is_empty()
        });
        self.0.entry(time).or_default().insert(span);
    }

    /// Gives this time to the parts of `span` that have none.
    pub(super) fn fill(&mut self, span: Span, time: u64) {
        let mut unknown = Spans::from(vec![span]);
        self.0.values().flat_map(Spans::iter).for_each(|known| unknown.remove(known));
        if !unknown.is_empty() {
            self.0.entry(time).or_default().extend(unknown.iter());
        }
    }

    /// Takes the missing times within `span` from other chunks. The earliest read counts.
    pub(super) fn inherit<'a>(&mut self, others: impl IntoIterator<Item = &'a Self>, span: Span) {
        let mut reads: Vec<_> = others.into_iter().flat_map(|other| &other.0).collect();
        reads.sort_by_key(|(time, _)| **time);
        for (time, spans) in reads {
            spans.within(span).iter().for_each(|part| self.fill(part, *time));
        }
    }

    /// The parts of `span` that were read `ttl_s` ago or earlier, or by a clock that ran far ahead.
    pub(super) fn expired(&mut self, span: Span, ttl_s: u64, wall: Timestamp) -> Spans {
        let is_expired = |time: &u64| time + ttl_s <= wall.0 || *time > wall.0 + DAY_S;
        let mut expired = Spans::default();
        for (_, spans) in self.0.extract_if(.., |time, _| is_expired(time)) {
            expired.extend(spans.iter());
        }
        let within = expired.within(span);
        if !expired.is_empty() {
            self.0.insert(0, expired);
        }
        within
    }
}
