//! Remembers a flood by its dates once it has too many events to remember by id.
//!
//! An event that the size limit has left out is not offered again under that limit, or an upstream that
//! keeps a flood would displace more history every week. Its id is listed, so that other events of
//! the same date still arrive. When that list is full, the dates of its events are *closed* to
//! catch-ups, and the list starts afresh.

use serde::{Deserialize, Serialize};
use zeolite_proto::Timestamp;

use crate::machine::plan::span::{Span, Spans};

/// The maximum number of spans in each set. Beyond it, the two closest are joined.
const SPANS_MAX: usize = 64;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::machine) struct FloodDates {
    /// The dates of the events whose ids are listed.
    listed: Spans,
    pub closed: Spans,
}

impl FloodDates {
    /// Future dates are left out, because the events that really belong there are yet to come.
    pub(in crate::machine) fn add(&mut self, created_at: u64, wall: Timestamp) {
        if created_at <= wall.0 {
            self.listed.insert(Span::second(created_at));
            self.listed.coarsen(SPANS_MAX);
        }
    }

    pub(in crate::machine) fn close_listed(&mut self) {
        self.closed.extend(std::mem::take(&mut self.listed).iter());
        self.closed.coarsen(SPANS_MAX);
    }
}
