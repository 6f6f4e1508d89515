//! The form in which settings are hashed for saved fingerprints.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::Value;

/// Returns the settings of `table` that differ from their defaults, by their TOML keys. Adding a
/// setting or renaming a Rust type therefore leaves saved fingerprints valid.
pub fn non_default<T: Serialize + Default>(table: &T) -> BTreeMap<String, Value> {
    let by_key = |table: &T| -> BTreeMap<String, Value> {
        let fields = serde_json::to_value(table).and_then(serde_json::from_value);
        fields.expect("a table of settings is a struct of plain values")
    };
    let defaults = by_key(&T::default());
    let mut settings = by_key(table);
    settings.retain(|key, value| defaults.get(key) != Some(value));
    settings
}
