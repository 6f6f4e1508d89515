//! The people of a filter, apart from the rest of it. What was read for some people holds for any
//! other filter of the same shape that names only them.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest, Sha256};
use zeolite_proto::Filter;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Members {
    /// A hash of the filter without its people and its times.
    pub shape: u64,
    /// A hash of each person.
    pub people: Vec<u64>,
}

impl Members {
    /// The authors of a filter, or else those whom it mentions; `None` if it has neither.
    pub(super) fn of(filter: &Filter) -> Option<Self> {
        let timeless = Filter { since: None, until: None, limit: None, ..filter.clone() };
        let mut json = serde_json::to_value(timeless).ok()?;
        let list = ["authors", "#p", "#P"].into_iter().find(|list| json.get(list).is_some())?;
        let keys = json.get_mut(list)?.take();
        let people = keys.as_array()?.iter().filter_map(Value::as_str).map(short_hash).collect();
        Some(Self { shape: short_hash(json.to_string()), people })
    }
}

/// Names something in a record, also across restarts.
pub(crate) fn short_hash(bytes: impl AsRef<[u8]>) -> u64 {
    u64::from_be_bytes(*Sha256::digest(bytes).first_chunk().expect("a hash is longer"))
}
