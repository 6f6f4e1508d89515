//! The NIP-86 management API: authorisation, and the effect of each method.

use std::sync::atomic::{AtomicUsize, Ordering};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use zeolite_relay::config::Config;
use zeolite_testkit::{Factory, WsClient, eventually, ids_of, now, temp_dir};

use crate::support::{TIME, TestRelay, pubkey, relay, relay_in};

pub(crate) const ADMIN: usize = 100;
const NON_ADMIN: usize = 101;

/// Makes `ADMIN` the relay's administrator.
pub(crate) fn configure(config: &mut Config) {
    config.admin.pubkeys = [pubkey(ADMIN)].into();
}

/// Builds a NIP-98 `Authorization` header value for `body`, signed by `author`.
fn nip98_token(relay: &TestRelay, author: usize, body: &str) -> String {
    static TOKENS: AtomicUsize = AtomicUsize::new(0);
    let once = TOKENS.fetch_add(1, Ordering::Relaxed).to_string();
    let payload = faster_hex::hex_string(&Sha256::digest(body));
    let url = format!("http://{}/", relay.addr);
    let tags = json!([["nonce", once], ["u", url], ["method", "POST"], ["payload", payload]]);
    let event = Factory::new(1).draft(author).at(now()).kind(27_235).tags(tags).build();
    format!("Nostr {}", STANDARD.encode(event.to_string()))
}

/// POSTs a NIP-86 request, and returns the response's status code and JSON body.
fn post(relay: &TestRelay, token: &str, body: &str) -> (u16, Value) {
    let response = relay.http(&format!(
        "POST / HTTP/1.1\r\nHost: x\r\nConnection: close\r\nAuthorization: {token}\r\n\
         Content-Type: application/nostr+json+rpc\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    ));
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    (status, serde_json::from_str(body).unwrap_or_default())
}

/// Calls a NIP-86 method as `ADMIN`, asserts that it succeeds, and returns its result.
#[track_caller]
pub(crate) fn command(relay: &TestRelay, method: &str, params: Value) -> Value {
    let body = json!({"method": method, "params": params}).to_string();
    let (status, response) = post(relay, &nip98_token(relay, ADMIN, &body), &body);
    assert_eq!((status, &response["error"]), (200, &Value::Null), "{response}");
    response["result"].clone()
}

/// Calls a NIP-86 method as `ADMIN`, asserts that it fails, and returns the error message.
#[track_caller]
pub(crate) fn command_error(relay: &TestRelay, method: &str, params: Value) -> String {
    let body = json!({"method": method, "params": params}).to_string();
    let (_, response) = post(relay, &nip98_token(relay, ADMIN, &body), &body);
    response["error"].as_str().unwrap_or_else(|| panic!("{response}")).to_owned()
}

/// The Flotilla client treats any user for whom `supportedmethods` succeeds as an administrator.
#[test]
fn supportedmethods_is_forbidden_for_members_and_inviters() {
    let relay = relay(|config| {
        crate::invitations::configure(config);
        config.policy.authors = [pubkey(NON_ADMIN)].into();
        config.invites.inviters = [pubkey(NON_ADMIN)].into();
    });
    let body = r#"{"method":"supportedmethods","params":[]}"#;
    let (status, response) = post(&relay, &nip98_token(&relay, NON_ADMIN, body), body);
    assert_eq!((status, &response["result"]), (403, &Value::Null));
}

#[test]
fn admin_request_needs_a_valid_unused_admin_token() {
    let relay = relay(configure);
    let body = r#"{"method":"supportedmethods","params":[]}"#;
    let other = r#"{"method":"banpubkey","params":[]}"#;
    let valid = nip98_token(&relay, ADMIN, body);
    let mut forged: Value = serde_json::from_slice(&STANDARD.decode(&valid[6..]).unwrap()).unwrap();
    forged["sig"] = "0".repeat(128).into();
    for (name, token, body, expected) in [
        ("no token", String::new(), body, 401),
        ("of a stranger", nip98_token(&relay, NON_ADMIN, body), body, 403),
        ("forged", format!("Nostr {}", STANDARD.encode(forged.to_string())), body, 401),
        ("for another body", valid.clone(), other, 401),
        ("valid", valid.clone(), body, 200),
        ("used before", valid, body, 401),
    ] {
        let (status, response) = post(&relay, &token, body);
        assert_eq!(status, expected, "{name}: {response}");
        assert_eq!(response["result"].is_array(), status == 200);
    }
    assert_eq!(post(&relay, "Nostr x", &"x".repeat((1 << 20) + 1)).0, 413);
    let unknown = r#"{"method":"reboot","params":[]}"#;
    let (status, response) = post(&relay, &nip98_token(&relay, ADMIN, unknown), unknown);
    assert_eq!(status, 200);
    assert!(response["error"].as_str().unwrap().starts_with("unknown method \"reboot\""));
}

#[track_caller]
fn assert_blocked(client: &mut WsClient, event: &Value) {
    let (accepted, text) = client.try_publish(event).unwrap();
    assert!(!accepted && text.starts_with("blocked: "), "{text}");
}

#[test]
fn bans_apply_immediately_and_survive_restarts_until_lifted() {
    let dir = temp_dir();
    let relay = relay_in(dir.path(), configure);
    let (mut client, mut factory) = (relay.client(), Factory::new(1));
    let note = factory.note(0, TIME, "bad");
    let by_spammer: Vec<_> = (0..600).map(|at| factory.note(1, TIME + at, "spam")).collect();
    client.publish(&note);
    client.publish_all(&by_spammer);
    assert_eq!(command(&relay, "banevent", json!([note["id"], "off topic"])), true);
    assert_eq!(command(&relay, "banpubkey", json!([factory.pubkey(1)])), true);
    assert_blocked(&mut client, &note);
    assert_blocked(&mut client, &factory.note(1, TIME, "more"));
    eventually("removed", || client.query("q", &json!({"limit": 1})).is_empty());
    drop((client, relay));

    let relay = relay_in(dir.path(), configure);
    let mut client = relay.client();
    assert_blocked(&mut client, &note);
    assert_blocked(&mut client, &by_spammer[0]);
    let banned = command(&relay, "listbannedevents", json!([]));
    assert_eq!(banned, json!([{"id": note["id"], "reason": "off topic"}]));
    command(&relay, "allowevent", json!([note["id"]]));
    command(&relay, "unbanpubkey", json!([factory.pubkey(1)]));
    client.publish(&note);
    client.publish(&by_spammer[0]);
}

#[test]
fn unbanevent_and_unallowevent_clear_only_their_own_list_and_survive_a_restart() {
    let dir = temp_dir();
    let relay = relay_in(dir.path(), configure);
    let mut factory = Factory::new(1);
    let [banned, unbanned, allowed, unallowed] =
        [0, 1, 2, 3].map(|nth| factory.note(0, TIME + nth, "reported"));
    let supported = command(&relay, "supportedmethods", json!([]));
    for method in ["unbanevent", "unallowevent", "listallowedevents"] {
        assert!(supported.as_array().unwrap().contains(&json!(method)), "{method}");
    }
    for (method, note) in [
        ("banevent", &banned),
        ("unallowevent", &banned),
        ("banevent", &unbanned),
        ("unbanevent", &unbanned),
        ("allowevent", &allowed),
        ("unbanevent", &allowed),
        ("allowevent", &unallowed),
        ("unallowevent", &unallowed),
    ] {
        assert_eq!(command(&relay, method, json!([note["id"], method])), true, "{method}");
    }
    drop(relay);

    let relay = relay_in(dir.path(), configure);
    let list = |method| command(&relay, method, json!([]));
    assert_eq!(list("listbannedevents"), json!([{"id": banned["id"], "reason": "banevent"}]));
    assert_eq!(list("listallowedevents"), json!([{"id": allowed["id"], "reason": "allowevent"}]));
    let mut client = relay.client();
    assert_blocked(&mut client, &banned);
    for note in [&unbanned, &allowed, &unallowed] {
        client.publish(note);
        let tags = json!([["e", note["id"], "spam"]]);
        client.publish(&factory.draft(2).at(TIME).kind(1984).tags(tags).build());
    }
    let mut undecided =
        [unbanned, unallowed].map(|note| json!({"id": note["id"], "reason": "spam"}));
    undecided.sort_by_key(|entry| entry["id"].to_string());
    assert_eq!(list("listeventsneedingmoderation"), json!(undecided));
}

#[test]
fn top_authors_are_ranked_by_size_and_top_clients_are_grouped_by_ip() {
    let relay = relay(configure);
    let (mut factory, mut clients) = (Factory::new(1), [relay.client(), relay.client()]);
    for (author, kind, bytes) in [(0, 1, 1), (0, 1, 2), (1, 1, 5_000), (2, 1059, 9_000)] {
        let event = factory.draft(author).kind(kind).content(&"x".repeat(bytes)).build();
        clients[author % 2].publish(&event);
    }
    clients[0].query("a", &json!({}));
    let list = |method, members: &[&str]| -> Value {
        let pick = |entry: &Value| Value::from_iter(members.iter().map(|name| entry[name].clone()));
        command(&relay, method, json!([])).as_array().unwrap().iter().map(pick).collect()
    };
    let authors = list("listtopauthors", &["pubkey", "events"]);
    assert_eq!(authors, json!([[factory.pubkey(1), 1], [factory.pubkey(0), 2]]));
    let addresses = list("listtopclients", &["ip", "connections", "events", "queries"]);
    assert_eq!(addresses, json!([["127.0.0.1", 2, 4, 1]]));
}

#[test]
fn changerelayname_updates_nip11_and_web_ui_immediately() {
    let relay = relay(configure);
    command(&relay, "changerelayname", json!(["A <new> name"]));
    assert_eq!(relay.document()["name"], "A <new> name");
    let page = relay.get("/", "");
    assert!(page.contains("<h1>A &#60;new&#62; name</h1>"), "{page}");
}

#[test]
fn empty_changerelayname_restores_the_configured_name() {
    let relay = relay(|config| {
        configure(config);
        config.relay.name = Some("of the file".into());
    });
    for (name, shown) in [("of an administrator", "of an administrator"), ("", "of the file")] {
        command(&relay, "changerelayname", json!([name]));
        assert_eq!(relay.document()["name"], shown);
    }
}

#[test]
fn blocked_ip_is_disconnected_and_cannot_reconnect() {
    let relay = relay(|config| {
        configure(config);
        config.clients.trusted_proxies = vec!["127.0.0.1".parse().unwrap()];
    });
    let connect = || {
        let mut request = relay.url.as_str().into_client_request().unwrap();
        request.headers_mut().insert("x-forwarded-for", "192.0.2.7".parse().unwrap());
        WsClient::upgrade(request, relay.raw())
    };
    let mut client = connect().unwrap();
    client.query("q", &json!({}));
    command(&relay, "blockip", json!(["192.0.2.0/24"]));
    assert_eq!(client.close_code(), 1008);
    assert!(connect().is_err());
}

/// The message is a separate field because NIP-86 clients expect `result` to be `true`.
#[test]
fn only_mutating_methods_return_a_message_field() {
    let relay = relay(configure);
    let response = |method: &str, params: &[u16]| {
        let body = json!({"method": method, "params": params}).to_string();
        post(&relay, &nip98_token(&relay, ADMIN, &body), &body).1
    };
    let message = "new events of kind 7 are rejected, and stored ones stay";
    assert_eq!(response("disallowkind", &[7]), json!({"result": true, "message": message}));
    assert_eq!(response("listdisallowedkinds", &[]), json!({"result": [7]}));
}

/// Also checks the caps on one NIP-56 report: ten events, and ten reasons per event.
#[test]
fn reported_events_are_listed_until_an_administrator_decides() {
    let relay = relay(configure);
    let (mut client, mut factory) = (relay.client(), Factory::new(1));
    let notes: Vec<_> = (0..13).map(|at| factory.note(0, TIME + at, "reported")).collect();
    client.publish_all(&notes);
    let list = || command(&relay, "listeventsneedingmoderation", json!([]));
    let mut report = |tags: Value| {
        client.publish(&factory.draft(2).at(TIME).kind(1984).tags(tags).build());
    };
    let [bad, fine] = [&notes[0]["id"], &notes[1]["id"]];
    report(json!([["e", fine, "spam"]]));
    report((0..4_000).map(|reason| json!(["e", bad, reason.to_string()])).collect());
    let of = |id: &Value, reason: &str| json!({"id": id, "reason": reason});
    let mut expected = [of(fine, "spam"), of(bad, "0, 1, 2, 3, 4, 5, 6, 7, 8, 9")];
    expected.sort_by_key(|entry| entry["id"].to_string());
    assert_eq!(list(), json!(expected));
    command(&relay, "allowevent", json!([fine]));
    command(&relay, "banevent", json!([bad]));
    assert_eq!(list(), json!([]));
    report(notes[2..].iter().map(|note| json!(["e", note["id"], "x"])).collect());
    assert_eq!(list().as_array().unwrap().len(), 10);
}

#[test]
fn every_method_rejects_extra_parameters() {
    let relay = relay(crate::invitations::configure);
    for method in command(&relay, "supportedmethods", json!([])).as_array().unwrap() {
        let direct =
            command_error(&relay, method.as_str().unwrap(), json!(["a", "b", "c", "d", "e", "f"]));
        let dry = command_error(&relay, "dryrun", json!([method, "a", "b", "c", "d", "e", "f"]));
        assert!(direct.contains(" takes ") && dry == direct, "{direct}; {dry}");
    }
    let why = command_error(&relay, "banpubkey", json!([pubkey(1), pubkey(2)]));
    assert!(why.contains("one request for each"), "{why}");
    assert_eq!(command(&relay, "listbannedpubkeys", json!([])), json!([]));
}

#[test]
fn reconnecting_spammer_tops_the_client_list_and_only_its_spam_is_deleted() {
    let relay = relay(|config| {
        configure(config);
        config.clients.trusted_proxies = vec!["127.0.0.1".parse().unwrap()];
    });
    let connect =
        |address: &str| relay.client_with("127.0.0.1", ("x-forwarded-for", address)).unwrap();
    let mut factory = Factory::new(1);
    let kept =
        [factory.draft(0).padded_to(100_000).build(), factory.note(ADMIN, TIME, "passed on")];
    let mut reader = connect("192.0.2.1");
    reader.publish(&kept[0]);
    reader.query("q", &json!({"authors": [pubkey(0)]}));
    let spam = (1..=8).map(|author| factory.note(author, TIME, "spam"));
    for (number, event) in spam.chain(kept.clone()).enumerate() {
        assert!(connect(&format!("2001:db8::{number}")).try_publish(&event).unwrap().0);
    }
    let top = || command(&relay, "listtopclients", json!([]))[0].clone();
    eventually("its connections have ended", || top()["connections"] == 0);
    let top = top();
    assert_eq!(
        json!([top["ip"], top["connects"], top["events"]]),
        json!(["2001:db8::/64", 10, 10])
    );

    assert!(command_error(&relay, "listrecentevents", json!([])).contains("only the operator"));
    assert!(
        command_error(&relay, "deleteeventsfrom", json!(["0.0.0.0/0"])).contains("has a proxy")
    );
    assert_eq!(command(&relay, "dryrun", json!(["deleteeventsfrom", top["ip"]]))["events"], 8);
    assert_eq!(relay.client().query("q", &json!({})).len(), 10);
    command(&relay, "deleteeventsfrom", json!([top["ip"]]));
    assert_eq!(ids_of(&relay.client().query("q", &json!({}))), ids_of(&kept));
}

#[test]
fn reported_pubkeys_are_ranked_by_reporter_count_until_banned() {
    let relay = relay(configure);
    let (mut client, mut factory) = (relay.client(), Factory::new(1));
    for (reporter, tags) in [
        (0, json!([["p", pubkey(5), "impersonation"]])),
        (0, json!([["p", pubkey(6), "spam"], ["p", pubkey(6), "spam"]])),
        (1, json!([["p", pubkey(6), "spam"]])),
        (1, json!([["e", "ab".repeat(32), "spam"], ["p", pubkey(7)]])),
    ] {
        client.publish(&factory.draft(reporter).kind(1984).tags(tags).build());
    }
    let spammer = json!({"pubkey": pubkey(6), "reason": "spam", "reporters": 2});
    let impostor = json!({"pubkey": pubkey(5), "reason": "impersonation", "reporters": 1});
    assert_eq!(command(&relay, "listreportedpubkeys", json!([])), json!([spammer, impostor]));
    command(&relay, "banpubkey", json!([pubkey(6)]));
    assert_eq!(command(&relay, "listreportedpubkeys", json!([])), json!([impostor]));
}

#[test]
fn dismissal_covers_only_the_current_reports_about_that_person() {
    let relay = relay(configure);
    let (mut client, mut factory) = (relay.client(), Factory::new(1));
    let note = factory.note(5, TIME, "reported");
    client.publish(&note);
    let tags =
        json!([["e", note["id"], "spam"], ["p", pubkey(5), "spam"], ["p", pubkey(6), "spam"]]);
    client.publish(&factory.draft(0).kind(1984).tags(tags).build());
    let entry = |person| json!({"pubkey": pubkey(person), "reason": "spam", "reporters": 1});

    command(&relay, "dryrun", json!(["dismissreports", pubkey(6)]));
    command(&relay, "dismissreports", json!([pubkey(5)]));
    assert_eq!(command(&relay, "listreportedpubkeys", json!([])), json!([entry(6)]));
    assert_eq!(command(&relay, "listeventsneedingmoderation", json!([]))[0]["id"], note["id"]);

    command(&relay, "dismissreports", json!([pubkey(6)]));
    client.publish(&factory.draft(1).kind(1984).tags(json!([["p", pubkey(5), "spam"]])).build());
    assert_eq!(command(&relay, "listreportedpubkeys", json!([])), json!([entry(5)]));
    assert!(command_error(&relay, "dismissreports", json!(["npub1"])).contains("a public key"));
}

#[test]
fn attached_lists_are_read_after_the_request_and_cannot_change_anything() {
    let relay = relay(configure);
    let lists = json!([{"method": "listdisallowedkinds"}, {"method": "allowkind", "params": [7]}]);
    let body = json!({"method": "disallowkind", "params": [7], "lists": lists}).to_string();
    let (_, response) = post(&relay, &nip98_token(&relay, ADMIN, &body), &body);
    assert_eq!(response["lists"][0], json!({"result": [7]}));
    assert!(response["lists"][1]["error"].is_string(), "{response}");
    assert_eq!(command(&relay, "listdisallowedkinds", json!([])), json!([7]));

    let (status, response) = post(&relay, &nip98_token(&relay, NON_ADMIN, &body), &body);
    assert_eq!((status, &response["lists"]), (403, &Value::Null));
}

#[test]
fn lists_of_reports_say_when_they_are_cut_short() {
    let relay = relay(configure);
    let (mut client, mut factory) = (relay.client(), Factory::new(1));
    let reports: Vec<_> = (0..=5_000)
        .map(|number| factory.draft(0).kind(1984).tag(&["n", &number.to_string()]).build())
        .collect();
    for (reports, is_cut_short) in [(&reports[1..], false), (&reports[..1], true)] {
        reports.chunks(250).for_each(|chunk| client.publish_all(chunk));
        for method in ["listreportedpubkeys", "listeventsneedingmoderation"] {
            let body = json!({"method": method}).to_string();
            let (_, response) = post(&relay, &nip98_token(&relay, ADMIN, &body), &body);
            assert_eq!(response["message"].is_string(), is_cut_short, "{response}");
        }
    }
}
