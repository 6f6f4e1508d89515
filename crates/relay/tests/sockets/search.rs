//! Search (NIP-50). Matching, ranking and recovery are tested in `crates/search`.

use serde_json::{Value, json};
use zeolite_relay::config::Config;
use zeolite_testkit::{Factory, id_of, temp_dir};

use crate::support::{TIME, relay, relay_in};

/// Raises the search time limit, so that results aren't truncated on a busy machine.
fn long_timeout(config: &mut Config) {
    config.search.time_ms_max = 600_000;
}

#[test]
fn search_reflects_publishing_and_deletion_as_soon_as_ok_is_sent() {
    let (relay, mut factory) = (relay(long_timeout), Factory::new(1));
    let (note, mut publisher) = (factory.note(0, TIME, "東京のCafé"), relay.client());
    let search = || relay.client().query("q", &json!({"search": "cafe 東京"}));
    publisher.publish(&note);
    assert_eq!(search(), std::slice::from_ref(&note));
    relay.await_metric("zeolite_search_events", 1);
    assert_eq!(search(), std::slice::from_ref(&note));
    publisher.publish(&factory.draft(0).kind(5).tag(&["e", &id_of(&note)]).build());
    assert!(search().is_empty());
}

#[test]
fn mixed_filters_get_each_public_match_once_stored_and_live() {
    let (relay, mut factory) = (relay(long_timeout), Factory::new(1));
    let mut client = relay.client_as(&mut factory, &[0]);
    let mut publish = |time| {
        let events = [(4, "tea"), (1, "coffee"), (42, "tea"), (1, "green tea"), (1, "green")];
        let events =
            events.map(|(kind, text)| factory.draft(0).at(time).kind(kind).content(text).build());
        relay.client().publish_all(&events);
        events[2..].to_vec()
    };
    let stored = publish(TIME);
    client.send(&json!(["REQ", "q", {"search": "tea"}, {"search": "green"}, {"kinds": [42]}]));
    assert_eq!(client.until_eose("q"), stored);
    for event in publish(TIME + 1) {
        client.expect(json!(["EVENT", "q", event]));
    }
}

#[test]
fn expensive_live_search_is_left_to_the_query_workers() {
    let (relay, mut factory) = (relay(long_timeout), Factory::new(1));
    let mut client = relay.client();
    client.query("q", &json!({"search": "a b c d -e"}));
    let notes = ["a b c d e ", "a b c d "].map(|text| factory.note(0, TIME, &text.repeat(8_000)));
    relay.client().publish_all(&notes);
    client.expect(json!(["EVENT", "q", notes[1]]));
    assert!(relay.metric("zeolite_jobs_total{kind=\"replay\"}") > 0);
}

#[test]
fn unusual_search_strings_return_the_expected_results() {
    let relay = relay(long_timeout);
    let mut client = relay.client();
    client.publish(&Factory::new(1).note(0, TIME, "w1 and https://x/y"));
    let words: String = (0..10_000).map(|at| format!("w{at} ")).collect();
    for (text, events) in [
        ("include:spam", 1),
        ("https://x", 1),
        ("\"w1 and", 1),
        ("\"\"\"", 0),
        ("*", 0),
        ("AND", 1),
        (&"東".repeat(34_000), 0),
        (&words, 1),
        ("🔥👨‍👩‍👧", 0),
    ] {
        assert_eq!(client.query("q", &json!({"search": text})).len(), events, "{text:.20}");
    }
}

#[test]
fn count_and_reconciliation_cannot_search() {
    let relay = relay(long_timeout);
    let (mut client, reason) = (relay.client(), "unsupported: search works only in a REQ");
    client.send(&json!(["COUNT", "c", {"search": "x"}]));
    client.expect(json!(["CLOSED", "c", reason]));
    client.send(&json!(["NEG-OPEN", "n", {"search": "x"}, "61"]));
    client.expect(json!(["NEG-ERR", "n", reason]));
}

#[test]
fn search_costs_ten_rate_limit_tokens() {
    for (burst, verb) in [(9, "CLOSED"), (10, "EOSE")] {
        let relay = relay(|config| {
            (config.clients.queries_per_s, config.clients.queries_burst) = (Some(1), burst);
        });
        let mut client = relay.client();
        client.send(&json!(["REQ", "q", {"search": "x"}]));
        assert_eq!(client.recv()[0], verb);
    }
}

#[test]
fn relay_serves_with_search_off_and_with_an_unwritable_index() {
    let (dir, mut factory) = (temp_dir(), Factory::new(1));
    let notes = [1, 0].map(|age| factory.note(0, TIME + age, &format!("tea {age}")));
    let relay = relay_in(dir.path(), |config| config.search.enabled = false);
    relay.client().publish(&notes[0]);
    assert!(!relay.document()["supported_nips"].as_array().unwrap().contains(&Value::from(50)));
    relay.stop();

    std::fs::write(dir.path().join("store/search"), "not a folder").unwrap();
    let relay = relay_in(dir.path(), long_timeout);
    relay.client().publish(&notes[1]);
    assert_eq!(relay.client().query("q", &json!({"search": "tea"})), notes);
    relay.await_metric("zeolite_search_lag_events", 2);
}

#[test]
fn client_is_told_if_the_index_is_too_far_behind_to_search_every_event() {
    let (dir, mut factory) = (temp_dir(), Factory::new(1));
    relay_in(dir.path(), |config| config.search.enabled = false).stop();
    std::fs::write(dir.path().join("store/search"), "not a folder").unwrap();
    let relay = relay_in(dir.path(), long_timeout);
    let mut client = relay.client();
    let text = "tea ".repeat(15_000);
    for at in 0..300 {
        client.publish(&factory.note(0, TIME + at, &text));
    }
    client.send(&json!(["REQ", "q", {"search": "coffee"}]));
    assert_eq!(client.recv()[0], "NOTICE");
    assert!(client.until_eose("q").is_empty());
}
