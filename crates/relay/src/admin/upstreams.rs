//! `listupstreams`: the outcome of each URL that a mirror of this relay calls.

use serde_json::{Value, json};

use crate::mirrors::MirrorStatus;
use crate::mirrors::summary::MirrorSummary;

/// Each entry has the name of its mirror in the member `mirror`.
pub(super) fn list(mirrors: &[MirrorStatus]) -> Value {
    let mut entries = Vec::new();
    for MirrorSummary { name, upstreams, .. } in mirrors.iter().map(MirrorSummary::new) {
        for upstream in upstreams {
            let mut entry = json!(upstream);
            entry["mirror"] = name.as_str().into();
            entries.push(entry);
        }
    }
    entries.into()
}
