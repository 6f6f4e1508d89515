//! Parses hand-written filters, by normalising their values to the NIP-01 wire format and passing
//! the result to the strict protocol parser.

use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::Value;
use zeolite_proto::{Filter, PubKey, Timestamp, decode_bech32};

use super::keys::{Entity, parse_entity};
use super::{ValueError, date, event_address, event_id, kind, pubkey, tidy, time};
use crate::secrets::{SECRET_KEY, excerpt, has_secret, hide_possible_secrets, hide_secrets};

/// Parses one filter. Keys, ids and times may use any format that this module accepts, and a single
/// value may replace a list. Ages such as `30d` are relative to `now`, and require it. An event
/// address stands for the filter that finds it.
pub fn filter(text: &str, now: Option<Timestamp>) -> Result<Filter, ValueError> {
    if !tidy(text).starts_with(['{', '['])
        && let Some(address) = event_address(text)
    {
        return Ok(address?.to_filter());
    }
    let mut fields = Vec::new();
    for (name, value) in read_fields(tidy(text))? {
        let value = read_field(&name, value, now)
            .map_err(|cause| ValueError::new(format!("{}: {cause}", excerpt(&name))))?;
        fields.push(format!("{}:{value}", Value::from(hide_secrets(&name))));
    }
    Filter::from_json(&format!("{{{}}}", fields.join(",")))
        .map_err(|error| ValueError::new(hide_possible_secrets(&error.to_string())))
}

fn read_fields(text: &str) -> Result<Vec<(String, Value)>, ValueError> {
    if text.starts_with('[') {
        return Err(ValueError::new("it is a list; pass each filter separately"));
    }
    // Chat apps substitute curly quotes, and Python prints single quotes.
    let straightened =
        || text.replace(['“', '”', '„', '‘', '’', '\''], "\"").replace('\u{a0}', " ");
    let error = match serde_json::from_str(text) {
        Ok(JsonFields(fields)) => return Ok(fields),
        Err(error) => error,
    };
    if !text.contains('"')
        && let Ok(JsonFields(fields)) = serde_json::from_str(&straightened())
    {
        return Ok(fields);
    }
    Err(ValueError::new(if !text.starts_with('{') {
        r#"a filter is a JSON object, such as {"kinds":[1]} or {"authors":["npub1..."]}"#.to_owned()
    } else if text.contains('"') {
        format!("it is not JSON: {error}")
    } else {
        r#"its quotes are missing; in a shell, put single ones around it: '{"kinds":[1]}'"#
            .to_owned()
    }))
}

fn read_field(name: &str, value: Value, now: Option<Timestamp>) -> Result<Value, ValueError> {
    let read_entry: fn(&str) -> Result<Value, ValueError> = match name.as_bytes() {
        b"since" | b"until" => return read_time(value, now),
        b"limit" => {
            let number = value.as_str().and_then(|text| tidy(text).parse::<u64>().ok());
            return Ok(number.map_or(value, Value::from));
        }
        b"kinds" => |text| Ok(kind(text)?.0.into()),
        b"ids" | [b'#' | b'&', b'e'] => |text| Ok(event_id(text)?.to_string().into()),
        b"authors" | [b'#' | b'&', b'p'] => |text| Ok(pubkey(text)?.to_string().into()),
        [b'#' | b'&', b'a' | b'A' | b'E' | b'P' | b'q'] => read_reference,
        [b'#' | b'&', _] => read_tag_value,
        _ => return Ok(value),
    };
    let entries = match value {
        Value::Array(entries) => entries,
        single => vec![single],
    };
    let read = (1..).zip(entries).map(|(number, entry): (usize, _)| match &entry {
        Value::String(text) => read_entry(text).map_err(|cause| {
            ValueError::new(format!("entry {number} ({}) is wrong: {cause}", excerpt(text)))
        }),
        _ => Ok(entry),
    });
    read.collect()
}

fn read_time(value: Value, now: Option<Timestamp>) -> Result<Value, ValueError> {
    let text = match &value {
        Value::String(text) => text.clone(),
        Value::Number(number) if number.as_f64().is_some_and(|it| it >= 0.0) => number.to_string(),
        _ => return Ok(value),
    };
    let read = match now {
        Some(now) => time(&text, now),
        None if date(&text).is_err() && time(&text, Timestamp(0)).is_ok() => Err(ValueError::new(
            "an age is not allowed inside a filter; use the separate since or until option",
        )),
        None => date(&text),
    };
    Ok(read?.0.into())
}

/// Normalises a tag value that may be an event or pubkey reference. Other text is unchanged.
fn read_reference(text: &str) -> Result<Value, ValueError> {
    // In `kind:pubkey:d`, the `d` part may be a URL with a NIP-19 code. Don't decode that.
    if text.contains('/') && text.starts_with(|c: char| c.is_ascii_digit()) {
        return read_tag_value(text);
    }
    Ok(match parse_entity(text) {
        Ok(Entity::Hex(bytes)) => PubKey(bytes).to_string().into(),
        Ok(Entity::Key(key)) => key.to_string().into(),
        Ok(Entity::Event(id)) => id.to_string().into(),
        Ok(Entity::Address(address)) => address.into(),
        Err(_) => return read_tag_value(text),
    })
}

fn read_tag_value(text: &str) -> Result<Value, ValueError> {
    if has_secret(text) {
        return Err(ValueError::new(SECRET_KEY));
    }
    Ok(decode_bech32("npub", text).map_or_else(|| text.into(), |it| PubKey(it).to_string().into()))
}

/// A JSON object's fields, including duplicates. A map would keep only the last duplicate, and
/// silently drop a filter condition.
struct JsonFields(Vec<(String, Value)>);

impl<'de> Deserialize<'de> for JsonFields {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_map(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for JsonFields {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a filter object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(field) = map.next_entry()? {
            self.0.push(field);
        }
        Ok(self)
    }
}
