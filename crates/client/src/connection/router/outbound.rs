//! Parses outgoing messages and prefixes their subscription ids. We generate these messages, so the
//! parser can assume compact JSON, and subscription ids without escapes or colons.

use serde_json::Value;
use zeolite_proto::EventId;

use super::ChannelId;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verb {
    Req,
    NegOpen,
    NegMsg,
    /// `CLOSE` or `NEG-CLOSE`.
    Close,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outbound<'a> {
    Subscription { verb: Verb, sub: &'a str },
    Event(EventId),
    Auth { id: EventId, challenge: String },
    Other,
}

impl<'a> Outbound<'a> {
    pub(super) fn parse(text: &'a str) -> Self {
        Self::try_parse(text).unwrap_or(Self::Other)
    }

    fn try_parse(text: &'a str) -> Option<Self> {
        let (verb, rest) = text.strip_prefix("[\"")?.split_once("\",")?;
        let verb = match verb {
            "REQ" => Verb::Req,
            "NEG-OPEN" => Verb::NegOpen,
            "NEG-MSG" => Verb::NegMsg,
            "CLOSE" | "NEG-CLOSE" => Verb::Close,
            // `"id":"` cannot match inside a JSON string, where its quotes would be escaped.
            "EVENT" => {
                return rest.split_once(r#""id":""#)?.1.get(..64)?.parse().ok().map(Self::Event);
            }
            "AUTH" => return Self::parse_auth(rest.strip_suffix(']')?),
            _ => return None,
        };
        let (sub, _) = rest.strip_prefix('"')?.split_once('"')?;
        Some(Self::Subscription { verb, sub })
    }

    fn parse_auth(json: &str) -> Option<Self> {
        let event: Value = serde_json::from_str(json).ok()?;
        let tag = event["tags"].as_array()?.iter().find(|tag| tag[0] == "challenge")?;
        let challenge = tag[1].as_str()?.to_owned();
        Some(Self::Auth { id: event["id"].as_str()?.parse().ok()?, challenge })
    }
}

/// Prefixes a message's subscription id with the channel id. Channel 0 has no prefix, which avoids
/// copying on a socket with a single channel.
pub(super) fn with_channel_prefix(channel: ChannelId, mut text: String) -> String {
    if channel > 0
        && let Some(comma) = text.find(",\"")
    {
        text.insert_str(comma + 2, &format!("{channel}:"));
    }
    text
}

/// Splits a prefixed subscription id into the channel id and the original subscription id.
pub(super) fn split_channel_prefix(sub: &str) -> Option<(ChannelId, &str)> {
    let (channel, original) = sub.split_once(':')?;
    Some((channel.parse().ok()?, original))
}
