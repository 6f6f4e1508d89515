//! Saves the private kinds that a store was served with, as two JSON fields.
//!
//! Release 0.2.4 refuses to start if `served_kinds` has a kind that its own default list lacks. So
//! that a rollback starts, application data and drafts go into a field that it ignores.

use std::collections::BTreeSet;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use zeolite_proto::Kind;

type Kinds = BTreeSet<u16>;

#[derive(Serialize, Deserialize)]
struct Fields {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    served_kinds: Option<Kinds>,
    #[serde(default, skip_serializing_if = "Kinds::is_empty")]
    served_author_only_kinds: Kinds,
}

pub(super) fn serialize<S: Serializer>(kinds: &Option<Kinds>, out: S) -> Result<S::Ok, S::Error> {
    let (author_only, others): (Kinds, Kinds) =
        kinds.iter().flatten().partition(|kind| Kind(**kind).is_author_only());
    let served_kinds = kinds.is_some().then_some(others);
    Fields { served_kinds, served_author_only_kinds: author_only }.serialize(out)
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Kinds>, D::Error> {
    let Fields { served_kinds, served_author_only_kinds } = Fields::deserialize(from)?;
    Ok(served_kinds.map(|others| &others | &served_author_only_kinds))
}
