//! A simulated app's request, together with its expected results.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use zeolite_proto::Filter;

use super::corpus_index::Index;
use crate::drivers::result_diff::Match;

#[derive(Deserialize, Serialize)]
pub(super) struct Request {
    pub(super) filters: Vec<PlannedFilter>,
    pub(super) mode: Mode,
    /// The request is sent only when fewer than this many requests are outstanding.
    pub(super) in_flight_max: usize,
}

#[derive(Deserialize, Serialize)]
pub(super) struct PlannedFilter {
    pub(super) json: String,
    /// The corpus events that the relay may return for this filter, newest first.
    pub(super) matching: Vec<Match>,
}

#[derive(PartialEq, Eq, Deserialize, Serialize)]
pub(super) enum Mode {
    /// A `REQ` that is closed after its `EOSE`.
    Fetch,
    /// A `REQ` with this subscription id, left open until it is replaced or the session ends.
    Subscribe(String),
    /// A NIP-77 `NEG-OPEN` with an empty local set.
    Reconcile,
}

impl Request {
    pub(super) fn new(index: &Index, filters: &[Value], mode: Mode, in_flight_max: usize) -> Self {
        let filters = filters.iter().map(|filter| PlannedFilter::new(index, filter)).collect();
        Self { filters, mode, in_flight_max }
    }

    /// The filters as comma-separated JSON, for embedding in a message.
    pub(super) fn filters_json(&self) -> String {
        let filters: Vec<&str> = self.filters.iter().map(|filter| filter.json.as_str()).collect();
        filters.join(",")
    }
}

impl PlannedFilter {
    pub(super) fn new(index: &Index, filter: &Value) -> Self {
        let json = filter.to_string();
        let parsed = Filter::from_json(&json).expect("the filters of apps are valid");
        Self { json, matching: index.select(&parsed) }
    }
}
