//! Remote signers (NIP-46) talk through a private relay, and that opens nothing else.

use serde_json::{Value, json};
use zeolite_testkit::{Factory, now};

use crate::admin::command;
use crate::members_only::{BOB, LOG_IN, client_as, configure};
use crate::support::{TIME, check_refused, pubkey, relay};

/// Keys that are no members.
const APP: usize = 21;
const SIGNER: usize = 22;

fn message(from: usize, to: usize, content: &str) -> Value {
    let tags = json!([["p", pubkey(to)]]);
    Factory::new(1).draft(from).kind(24_133).at(now()).tags(tags).content(content).build()
}

fn inbox(author: usize) -> Value {
    json!({"kinds": [24_133], "#p": [pubkey(author)]})
}

#[test]
fn signer_of_a_member_and_its_app_talk_without_a_login() {
    let relay = relay(|config| {
        configure(config);
        config.auth.unknown_signer_messages_per_min = 0;
    });
    let mut app = client_as(&relay, &[]);
    let mut signer = client_as(&relay, &[]);
    assert!(app.query("in", &inbox(APP)).is_empty() && signer.query("in", &inbox(BOB)).is_empty());
    // The subscriptions of non-members end with such a change, but not these.
    let mut member = client_as(&relay, &[BOB]);
    command(&relay, "allowpubkey", json!([pubkey(SIGNER)]));
    let mut guest = client_as(&relay, &[SIGNER]);
    guest.query("notes", &json!({"kinds": [1]}));
    command(&relay, "unallowpubkey", json!([pubkey(SIGNER)]));
    assert_eq!(guest.recv()[0], "CLOSED");

    let request = message(APP, BOB, "sign this");
    app.publish(&request);
    signer.expect(json!(["EVENT", "in", request]));
    let response = message(BOB, APP, "signed");
    signer.publish(&response);
    app.expect(json!(["EVENT", "in", response]));

    let unknown = message(APP, SIGNER, "hello");
    check_refused(&mut app, &unknown, "restricted: only the signers of members may send this here");
    member.publish(&unknown);
}

#[test]
fn unknown_keys_get_a_few_short_messages() {
    let relay = relay(|config| {
        configure(config);
        config.auth.unknown_signer_messages_per_min = 1;
    });
    let mut app = client_as(&relay, &[]);
    let mut signer = client_as(&relay, &[]);
    signer.query("in", &inbox(SIGNER));
    let first = message(APP, SIGNER, "connect");
    let long = message(APP, SIGNER, &"x ".repeat(5_000));
    for (event, prefix) in
        [(&long, "restricted:"), (&first, ""), (&message(APP, SIGNER, "more"), "rate-limited:")]
    {
        let (is_accepted, text) = app.try_publish(event).unwrap();
        assert!(is_accepted == prefix.is_empty() && text.starts_with(prefix), "{text}");
    }
    signer.expect(json!(["EVENT", "in", first]));
    app.publish(&message(APP, BOB, "a member's signer is not limited"));
}

#[test]
fn filters_that_ask_for_more_than_an_inbox_need_a_member() {
    let relay = relay(configure);
    let mut stranger = client_as(&relay, &[]);
    let to_app = json!([pubkey(APP)]);
    for question in [
        json!(["REQ", "q", {"kinds": [24_133]}]),
        json!(["REQ", "q", {"kinds": [24_133], "#e": to_app}]),
        json!(["REQ", "q", {"kinds": [24_133, 1], "#p": to_app}]),
        json!(["REQ", "q", {"#p": to_app}]),
        json!(["REQ", "q", inbox(APP), {"kinds": [1]}]),
        json!(["COUNT", "q", inbox(APP)]),
        json!(["NEG-OPEN", "q", inbox(APP), "6100000200"]),
    ] {
        stranger.send(&question);
        assert_eq!(stranger.recv()[2], LOG_IN, "{question}");
    }
    let mention = Factory::new(1).draft(BOB).at(TIME).tags(json!([["p", pubkey(APP)]])).build();
    client_as(&relay, &[BOB]).publish(&mention);
    assert!(stranger.query("in", &inbox(APP)).is_empty());
}
