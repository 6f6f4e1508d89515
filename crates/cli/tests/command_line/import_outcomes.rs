//! `import` reaches the same outcome for each event as a relay would.

use serde_json::{Value, json};
use zeolite_proto::{EventParser, Timestamp, Verified};
use zeolite_store::{Options, Writer};
use zeolite_testkit::{Factory, TestDir, id_of};

use crate::support::{TIME, test_dir};

/// Returns 600 notes and a request to delete them all, which takes several commits to apply.
fn notes_and_deletion() -> Vec<Value> {
    let mut factory = Factory::unsigned(1);
    let mut events: Vec<_> = (0..600).map(|at| factory.note(0, TIME + at, "x")).collect();
    let tags = events.iter().map(|note| json!(["e", note["id"]])).collect();
    events.push(factory.draft(0).kind(5).at(TIME + 600).tags(tags).build());
    events
}

/// Creates a store containing one event that expired after it was stored, and returns the event.
fn store_expired_event(dir: &TestDir) -> Value {
    let expiration = (TIME + 10).to_string();
    let expired = Factory::new(2).draft(0).at(TIME).tag(&["expiration", &expiration]).build();
    let event = EventParser::new().parse(&expired.to_string()).expect("an event");
    let (_, admitter, committer) =
        zeolite_store::open(&dir.path("store"), Options::default()).expect("a store");
    let mut writer = Writer::new(admitter, committer);
    writer.insert(vec![Verified::trusted(event)], Timestamp(TIME)).expect("a write");
    expired
}

#[test]
fn second_copy_of_a_large_deletion_is_a_duplicate() {
    let dir = test_dir();
    let mut events = notes_and_deletion();
    events.push(events[600].clone());
    dir.write_lines("events.ndjson", &events);
    let ran = dir.ok("import events.ndjson --db store --no-verify");
    ran.assert_counts(&[("read", 602), ("stored", 601), ("duplicate", 1)]);
    assert_eq!(dir.export("store").len(), 1);
}

#[test]
fn import_of_large_deletion_does_not_hang_on_a_stored_expired_event() {
    let dir = test_dir();
    store_expired_event(&dir);
    dir.write_lines("events.ndjson", &notes_and_deletion());
    let ran = dir.ok("import events.ndjson --db store --no-verify");
    ran.assert_counts(&[("read", 601), ("stored", 601)]);
}

#[test]
fn expired_event_that_is_still_stored_counts_as_expired() {
    let dir = test_dir();
    let expired = store_expired_event(&dir);
    dir.write_lines("events.ndjson", &[expired]);
    dir.ok("import events.ndjson --db store").assert_counts(&[("read", 1), ("expired", 1)]);
}

#[test]
fn policy_lets_a_non_member_delete_only_own_stored_events() {
    let mut factory = Factory::new(3);
    let note = factory.note(0, TIME, "from before the relay was closed");
    let mut deletion_by = |author| {
        factory.draft(author).kind(5).at(TIME + 1).tags(json!([["e", note["id"]]])).build()
    };
    let deletions = [deletion_by(1), deletion_by(0)];
    for is_running in [false, true] {
        let dir = test_dir();
        dir.write_lines("note.ndjson", std::slice::from_ref(&note));
        dir.write_lines("deletions.ndjson", &deletions);
        dir.write("rules.toml", "policy.authors_only = true");
        dir.ok("import note.ndjson --db store");
        let _relay = is_running.then(|| dir.serve("store"));
        let ran = dir.run("import deletions.ndjson --db store --config rules.toml --policy");
        assert_eq!(ran.code, 3);
        ran.assert_counts(&[("read", 2), ("stored", 1), ("refused", 1)]);
        assert!(ran.stderr.contains("only members may write here (line 1)"), "{}", ran.stderr);
    }
}

/// Writes `chat.ndjson`, with a plain note, a protected one, and perhaps a forged protected one.
fn write_chat(dir: &TestDir, has_forgery: bool) {
    let mut factory = Factory::new(4);
    let mut events = vec![factory.note(0, TIME, "plain")];
    events.push(factory.draft(0).at(TIME + 1).tag(&["-"]).build());
    let mut forged = factory.draft(0).at(TIME + 2).tag(&["-"]).build();
    forged["sig"] = events[0]["sig"].clone();
    events.extend(has_forgery.then_some(forged));
    dir.write_lines("chat.ndjson", &events);
}

#[test]
fn members_only_store_keeps_protected_events_and_still_verifies_them() {
    for (is_running, flags) in [(false, "--config private.toml"), (false, ""), (true, "")] {
        let dir = test_dir();
        dir.write("private.toml", "auth.members_only = true\npolicy.authors_only = true");
        let _relay = Some(dir.serve("store --config private.toml")).filter(|_| is_running);
        write_chat(&dir, false);
        let line = format!("import chat.ndjson --db store {flags}");
        dir.ok(&line).assert_counts(&[("read", 2), ("stored", 2)]);
        write_chat(&dir, true);
        let ran = dir.run(&line);
        ran.assert_counts(&[("read", 3), ("duplicate", 2), ("refused", 1)]);
        assert_eq!(ran.code, 3);
    }
}

#[test]
fn rejection_exits_with_3_and_names_a_remedy_in_every_mode() {
    let dir = test_dir();
    write_chat(&dir, false);
    let (_running, remote) = (dir.serve("running"), dir.serve("remote"));
    for (flags, remedy) in [
        ("--db stopped".to_owned(), "--protected"),
        ("--db running".to_owned(), "--protected"),
        (format!("--to {}", remote.url), "a local import"),
    ] {
        let ran = dir.run(&format!("import chat.ndjson {flags}"));
        ran.assert_counts(&[("read", 2), ("stored", 1), ("refused", 1)]);
        assert!(ran.code == 3 && ran.stderr.contains(remedy), "{ran:?}");
    }
}

#[test]
fn protected_event_that_is_stored_or_expired_is_no_rejection() {
    for is_running in [false, true] {
        let dir = test_dir();
        write_chat(&dir, false);
        let mut factory = Factory::new(5);
        let expired = factory.draft(0).at(TIME).tag(&["-"]).tag(&["expiration", "1700000001"]);
        dir.write_lines("expired.ndjson", &[expired.build()]);
        let _relay = is_running.then(|| dir.serve("store"));
        dir.ok("import chat.ndjson --protected --db store");
        let ran = dir.ok("import chat.ndjson expired.ndjson --db store");
        ran.assert_counts(&[("read", 3), ("duplicate", 2), ("expired", 1)]);
    }
}

#[test]
fn import_applies_bans_whether_or_not_the_relay_runs() {
    let mut factory = Factory::new(3);
    let [allowed, banned_note] = ["allowed", "banned"].map(|text| factory.note(0, TIME, text));
    let spam = factory.note(1, TIME, "spam");
    let repost = factory.draft(0).kind(6).at(TIME).content(&spam.to_string()).build();
    let vanish = factory.draft(1).kind(62).at(TIME - 1).tag(&["relay", "ALL_RELAYS"]).build();
    for (is_running, flags) in [(true, ""), (false, ""), (false, "--no-verify")] {
        let dir = test_dir();
        let relay = dir.serve("store");
        dir.ok(&format!("admin --db store banpubkey {}", factory.pubkey(1)));
        dir.ok(&format!("admin --db store banevent {}", id_of(&banned_note)));
        let _relay = is_running.then_some(relay);
        let events = [&allowed, &banned_note, &spam, &repost, &vanish].map(Value::clone);
        dir.write_lines("events", &events);
        let ran = dir.run(&format!("import events --db store {flags}"));
        ran.assert_counts(&[("read", 5), ("stored", 2), ("refused", 3)]);
        assert!(ran.code == 3 && ran.stderr.contains("banned here"), "{ran:?}");
    }
}
