//! Table-driven tests for event parsing: NIP-01's rules and JSON edge cases.

use crate::support::{PUBKEY, event, id_of, raw_event};
use zeolite_proto::{Address, Event, EventError, EventParser, EventRef, Kind, TagStr, Timestamp};

fn parse(json: &str) -> Result<Event, EventError> {
    EventParser::new().parse(json)
}

/// Asserts that `wire` parses, and serialises to exactly `canonical`.
fn assert_serialises_as(wire: &str, canonical: &str) {
    let parsed = parse(wire).unwrap_or_else(|error| panic!("{wire}: {error}"));
    assert_eq!(std::str::from_utf8(parsed.json()), Ok(canonical));
    assert_eq!(parsed.view().check(), Ok(()));
    assert_eq!(parse(canonical).as_ref(), Ok(&parsed), "what is served parses to the same event");
}

#[test]
fn a_plain_event_keeps_every_field() {
    let tags = format!(r#"[["e","{PUBKEY}","wss://x"],["t","zeolite"],["alone"]]"#);
    let json = event(1_700_000_000, 1, &tags, "\"hello\"");
    assert_serialises_as(&json, &json);
    let parsed = parse(&json).unwrap();
    let view = parsed.view();
    assert_eq!(view.id().to_string(), id_of(1_700_000_000, 1, &tags, "\"hello\""));
    assert_eq!(view.pubkey().to_string(), PUBKEY);
    assert_eq!(view.sig().to_string(), "5a".repeat(64));
    assert_eq!(view.created_at(), Timestamp(1_700_000_000));
    assert_eq!(view.kind(), Kind(1));
    assert_eq!(*view.content(), *b"hello");
    let strings: Vec<Vec<String>> = view
        .tags()
        .map(|tag| tag.strings().map(|s| String::from_utf8(s.to_bytes()).unwrap()).collect())
        .collect();
    assert_eq!(strings, [vec!["e", PUBKEY, "wss://x"], vec!["t", "zeolite"], vec!["alone"]]);
}

/// However the input escapes a character, the id and the output use NIP-01's canonical form.
#[test]
fn text_is_decoded_and_escaped_as_nip_01_says() {
    for (wire, canonical) in [
        (r#""\n\"\\\r\t\b\f""#, r#""\n\"\\\r\t\b\f""#),
        (r#""\u000a\u0022\u005c\u000d\u0009\u0008\u000c""#, r#""\n\"\\\r\t\b\f""#),
        (r#""a\/b""#, "\"a/b\""),
        (r#""\u0041""#, "\"A\""),
        (r#""\ud83d\ude00""#, "\"😀\""),
        ("\"\u{7f}\u{2028}\u{2029}\"", "\"\u{7f}\u{2028}\u{2029}\""),
        (r#""\u007f\u2028""#, "\"\u{7f}\u{2028}\""),
        ("\"\u{fdd1}\u{10ffff}\"", "\"\u{fdd1}\u{10ffff}\""),
        (r#""\u0000x\u001f""#, r#""\u0000x\u001f""#),
        ("\"12345678\u{e9}\\\"12345678\"", "\"12345678\u{e9}\\\"12345678\""),
        ("\"\"", "\"\""),
    ] {
        let id = id_of(9, 1, "[]", canonical);
        assert_serialises_as(&raw_event(&id, "9", "1", "[]", wire), &event(9, 1, "[]", canonical));
        let (wire, canonical) = (format!("[[\"t\",{wire}]]"), format!("[[\"t\",{canonical}]]"));
        let id = id_of(9, 1, &canonical, "\"\"");
        assert_serialises_as(
            &raw_event(&id, "9", "1", &wire, "\"\""),
            &event(9, 1, &canonical, "\"\""),
        );
    }
}

/// The id may hash control characters unescaped, as NIP-01 says, but the output must escape them.
#[test]
fn an_id_over_raw_control_characters_is_accepted() {
    let id = id_of(9, 1, "[]", "\"a\u{1}b\"");
    let served = raw_event(&id, "9", "1", "[]", r#""a\u0001b""#);
    assert_serialises_as(&served, &served);
}

#[test]
fn batch_record_check_matches_individual_checks() {
    let raw_control = raw_event(&id_of(9, 1, "[]", "\"a\u{1}b\""), "9", "1", "[]", r#""a\u0001b""#);
    let mut records = Vec::new();
    for json in [raw_control, event(9, 1, r#"[["t","x"]]"#, "\"y\"")] {
        let record = parse(&json).unwrap().view().record().to_vec();
        for at in 0..record.len() {
            let mut changed = record.clone();
            changed[at] ^= 1;
            records.extend([changed, record.clone()]);
        }
    }
    let events: Vec<_> = records.iter().filter_map(|record| EventRef::new(record).ok()).collect();
    let singly: Vec<_> = events.iter().map(|event| event.check()).collect();
    assert!(singly.iter().any(Result::is_ok) && singly.iter().any(Result::is_err));
    assert_eq!(EventRef::check_each(&events), singly);
}

#[test]
fn field_order_whitespace_and_unknown_fields_are_ignored() {
    let id = id_of(9, 1, "[]", "\"x\"");
    let wire = format!(
        " {{ \"sig\":\"{}\" ,\n\"foo\":{{\"id\":[1,2]}}, \"content\":\"x\",\"tags\":[ ],\"kind\":1,\
         \"created_at\":9,\"pubkey\":\"{PUBKEY}\",\"\\u0069d\":\"{id}\"}}\n",
        "5a".repeat(64)
    );
    assert_serialises_as(&wire, &event(9, 1, "[]", "\"x\""));
}

#[test]
fn empty_tags_and_strings_are_kept() {
    for tags in [r#"[[]]"#, r#"[[""]]"#, r#"[["d",""],["alone"],[],["","v"]]"#] {
        assert_serialises_as(&event(9, 1, tags, "\"\""), &event(9, 1, tags, "\"\""));
    }
}

#[test]
fn malformed_event_is_rejected_with_specific_error() {
    let good = event(9, 1, "[]", "\"\"");
    let id = id_of(9, 1, "[]", "\"\"");
    let with = |created_at, kind, tags, content| raw_event(&id, created_at, kind, tags, content);
    let edge = "created_at is too far in the future";
    let float = "created_at is not a whole number of seconds";
    let cases = [
        (good.replace("\"kind\":1,", ""), "event has no kind"),
        (good.replace("\"kind\":1,", "\"kind\":1,\"kind\":1,"), "event has kind twice"),
        (good.replace(PUBKEY, &PUBKEY.to_uppercase()), "pubkey is not 64 lower-case hex digits"),
        (good.replace(PUBKEY, &PUBKEY[1..]), "pubkey is not 64 lower-case hex digits"),
        (good.replace("5a5a\"", "5a5\""), "sig is not 128 lower-case hex digits"),
        (good.replace(&id, &format!("{id}0")), "id is not 64 lower-case hex digits"),
        (good.replace(&id, &"0".repeat(64)), "event id does not match its content"),
        (with("1.0", "1", "[]", "\"\""), float),
        (with("1e3", "1", "[]", "\"\""), float),
        (with("-0", "1", "[]", "\"\""), float),
        (with("-1", "1", "[]", "\"\""), "created_at is negative"),
        (
            with("\"9\"", "1", "[]", "\"\""),
            "invalid type: string \"9\", expected whole seconds as created_at",
        ),
        (with("18446744073709551615", "1", "[]", "\"\""), edge),
        (with("9223372036854775808", "1", "[]", "\"\""), edge),
        (with("1099511627776", "1", "[]", "\"\""), edge),
        (with("99999999999999999999", "1", "[]", "\"\""), float),
        (with("9", "65536", "[]", "\"\""), "kind is above 65535"),
        (with("9", "-1", "[]", "\"\""), "kind is negative"),
        (with("9", "1.0", "[]", "\"\""), "kind is not an integer from 0 to 65535"),
        (
            with("9", "1", "[[1]]", "\"\""),
            "invalid type: integer `1`, expected a string inside a tag",
        ),
        (with("9", "1", "[[null]]", "\"\""), "invalid type: null, expected a string inside a tag"),
        (
            with("9", "1", "[[[\"x\"]]]", "\"\""),
            "invalid type: sequence, expected a string inside a tag",
        ),
        (
            with("9", "1", "[\"x\"]", "\"\""),
            "invalid type: string \"x\", expected an array of strings as tag",
        ),
        (
            with("9", "1", "null", "\"\""),
            "invalid type: null, expected an array of arrays of strings as tags",
        ),
        (with("9", "1", "[]", "{}"), "invalid type: map, expected a string as content"),
        (with("9", "1", "[]", "5"), "invalid type: integer `5`, expected a string as content"),
        (
            with("true", "1", "[]", "\"\""),
            "invalid type: boolean `true`, expected whole seconds as created_at",
        ),
        (
            with("9", "1", "[]", "\"\u{1}\""),
            "control character (\\u0000-\\u001F) found while parsing a string",
        ),
        (with("9", "1", "[]", r#""\ud800""#), "unexpected end of hex escape"),
        (with("9", "1", "[]", r#""\ude00\ud83d""#), "lone leading surrogate in hex escape"),
        (format!("{good}x"), "trailing characters"),
        (good[..good.len() - 1].to_owned(), "EOF while parsing an object"),
        ("[]".to_owned(), "invalid type: sequence, expected an event object"),
        ("[".repeat(1000), "invalid type: sequence, expected an event object"),
        (
            with("9", "1", &"[".repeat(1000), "\"\""),
            "invalid type: sequence, expected a string inside a tag",
        ),
    ];
    for (json, reason) in cases {
        let error = parse(&json).expect_err(&json);
        assert_eq!(error.to_string(), reason, "{json}");
    }
}

#[test]
fn reused_parser_keeps_no_state_from_previous_event() {
    let mut parser = EventParser::new();
    let long = event(9, 1, &format!("[[\"t\",\"{}\"]]", "x".repeat(50_000)), "\"y\"");
    assert!(parser.parse(&long).is_ok());
    assert!(parser.parse(&long[..long.len() - 1]).is_err());
    let short = event(9, 1, "[]", "\"\"");
    assert_eq!(parser.parse(&short).unwrap().json(), short.as_bytes());
    let no_content = short.replace("\"content\":\"\",", "");
    assert_eq!(parser.parse(&no_content), Err(EventError::Missing("content")));
}

#[test]
fn expiration_comes_from_first_numeric_tag() {
    for (kind, tags, expiration) in [
        (1, r#"[["expiration","100"]]"#, Some(100)),
        (1, r#"[["expiration","100"],["expiration","5"]]"#, Some(100)),
        (1, r#"[["expiration","abc"],["expiration","5"]]"#, Some(5)),
        (1, r#"[["expiration","100.75"]]"#, Some(100)),
        (1, r#"[["expiration","1.5e9"]]"#, Some(1_500_000_000)),
        (1, r#"[["expiration"," +100 "]]"#, Some(100)),
        (1, r#"[["expiration","2027-01-01"]]"#, None),
        (1, r#"[["expiration","NaN"],["expiration","inf"]]"#, None),
        (1, r#"[["expiration","abc"]]"#, None),
        (1, r#"[["expiration","-1"]]"#, None),
        (1, r#"[["expiration",""]]"#, None),
        (1, r#"[["expiration","99999999999999999999999"]]"#, None),
        (1, r#"[["expiration"]]"#, None),
        (1, r#"[["x","expiration"]]"#, None),
        (20_001, r#"[["expiration","100"]]"#, None),
    ] {
        let parsed = parse(&event(9, kind, tags, "\"\"")).unwrap();
        assert_eq!(parsed.view().expiration(), expiration.map(Timestamp), "{kind} {tags}");
    }
    let parsed = parse(&event(9, 1, r#"[["expiration","100"]]"#, "\"\"")).unwrap();
    assert!(!parsed.view().is_expired(Timestamp(99)));
    assert!(parsed.view().is_expired(Timestamp(100)), "reached is over");
}

/// Addressable events use their first `d` tag, and replaceable events ignore it (NIP-01).
#[test]
fn addresses_follow_the_first_d_tag() {
    for (kind, tags, d) in [
        (30_000, r#"[["d","b"],["d","a"]]"#, Some("b")),
        (30_000, r#"[["d"],["d","a"]]"#, Some("")),
        (30_000, "[]", Some("")),
        (30_000, r#"[["d",""]]"#, Some("")),
        (30_000, &format!(r#"[["d","{PUBKEY}"]]"#), Some(PUBKEY)),
        (0, r#"[["d","a"]]"#, Some("")),
        (10_002, "[]", Some("")),
        (1, r#"[["d","a"]]"#, None),
        (20_000, r#"[["d","a"]]"#, None),
    ] {
        let parsed = parse(&event(9, kind, tags, "\"\"")).unwrap();
        let found = parsed.view().address();
        let expected = d.map(|d| Address {
            kind: Kind(kind),
            author: parsed.view().pubkey(),
            d: d.as_bytes().into(),
        });
        assert_eq!(found, expected, "{kind} {tags}");
    }
}

#[test]
fn a_tags_are_split_on_their_first_two_colons() {
    let addressed = |kind, d: &str| {
        let author = zeolite_proto::PubKey::from_hex(PUBKEY).unwrap();
        Some(Address { kind: Kind(kind), author, d: d.as_bytes().into() })
    };
    for (value, address) in [
        (format!("30023:{PUBKEY}:x"), addressed(30_023, "x")),
        (format!("30023:{PUBKEY}:x:y:"), addressed(30_023, "x:y:")),
        (format!("30023:{PUBKEY}:"), addressed(30_023, "")),
        (format!("0:{PUBKEY}:"), addressed(0, "")),
        (format!("0:{PUBKEY}:x"), addressed(0, "")),
        (format!("30023:{PUBKEY}"), None),
        (format!("1:{PUBKEY}:x"), None),
        (format!("x:{PUBKEY}:x"), None),
        (format!("+30023:{PUBKEY}:x"), None),
        (format!(":{PUBKEY}:x"), None),
        (format!("99999:{PUBKEY}:x"), None),
        (format!("30023:{}:x", &PUBKEY[1..]), None),
        (format!("30023:{}:x", PUBKEY.to_uppercase()), None),
        (PUBKEY.to_owned(), None),
    ] {
        assert_eq!(Address::parse(TagStr::Text(value.as_bytes())), address, "{value}");
    }
}
