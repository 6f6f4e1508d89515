//! A relay that is killed while it takes events.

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
/// Kills of the same store.
const KILLS: usize = 4;
/// Events of a publisher between two kills, at most.
const EVENTS: usize = 150;
/// Unanswered events of a publisher.
const WINDOW: usize = 40;
/// Events with an expiration expired long before.
const NOW: u64 = 1_800_000_000;

/// An author whose events do not affect those of others.
struct Publisher {
    /// In the order in which they are sent.
    events: Vec<Value>,
    /// The number of answered events.
    answered: usize,
    /// The store that the answered events lead to.
    oracle: OracleStore,
}

impl Publisher {
    fn new(seed: u64, rng: &mut TestRng) -> Self {
        let mut universe = Universe::new(Factory::new(seed));
        let events = std::iter::repeat_with(|| universe.event(rng)).filter(is_judged_in_order);
        let events = events.take(KILLS * EVENTS + WINDOW).collect();
        Self { events, answered: 0, oracle: OracleStore::new(&[Universe::OWN_URL]) }
    }

    /// Publishes until the connection breaks or enough is answered. Answers come in order.
    fn publish(&self, url: &str, answers: &AtomicUsize) -> usize {
        let Ok(mut client) = WsClient::try_connect(url) else { return 0 };
        let events = &self.events[self.answered..];
        let send = |client: &mut WsClient, event: &Value| {
            client.socket.send(Message::text(json!(["EVENT", event]).to_string())).is_ok()
        };
        let mut answered = 0;
        if !events[..WINDOW].iter().all(|event| send(&mut client, event)) {
            return answered;
        }
        while answered < EVENTS
            && let Ok(message) = client.read()
        {
            let Message::Text(text) = message else { continue };
            let answer: Value = serde_json::from_str(&text).expect("JSON");
            assert_eq!((&answer[0], &answer[1]), (&json!("OK"), &events[answered]["id"]));
            assert!(!text.contains("\"error: "), "{text}");
            answered += 1;
            answers.fetch_add(1, Ordering::Relaxed);
            if !events.get(answered + WINDOW - 1).is_none_or(|event| send(&mut client, event)) {
                break;
            }
        }
        answered
    }

    /// Whether a store has what the answered events leave, and perhaps some that were on their way.
    fn explains(&mut self, answered: usize, stored: &[Value]) -> bool {
        let is_own =
            |event: &&Value| self.events.iter().any(|own| own["pubkey"] == event["pubkey"]);
        let found = ids_of(stored.iter().filter(is_own));
        let unanswered = self.answered + answered;
        for event in &self.events[self.answered..unanswered] {
            self.oracle.publish(event, NOW);
        }
        self.answered = unanswered;
        let mut oracle = self.oracle.clone();
        let mut on_their_way = self.events[unanswered..].iter().take(WINDOW);
        loop {
            if oracle.effective_set(NOW).into_iter().collect::<BTreeSet<_>>() == found {
                return true;
            }
            let Some(event) = on_their_way.next() else { return false };
            oracle.publish(event, NOW);
        }
    }
}

/// Ephemeral events are not stored, and expired ones are refused before others are judged.
fn is_judged_in_order(event: &Value) -> bool {
    let kind = event["kind"].as_u64().expect("a kind");
    !(20_000..30_000).contains(&kind) && !event["tags"].to_string().contains("expiration")
}

/// Events that were answered before the relay was killed are there afterwards. The events that they
/// replaced, deleted or wiped are gone, and the store is whole.
#[test]
fn what_was_acknowledged_survives_a_kill() {
    for_seeds(1, |rng| {
        let dir = test_dir();
        let mut publishers: Vec<_> =
            (0..PUBLISHERS).map(|_| Publisher::new(rng.random(), rng)).collect();
        for _ in 0..KILLS {
            let enough = rng.random_range(1..PUBLISHERS * EVENTS);
            let answered = publish_until_killed(&dir, &publishers, enough);
            dir.ok("check --db db");
            let stored = dir.ok("export --db db").json_lines();
            for (publisher, answered) in publishers.iter_mut().zip(answered) {
                assert!(publisher.explains(answered, &stored), "{answered} events were answered");
            }
        }
    });
}

/// How many events of each publisher were answered until the relay was killed in the middle of its work.
fn publish_until_killed(dir: &TestDir, publishers: &[Publisher], enough: usize) -> Vec<usize> {
    let relay = dir.serve(&format!("db --set relay.urls={}", Universe::OWN_URL));
    let answers = AtomicUsize::new(0);
    thread::scope(|scope| {
        let (url, answers) = (&relay.url, &answers);
        let publishing: Vec<_> = publishers
            .iter()
            .map(|publisher| scope.spawn(|| publisher.publish(url, answers)))
            .collect();
        let patience = Instant::now() + Duration::from_secs(60);
        while answers.load(Ordering::Relaxed) < enough && Instant::now() < patience {
            thread::yield_now();
        }
        relay.signal("KILL");
        let ends = publishing.into_iter().map(|publisher| publisher.join());
        ends.map(|answered| answered.expect("a publisher ends with its connection")).collect()
    })
}
