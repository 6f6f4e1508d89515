//! A minimal parser for relay messages, which saves CPU time by leaving event JSON unparsed.

use std::sync::LazyLock;

use memchr::memmem::Finder;
use serde_json::Value;
use zeolite_proto::EventId;

/// Finds the `id` field at any position. It can't match inside a string, where quotes are escaped.
static ID_FIELD_FINDER: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(r#""id":"#));

/// A message from a relay. Subscription ids need no unescaping, because we choose them ourselves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Message<'a> {
    /// The subscription id, the unverified event id, and the event's JSON.
    Event(&'a str, EventId, &'a str),
    /// Whether the event was accepted, and the reason.
    Ok(EventId, bool, String),
    Eose(&'a str),
    /// A `CLOSED` or `NEG-ERR` message: the subscription id and the reason.
    Closed(&'a str, String),
    Notice(String),
    Count(&'a str, u64),
    /// A reconciliation message as hex (NIP-77).
    NegMsg(&'a str, &'a str),
    /// An authentication challenge (NIP-42).
    Auth(String),
    /// An unknown or malformed message.
    Other,
}

impl<'a> Message<'a> {
    pub(crate) fn parse(text: &'a [u8]) -> Self {
        simdutf8::basic::from_utf8(text).ok().and_then(Self::read).unwrap_or(Self::Other)
    }

    fn read(text: &'a str) -> Option<Self> {
        let (verb, rest) = next_string(text)?;
        let (sub, rest) = next_string(rest).unwrap_or_default();
        let element = |at| serde_json::from_str::<Vec<Value>>(text).ok()?.into_iter().nth(at);
        let string = |at: usize| Some(element(at)?.as_str()?.to_owned());
        Some(match verb {
            "EVENT" => {
                let start = rest.bytes().position(|byte| byte == b'{')?;
                let end = rest.bytes().rposition(|byte| byte == b'}')?;
                let event = rest.get(start..=end)?;
                let value =
                    ID_FIELD_FINDER.find(event.as_bytes())? + ID_FIELD_FINDER.needle().len();
                let id = event[value..].trim_ascii_start().strip_prefix('"')?.get(..64)?;
                Self::Event(sub, EventId::from_hex(id).ok()?, event)
            }
            "OK" => {
                // A rate limit adds the time to wait (NIP-01), so there may be five elements.
                let (accepted, reason) = match serde_json::from_str::<(&str, &str, _, _)>(text) {
                    Ok((_, _, accepted, reason)) => (accepted, reason),
                    Err(_) => (element(2)?.as_bool()?, string(3)?),
                };
                Self::Ok(EventId::from_hex(sub).ok()?, accepted, reason)
            }
            "EOSE" => Self::Eose(sub),
            "CLOSED" | "NEG-ERR" => Self::Closed(sub, string(2)?),
            "NOTICE" => Self::Notice(string(1)?),
            "AUTH" => Self::Auth(string(1)?),
            "COUNT" => {
                let (_, _, count): (&str, &str, Value) = serde_json::from_str(text).ok()?;
                Self::Count(sub, count["count"].as_u64()?)
            }
            "NEG-MSG" => Self::NegMsg(sub, next_string(rest)?.0),
            _ => return None,
        })
    }
}

/// The text between the next two quotes, and what follows them.
fn next_string(text: &str) -> Option<(&str, &str)> {
    let start = text.bytes().position(|byte| byte == b'"')? + 1;
    let end = start + memchr::memchr(b'"', &text.as_bytes()[start..])?;
    Some((&text[start..end], &text[end + 1..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Includes the extra whitespace that some JSON encoders emit.
    #[test]
    fn parses_every_relay_message_type() {
        let hex = "00ffaabbccddeeff00112233445566778899aabbccddeeff0011223344556677";
        let id = EventId::from_hex(hex).unwrap();
        let event = format!(r#"{{"content":"\"id\":}}]","tags":[["id"]],"id": "{hex}"}}"#);
        for (json, expected) in [
            (format!(r#"["EVENT", "s", {event}]"#), Message::Event("s", id, &event)),
            (format!(r#"["OK","{hex}",true,""]"#), Message::Ok(id, true, String::new())),
            (format!(r#"["OK", "{hex}", false, "\"x\""]"#), Message::Ok(id, false, "\"x\"".into())),
            (format!(r#"["OK","{hex}",false,"x","250"]"#), Message::Ok(id, false, "x".into())),
            (r#"["EOSE","s",["finish"]]"#.into(), Message::Eose("s")),
            (r#"["CLOSED","s","error: x"]"#.into(), Message::Closed("s", "error: x".into())),
            (r#"["NEG-ERR","n","blocked: x",9]"#.into(), Message::Closed("n", "blocked: x".into())),
            (r#"["NOTICE","x\n"]"#.into(), Message::Notice("x\n".into())),
            (r#"["COUNT","s",{"count":7}]"#.into(), Message::Count("s", 7)),
            (r#"["NEG-MSG","n","6100"]"#.into(), Message::NegMsg("n", "6100")),
            (r#"["AUTH","a\/b"]"#.into(), Message::Auth("a/b".into())),
            (r#"["EVENT","s",{}]"#.into(), Message::Other),
            (r#"["EVENT""#.into(), Message::Other),
            ("7".into(), Message::Other),
        ] {
            assert_eq!(Message::parse(json.as_bytes()), expected, "{json}");
        }
    }

    #[test]
    fn truncated_or_non_utf8_event_fails_to_parse() {
        let text = format!(r#"["EVENT","s",{{"content":"é","id":"{}"}}]"#, "ab".repeat(32));
        assert!(matches!(Message::parse(text.as_bytes()), Message::Event(..)));
        for at in 0..text.len() - 1 {
            let mut bytes = text.clone().into_bytes();
            assert_eq!(Message::parse(&bytes[..at]), Message::Other, "cut at {at}");
            bytes[at] = 0xff;
            assert_eq!(Message::parse(&bytes), Message::Other, "damaged at {at}");
        }
    }
}
