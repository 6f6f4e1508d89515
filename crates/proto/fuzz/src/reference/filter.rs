//! The reference parser for filters.

use serde_json::{Map, Value, json};

use super::{Object, decode, is_hex};

/// The filter in the normal form that `Filter` serialises to. These differences from the text are intended:
///
/// - Lists are sorted, with hex values first, and have no duplicates.
/// - Kinds above 65535 are dropped, and a negative `since` or `until` becomes 0.
/// - Values of `&t` are dropped from `#t`, unless that would leave it empty (NIP-91).
/// - An unknown field is an error, since ignoring it would widen the result.
pub fn filter(json: &str) -> Option<Value> {
    let Object(fields) = decode(json)?;
    let mut filter = Map::new();
    for (name, raw) in fields {
        let value = condition(&name, raw)?;
        if filter.insert(name, value).is_some() {
            return None;
        }
    }
    for (name, required) in filter.clone() {
        if let Some(letter) = name.strip_prefix('&')
            && let Some(Value::Array(alternatives)) = filter.get_mut(&format!("#{letter}"))
        {
            let required = required.as_array()?;
            if alternatives.iter().any(|value| !required.contains(value)) {
                alternatives.retain(|value| !required.contains(value));
            }
        }
    }
    Some(filter.into())
}

fn condition(name: &str, raw: &str) -> Option<Value> {
    match name.as_bytes() {
        b"ids" | b"authors" | [b'#' | b'&', b'e' | b'p'] => {
            let values = sorted_strings(raw)?;
            values.iter().all(|value| is_hex(value, 64)).then(|| json!(values))
        }
        [b'#' | b'&', b'a'..=b'z' | b'A'..=b'Z'] => Some(json!(sorted_strings(raw)?)),
        b"kinds" => {
            let mut kinds: Vec<u64> = decode(raw)?;
            kinds.retain(|kind| *kind <= 65_535);
            kinds.sort();
            kinds.dedup();
            Some(json!(kinds))
        }
        b"since" | b"until" if raw.starts_with('-') => decode::<i64>(raw).map(|_| json!(0)),
        b"since" | b"until" | b"limit" => Some(json!(decode::<u64>(raw)?)),
        b"search" => Some(json!(decode::<String>(raw)?)),
        _ => None,
    }
}

fn sorted_strings(raw: &str) -> Option<Vec<String>> {
    let mut values: Vec<String> = decode(raw)?;
    values.sort();
    values.sort_by_key(|value| !is_hex(value, 64));
    values.dedup();
    Some(values)
}
