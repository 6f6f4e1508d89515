//! Events that arrive one at a time run through the pipeline without waking every stage's thread.

use std::time::Instant;

use serde_json::json;
use zeolite_testkit::{BASE, Factory, eventually, now};

use crate::support::{test_dir, thread_sleeps};

const EVENTS: u64 = 200;

/// A generous limit for the wake-ups that the timers cause in a second.
const TIMER_SLEEPS_PER_S_MAX: u64 = 10;

#[test]
fn lone_events_wake_neither_admitter_nor_fanout() {
    let dir = test_dir();
    let relay = dir.serve("db");
    let (mut publisher, mut subscriber) = (relay.client(), relay.client());
    subscriber.query("all", &json!({ "kinds": [1, 20_001] }));
    let mut factory = Factory::new(1);
    let sleeps = || ["admitter", "fanout"].map(|name| thread_sleeps(relay.pid(), name));
    eventually("both threads are asleep", || !sleeps().contains(&0));
    let (start, before) = (Instant::now(), sleeps());
    for at in 0..EVENTS {
        let event = match at % 2 {
            0 => factory.note(0, BASE + at, "stored"),
            _ => factory.draft(0).kind(20_001).at(now()).tag(&["n", &at.to_string()]).build(),
        };
        publisher.publish(&event);
        subscriber.expect(json!(["EVENT", "all", event]));
    }
    let sleeps_max = EVENTS / 8 + TIMER_SLEEPS_PER_S_MAX * start.elapsed().as_secs();
    for (before, after) in before.into_iter().zip(sleeps()) {
        assert!(after - before <= sleeps_max, "from {before} to {after}");
    }
}
