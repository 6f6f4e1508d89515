//! Serde support for the report fields that cannot be derived. A relay sends a job's reports to the
//! command that started it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::collection::Collection;

/// A constant string. The alias stops serde's derive macro from borrowing it from the input.
pub(super) type Label = &'static str;

/// Labels are constants of the sender, so this leaks a few kB at most.
fn intern(text: String) -> Label {
    static LABELS: Mutex<BTreeSet<Label>> = Mutex::new(BTreeSet::new());
    let mut labels = LABELS.lock();
    labels.get(text.as_str()).copied().unwrap_or_else(|| {
        let label = &*text.leak();
        labels.insert(label);
        label
    })
}

pub(super) fn label<'de, D: Deserializer<'de>>(from: D) -> Result<Label, D::Error> {
    String::deserialize(from).map(intern)
}

pub(super) fn optional_label<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<Label>, D::Error> {
    Ok(Option::<String>::deserialize(from)?.map(intern))
}

pub(super) fn counts<'de, D: Deserializer<'de>>(from: D) -> Result<BTreeMap<Label, u64>, D::Error> {
    let counts = BTreeMap::<String, u64>::deserialize(from)?;
    Ok(counts.into_iter().map(|(label, count)| (intern(label), count)).collect())
}

pub(super) fn write_collection<S: Serializer>(
    collection: &Option<Arc<Collection>>,
    to: S,
) -> Result<S::Ok, S::Error> {
    collection.as_deref().serialize(to)
}

pub(super) fn read_collection<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<Arc<Collection>>, D::Error> {
    Ok(Option::<Collection>::deserialize(from)?.map(Arc::new))
}
