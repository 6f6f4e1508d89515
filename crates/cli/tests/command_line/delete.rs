//! The `delete` and `scan` commands.

use zeolite_testkit::{Factory, TestDir};

use crate::support::{TIME, test_dir};

fn populate_store(dir: &TestDir) {
    let mut factory = Factory::new(61);
    let notes = (0..30).map(|at| factory.draft(at % 3).kind(1).at(TIME + at as u64).build());
    let mut events: Vec<_> = notes.collect();
    events.extend((0..5).map(|at| factory.draft(0).kind(7).at(TIME + at).build()));
    dir.write_lines("events.ndjson", &events);
    dir.ok("import events.ndjson --db store");
}

/// Runs a command, and checks its exit code, its output and the number of events left.
fn check_delete(dir: &TestDir, line: &str, code: i32, left: usize, said: &str) {
    let ran = dir.run(&format!("{line} --db store"));
    assert_eq!(ran.code, code, "{line}: {}", ran.stderr);
    let text = format!("{}{}", ran.stdout, ran.stderr);
    assert!(text.contains(said), "{line}: no {said:?} in {text}");
    assert_eq!(dir.export("store").len(), left, "{line}");
}

/// Empty, missing and unsatisfiable filters delete nothing, and neither does a dry run.
#[test]
fn delete_removes_only_matching_events() {
    let dir = test_dir();
    populate_store(&dir);
    check_delete(&dir, "delete", 2, 35, "required");
    check_delete(&dir, "delete {}", 2, 35, "add --all");
    check_delete(&dir, "delete {\"limit\":10}", 2, 35, "add --all");
    check_delete(&dir, "delete {\"kinds\":[7]} {}", 2, 35, "add --all");
    check_delete(&dir, "delete {\"ids\":[]}", 0, 35, "0 events removed");
    check_delete(&dir, "delete {\"kinds\":[]} --all", 0, 35, "0 events removed");
    check_delete(&dir, "delete {\"kind\":[1]}", 1, 35, "unknown filter member");
    check_delete(&dir, "delete {\"kinds\":[1,7]} --dry-run", 0, 35, "30 of kind 1");
    check_delete(&dir, "delete {} --dry-run", 0, 35, "35 events would be removed");
    check_delete(&dir, "delete {\"kinds\":[7]} {\"kinds\":[7],\"limit\":1}", 0, 30, "5 of kind 7");
    check_delete(&dir, "delete {\"kinds\":[1],\"limit\":4}", 0, 26, "4 events removed");
    check_delete(&dir, "check", 0, 26, "0 problems");
    check_delete(&dir, "delete {} --all", 0, 0, "26 events removed");
    check_delete(&dir, "check", 0, 0, "0 problems");
    // `delete` leaves no tombstones, so the events can be imported again.
    check_delete(&dir, "import events.ndjson", 0, 35, "35 stored");
}

#[test]
fn scan_prints_counts_and_explains_matches() {
    let dir = test_dir();
    populate_store(&dir);
    let ran = dir.ok("scan {\"kinds\":[1],\"limit\":2} {\"kinds\":[7],\"limit\":1} --db store");
    let time = |line: &str| {
        let event: serde_json::Value = serde_json::from_str(line).expect("an event a line");
        event["created_at"].as_u64().expect("a time") - TIME
    };
    let times: Vec<_> = ran.stdout.lines().map(time).collect();
    assert_eq!(times, [29, 28, 4], "newest first");
    let all = "scan {\"kinds\":[1],\"limit\":2} {\"kinds\":[1,7]} --db store";
    assert_eq!(dir.ok(all).stdout.lines().count(), 35, "each event once");
    assert_eq!(dir.ok(&format!("{all} --count")).stdout, "35\n");
    let plan = dir.ok("scan {\"kinds\":[7]} {\"limit\":3} --explain --db store").stdout;
    assert!(plan.contains("by kinds: 5 looked at, 5 matched"), "{plan}");
    assert!(plan.contains("by timeline: ") && plan.contains(", 3 matched"), "{plan}");
}

#[test]
fn per_kind_bytes_in_stats_match_space_freed_by_delete() {
    let dir = test_dir();
    populate_store(&dir);
    let figures = || {
        let stats = dir.ok("stats --db store").stdout;
        ["stored.bytes ", "bytes.kind.1 ", "bytes.kind.7 "].map(|name| {
            let bytes = stats.lines().find_map(|line| line.strip_prefix(name));
            bytes.map_or(0, |bytes| bytes.parse::<u64>().unwrap())
        })
    };
    let [all, notes, reactions] = figures();
    assert_eq!(all, notes + reactions);
    dir.ok("delete {\"kinds\":[7]} --db store");
    assert_eq!(figures(), [notes, notes, 0]);
}

#[test]
fn read_commands_fail_on_missing_store_without_creating_it() {
    let dir = test_dir();
    for line in ["export", "scan {}", "stats", "check", "backup copy", "compact copy"] {
        let ran = dir.run(&format!("{line} --db nowhere"));
        assert_eq!(ran.code, 1, "{line}");
        assert!(ran.stderr.contains("there is no store at nowhere"), "{line}: {}", ran.stderr);
        assert!(!dir.path("nowhere").exists(), "{line}");
    }
}

#[test]
fn backdated_gift_wrap_is_told_that_its_recipient_has_vanished() {
    let dir = test_dir();
    let relay = dir.serve("db");
    let (mut factory, now) = (Factory::new(1), zeolite_testkit::now());
    let recipient = factory.pubkey(0);
    let request = factory.draft(0).kind(62).at(now).tag(&["relay", "ALL_RELAYS"]).build();
    relay.client().publish(&request);
    let wrap = factory.draft(1).kind(1059).at(now - 40_000).tag(&["p", &recipient]).build();
    let (is_accepted, reason) = relay.client().try_publish(&wrap).expect("an answer");
    assert!(!is_accepted && reason.starts_with("blocked: the recipient has vanished"), "{reason}");
    assert!(zeolite_client::reports_deletion(&reason), "uploads would count it as a failure");
}
