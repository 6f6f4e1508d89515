//! One request of an app, with the events that its answer may have.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use zeolite_proto::Filter;

use crate::drivers::expected::Match;
use crate::drivers::visits::index::Index;

#[derive(Deserialize, Serialize)]
pub(in crate::drivers) struct Request {
    pub(super) filters: Vec<PlannedFilter>,
    pub(super) mode: Mode,
    /// The request waits until fewer than so many are unanswered.
    pub(super) in_flight_max: usize,
}

#[derive(Deserialize, Serialize)]
pub(super) struct PlannedFilter {
    pub(super) json: String,
    /// Newest first.
    pub(super) matching: Vec<Match>,
}

#[derive(PartialEq, Eq, Deserialize, Serialize)]
pub(super) enum Mode {
    /// A `REQ` that is closed after its `EOSE`.
    Fetch,
    /// A `REQ` with this id. It stays until the visit ends or another with that id replaces it.
    Subscribe(String),
    /// A `NEG-OPEN` of a client that has no events (NIP-77).
    Reconcile,
}

impl Request {
    pub(super) fn new(index: &Index, filters: &[Value], mode: Mode, in_flight_max: usize) -> Self {
        let filters = filters.iter().map(|filter| PlannedFilter::new(index, filter)).collect();
        Self { filters, mode, in_flight_max }
    }

    /// The filters as a message has them.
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
