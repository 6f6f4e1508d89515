//! Authentication and private events, for every read path and reader (NIP-04, 17, 42, 59, 70).

use serde_json::{Value, json};
use zeolite_proto::{Kind, PubKey};
use zeolite_testkit::{Factory, WsClient, now};

use crate::support::{TestRelay, assert_rejected, relay};

const AUTHOR: usize = 0;
const RECIPIENT: usize = 1;
const THIRD_PARTY: usize = 2;
const PRIVILEGED: usize = 3;
const PUBLISHER: usize = 4;

/// A kind that these tests add to the default private kinds.
const DRAFT: u16 = 30_024;

fn private_relay() -> (TestRelay, Factory) {
    let mut factory = Factory::new(7);
    let privileged = PubKey::from_hex(&factory.pubkey(PRIVILEGED)).unwrap();
    let relay = relay(|config| {
        config.auth.private_kinds.insert(Kind(DRAFT));
        config.auth.privileged_pubkeys = [privileged].into();
        config.auth.hold_ms_max = 1;
    });
    (relay, factory)
}

/// The ids of a REQ's stored events, whether it ends with EOSE or CLOSED.
fn query_ids(client: &mut WsClient, filter: &Value) -> Vec<Value> {
    client.send(&json!(["REQ", "stored", filter]));
    let mut ids = Vec::new();
    loop {
        let message = client.answer();
        match message[0].as_str().unwrap() {
            "EVENT" => ids.push(message[2]["id"].clone()),
            "EOSE" | "CLOSED" => break,
            other => panic!("unexpected {other}"),
        }
    }
    client.send(&json!(["CLOSE", "stored"]));
    ids
}

/// Returns the result of a `COUNT`, or 0 if it is rejected.
fn count_result(client: &mut WsClient, filter: &Value) -> u64 {
    client.send(&json!(["COUNT", "count", filter]));
    let answer = client.answer();
    if answer[0] == "CLOSED" { 0 } else { answer[2]["count"].as_u64().unwrap() }
}

/// Returns the first NIP-77 response in hex, which lists all ids of a small set. Empty if rejected.
fn reconcile_result(client: &mut WsClient, filter: &Value) -> String {
    client.send(&json!(["NEG-OPEN", "neg", filter, "6100000200"]));
    let answer = client.answer();
    if answer[0] == "NEG-ERR" {
        return String::new();
    }
    client.send(&json!(["NEG-CLOSE", "neg"]));
    answer[2].as_str().unwrap().to_owned()
}

/// Publishes `event`, then `note` as a sentinel. Returns the subscriptions that received `event`.
fn live_receivers(
    client: &mut WsClient,
    event: &Value,
    note: &Value,
    publisher: &mut WsClient,
) -> Vec<Value> {
    let kinds = json!([event["kind"], note["kind"]]);
    client.send(&json!(["REQ", "live everything", {"limit": 0}]));
    client.send(&json!(["REQ", "live kind", {"kinds": kinds, "limit": 0}]));
    let mut ended = 0;
    while ended < 2 {
        ended += usize::from(client.recv()[0] == "EOSE");
    }
    publisher.publish(event);
    publisher.publish(note);
    let (mut seen, mut noted) = (Vec::new(), 0);
    while noted < 2 {
        let message = client.recv();
        assert_eq!(message[0], "EVENT", "{message}");
        match message[2]["id"] == event["id"] {
            true => seen.push(message[1].clone()),
            false => noted += 1,
        }
    }
    client.send(&json!(["CLOSE", "live everything"]));
    client.send(&json!(["CLOSE", "live kind"]));
    seen.sort_by_key(ToString::to_string);
    seen
}

/// Publishes an event, and returns the read paths that show it to a client with these `logins`.
fn visible_read_paths(
    relay: &TestRelay,
    factory: &mut Factory,
    kind: u16,
    logins: &[usize],
) -> Vec<String> {
    let mut client = relay.client_as(factory, logins);
    let recipient = factory.pubkey(RECIPIENT);
    let text = format!("{kind} for {logins:?}");
    let draft = factory.draft(AUTHOR).kind(kind).at(now()).content(&text);
    let event = draft.tag(&["p", &recipient]).tag(&["d", &text]).build();
    let note = factory.draft(PUBLISHER).at(now()).content(&text).build();
    let mut seen: Vec<String> = live_receivers(&mut client, &event, &note, &mut relay.client())
        .iter()
        .map(|sub| sub.as_str().unwrap().to_owned())
        .collect();
    for (path, filter) in [
        ("everything", json!({})),
        ("id", json!({"ids": [event["id"]]})),
        ("kind", json!({"kinds": [kind]})),
        ("kinds", json!({"kinds": [kind, 1]})),
        ("author", json!({"authors": [event["pubkey"]]})),
        ("recipient", json!({"#p": [recipient]})),
    ] {
        if query_ids(&mut client, &filter).contains(&event["id"]) {
            seen.push(format!("req {path}"));
        }
        if reconcile_result(&mut client, &filter).contains(event["id"].as_str().unwrap()) {
            seen.push(format!("neg {path}"));
        }
    }
    if count_result(&mut client, &json!({"ids": [event["id"]]})) > 0 {
        seen.push("count id".to_owned());
    }
    // The note is the only other event.
    if count_result(&mut client, &json!({})) > 1 {
        seen.push("count everything".to_owned());
    }
    seen.sort_unstable();
    seen
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Visibility {
    Nothing,
    /// Only live subscriptions see the event, because it is ephemeral.
    Live,
    /// Every read path except unfiltered NIP-77, whose precomputed set excludes private kinds.
    AllButUnfilteredSet,
    All,
}

const READ_PATHS: [&str; 16] = [
    "count everything",
    "count id",
    "live everything",
    "live kind",
    "neg author",
    "neg everything",
    "neg id",
    "neg kind",
    "neg kinds",
    "neg recipient",
    "req author",
    "req everything",
    "req id",
    "req kind",
    "req kinds",
    "req recipient",
];

impl Visibility {
    fn read_paths(self) -> Vec<&'static str> {
        let is_seen = |path: &str| match self {
            Self::Nothing => false,
            Self::Live => path.starts_with("live"),
            Self::AllButUnfilteredSet => path != "neg everything",
            Self::All => true,
        };
        READ_PATHS.into_iter().filter(|path| is_seen(path)).collect()
    }
}

#[test]
fn private_events_are_seen_by_their_authors_and_recipients_only() {
    for (kind, logins, expected) in [
        (4, &[][..], Visibility::Nothing),
        (4, &[THIRD_PARTY], Visibility::Nothing),
        (4, &[RECIPIENT], Visibility::AllButUnfilteredSet),
        (4, &[AUTHOR], Visibility::AllButUnfilteredSet),
        (4, &[THIRD_PARTY, RECIPIENT], Visibility::AllButUnfilteredSet),
        (4, &[PRIVILEGED], Visibility::All),
        (1059, &[], Visibility::Nothing),
        (1059, &[THIRD_PARTY], Visibility::Nothing),
        (1059, &[RECIPIENT], Visibility::AllButUnfilteredSet),
        (1059, &[AUTHOR], Visibility::AllButUnfilteredSet),
        (1059, &[THIRD_PARTY, PRIVILEGED], Visibility::All),
        (21_059, &[], Visibility::Nothing),
        (21_059, &[THIRD_PARTY], Visibility::Nothing),
        (21_059, &[AUTHOR], Visibility::Live),
        (21_059, &[RECIPIENT], Visibility::Live),
        (DRAFT, &[], Visibility::Nothing),
        (DRAFT, &[THIRD_PARTY], Visibility::Nothing),
        (DRAFT, &[AUTHOR], Visibility::AllButUnfilteredSet),
        (78, &[], Visibility::All),
        (1_234, &[RECIPIENT], Visibility::Nothing),
        (30_078, &[], Visibility::All),
        (31_234, &[THIRD_PARTY], Visibility::Nothing),
        (1, &[], Visibility::All),
    ] {
        let (relay, mut factory) = private_relay();
        let found = visible_read_paths(&relay, &mut factory, kind, logins);
        assert_eq!(found, expected.read_paths(), "{kind} for {logins:?}");
    }
}

/// A `REQ` that can match public events is served normally and stays live. If it also lists a
/// private kind, one `AUTH` challenge precedes the results.
#[test]
fn auth_required_only_if_all_requested_kinds_are_private() {
    let (relay, mut factory) = private_relay();
    let recipient = factory.pubkey(RECIPIENT);
    let mut message =
        |n: u64| factory.draft(AUTHOR).kind(4).at(now() - n).tag(&["p", &recipient]).build();
    let (stored, live) = (message(1), message(0));
    let [note, mention] = [1, 0].map(|n| factory.note(AUTHOR, now() - n, &n.to_string()));
    let mut author = relay.client();
    author.publish(&stored);
    author.publish(&note);
    let mut client = relay.client();
    let by_author = client.query("author", &json!({"authors": [stored["pubkey"]]}));
    assert_eq!(by_author, std::slice::from_ref(&note));
    assert_eq!(client.query("id", &json!({"ids": [stored["id"]]})), [] as [Value; 0]);
    client.send(&json!(["REQ", "s", {"kinds": [1, 4]}]));
    let challenge = client.recv();
    assert_eq!((&challenge[0], challenge[1].as_str().unwrap().len()), (&json!("AUTH"), 32));
    assert_eq!(client.until_eose("s"), std::slice::from_ref(&note));
    for sub in ["author", "id"] {
        client.send(&json!(["CLOSE", sub]));
    }
    // A round trip as a barrier, to make sure that the `CLOSE`s have been handled.
    client.send(&json!(["COUNT", "c", {"ids": []}]));
    client.expect(json!(["COUNT", "c", {"count": 0}]));
    author.publish(&live);
    author.publish(&mention);
    client.expect(json!(["EVENT", "s", mention]));
    let refusal = "auth-required: these events are for their recipients only";
    client.send(&json!(["REQ", "s", {"kinds": [4]}]));
    client.expect(json!(["CLOSED", "s", refusal]));
    client.login(&mut factory, RECIPIENT, challenge[1].as_str().unwrap());
    assert_eq!(client.query("s", &json!({"kinds": [4]})), [live, stored.clone()]);
    let of_others = json!({"kinds": [4], "#p": [stored["pubkey"]], "authors": [recipient]});
    assert_eq!(client.query("s", &of_others), [] as [Value; 0]);
}

#[test]
fn open_subscription_gets_private_events_after_auth() {
    let (relay, mut factory) = private_relay();
    let recipient = factory.pubkey(RECIPIENT);
    let mut wrap =
        |n: u64| factory.draft(AUTHOR).kind(1059).at(now() - n).tag(&["p", &recipient]).build();
    let (before, after) = (wrap(1), wrap(2));
    let (mut client, mut author) = (relay.client(), relay.client());
    assert_eq!(client.query("all", &json!({})), [] as [Value; 0]);
    author.publish(&before);
    let challenge = client.challenge();
    client.login(&mut factory, RECIPIENT, &challenge);
    author.publish(&after);
    client.expect(json!(["EVENT", "all", after]));
}

#[test]
fn auth_event_is_valid_only_for_its_connection_and_relay() {
    let (relay, mut factory) = private_relay();
    let (mut one, mut two) = (relay.client(), relay.client());
    let challenge = one.challenge();
    let refuse = |client: &mut WsClient, login: &Value, why: &str| {
        client.send(&json!(["AUTH", login]));
        client.expect(json!(["OK", login["id"], false, format!("invalid: {why}")]));
    };
    let valid = factory.login(RECIPIENT, &relay.url, &challenge);
    refuse(&mut two, &valid, "the challenge does not match this connection");
    assert_ne!(two.challenge(), challenge);
    refuse(&mut two, &valid, "the challenge does not match this connection");
    let mut forged = valid.clone();
    forged["sig"] = factory.note(0, 0, "")["sig"].clone();
    refuse(&mut one, &forged, "the signature is wrong");
    one.send(&json!(["REQ", "s", {"kinds": [4]}]));
    assert_eq!(one.recv()[0], "CLOSED", "a bad login is none");
    let other = format!("ws://127.0.0.1:{}", relay.addr.port().wrapping_add(1));
    let elsewhere = factory.login(RECIPIENT, &other, &challenge);
    one.send(&json!(["AUTH", elsewhere]));
    assert_eq!(one.recv()[2], false);
    one.send(&json!(["AUTH", valid]));
    one.expect(json!(["OK", valid["id"], true, ""]));
    assert_eq!(one.query("s", &json!({"kinds": [4]})), [] as [Value; 0]);
}

#[test]
fn protected_event_is_accepted_from_its_author_only() {
    let (relay, mut factory) = private_relay();
    let event = factory.draft(AUTHOR).at(now()).tag(&["-"]).build();
    let mut client = relay.client();
    let mut watcher = relay.client();
    watcher.query("all", &json!({}));
    client.send(&json!(["EVENT", event]));
    let challenge = client.recv();
    assert_eq!(challenge[0], "AUTH");
    let reason = |word: &str| format!("{word}: only its author may publish a protected event");
    client.expect(json!(["OK", event["id"], false, reason("auth-required")]));
    let challenge = challenge[1].as_str().unwrap().to_owned();
    client.login(&mut factory, THIRD_PARTY, &challenge);
    assert_rejected(&mut client, &event, &reason("restricted"));
    client.login(&mut factory, AUTHOR, &challenge);
    client.publish(&event);
    watcher.expect(json!(["EVENT", "all", event]));
    assert_eq!(watcher.query("login", &json!({"kinds": [22_242]})), [] as [Value; 0]);
}

#[test]
fn required_auth_blocks_reads_and_writes_until_authenticated() {
    let relay = relay(|config| config.auth.required = true);
    assert_eq!(relay.document()["limitation"]["auth_required"], true);
    let (mut client, mut factory) = (relay.client(), Factory::new(7));
    let challenge = client.recv();
    assert_eq!(challenge[0], "AUTH");
    let needed = "auth-required: this relay only serves authenticated clients";
    client.send(&json!(["REQ", "s", {}]));
    client.expect(json!(["CLOSED", "s", needed]));
    let note = factory.draft(AUTHOR).at(now()).build();
    assert_rejected(&mut client, &note, needed);
    client.login(&mut factory, THIRD_PARTY, challenge[1].as_str().unwrap());
    client.publish(&note);
    assert_eq!(client.query("s", &json!({})), [note]);
}

#[test]
fn auth_is_optional_if_only_prompted() {
    let relay = relay(|config| config.auth.prompted = true);
    assert_eq!(relay.document()["limitation"]["auth_required"], false);
    let (mut client, mut factory) = (relay.client(), Factory::new(1));
    assert_eq!(client.recv()[0], "AUTH");
    client.publish(&factory.note(0, now(), "x"));
}
