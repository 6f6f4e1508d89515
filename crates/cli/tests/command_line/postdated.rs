//! Eviction of future-dated events from a store with a size limit.

use serde_json::Value;
use zeolite_testkit::{Factory, TestDir, now};

use crate::support::test_dir;

const LIMITS: &str = "--set store.events_bytes_max=1MiB --set limits.created_at_future_s_max=any";

const YEAR: u64 = 365 * 86_400;

/// Imports 10 kB notes. Each group is (count, first timestamp), and has its own author.
fn populated_store(groups: &[(u64, u64)]) -> TestDir {
    let dir = test_dir();
    let mut factory = Factory::new(1);
    let mut notes = Vec::new();
    for (author, (count, date)) in groups.iter().enumerate() {
        for at in 0..*count {
            notes.push(factory.draft(author).at(date + at).padded_to(10_000).build());
        }
    }
    dir.write_lines("notes.ndjson", &notes);
    let imported = dir.run(&format!("import notes.ndjson {LIMITS} --db store"));
    let code = if notes.len() * 10_000 > 1 << 20 { 3 } else { 0 };
    assert_eq!((imported.code, imported.count("stored")), (code, notes.len() as u64));
    dir
}

/// Applies retention, and returns how many past and future events are left.
fn apply_retention(dir: &TestDir) -> (usize, usize) {
    let preview = dir.ok(&format!("retention --json --dry-run {LIMITS} --db store")).json();
    let done = dir.ok(&format!("retention --json {LIMITS} --db store")).json();
    assert_eq!(preview["size"], done["size"]);
    let left_bytes = done["stored_bytes"].as_u64().expect("a number")
        - done["size"]["bytes"].as_u64().expect("a number");
    assert!(left_bytes <= 1 << 20, "{done}");
    let left = dir.ok("export --db store").json_lines();
    let is_past = |event: &&Value| event["created_at"].as_u64().expect("a number") <= now();
    let past = left.iter().filter(is_past).count();
    (past, left.len() - past)
}

#[test]
fn postdated_events_from_clients_do_not_push_out_all_others() {
    let dir = populated_store(&[(50, now() - YEAR)]);
    let mut factory = Factory::new(1);
    let mut postdated = |at| factory.draft(1).at(now() + YEAR + at).padded_to(10_000).build();
    let flood: Vec<_> = (0..150).map(&mut postdated).collect();
    let mut relay = dir.serve(&format!("store {LIMITS}"));
    let mut client = relay.client();
    let accepted = flood.iter().filter(|event| client.try_publish(event).unwrap().0).count();
    drop(client);
    relay.signal("TERM");
    relay.wait();
    let (past, future) = apply_retention(&dir);
    assert_eq!(past, 50);
    assert!(future > 20 && future == accepted, "{future} of {accepted} are left");
}

#[test]
fn a_few_postdated_events_outlive_the_oldest() {
    let dir = populated_store(&[(10, now() + YEAR), (150, now() - YEAR)]);
    assert_eq!(apply_retention(&dir).1, 10);
}

#[test]
fn dry_run_counts_postdated_events_once_if_recent_events_are_also_evicted() {
    let dir = populated_store(&[(150, now() + YEAR), (40, now() - 300)]);
    let (past, future) = apply_retention(&dir);
    assert!(past == 0 && future < 150, "{past} and {future} are left");
}
