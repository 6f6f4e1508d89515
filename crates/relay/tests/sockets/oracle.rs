//! Differential tests of the relay against `testkit`'s naive store, with random events and filters.

use std::collections::HashSet;

use rand::RngExt;
use serde_json::{Value, json};
use zeolite_testkit::{
    Factory, OracleLimits, OracleOutcome, OracleStore, Universe, WsClient, for_seeds,
    oracle_matches_for_client,
};

use crate::support::{TestRelay, relay};

/// Starts a relay that accepts the years-old events that a `Universe` generates.
fn relay_for_universe(limits: OracleLimits) -> TestRelay {
    relay(|config| {
        config.limits.ephemeral_age_s_max = None;
        // The oracle has no read restrictions.
        config.auth.private_kinds.clear();
        config.relay.urls = vec![Universe::OWN_URL.to_owned()];
        config.query.default_limit = Some(limits.default as u64);
        config.query.max_limit = Some(limits.max as u64);
    })
}

/// The oracle's clock, which is later than the expiration of every generated event.
const NOW: u64 = 1_800_000_000;

/// Returns the accepted flag and message prefix of the `OK` for this outcome.
fn expected_ok(outcome: OracleOutcome) -> (bool, &'static str) {
    match outcome {
        OracleOutcome::Stored | OracleOutcome::Ephemeral => (true, ""),
        OracleOutcome::Duplicate => (true, "duplicate: "),
        OracleOutcome::Superseded => (false, "duplicate: "),
        OracleOutcome::Deleted | OracleOutcome::Vanished => (false, "blocked: "),
        OracleOutcome::Expired => (false, "invalid: "),
    }
}

/// Whether the event is a request to vanish from another relay, which a client may not publish.
fn is_for_another_relay(event: &Value) -> bool {
    let url = event["tags"][0][1].as_str().unwrap_or_default();
    event["kind"] == 62 && url != "ALL_RELAYS" && !url.to_lowercase().contains("relay.example")
}

fn request(verb: &str, sub: &str, filters: &[Value]) -> Value {
    let mut message = vec![json!(verb), json!(sub)];
    message.extend_from_slice(filters);
    message.into()
}

/// Runs a `REQ`, and returns the ids of the events before `EOSE`, in order.
fn query(client: &mut WsClient, filters: &[Value]) -> Vec<String> {
    client.send(&request("REQ", "q", filters));
    let events = client.until_eose("q");
    client.send(&json!(["CLOSE", "q"]));
    events.iter().map(|event| event["id"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn sequential_requests_match_the_oracle() {
    // Low limits, so that the relay truncates most results.
    let limits = OracleLimits { default: 3, max: 4 };
    for_seeds(6, |rng| {
        let relay = relay_for_universe(limits);
        let mut universe = Universe::new(Factory::new(rng.random()));
        let mut oracle = OracleStore::new(&[Universe::OWN_URL]).for_clients().with_limits(limits);
        let (mut client, mut watcher) = (relay.client(), relay.client());
        let live: Vec<_> = (0..3).map(|_| universe.filters(rng)).collect();
        for (at, filters) in live.iter().enumerate() {
            watcher.send(&request("REQ", &at.to_string(), filters));
            assert_eq!(watcher.until_eose(&at.to_string()), [] as [Value; 0]);
        }
        let mut ephemeral = HashSet::new();
        for _ in 0..150 {
            let event = universe.event(rng);
            if is_for_another_relay(&event) {
                let (is_accepted, reason) = client.try_publish(&event).unwrap();
                assert!(!is_accepted && reason.starts_with("blocked: "), "{event}: {reason}");
                continue;
            }
            let outcome = match oracle.publish(&event, NOW) {
                OracleOutcome::Ephemeral if !ephemeral.insert(event["id"].to_string()) => {
                    OracleOutcome::Duplicate
                }
                outcome => outcome,
            };
            client.send(&json!(["EVENT", event]));
            let ok = client.recv();
            let (accepted, text) = expected_ok(outcome);
            assert_eq!(ok[2], accepted, "{outcome:?} {event}");
            assert!(ok[3].as_str().unwrap().starts_with(text), "{outcome:?} {event}: {ok}");
            if matches!(outcome, OracleOutcome::Stored | OracleOutcome::Ephemeral) {
                expect_live(&mut watcher, &live, &event);
            }
            let filters = universe.filters(rng);
            assert_eq!(query(&mut client, &filters), oracle.query(&filters, NOW), "{filters:?}");
            client.send(&request("COUNT", "n", &filters));
            assert_eq!(client.recv()[2]["count"], oracle.count(&filters, NOW), "{filters:?}");
        }
        watcher.send(&json!(["COUNT", "the end", {"ids": []}]));
        assert_eq!(watcher.recv()[1], "the end", "nothing else was live");
    });
}

/// Asserts that `event` arrives exactly once on each matching subscription, in any order.
fn expect_live(watcher: &mut WsClient, live: &[Vec<Value>], event: &Value) {
    let wants = |filters: &Vec<Value>| {
        filters.iter().any(|filter| oracle_matches_for_client(event, filter))
    };
    let wanted = (0..live.len()).filter(|&at| wants(&live[at]));
    let mut expected: Vec<_> = wanted.map(|at| at.to_string()).collect();
    while !expected.is_empty() {
        let message = watcher.recv();
        assert_eq!((&message[0], &message[2]), (&json!("EVENT"), event));
        let at = expected.iter().position(|sub| message[1] == **sub);
        expected.swap_remove(at.unwrap_or_else(|| panic!("twice or unwanted: {message}")));
    }
}

/// Publishing over several connections makes the admission order nondeterministic.
#[test]
fn final_state_after_concurrent_publishing_matches_the_oracle() {
    let limits = OracleLimits { default: 500, max: 5_000 };
    for_seeds(10, |rng| {
        let relay = relay_for_universe(limits);
        let mut universe = Universe::new(Factory::new(rng.random()));
        let mut oracle = OracleStore::new(&[Universe::OWN_URL]).for_clients();
        let mut clients: Vec<_> = (0..3).map(|_| relay.client()).collect();
        let mut waiting = vec![HashSet::new(); clients.len()];
        for event in &universe.shuffled(200, rng) {
            if !is_for_another_relay(event) {
                oracle.publish(event, NOW);
            }
            let at = rng.random_range(0..clients.len());
            clients[at].send(&json!(["EVENT", event]));
            waiting[at].insert(event["id"].to_string());
        }
        for (client, waiting) in clients.iter_mut().zip(&mut waiting) {
            while !waiting.is_empty() {
                let ok = client.recv();
                assert!(ok[0] == "OK" && waiting.remove(&ok[1].to_string()), "twice: {ok}");
            }
        }
        assert_eq!(query(&mut clients[0], &[json!({})]), oracle.effective_set(NOW));
        for _ in 0..20 {
            let filters = universe.filters(rng);
            assert_eq!(query(&mut clients[0], &filters), oracle.query(&filters, NOW));
        }
    });
}
