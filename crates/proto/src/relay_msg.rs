//! Messages from relay to client, encoded into a caller's buffer.

use crate::canonical::push_json_string;
use crate::hll::Hll;
use crate::ids::{SubId, push_hex};
use crate::outcome::Reason;

/// An `EOSE` hint that says whether the results are complete (NIP-67).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EoseHint {
    /// No hint: there may or may not be more stored matches.
    None,
    /// Every stored match was sent.
    Finish,
    /// There are more stored matches than were sent.
    More,
}

/// A relay-to-client message to encode. For `EVENT`, see [`SubId::event_head`].
#[derive(Clone, Debug)]
pub enum RelayMsg<'a> {
    /// `["OK",<id>,<accepted>,<text>]`; the id is echoed from the client, and may be malformed.
    Ok(&'a str, Result<Option<Reason>, Reason>),
    /// `["EOSE",<sub>]`, with hints (NIP-67).
    Eose(&'a SubId, EoseHint),
    /// `["CLOSED",<sub>,<text>]`; the id is echoed from the client, and may not be a valid
    /// [`SubId`].
    Closed(&'a str, Reason),
    /// `["NOTICE",<text>]`, for errors that concern no particular event or subscription.
    Notice(&'a str),
    /// `["AUTH",<challenge>]` (NIP-42).
    Auth(&'a str),
    /// `["COUNT",<sub>,{"count":<n>}]`, with `"hll"` where there are registers (NIP-45).
    Count(&'a SubId, u64, Option<&'a Hll>),
    /// `["NEG-MSG",<sub>,<hex>]` (NIP-77).
    NegMsg(&'a SubId, &'a [u8]),
    /// `["NEG-ERR",<sub>,<text>,<records>?]` (NIP-77).
    NegErr(&'a str, Reason, Option<u64>),
}

impl RelayMsg<'_> {
    /// Appends the message to `out` as JSON.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Ok(id, outcome) => {
                push_message_start("OK", id, out);
                out.extend_from_slice(if outcome.is_ok() { b",true" } else { b",false" });
                match outcome {
                    Ok(None) => out.extend_from_slice(b",\"\""),
                    Ok(Some(reason)) | Err(reason) => push_reason_and_wait(reason, out),
                }
            }
            Self::Eose(sub, hint) => {
                push_message_start("EOSE", sub.as_str(), out);
                out.extend_from_slice(match hint {
                    EoseHint::None => b"",
                    EoseHint::Finish => b",[\"finish\"]",
                    EoseHint::More => b",[\"more\"]",
                });
            }
            Self::Closed(sub, reason) => {
                push_message_start("CLOSED", sub, out);
                push_reason_and_wait(reason, out);
            }
            Self::Notice(text) => push_message_start("NOTICE", text, out),
            Self::Auth(challenge) => push_message_start("AUTH", challenge, out),
            Self::Count(sub, count, hll) => {
                push_message_start("COUNT", sub.as_str(), out);
                out.extend_from_slice(format!(",{{\"count\":{count}").as_bytes());
                if let Some(hll) = hll {
                    out.extend_from_slice(b",\"hll\":\"");
                    hll.push_hex(out);
                    out.push(b'"');
                }
                out.push(b'}');
            }
            Self::NegMsg(sub, message) => {
                push_message_start("NEG-MSG", sub.as_str(), out);
                out.extend_from_slice(b",\"");
                push_hex(out, message);
                out.push(b'"');
            }
            Self::NegErr(sub, reason, records) => {
                push_message_start("NEG-ERR", sub, out);
                push_reason(reason, out);
                if let Some(records) = records {
                    out.extend_from_slice(format!(",{records}").as_bytes());
                }
            }
        }
        out.push(b']');
    }
}

fn push_reason(reason: &Reason, out: &mut Vec<u8>) {
    out.push(b',');
    // Same output as `Reason`'s `Display`, but several times faster.
    push_json_string(&[reason.prefix.as_str(), ": ", &reason.text].concat(), out);
}

fn push_reason_and_wait(reason: &Reason, out: &mut Vec<u8>) {
    push_reason(reason, out);
    if let Some(wait_ms) = reason.wait_ms {
        out.extend_from_slice(format!(",\"{wait_ms}\"").as_bytes());
    }
}

fn push_message_start(verb: &str, text: &str, out: &mut Vec<u8>) {
    out.extend_from_slice(b"[\"");
    out.extend_from_slice(verb.as_bytes());
    out.extend_from_slice(b"\",");
    push_json_string(text, out);
}

impl SubId {
    /// The `["EVENT",<sub>,` prefix for this subscription, to encode once and reuse. Append the
    /// event's JSON and `]` to complete a message.
    pub fn event_head(&self) -> Box<[u8]> {
        let mut head = Vec::with_capacity(128);
        push_message_start("EVENT", self.as_str(), &mut head);
        head.push(b',');
        head.into_boxed_slice()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// NIP-01, NIP-67: the shape of every message, with text that needs escaping.
    #[test]
    fn messages_encode_to_specified_json() {
        let sub = SubId::new("s\"\n😀").expect("a legal id");
        let n = SubId::new("n").expect("a legal id");
        let with_hll = format!(r#"["COUNT","n",{{"count":3,"hll":"{}"}}]"#, "00".repeat(256));
        let blocked = || Reason::blocked("no \"x\"");
        for (message, json) in [
            (RelayMsg::Ok("ab", Ok(None)), r#"["OK","ab",true,""]"#),
            (RelayMsg::Ok("ab", Ok(Some(blocked()))), r#"["OK","ab",true,"blocked: no \"x\""]"#),
            (RelayMsg::Ok("ab", Err(blocked())), r#"["OK","ab",false,"blocked: no \"x\""]"#),
            (RelayMsg::Eose(&sub, EoseHint::None), "[\"EOSE\",\"s\\\"\\n😀\"]"),
            (RelayMsg::Eose(&sub, EoseHint::Finish), "[\"EOSE\",\"s\\\"\\n😀\",[\"finish\"]]"),
            (RelayMsg::Eose(&sub, EoseHint::More), "[\"EOSE\",\"s\\\"\\n😀\",[\"more\"]]"),
            (RelayMsg::Closed("", blocked()), r#"["CLOSED","","blocked: no \"x\""]"#),
            (RelayMsg::Notice("a\u{1}"), "[\"NOTICE\",\"a\\u0001\"]"),
            (RelayMsg::Auth("c"), r#"["AUTH","c"]"#),
            (RelayMsg::Count(&sub, 3, None), "[\"COUNT\",\"s\\\"\\n😀\",{\"count\":3}]"),
            (RelayMsg::Count(&n, 3, Some(&Hll::default())), &with_hll),
            (RelayMsg::NegMsg(&sub, &[0x61]), "[\"NEG-MSG\",\"s\\\"\\n😀\",\"61\"]"),
            (RelayMsg::NegErr("n", blocked(), None), r#"["NEG-ERR","n","blocked: no \"x\""]"#),
            (RelayMsg::NegErr("n", blocked(), Some(9)), r#"["NEG-ERR","n","blocked: no \"x\"",9]"#),
        ] {
            let mut out = Vec::new();
            message.encode(&mut out);
            assert_eq!(String::from_utf8(out).expect("UTF-8"), json);
        }
    }
}
