//! Preloading on the write path, for a store that may not be in the page cache.

use serde_json::{Value, json};
use zeolite_testkit::{BASE, Factory, ids_of};

use crate::support::{test_dir, thread_sleeps};

#[test]
fn preloaded_events_are_answered_in_order_and_stored_once() {
    let dir = test_dir();
    let mut factory = Factory::new(1);
    let large = |at| factory.draft(0).at(BASE + at).padded_to(100_000).build();
    let mut stored: Vec<_> = (0..200).map(large).collect();
    stored.extend((0..300).map(|at| factory.note(1, BASE + at, "old")));
    dir.write_lines("events", &stored);
    dir.ok("import events --db db");

    // Send successive versions of a profile: if the relay reorders them, it rejects the older one.
    let mut sent = Vec::new();
    for (at, old) in (0..).zip(&stored[200..]) {
        sent.extend([old.clone(), factory.draft(2).kind(0).at(BASE + at).build()]);
    }
    let relay = dir.serve("db");
    let mut client = relay.client();
    let sleeps = thread_sleeps(relay.pid(), "preload");
    let messages: Vec<Value> = sent.iter().map(|event| json!(["EVENT", event])).collect();
    client.send_all(&messages);
    for event in &sent {
        let answer = client.answer();
        assert_eq!((&answer[1], &answer[2]), (&event["id"], &json!(true)));
        assert_eq!(answer[3] == "", event["kind"] == 0, "{answer}");
    }
    assert!(thread_sleeps(relay.pid(), "preload") > sleeps, "the events were not preloaded");

    dir.ok("reload --db db");
    stored.extend(sent.pop());
    assert_eq!(ids_of(&dir.ok("export --db db").json_lines()), ids_of(&stored));
}
