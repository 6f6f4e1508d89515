//! Each parser gives the same result for every spelling of a value, and rejects ambiguous input.

#![allow(missing_docs, reason = "a test crate has no callers")]

use std::fmt::Debug;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use bech32::{Bech32, Hrp};
use rand::RngExt;
use rand::seq::IndexedRandom;
use serde_json::json;
use zeolite_proto::{EventId, Filter, PubKey, Timestamp};
use zeolite_settings::read::{self, ValueError};
use zeolite_settings::secrets::{hide_possible_secrets, hide_secrets};
use zeolite_settings::{integer, list, pubkey};
use zeolite_testkit::{TestRng, for_seeds};

const RUNS: u64 = 300;
const SECOND: Duration = Duration::from_secs(1);
const NOW: Timestamp = Timestamp(1_800_000_000);

fn pick<T: Clone>(rng: &mut TestRng, choices: &[T]) -> T {
    choices.choose(rng).expect("there are choices").clone()
}

/// Randomly wraps `text` in copy-and-paste debris: whitespace, quotes or invisible characters.
fn with_paste_noise(rng: &mut TestRng, text: &str) -> String {
    let frames = [("", ""), (" ", "\r\n"), ("\"", "\""), ("“", "” "), ("\u{feff}", "\u{200b}")];
    let (before, after) = pick(rng, &frames);
    format!("{before}{text}{after}")
}

fn encode(prefix: &str, bytes: &[u8]) -> String {
    bech32::encode::<Bech32>(Hrp::parse_unchecked(prefix), bytes).expect("it is short")
}

fn encode_tlv(prefix: &str, entries: &[(u8, &[u8])]) -> String {
    let entry = |(kind, value): &(u8, &[u8])| [&[*kind, value.len() as u8], *value].concat();
    encode(prefix, &entries.iter().flat_map(entry).collect::<Vec<_>>())
}

#[track_caller]
fn assert_rejected<T: Debug>(read: impl Fn(&str) -> Result<T, ValueError>, cases: &[(&str, &str)]) {
    for (text, words) in cases {
        let error = read(text).expect_err(text).to_string();
        assert!(error.contains(words), "{text}: {error}");
    }
}

#[test]
fn fractional_sizes_parse_to_exact_byte_counts() {
    let units: [(&str, u64); 7] = [
        ("kB", 1_000),
        ("M", 1_000_000),
        ("GB", 1_000_000_000),
        ("gigabytes", 1_000_000_000),
        ("KiB", 1 << 10),
        ("Gi", 1 << 30),
        ("TIB", 1 << 40),
    ];
    for_seeds(RUNS, |rng| {
        let tenths = rng.random_range(0..100_000_u64);
        let (unit, factor) = pick(rng, &units);
        let point = pick(rng, &['.', ',']);
        let space = pick(rng, &["", " ", "\u{a0}"]);
        let text =
            with_paste_noise(rng, &format!("{}{point}{}{space}{unit}", tenths / 10, tenths % 10));
        assert_eq!(read::size(&text), Ok(tenths * factor / 10), "{text}");
    });
    assert_rejected(
        read::size,
        &[
            ("1.000", "write 1000"),
            ("1,500 GB", "write 1500 for a whole number, or add a zero for a decimal: 1.5000"),
            ("1.5", "add a unit"),
            ("10 Mbit", "unit is unknown"),
            ("-1", "negative"),
            ("99999 EB", "too many digits"),
        ],
    );
}

#[test]
fn integers_accept_thousands_separators() {
    let form = integer(0, u64::MAX);
    for_seeds(RUNS, |rng| {
        let number = rng.random_range(1_000_000..1_000_000_000_u64);
        let groups = [number / 1_000_000, number / 1_000 % 1_000, number % 1_000];
        let mark = pick(rng, &["", "_", ",", ".", " ", "'"]);
        let text = format!("{}{mark}{:03}{mark}{:03}", groups[0], groups[1], groups[2]);
        assert_eq!((form.read)(&text.into()), Ok(number));
    });
    for text in ["1,000", "1.5", "1 2", "1,2,3", "1.000,000.0", "."] {
        assert!((form.read)(&text.into()).is_err(), "{text}");
    }
}

#[test]
fn compound_durations_parse_to_sum_of_parts() {
    let units: [(&[&str], u64); 6] = [
        (&["y", " years"], 365 * 86_400),
        (&["mo", " Months"], 30 * 86_400),
        (&["w", " weeks"], 7 * 86_400),
        (&["d", "D", " days"], 86_400),
        (&["h", " hrs"], 3_600),
        (&["m", "min", " minutes"], 60),
    ];
    for_seeds(RUNS, |rng| {
        let mut parts = Vec::new();
        let mut seconds = 0;
        for (names, factor) in &units[rng.random_range(0..units.len())..] {
            let number = rng.random_range(1..100_u64);
            parts.push(format!("{number}{}", pick(rng, names)));
            seconds += number * factor;
        }
        let text = parts.join(pick(rng, &["", " ", ", "]));
        assert_eq!(read::duration(&with_paste_noise(rng, &text), SECOND), Ok(seconds), "{text}");
    });
    for (text, seconds) in [("90", 90), ("1.5d", 129_600), ("PT5M", 300), ("01:30:00", 5_400)] {
        assert_eq!(read::duration(text, SECOND), Ok(seconds), "{text}");
    }
    assert_eq!(read::duration("1.5s", Duration::from_millis(1)), Ok(1_500));
    assert_rejected(
        read::age,
        &[
            ("6m", "write 6min or 6mo"),
            ("6M", "write 6min or 6mo"),
            ("1500ms", "multiple of 1s"),
            ("3 fortnights", "one of the units"),
            ("-5d", "negative"),
        ],
    );
}

#[test]
fn common_date_formats_parse_to_correct_timestamp() {
    for_seeds(RUNS, |rng| {
        let seconds = rng.random_range(1_600_000_000..4_000_000_000_i64);
        let time = jiff::Timestamp::from_second(seconds).unwrap();
        let (format, shift_s, rounding_s) = pick(
            rng,
            &[
                ("%s", 0, 1),
                ("%Y-%m-%dT%H:%M:%SZ", 0, 1),
                ("%Y-%m-%dT%H:%M:%S.000Z", 0, 1),
                ("%Y-%m-%d %H:%M:%S +0100", -3_600, 1),
                ("%Y-%m-%d %H:%M UTC", 0, 60),
                ("%a, %d %b %Y %H:%M:%S GMT", 0, 1),
                ("%Y-%m-%d", 0, 86_400),
                ("%-d %b %Y", 0, 86_400),
            ],
        );
        let text = with_paste_noise(rng, &time.strftime(format).to_string());
        let expected = seconds / rounding_s * rounding_s + shift_s;
        assert_eq!(read::time(&text, NOW), Ok(Timestamp(expected as u64)), "{text}");
    });
    assert_eq!(read::time("2 days ago", NOW), Ok(NOW.saturating_sub(172_800)));
    assert_rejected(
        |text| read::time(text, NOW),
        &[
            ("01/02/2026", "year first"),
            ("1.2.26", "year first"),
            ("2026-02-30", "not a date"),
            ("2026/1/31", "2026-01-31"),
            ("January 31, 2026", "2026-01-31"),
            ("2026-01-01T00:00[Europe/Paris]", "not a date"),
            ("1969-12-31", "before 1970"),
            ("2026", "write 2026-01-01"),
            ("20260131", "write 2026-01-31"),
            ("1700000000s", "write 1700000000"),
        ],
    );
}

#[test]
fn subsecond_timestamps_are_rejected_but_far_future_sentinels_accepted() {
    for_seeds(RUNS, |rng| {
        let seconds = rng.random_range(1_500_000_000..2_100_000_000_u64);
        let factor = pick(rng, &[1_000, 1_000_000, 1_000_000_000]);
        let number = seconds * factor + rng.random_range(0..factor);
        let filter = json!({ pick(rng, &["since", "until"]): number }).to_string();
        assert_rejected(|text| read::filter(text, None), &[(&filter, &format!("write {seconds}"))]);
    });
    for number in [999_999_999_999, 9_999_999_999_999, (1 << 40) - 1, (1 << 53) - 1, u64::MAX] {
        assert_eq!(read::date(&number.to_string()), Ok(Timestamp(number)));
    }
}

#[test]
fn nip19_keys_and_ids_parse_but_are_not_interchangeable() {
    for_seeds(RUNS, |rng| {
        let bytes: [u8; 32] = rng.random();
        let entries: [(u8, &[u8]); 3] = [(1, b"wss://a.example"), (0, &bytes), (2, &[7; 32])];
        let frame = pick(rng, &["*", "nostr:*", "@*", "https://njump.me/*", "a.example/#/p/*?x=1"]);
        let mut show = |plain, with_relays| {
            let code = pick(rng, &[encode(plain, &bytes), encode_tlv(with_relays, &entries)]);
            let text = with_paste_noise(rng, &frame.replace('*', &code));
            if rng.random() { text.to_uppercase() } else { text }
        };
        let key = show("npub", "nprofile");
        let id = show("note", "nevent");
        assert_eq!(read::pubkey(&key), Ok(PubKey(bytes)), "{key}");
        assert_eq!(read::event_id(&id), Ok(EventId(bytes)), "{id}");
        assert_rejected(read::pubkey, &[(&id, "names an event")]);
        assert_rejected(read::event_id, &[(&key, "names a person")]);
        let hex = with_paste_noise(rng, &PubKey(bytes).to_string().to_uppercase());
        assert_eq!(read::pubkey(&hex), Ok(PubKey(bytes)));
        let npub = encode("npub", &bytes);
        let two = format!("{npub} {}", encode("npub", &[7; 32]));
        let cut = &npub[..rng.random_range(6..npub.len())];
        assert_rejected(read::pubkey, &[(cut, "checksum"), (&two, "several"), ("a@b.c", "NIP-05")]);
    });
}

#[test]
fn event_address_is_read_exactly_from_an_naddr_or_its_own_spelling() {
    for_seeds(RUNS, |rng| {
        let key = PubKey(rng.random());
        let link = format!("https://a.example/{}", encode("note", &key.0));
        let parts = ["", "My-Post", ":", " ", "\"", "é", "#", &link];
        let d: String = (0..2).map(|_| pick(rng, &parts)).collect();
        let code = |kind: u32| {
            encode_tlv("naddr", &[(0, d.as_bytes()), (2, &key.0), (3, &kind.to_be_bytes())])
        };
        let (naddr, spelled) = (code(30_023), format!("30023:{key}:{d}"));
        for text in [with_paste_noise(rng, &naddr), naddr.to_uppercase(), spelled.clone()] {
            let address = read::event_address(&text).unwrap().unwrap();
            assert_eq!(address.to_string(), spelled);
            assert_eq!(read::filter(&text, None), Ok(address.to_filter()));
        }
        assert_rejected(
            |text| read::event_address(text).unwrap(),
            &[(&naddr[..naddr.len() - 1], "checksum"), (&code(1), "not the address")],
        );
        assert!(read::event_address(&link).is_none());
    });
}

#[test]
fn handwritten_filter_parses_same_as_wire_format() {
    for_seeds(RUNS, |rng| {
        let key = PubKey(rng.random());
        let id = EventId(rng.random());
        let kind = 30_023_u32.to_be_bytes();
        let naddr = encode_tlv("naddr", &[(0, b"My-Post"), (2, &key.0), (3, &kind)]);
        let note = encode("note", &id.0);
        let typed = json!({
            "authors": with_paste_noise(rng, &key.to_npub()), "#e": [note], "#q": [note], "#a": [naddr],
            "#t": [note], "kinds": ["1", 7], "since": "2026-01-01", "until": "1h", "limit": "5",
        });
        let sent = json!({
            "authors": [key], "#e": [id], "#q": [id], "#a": [format!("30023:{key}:My-Post")],
            "#t": [note], "kinds": [1, 7], "since": 1_767_225_600, "until": NOW.0 - 3_600, "limit": 5,
        });
        let expected = Filter::from_json(&sent.to_string()).unwrap();
        for text in [typed.to_string(), format!("'{typed}'"), sent.to_string().replace('"', "'")] {
            assert_eq!(read::filter(&text, Some(NOW)).as_ref(), Ok(&expected), "{text}");
        }
        assert_rejected(
            |text| read::filter(text, None),
            &[
                (&json!({ "ids": [id, key.to_npub()] }).to_string(), "ids: entry 2 (npub1"),
                (&json!({ "ids": [naddr] }).to_string(), "holds no id"),
                (r#"{"until":5,"until":9}"#, "twice"),
                (r#"{"until":null}"#, "null"),
                (r#"{"since":"30d"}"#, "an age is not allowed"),
                ("{kinds:[1]}", "quotes are missing"),
            ],
        );
    });
}

#[test]
fn omitted_host_or_scheme_is_inferred() {
    for_seeds(RUNS, |rng| {
        let port = rng.random_range(1_024..=u16::MAX);
        let hosts = [
            ("LocalHost:", "127.0.0.1"),
            ("", "127.0.0.1"),
            (":", "0.0.0.0"),
            ("*:", "0.0.0.0"),
            ("ws://[::1]:", "::1"),
        ];
        let (host, ip) = pick(rng, &hosts);
        let expected = SocketAddr::new(ip.parse::<IpAddr>().unwrap(), port);
        assert_eq!(
            read::socket_address(&with_paste_noise(rng, &format!("{host}{port}"))),
            Ok(expected)
        );
        let host = pick(rng, &["localhost", "10.0.0.7", "[::1]", "relay", "abc.onion"]);
        let url = read::relay_url(&with_paste_noise(rng, &format!("{host}:{port}/a")));
        assert_eq!(url, Ok(format!("ws://{host}:{port}/a")));
        assert_rejected(read::relay_url, &[(&format!("a.example:{port}"), "whether to use TLS")]);
    });
    assert_eq!(read::relay_url("a.example/b").as_deref(), Ok("wss://a.example/b"));
    assert_eq!(read::relay_url(":7447").as_deref(), Ok("ws://127.0.0.1:7447"));
    assert_rejected(
        read::relay_url,
        &[("wss://wss://a.b", "once"), ("wss//a.b", "once"), ("ftp://a.b", "write wss://")],
    );
    assert_rejected(read::socket_address, &[("a.example:1", "not looked up"), (":70000", "65535")]);
}

#[test]
fn booleans_accept_common_synonyms() {
    for_seeds(RUNS, |rng| {
        let (on, off) = pick(rng, &[("True", "FALSE"), ("yes", "No"), ("ON", "off"), ("1", "0")]);
        assert_eq!(read::switch(&with_paste_noise(rng, on)), Ok(true));
        assert_eq!(read::switch(&with_paste_noise(rng, off)), Ok(false));
    });
    assert_rejected(read::switch, &[("2", "true or false"), ("", "true or false")]);
}

#[test]
fn only_utf8_and_marked_utf16_files_decode_with_any_line_endings() {
    for_seeds(RUNS, |rng| {
        let rest: String = (0..20).map(|_| pick(rng, &['a', '\n', 'é', '語', '🦀'])).collect();
        let clean = format!("#{rest}");
        let mark = pick(rng, &["", "\u{feff}"]);
        let saved = format!("{mark}{}", clean.replace('\n', pick(rng, &["\n", "\r\n", "\r"])));
        let little: Vec<u8> = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big = saved.encode_utf16().flat_map(u16::to_be_bytes).collect();
        assert_eq!(read::text_file(saved.as_bytes()).as_ref(), Ok(&clean));
        let not_utf8 = "line 1 is not UTF-8; save the file as UTF-8".to_owned();
        let expected = if mark.is_empty() { Err(not_utf8) } else { Ok(clean) };
        for bytes in [little, big] {
            assert_eq!(read::text_file(&bytes).map_err(|error| error.to_string()), expected);
        }
    });
    let error = read::text_file(b"a\ncaf\xe9").unwrap_err();
    assert_eq!(error.to_string(), "line 2 is not UTF-8; save the file as UTF-8");
    assert!(read::text_file(b"\xff\xfe\0\0a\0\0\0").is_err(), "UTF-32");
}

#[test]
fn parsers_never_panic_or_leak_secrets_on_random_input() {
    let pieces = [
        "1",
        "000",
        ".",
        ",",
        "-",
        ":",
        "/",
        " ",
        "m",
        "M",
        "d",
        "é",
        "\"",
        "[",
        "]",
        "@",
        "npub1",
        "://",
        "{\"until\":\"",
        "{\"#t\":[\"",
        "\"}",
        "\"]}",
        "99999999999999999999",
        "T",
    ];
    let keys = list::<_, Vec<_>>(pubkey());
    for_seeds(2_000, |rng| {
        let secret = encode(pick(rng, &["nsec", "ncryptsec"]), &rng.random::<[u8; 32]>());
        let mut parts: Vec<&str> =
            (0..rng.random_range(1..7)).map(|_| pick(rng, &pieces)).collect();
        if rng.random() {
            parts.insert(rng.random_range(0..=parts.len()), &secret);
        }
        let text = parts.concat();
        let errors = [
            read::size(&text).err(),
            read::age(&text).err(),
            read::time(&text, NOW).err(),
            read::pubkey(&text).err(),
            read::relay_url(&text).err(),
            read::socket_address(&text).err(),
            read::filter(&text, Some(NOW)).err(),
        ];
        let in_list = (keys.read)(&text.as_str().into()).err();
        let hidden = [hide_secrets(&text).into_owned(), hide_possible_secrets(&text)];
        let shown = format!("{errors:?} {in_list:?} {hidden:?}");
        assert!(!shown.contains(&secret[10..20]), "{text}: {shown}");
    });
}
