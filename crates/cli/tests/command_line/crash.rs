//! Durability when the relay is killed while clients are publishing.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use rand::RngExt;
use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::Message;
use zeolite_testkit::{
    Factory, OracleStore, TestDir, TestRng, Universe, WsClient, for_seeds, ids_of,
};

use crate::support::test_dir;

const PUBLISHERS: usize = 3;
/// How many times the relay is killed and restarted on the same store.
const KILL_COUNT: usize = 4;
/// Maximum number of events acknowledged per publisher between two kills.
const EVENTS: usize = 150;
/// Number of in-flight events per publisher.
const IN_FLIGHT_EVENTS_MAX: usize = 40;
/// The oracle's clock, set later than every generated expiration.
const NOW: u64 = 1_800_000_000;

/// A client whose events never replace or delete another publisher's events.
struct Publisher {
    /// The events to publish, in order.
    events: Vec<Value>,
    /// Number of events that have received an `OK`.
    acked: usize,
    /// The expected store contents after the acknowledged events.
    oracle: OracleStore,
}

impl Publisher {
    fn new(seed: u64, rng: &mut TestRng) -> Self {
        let mut universe = Universe::new(Factory::new(seed));
        let events =
            std::iter::repeat_with(|| universe.event(rng)).filter(is_acknowledged_in_order);
        let events = events.take(KILL_COUNT * EVENTS + IN_FLIGHT_EVENTS_MAX).collect();
        Self { events, acked: 0, oracle: OracleStore::new(&[Universe::OWN_URL]) }
    }

    /// Publishes until disconnected or [`EVENTS`] are acknowledged. Returns the number of `OK`s.
    fn publish(&self, url: &str, acks: &AtomicUsize) -> usize {
        let Ok(mut client) = WsClient::try_connect(url) else { return 0 };
        let events = &self.events[self.acked..];
        let send = |client: &mut WsClient, event: &Value| {
            client.socket.send(Message::text(json!(["EVENT", event]).to_string())).is_ok()
        };
        let mut acked = 0;
        if !events[..IN_FLIGHT_EVENTS_MAX].iter().all(|event| send(&mut client, event)) {
            return acked;
        }
        while acked < EVENTS
            && let Ok(message) = client.read()
        {
            let Message::Text(text) = message else { continue };
            let answer: Value = serde_json::from_str(&text).expect("JSON");
            assert_eq!((&answer[0], &answer[1]), (&json!("OK"), &events[acked]["id"]));
            assert!(!text.contains("\"error: "), "{text}");
            acked += 1;
            acks.fetch_add(1, Ordering::Relaxed);
            if !events
                .get(acked + IN_FLIGHT_EVENTS_MAX - 1)
                .is_none_or(|event| send(&mut client, event))
            {
                break;
            }
        }
        acked
    }

    /// Whether `stored` is the result of all acknowledged events, plus a prefix of those in flight.
    fn is_consistent_with(&mut self, acked: usize, stored: &[Value]) -> bool {
        let is_own =
            |event: &&Value| self.events.iter().any(|own| own["pubkey"] == event["pubkey"]);
        let found = ids_of(stored.iter().filter(is_own));
        let first_unacked = self.acked + acked;
        for event in &self.events[self.acked..first_unacked] {
            self.oracle.publish(event, NOW);
        }
        self.acked = first_unacked;
        let mut oracle = self.oracle.clone();
        let mut in_flight = self.events[first_unacked..].iter().take(IN_FLIGHT_EVENTS_MAX);
        loop {
            if oracle.effective_set(NOW).into_iter().collect::<BTreeSet<_>>() == found {
                return true;
            }
            let Some(event) = in_flight.next() else { return false };
            oracle.publish(event, NOW);
        }
    }
}

/// Excludes ephemeral events, which aren't stored, and those that get an early `OK`: expired ones, and
/// requests to vanish from other relays.
fn is_acknowledged_in_order(event: &Value) -> bool {
    let kind = event["kind"].as_u64().expect("a kind");
    let tags = event["tags"].to_string();
    let is_for_other_relays = kind == 62
        && !tags.contains("ALL_RELAYS")
        && !tags.to_lowercase().contains(Universe::OWN_URL);
    !(20_000..30_000).contains(&kind) && !tags.contains("expiration") && !is_for_other_relays
}

/// Also checks that replaced, deleted and vanished events stay gone, and that `check` passes.
#[test]
fn acknowledged_events_survive_sigkill() {
    for_seeds(1, |rng| {
        let dir = test_dir();
        let mut publishers: Vec<_> =
            (0..PUBLISHERS).map(|_| Publisher::new(rng.random(), rng)).collect();
        for _ in 0..KILL_COUNT {
            let enough = rng.random_range(1..PUBLISHERS * EVENTS);
            let acked = publish_until_killed(&dir, &publishers, enough);
            dir.ok("check --db db");
            let stored = dir.ok("export --db db").json_lines();
            for (publisher, acked) in publishers.iter_mut().zip(acked) {
                assert!(
                    publisher.is_consistent_with(acked, &stored),
                    "{acked} events were answered"
                );
            }
        }
    });
}

/// Kills the relay after `enough` acknowledgements in total. Returns the count for each publisher.
fn publish_until_killed(dir: &TestDir, publishers: &[Publisher], enough: usize) -> Vec<usize> {
    let relay = dir.serve(&format!("db --set relay.urls={}", Universe::OWN_URL));
    let acks = AtomicUsize::new(0);
    thread::scope(|scope| {
        let (url, acks) = (&relay.url, &acks);
        let publishing: Vec<_> = publishers
            .iter()
            .map(|publisher| scope.spawn(|| publisher.publish(url, acks)))
            .collect();
        let deadline = Instant::now() + Duration::from_secs(60);
        while acks.load(Ordering::Relaxed) < enough && Instant::now() < deadline {
            thread::yield_now();
        }
        relay.signal("KILL");
        let ends = publishing.into_iter().map(|publisher| publisher.join());
        ends.map(|acked| acked.expect("a publisher ends with its connection")).collect()
    })
}
