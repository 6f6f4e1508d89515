//! Messages from relay to client, as a client reads them.
//!
//! Relays differ in what they write. What can only be meant one way is accepted: flags written as
//! strings, names in lower case, missing texts, extra elements, a cap that is a number, a string or an object.

use std::fmt;
use std::time::Duration;

use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, SeqAccess, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::canonical::find_special;
use crate::client_msg::required;
use crate::event::Event;
use crate::ids::EventId;
use crate::json::{self, ReadStr, cut};
use crate::parse::EventParser;
use crate::relay_msg::EoseHint;

/// One message from relay to client (NIP-01, 42, 45, 67, 77).
///
/// Subscription ids are the peer's text: they need not be ids that this side ever gave out.
///
/// The wait that may follow a `rate-limited:` text (NIP-01) is appended to that text, where people can read it.
/// [`Self::named_wait`] returns it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FromRelay {
    /// `["EVENT",<sub>,<event>]`; the id is checked, the signature is not.
    Event { sub: Box<str>, event: Event },
    /// `["OK",<id>,<accepted>,<text>]`.
    Ok {
        id: EventId,
        /// Whether the relay has it.
        accepted: bool,
        text: Box<str>,
    },
    /// `["EOSE",<sub>,[<hints>]]`.
    Eose {
        sub: Box<str>,
        /// The hint of NIP-67; unknown hints are ignored.
        hint: EoseHint,
    },
    /// `["CLOSED",<sub>,<text>]`.
    Closed { sub: Box<str>, text: Box<str> },
    /// `["NOTICE",<text>]`.
    Notice { text: Box<str> },
    /// `["AUTH",<challenge>]`.
    Auth { challenge: Box<str> },
    /// `["COUNT",<sub>,{"count":<n>}]`.
    Count {
        sub: Box<str>,
        /// The count; `None` if the object has none.
        count: Option<u64>,
    },
    /// `["NEG-MSG",<sub>,<hex>]`; the hex is not decoded.
    NegMsg { sub: Box<str>, hex: Box<str> },
    /// `["NEG-ERR",<sub>,<text>,<cap>?]`; the session is closed.
    NegErr {
        sub: Box<str>,
        text: Box<str>,
        /// The largest number of records that the relay reconciles, if it says one.
        cap: Option<u64>,
    },
}

/// The longest list or object that is looked at, in bytes. Longer ones count as missing, as in memory
/// they would take many times their length.
const COMPOSITE_BYTES_MAX: usize = 1024;

/// Texts for people and challenges are cut to this length, so that one of megabytes is not copied and
/// queued. Usual ones have less than 100 bytes.
const TEXT_BYTES_MAX: usize = 4096;

/// What stands before and after the milliseconds of a wait at the end of a text.
const WAIT_WORDS: (&str, &str) = (" (retry in ", " ms)");

/// The text before a wait is cut to this length, so that the wait survives where long texts are shortened.
const WAIT_TEXT_BYTES_MAX: usize = 200;

impl FromRelay {
    /// The id of an `OK false` that names no event. The Python package `nostr-relay` refuses so.
    pub const NO_ID: EventId = EventId([0; 32]);

    /// The error says, for people, why the text is not a message that a client understands.
    pub fn parse(json: &str, events: &mut EventParser) -> Result<Self, String> {
        if let Some(message) = Self::parse_compact_event(json, events) {
            return Ok(message);
        }
        let mut from = serde_json::Deserializer::from_str(json);
        let parsed = from.deserialize_seq(MessageVisitor(events));
        parsed.and_then(|message| from.end().map(|()| message)).map_err(|error| {
            let of_event = events.take_fault(&error).map(|fault| fault.to_string());
            of_event.unwrap_or_else(|| json::error_text(&error))
        })
    }

    /// The wait that the text of a parsed `OK` or `CLOSED` names.
    pub fn named_wait(text: &str) -> Option<Duration> {
        let (_, millis) = text.strip_suffix(WAIT_WORDS.1)?.rsplit_once(WAIT_WORDS.0)?;
        millis.parse().ok().map(Duration::from_millis)
    }

    fn parse_compact_event(json: &str, events: &mut EventParser) -> Option<Self> {
        let (sub, event) = split_compact_event(json)?;
        let event = events.parse_compact(event)?;
        Some(Self::Event { sub: sub.into(), event })
    }
}

/// The subscription id and the rest of an `EVENT` message without blanks.
pub(crate) fn split_compact_event(json: &str) -> Option<(&str, &str)> {
    let rest = json.strip_prefix("[\"EVENT\",\"")?.strip_suffix(']')?;
    let (sub, rest) = rest.split_at(find_special(rest.as_bytes())?);
    Some((sub, rest.strip_prefix("\",")?))
}

struct MessageVisitor<'p>(&'p mut EventParser);

impl<'de> Visitor<'de> for MessageVisitor<'_> {
    type Value = FromRelay;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a message, which is a JSON array")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<FromRelay, A::Error> {
        let seq = &mut seq;
        let mut verb = text(seq)?;
        verb.make_ascii_uppercase();
        let message = match &*verb {
            "EVENT" => {
                let (sub, event) = (text(seq)?, seq.next_element_seed(self.0)?);
                FromRelay::Event { sub, event: required(event, "an event")? }
            }
            "OK" => {
                let id = text(seq)?.to_ascii_lowercase();
                let accepted = required(flag(&any(seq)?), "a flag")?;
                let id = if id.is_empty() && !accepted {
                    FromRelay::NO_ID
                } else {
                    EventId::from_hex(&id).map_err(A::Error::custom)?
                };
                FromRelay::Ok { id, accepted, text: text_with_wait(seq)? }
            }
            "EOSE" => FromRelay::Eose { sub: text(seq)?, hint: hint(&any(seq)?) },
            "CLOSED" => FromRelay::Closed { sub: text(seq)?, text: text_with_wait(seq)? },
            "NOTICE" => FromRelay::Notice { text: optional_text(seq)? },
            "AUTH" => FromRelay::Auth { challenge: optional_text(seq)? },
            "COUNT" => FromRelay::Count { sub: text(seq)?, count: number(&any(seq)?) },
            "NEG-MSG" => FromRelay::NegMsg { sub: text(seq)?, hex: text(seq)? },
            "NEG-ERR" | "NEG-ERROR" => {
                let (sub, text) = (text(seq)?, optional_text(seq)?);
                FromRelay::NegErr { sub, text, cap: number(&any(seq)?) }
            }
            verb => {
                let verb = cut(verb);
                return Err(A::Error::custom(format_args!("unknown message type {verb:?}")));
            }
        };
        while seq.next_element::<IgnoredAny>()?.is_some() {}
        Ok(message)
    }
}

/// A string that must be there.
fn text<'de, A: SeqAccess<'de>>(seq: &mut A) -> Result<Box<str>, A::Error> {
    required(seq.next_element()?, "a string")
}

/// A string that relays sometimes leave out, or replace by something else.
fn optional_text<'de, A: SeqAccess<'de>>(seq: &mut A) -> Result<Box<str>, A::Error> {
    let raw = seq.next_element::<&RawValue>()?.map_or("null", RawValue::get);
    let start = |text: &str| Ok(text[..text.floor_char_boundary(TEXT_BYTES_MAX)].into());
    let mut from = serde_json::Deserializer::from_str(raw);
    Ok(ReadStr("a text", start).deserialize(&mut from).unwrap_or_default())
}

/// A reason, and the milliseconds that may follow one of a rate limit.
fn text_with_wait<'de, A: SeqAccess<'de>>(seq: &mut A) -> Result<Box<str>, A::Error> {
    let text = optional_text(seq)?;
    if !text.contains("rate-limited:") {
        return Ok(text);
    }
    let Some(millis) = number(&any(seq)?) else { return Ok(text) };
    let start = &text[..text.floor_char_boundary(WAIT_TEXT_BYTES_MAX)];
    Ok(format!("{start}{}{millis}{}", WAIT_WORDS.0, WAIT_WORDS.1).into())
}

/// The next element whatever it is; null at the end.
fn any<'de, A: SeqAccess<'de>>(seq: &mut A) -> Result<Value, A::Error> {
    let raw = seq.next_element::<&RawValue>()?.map_or("null", RawValue::get);
    let is_too_long = raw.starts_with(['[', '{']) && raw.len() > COMPOSITE_BYTES_MAX;
    Ok(if is_too_long { Value::Null } else { serde_json::from_str(raw).unwrap_or_default() })
}

fn flag(value: &Value) -> Option<bool> {
    match value {
        Value::Bool(flag) => Some(*flag),
        Value::Number(number) => Some(number.as_u64()? != 0),
        Value::String(text) => text.to_ascii_lowercase().parse().ok(),
        _ => None,
    }
}

/// A number, also as a text, or the first one in an object.
fn number(value: &Value) -> Option<u64> {
    match value {
        Value::Number(number) => number.as_u64().or_else(|| {
            let whole = number.as_f64().filter(|it| (0.0..1e15).contains(it) && it.fract() == 0.0);
            whole.map(|number| number as u64)
        }),
        Value::String(text) => text.trim().parse().ok(),
        Value::Object(members) => members.values().find_map(number),
        _ => None,
    }
}

/// Hints stand in a list, by rights. `finish` is a promise and wins.
fn hint(value: &Value) -> EoseHint {
    let hints = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    if hints.iter().any(|hint| hint == "finish") {
        EoseHint::Finish
    } else if hints.iter().any(|hint| hint == "more") {
        EoseHint::More
    } else {
        EoseHint::None
    }
}
