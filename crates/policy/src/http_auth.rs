//! Authorisation of HTTP requests by a signed event (NIP-98).

use base64::Engine;
use base64::engine::general_purpose::STANDARD_PAD_INDIFFERENT;
use sha2::{Digest, Sha256};
use zeolite_proto::{
    Event, EventParser, EventRef, Kind, TagStr, Timestamp, relay_url_without_query,
};

use crate::limits::HTTP_AUTH_AGE_S_MAX;

const HTTP_AUTH_KIND: Kind = Kind(27_235);

/// Parses and validates a POST request's `Authorization` header. The caller must still verify the
/// signature and check for replays. The `payload` tag is required, as NIP-86 specifies. The error
/// message is meant for the client.
///
/// `own_urls` are the relay's URLs, normalised. The request's `Host` header is not used, since the
/// client chooses it.
pub fn read_http_auth(
    header: Option<&str>,
    body: &[u8],
    own_urls: &[String],
    now: Timestamp,
) -> Result<Event, String> {
    let event = decode(header)?;
    let view = event.view();
    if view.kind() != HTTP_AUTH_KIND {
        return Err("the authorisation must be of kind 27235".to_owned());
    }
    if view.created_at().0.abs_diff(now.0) > HTTP_AUTH_AGE_S_MAX {
        return Err(format!(
            "the authorisation's created_at must be within {HTTP_AUTH_AGE_S_MAX} s of now"
        ));
    }
    if !is_for_url(view, own_urls) {
        let expected = own_urls.join(", ");
        return Err(format!("the authorisation's u tag is not a URL of this relay: {expected}"));
    }
    if view.tag_value(b"method") != Some(TagStr::Text(b"POST")) {
        return Err("the authorisation's method tag is not the method of the request".to_owned());
    }
    let hash: [u8; 32] = Sha256::digest(body).into();
    if view.tag_value(b"payload") != Some(TagStr::Hex(&hash)) {
        return Err("the authorisation's payload tag is not the SHA-256 of the body".to_owned());
    }
    Ok(event)
}

fn decode(header: Option<&str>) -> Result<Event, &'static str> {
    let parts = header.and_then(|header| header.trim().split_once(' '));
    let token = parts.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("Nostr"));
    let (_, token) =
        token.ok_or("an Authorization header \"Nostr <base64 of an event>\" is needed (NIP-98)")?;
    let json = STANDARD_PAD_INDIFFERENT.decode(token.trim()).ok();
    let json = json.and_then(|json| String::from_utf8(json).ok());
    let event = json.and_then(|json| EventParser::new().parse(&json).ok());
    event.ok_or("the authorisation is not an event in base64")
}

/// Whether the `u` tag names this relay. Ignores the query, and treats `ws` and `http` alike.
fn is_for_url(event: EventRef<'_>, own_urls: &[String]) -> bool {
    let Some(TagStr::Text(url)) = event.tag_value(b"u") else { return false };
    let url = std::str::from_utf8(url).ok().and_then(relay_url_without_query);
    url.is_some() && own_urls.iter().any(|own| relay_url_without_query(own) == url)
}

#[cfg(test)]
mod tests {
    use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
    use serde_json::{Value, json};
    use zeolite_testkit::Factory;

    use super::*;

    const NOW: u64 = 1_700_000_000;
    const BODY: &[u8] = br#"{"method":"supportedmethods","params":[]}"#;

    fn good_tags() -> Value {
        let hash: [u8; 32] = Sha256::digest(BODY).into();
        let payload = zeolite_proto::EventId(hash).to_string();
        json!([["u", "https://relay.example/"], ["method", "POST"], ["payload", payload]])
    }

    fn header(kind: u16, at: u64, tags: &Value) -> String {
        let event = Factory::unsigned(1).draft(0).at(at).kind(kind).tags(tags.clone()).json();
        format!("Nostr {}", STANDARD.encode(event))
    }

    #[test]
    fn token_is_accepted_with_and_without_padding() {
        for content in ["", "a", "ab"] {
            let event = Factory::unsigned(1).draft(0).kind(27_235).content(content).json();
            for token in [STANDARD.encode(&event), STANDARD_NO_PAD.encode(&event)] {
                assert!(decode(Some(&format!("Nostr {token}"))).is_ok(), "{token}");
            }
        }
    }

    /// Tests each NIP-98 check in isolation. The last column is part of the expected error.
    #[test]
    fn invalid_authorization_is_rejected_with_specific_error() {
        let with = |at: usize, value: &str| {
            let mut tags = good_tags();
            tags[at][1] = value.into();
            header(27_235, NOW, &tags)
        };
        let without = |at: usize| {
            let mut tags = good_tags();
            tags.as_array_mut().expect("a list").remove(at);
            header(27_235, NOW, &tags)
        };
        // An event whose id doesn't match its hash, like the example in NIP-98.
        let mut changed = Factory::unsigned(1).draft(0).kind(27_235).tags(good_tags()).build();
        changed["content"] = "changed".into();
        let wrong_url = Some("not a URL of this relay: wss://relay.example");
        let no_header = Some("an Authorization header");
        let no_event = Some("not an event in base64");
        for (name, header, fault) in [
            ("good", header(27_235, NOW, &good_tags()), None),
            ("any case", header(27_235, NOW, &good_tags()).replace("Nostr", "nostr"), None),
            ("ws spelling", with(0, "wss://RELAY.example:443"), None),
            ("a query", with(0, "https://relay.example/?a=b"), None),
            ("60 s old", header(27_235, NOW - 60, &good_tags()), None),
            ("61 s old", header(27_235, NOW - 61, &good_tags()), Some("within 60 s")),
            ("61 s ahead", header(27_235, NOW + 61, &good_tags()), Some("within 60 s")),
            ("a login", header(22_242, NOW, &good_tags()), Some("kind 27235")),
            ("another relay", with(0, "https://other.example/"), wrong_url),
            ("another path", with(0, "https://relay.example/admin"), wrong_url),
            ("no url", without(0), wrong_url),
            ("another method", with(1, "GET"), Some("method tag")),
            ("lower-case method", with(1, "post"), Some("method tag")),
            ("no method", without(1), Some("method tag")),
            ("another body", with(2, &"0".repeat(64)), Some("payload tag")),
            ("no payload", without(2), Some("payload tag")),
            ("another scheme", "Basic abc".to_owned(), no_header),
            ("no token", "Nostr".to_owned(), no_header),
            ("no base64", "Nostr ***".to_owned(), no_event),
            ("another id", format!("Nostr {}", STANDARD.encode(changed.to_string())), no_event),
            ("no event", format!("Nostr {}", STANDARD.encode("{}")), no_event),
        ] {
            let own_urls = ["wss://relay.example".to_owned()];
            match (read_http_auth(Some(&header), BODY, &own_urls, Timestamp(NOW)), fault) {
                (Ok(_), None) => {}
                (Err(error), Some(fault)) => assert!(error.contains(fault), "{name}: {error}"),
                (checked, _) => panic!("{name}: {checked:?}"),
            }
        }
    }
}
