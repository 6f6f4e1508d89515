//! Saves the private kinds that a store was served with.

use std::collections::BTreeSet;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

type Kinds = BTreeSet<u16>;

#[derive(Serialize, Deserialize)]
struct Fields {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    served_kinds: Option<Kinds>,
    /// Release 0.3.0 listed application data and drafts separately.
    #[serde(default, skip_serializing)]
    served_author_only_kinds: Kinds,
}

pub(super) fn serialize<S: Serializer>(kinds: &Option<Kinds>, out: S) -> Result<S::Ok, S::Error> {
    Fields { served_kinds: kinds.clone(), served_author_only_kinds: Kinds::new() }.serialize(out)
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Kinds>, D::Error> {
    let Fields { served_kinds, served_author_only_kinds } = Fields::deserialize(from)?;
    Ok(served_kinds.map(|others| &others | &served_author_only_kinds))
}
