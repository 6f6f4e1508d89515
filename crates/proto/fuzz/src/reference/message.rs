//! The reference parsers for messages. Each returns the message as an array in a normal form, with
//! an event as the string of its JSON. Surplus elements are ignored on purpose: NIPs add them.

use serde_json::{Value, json};

use super::{Fields, decode, elements, filter, is_hex};

const SUB_ID_CHARS_MAX: usize = 64;
const FILTERS_MAX: usize = 1_000;

/// A client truncates a relay's texts to this length.
const TEXT_BYTES_MAX: usize = 4096;

/// A client ignores an optional array or object that is longer than this.
const COMPOSITE_BYTES_MAX: usize = 1024;

pub fn client_message(json: &str) -> Option<Value> {
    let elements = elements(json)?;
    let (verb, arguments) = elements.split_first()?;
    let verb = parse_string(verb)?;
    Some(match (verb.as_str(), arguments) {
        ("EVENT" | "AUTH", [event, ..]) => json!([verb, Fields::parse(event)?.to_json()]),
        ("REQ" | "COUNT", [sub, filters @ ..]) if (1..=FILTERS_MAX).contains(&filters.len()) => {
            let filters: Option<Vec<_>> = filters.iter().map(|raw| filter(raw)).collect();
            json!([verb, sub_id(sub)?, filters?])
        }
        ("CLOSE" | "NEG-CLOSE", [sub, ..]) => json!([verb, sub_id(sub)?]),
        ("NEG-OPEN", [sub, raw, hex, ..]) => {
            let raw = match self::elements(raw).as_deref() {
                Some([only]) => *only,
                _ => *raw,
            };
            json!([verb, sub_id(sub)?, filter(raw)?, parse_string(hex)?])
        }
        ("NEG-MSG", [sub, hex, ..]) => json!([verb, sub_id(sub)?, parse_string(hex)?]),
        _ => return None,
    })
}

/// Lenient on purpose, because relays differ: verbs and ids may be in either case, flags and numbers
/// may be strings, and a missing or mistyped text counts as empty.
pub fn relay_message(json: &str) -> Option<Value> {
    let elements = elements(json)?;
    let at = |index: usize| elements.get(index).copied().unwrap_or("null");
    let verb = parse_string(at(0))?.to_ascii_uppercase();
    Some(match verb.as_str() {
        "EVENT" => json!([verb, parse_string(at(1))?, Fields::parse(at(2))?.to_json()]),
        "OK" => {
            let accepted = parse_flag(at(2))?;
            let mut id = parse_string(at(1))?.to_ascii_lowercase();
            if id.is_empty() && !accepted {
                id = "0".repeat(64);
            }
            is_hex(&id, 64).then(|| json!([verb, id, accepted, reason(at(3), at(4))]))?
        }
        "EOSE" => json!([verb, parse_string(at(1))?, parse_eose_hint(at(2))]),
        "CLOSED" => json!([verb, parse_string(at(1))?, reason(at(2), at(3))]),
        "NOTICE" | "AUTH" => json!([verb, text(at(1))]),
        "COUNT" => json!([verb, parse_string(at(1))?, parse_number(&optional(at(2)))]),
        "NEG-MSG" => json!([verb, parse_string(at(1))?, parse_string(at(2))?]),
        "NEG-ERR" | "NEG-ERROR" => {
            json!(["NEG-ERR", parse_string(at(1))?, text(at(2)), parse_number(&optional(at(3)))])
        }
        _ => return None,
    })
}

fn parse_string(raw: &str) -> Option<String> {
    decode(raw)
}

fn sub_id(raw: &str) -> Option<String> {
    parse_string(raw).filter(|sub| (1..=SUB_ID_CHARS_MAX).contains(&sub.chars().count()))
}

fn text(raw: &str) -> String {
    let mut text = parse_string(raw).unwrap_or_default();
    text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
    text
}

/// A rate limit's reason is cut to 200 bytes and ends with the retry delay, if one follows it.
fn reason(raw: &str, delay: &str) -> String {
    let text = text(raw);
    match parse_number(&optional(delay)) {
        Some(millis) if text.contains("rate-limited:") => {
            format!("{} (retry in {millis} ms)", &text[..text.floor_char_boundary(200)])
        }
        _ => text,
    }
}

fn parse_flag(raw: &str) -> Option<bool> {
    match parse_string(raw) {
        Some(text) => text.to_ascii_lowercase().parse().ok(),
        None => decode(raw).or_else(|| decode::<u64>(raw).map(|number| number != 0)),
    }
}

fn optional(raw: &str) -> Value {
    match decode(raw) {
        Some(Value::Array(_) | Value::Object(_)) if raw.len() > COMPOSITE_BYTES_MAX => Value::Null,
        value => value.unwrap_or_default(),
    }
}

fn parse_eose_hint(raw: &str) -> Option<&'static str> {
    let hints = match optional(raw) {
        Value::Array(hints) => hints,
        hint => vec![hint],
    };
    ["finish", "more"].into_iter().find(|known| hints.contains(&json!(known)))
}

fn parse_number(value: &Value) -> Option<u64> {
    match value {
        Value::Object(fields) => fields.values().find_map(parse_number),
        Value::String(text) => text.trim().parse().ok(),
        _ if value.is_f64() => {
            let float = value.as_f64()?;
            (float < 1e15 && float == (float as u64) as f64).then_some(float as u64)
        }
        _ => value.as_u64(),
    }
}
