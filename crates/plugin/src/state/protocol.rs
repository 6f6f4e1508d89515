//! The line protocol of write policy plugins.
//!
//! ```text
//! to the child    {"type":"new","event":{..},"receivedAt":..,"sourceType":"IP4","sourceInfo":".."}
//! from the child  {"id":"..","action":"accept" | "reject" | "shadowReject","msg":".."}
//! ```

use core::net::IpAddr;

use serde::Deserialize;
use zeolite_proto::{Event, EventId, Prefix, PubKey, Reason, Timestamp};

use super::PluginVerdict;

/// A plugin's rejection message is truncated to this size before it is sent to the client.
const PLUGIN_MESSAGE_BYTES_MAX: usize = 512;

const REQUEST_PREFIX: &[u8] = br#"{"type":"new","event":"#;
const METADATA_PREFIX: &str = r#","receivedAt":"#;

/// The probe is a valid note without tags, which any working plugin can handle.
const PROBE_ID: &str = "e4fa5ec88f12f4f4960941dd8b2d3eddb23b82375215a4ebc0025c893354ca11";
const PROBE_FIELDS: &str = concat!(
    r#""pubkey":"109b31ac8a929a93f21726c1b04ed391104088b2788e6afa6f82cc4c9d160d3f","#,
    r#""created_at":1700000000,"kind":1,"tags":[],"content":"zeolite checks its policy program","#,
    r#""sig":"3f112e17873a08153a8a08321b6632d20c537d08dd4c21ad1311fc98497d8348"#,
    r#"903300fad002a7621e22ceebf9e9548e2ecf5574b4a5995c6c65de3c20f86b6f""#,
);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PluginSource<'a> {
    Client(IpAddr),
    /// A mirror's upstream, as `policy.plugin` sees it.
    Mirror(&'a str),
    /// A mirror's upstream, as the mirror's own `down_plugin` sees it.
    Stream(&'a str),
}

/// Appends the plugin request line for an event. `login` is the client's authenticated key, if any.
pub fn push_question(
    out: &mut Vec<u8>,
    event: &Event,
    received_at: Timestamp,
    source: PluginSource<'_>,
    login: Option<&PubKey>,
) {
    let (kind, info) = match source {
        PluginSource::Client(address) => match address.to_canonical() {
            IpAddr::V4(v4) => ("IP4", v4.to_string()),
            IpAddr::V6(v6) => ("IP6", v6.to_string()),
        },
        PluginSource::Mirror(url) => ("Sync", url.to_owned()),
        PluginSource::Stream(url) => ("Stream", url.to_owned()),
    };
    out.extend_from_slice(REQUEST_PREFIX);
    event.view().push_json(out);
    push_metadata(out, received_at, kind, &info, login);
}

/// Appends the request line for a stored event that is about to be uploaded to another relay.
/// `event` must be single-line JSON.
pub fn push_stored_question(out: &mut Vec<u8>, event: &str, now: Timestamp) {
    out.extend_from_slice(REQUEST_PREFIX);
    out.extend_from_slice(event.as_bytes());
    push_metadata(out, now, "Stored", "", None);
}

fn push_metadata(
    out: &mut Vec<u8>,
    time: Timestamp,
    kind: &str,
    info: &str,
    login: Option<&PubKey>,
) {
    let info = serde_json::Value::from(info);
    let tail = format!(r#"{METADATA_PREFIX}{time},"sourceType":"{kind}","sourceInfo":{info}"#);
    out.extend_from_slice(tail.as_bytes());
    if let Some(login) = login {
        out.extend_from_slice(format!(r#","authed":"{login}""#).as_bytes());
    }
    out.extend_from_slice(b"}\n");
}

/// Builds the probe request, copying the timestamp and source from another request.
pub(super) fn probe_request(request: &[u8]) -> Vec<u8> {
    let is_tail = |text: &[u8]| text == METADATA_PREFIX.as_bytes();
    let tail = request.windows(METADATA_PREFIX.len()).rposition(is_tail);
    let event = format!(r#"{{"id":"{PROBE_ID}",{PROBE_FIELDS}}}"#);
    [REQUEST_PREFIX, event.as_bytes(), tail.map_or(&b"}\n"[..], |at| &request[at..])].concat()
}

pub(super) fn probe_id() -> EventId {
    EventId::from_hex(PROBE_ID).expect("64 digits")
}

#[derive(Deserialize)]
struct Response {
    id: String,
    action: String,
    #[serde(default)]
    msg: Option<String>,
}

/// Parses a response line, or returns `None` if it isn't one. An unknown action yields no verdict.
pub(super) fn parse_response(line: &[u8]) -> Option<(EventId, Option<PluginVerdict>)> {
    let response: Response = serde_json::from_slice(line).ok()?;
    let id = EventId::from_hex(&response.id).ok()?;
    let verdict = match response.action.as_str() {
        "accept" => PluginVerdict::Accept,
        "reject" => PluginVerdict::Reject(reason(response.msg.as_deref().unwrap_or_default())),
        "shadowReject" => PluginVerdict::ShadowReject,
        _ => return Some((id, None)),
    };
    Some((id, Some(verdict)))
}

/// Converts a plugin's message to a reason, using `blocked:` if it has no standard NIP-01 prefix.
fn reason(message: &str) -> Reason {
    use Prefix::{AuthRequired, Blocked, Duplicate, Error, Invalid, Pow, RateLimited, Restricted};
    let words = [Duplicate, Pow, Blocked, RateLimited, Invalid, Restricted, Error, AuthRequired];
    let message = message[..message.floor_char_boundary(PLUGIN_MESSAGE_BYTES_MAX)].trim();
    let split = message.split_once(':');
    let known = split.and_then(|(word, text)| {
        let prefix = words.into_iter().find(|prefix| prefix.as_str() == word)?;
        Some(Reason::new(prefix, text.trim_start().to_owned()))
    });
    known.unwrap_or_else(|| match message {
        "" => Reason::blocked("refused by policy"),
        text => Reason::blocked(text.to_owned()),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use zeolite_proto::EventParser;
    use zeolite_testkit::Factory;

    use super::*;

    /// Whatever the event contains, a request is one JSON line with the fields that plugins expect.
    #[test]
    fn request_is_one_json_line_with_strfry_fields() {
        let note = Factory::unsigned(1).note(0, 1_700_000_000, "line\n\"quoted\" \u{2028} é");
        let event = EventParser::new().parse(&note.to_string()).expect("an event");
        let login = event.view().pubkey();
        let v4 = PluginSource::Client("::ffff:192.0.2.1".parse().expect("an address"));
        let v6 = PluginSource::Client("2001:db8::1".parse().expect("an address"));
        for (source, login, kind, info) in [
            (v4, None, "IP4", "192.0.2.1"),
            (v6, Some(&login), "IP6", "2001:db8::1"),
            (PluginSource::Stream("wss://a.example"), None, "Stream", "wss://a.example"),
            (PluginSource::Mirror("wss://a.example/\"x"), None, "Sync", "wss://a.example/\"x"),
        ] {
            let mut line = Vec::new();
            push_question(&mut line, &event, Timestamp(1_700_000_007), source, login);
            assert_eq!(line.iter().filter(|byte| **byte == b'\n').count(), 1);
            assert_eq!(line.last(), Some(&b'\n'));
            let request: Value = serde_json::from_slice(&line).expect("JSON");
            let mut expected = json!({
                "type": "new", "event": note, "receivedAt": 1_700_000_007,
                "sourceType": kind, "sourceInfo": info,
            });
            if let Some(login) = login {
                expected["authed"] = login.to_string().into();
            }
            assert_eq!(request, expected);
        }
    }

    #[test]
    fn responses_are_parsed_into_verdicts() {
        let id = "ab".repeat(32);
        let reject = |reason: Reason| Some(PluginVerdict::Reject(reason));
        for (rest, expected) in [
            (r#""action":"accept""#, Some(PluginVerdict::Accept)),
            (r#""action":"accept","msg":null,"more":[1]"#, Some(PluginVerdict::Accept)),
            (r#""action":"shadowReject","msg":"x""#, Some(PluginVerdict::ShadowReject)),
            (
                r#""action":"reject","msg":"blocked: not on white-list""#,
                reject(Reason::blocked("not on white-list")),
            ),
            (
                r#""action":"reject","msg":"rate-limited: slow down""#,
                reject(Reason::new(Prefix::RateLimited, "slow down")),
            ),
            (r#""action":"reject","msg":"go away""#, reject(Reason::blocked("go away"))),
            (r#""action":"reject","msg":"no: you""#, reject(Reason::blocked("no: you"))),
            (r#""action":"reject""#, reject(Reason::blocked("refused by policy"))),
            (r#""action":"maybe""#, None),
            (r#""msg":"accept""#, None),
        ] {
            let line = format!(r#"{{"id":"{id}",{rest}}}"#);
            assert_eq!(
                parse_response(line.as_bytes()).and_then(|(_, verdict)| verdict),
                expected,
                "{line}"
            );
        }
        for line in ["", "accept", "{}", "[]", r#"{"id":"x","action":"accept"}"#, "\u{0}"] {
            assert_eq!(parse_response(line.as_bytes()), None, "{line:?}");
        }
    }

    #[test]
    fn probe_is_valid_event_with_source_of_original_request() {
        let mut request = Vec::new();
        push_stored_question(&mut request, r#"{"content":",\"receivedAt\":1"}"#, Timestamp(5));
        let probe: serde_json::Value = serde_json::from_slice(&probe_request(&request)).unwrap();
        let event = zeolite_proto::EventParser::new().parse(&probe["event"].to_string()).unwrap();
        assert_eq!(event.id(), probe_id());
        assert_eq!(probe["receivedAt"], 5);
        assert_eq!(probe["sourceType"], "Stored");
    }
}
