use serde_json::{Value, json};
use zeolite_proto::{Event, EventParser, Kind, PubKey, Timestamp};
use zeolite_testkit::Factory;

use crate::{KindRule, Policy, Retention, Rules};

const MEMBER: usize = 0;
const NON_MEMBER: usize = 1;
const DENIED: usize = 2;

fn key(author: usize) -> PubKey {
    Factory::unsigned(1).pubkey(author).parse().unwrap()
}

fn event(kind: u16, author: usize, content: &str, tags: Vec<Value>) -> Event {
    let mut factory = Factory::unsigned(1);
    let draft = factory.draft(author).kind(kind).content(content).tags(tags.into());
    EventParser::new().parse(&draft.json()).unwrap()
}

fn allowlist_rules(open: &[u16]) -> Rules {
    Rules {
        authors_only: true,
        authors: [key(MEMBER)].into(),
        authors_denied: [key(DENIED)].into(),
        kinds_open: open.iter().copied().map(Kind).collect(),
        own_urls: vec!["wss://relay.example".to_owned()],
        ..Rules::default()
    }
}

fn size_limit_rules() -> Rules {
    let retention = Retention { bytes_max: Some(1 << 30), ..Retention::default() };
    Rules { retention, ..Rules::default() }
}

fn accepts(rules: &Rules, event: &Event) -> bool {
    let policy = Policy { rules: rules.clone().into(), ..Policy::default() };
    policy.judge(event.view(), Timestamp(0), &[], |_| false).is_ok()
}

fn make_tags(count: usize, tag: impl Fn(usize) -> Value) -> Vec<Value> {
    (0..count).map(tag).collect()
}

fn id(number: usize) -> String {
    format!("{number:064x}")
}

/// Ways to smuggle at least 100 kB of text into an event, as (description, content, tags).
fn bulk_payloads(author: usize) -> Vec<(&'static str, String, Vec<Value>)> {
    let (long, short) = ("buy now ".repeat(15_000), "buy-now-".repeat(6));
    let author = key(author);
    let address = |kind: u16, d: &str| json!(["a", format!("{kind}:{author}:{d}")]);
    let in_tags = [
        ("one tag", vec![json!(["alt", long])]),
        ("name of a tag", vec![json!([long])]),
        ("many tags", make_tags(2_500, |_| json!(["t", short]))),
        ("empty strings", vec![json!(vec![""; 40_000])]),
        ("relay tags", make_tags(2_500, |at| json!(["relay", format!("wss://{short}{at}")]))),
        ("false ids", make_tags(2_500, |_| json!(["e", short]))),
        ("false kinds", make_tags(2_500, |_| json!(["k", short]))),
        ("long hint", vec![json!(["e", id(1), long])]),
        ("false hints", make_tags(2_500, |at| json!(["e", id(at), short]))),
        ("many hints", make_tags(2_500, |at| json!(["e", id(at), format!("wss://{short}{at}")]))),
        ("markers", make_tags(2_500, |at| json!(["p", id(at), "", short]))),
        ("long identifier", vec![address(30_023, &long)]),
        ("many identifiers", make_tags(2_500, |at| address(30_023, &format!("{short}{at}")))),
        ("ignored identifier", vec![address(0, &long)]),
    ];
    let mut ways: Vec<_> = in_tags.map(|(name, tags)| (name, String::new(), tags)).into();
    ways.push(("content", long, Vec::new()));
    ways.push(("base64", "QUJD".repeat(30_000), Vec::new()));
    ways
}

#[test]
fn exempt_events_with_bulk_text_are_rejected() {
    let here = json!(["relay", "ALL_RELAYS"]);
    let to_member = json!(["p", key(MEMBER)]);
    let mentions = Rules { accept_mentions: true, ..allowlist_rules(&[]) };
    let with_plugin = Rules { plugin: Some("filter".to_owned()), ..Rules::default() };
    let one_denied = Rules { authors_denied: [key(DENIED)].into(), ..Rules::default() };
    for (rules, kind, author, tag) in [
        (allowlist_rules(&[]), 62, NON_MEMBER, &here),
        (allowlist_rules(&[62]), 62, NON_MEMBER, &here),
        (one_denied, 62, DENIED, &here),
        (Rules { work_bits_min: 200, ..Rules::default() }, 62, NON_MEMBER, &here),
        (Rules { kinds: [Kind(1)].into(), ..Rules::default() }, 62, NON_MEMBER, &here),
        (with_plugin, 62, NON_MEMBER, &here),
        (size_limit_rules(), 62, NON_MEMBER, &here),
        (size_limit_rules(), 5, NON_MEMBER, &here),
        (allowlist_rules(&[5]), 5, NON_MEMBER, &here),
        (allowlist_rules(&[3]), 3, NON_MEMBER, &here),
        (allowlist_rules(&[10_002]), 10_002, NON_MEMBER, &here),
        (allowlist_rules(&[24_133]), 24_133, NON_MEMBER, &here),
        (allowlist_rules(&[]), 1059, NON_MEMBER, &to_member),
        (mentions.clone(), 1, NON_MEMBER, &to_member),
        (mentions, 5, NON_MEMBER, &to_member),
    ] {
        assert!(accepts(&rules, &event(kind, author, "a reason", vec![tag.clone()])), "{kind}");
        for (way, content, mut tags) in bulk_payloads(author) {
            tags.push(tag.clone());
            assert!(!accepts(&rules, &event(kind, author, &content, tags)), "{kind}: {way}");
        }
    }
}

#[test]
fn event_that_needs_no_exemption_may_be_long() {
    let long = "word ".repeat(20_000);
    for kind in [5, 62, 1059, 10_002] {
        let tags = || vec![json!(["relay", "ALL_RELAYS"]), json!(["p", key(MEMBER)])];
        assert!(accepts(&Rules::default(), &event(kind, NON_MEMBER, &long, tags())), "{kind}");
        assert!(
            accepts(&allowlist_rules(&[10_002]), &event(kind, MEMBER, &long, tags())),
            "{kind}"
        );
    }
}

#[test]
fn only_a_request_to_vanish_from_this_relay_is_exempt() {
    let with_plugin = Rules { plugin: Some("filter".to_owned()), ..allowlist_rules(&[]) };
    let notice = "Please erase my data. ".repeat(100);
    for (url, is_exempt) in [
        ("ALL_RELAYS", true),
        ("WSS://Relay.Example:443/", true),
        ("wss://other.example", false),
        ("all_relays", false),
    ] {
        let mut tags = make_tags(30, |at| json!(["relay", format!("wss://relay{at}.example")]));
        tags.push(json!(["relay", url]));
        let request = |author| event(62, author, &notice, tags.clone());
        assert_eq!(accepts(&allowlist_rules(&[]), &request(NON_MEMBER)), is_exempt, "{url}");
        assert_eq!(accepts(&allowlist_rules(&[]), &request(DENIED)), is_exempt, "{url}");
        assert_eq!(accepts(&with_plugin, &request(MEMBER)), is_exempt, "{url}");
        assert!(accepts(&allowlist_rules(&[]), &request(MEMBER)), "{url}");
    }
}

#[test]
fn typical_non_member_events_fit_the_text_limit() {
    let hint = |at: usize| format!("wss://relay{}.example", at % 20);
    let address = |at| json!(["a", format!("30023:{}:{at:036}", key(NON_MEMBER))]);
    let with_kinds = make_tags(5_000, |at| match at % 2 {
        0 => json!(["e", id(at), hint(at), "", key(NON_MEMBER)]),
        _ => json!(["k", "30023"]),
    });
    let longest_message = "QUJD".repeat(87_472 / 4);
    let to_member = || vec![json!(["p", key(MEMBER), hint(0)])];
    let receipt =
        vec![json!(["bolt11", "x".repeat(700)]), json!(["description", "x".repeat(5_000)])];
    let rules = allowlist_rules(&[3, 5, 9735, 10_002, 24_133]);
    for (kind, content, tags) in [
        (5, "posted by accident", make_tags(5_000, |at| json!(["e", id(at)]))),
        (5, "", with_kinds),
        (5, "", make_tags(900, address)),
        (3, "", make_tags(5_000, |at| json!(["p", id(at), hint(at), ""]))),
        (10_002, "", make_tags(200, |at| json!(["r", hint(at), "write"]))),
        (9735, "", receipt),
        (1059, &longest_message, to_member()),
        (24_133, &longest_message, to_member()),
        (24_133, &format!("{}?iv=QUJDQUJDQUJDQUJDQUJDQQ==", "QUJD".repeat(9_000)), to_member()),
    ] {
        assert!(accepts(&rules, &event(kind, NON_MEMBER, content, tags)), "{kind}");
    }
}

#[test]
fn non_member_size_limit_can_be_raised() {
    let article = event(30_023, NON_MEMBER, &"word ".repeat(10_000), Vec::new());
    let rule =
        KindRule { kind: Kind(30_023), content_bytes_max: Some(50_000), ..KindRule::default() };
    let open = || allowlist_rules(&[30_023]);
    assert!(!accepts(&open(), &article));
    assert!(accepts(&Rules { stranger_bytes_max: 50_000, ..open() }, &article));
    assert!(accepts(&Rules { of_kinds: vec![rule], ..open() }, &article));
}
