//! A run fails if it could not read something that the user asked for.

use serde_json::{Value, json};
use zeolite_testkit::{BASE, Factory, TestDir, eventually, ids_of};

use crate::collector::harness::{Collector, from};
use crate::collector::people::{ALICE, BOB, People};
use crate::fake_relay::{Behaviour, FakeRelay};
use crate::support::{Relay, finding, mirror_between, notes, publish};

const OPEN: &str = "[auth]\nprivate_kinds = []\n";

/// A relay with a note, a message to Bob and a draft.
fn upstream(people: &mut People, config: &str) -> Relay {
    let relay = Relay::start(config);
    let events = [
        people.note(ALICE),
        people.addressed_to(BOB, 4),
        people.event(ALICE, 31_234, json!([["d", "draft"]])),
    ];
    publish(&relay.url, &events);
    relay
}

/// The text of the failure `private_unread`, with which the run must fail.
#[track_caller]
fn unread(mirror: &Collector, flags: &str) -> String {
    let summary = mirror.fail(flags, "private_unread");
    finding(&summary, "private_unread").expect("it failed so")["what"].to_string()
}

#[test]
fn private_kinds_that_the_filter_names_fail_the_run_and_are_listed() {
    let mut people = People::new();
    let relay = upstream(&mut people, "[auth]\nprivate_kinds = [4, 9, 1059, 21059, 31234]\n");
    for (kinds, expected) in [
        ("1,5,30078,31234", "kind 31234 "),
        ("1,4,5,31234", "kinds 4, 31234 "),
        ("1,5,9", "kind 9 "),
    ] {
        for mode in ["auto", "req"] {
            let mirror = Collector::new();
            let flags =
                format!(r#"--from {} --mode {mode} --filter {{"kinds":[{kinds}]}}"#, relay.url);
            // The second run resumes from saved sync state.
            for _ in 0..2 {
                let what = unread(&mirror, &flags);
                assert!(what.contains(expected), "{flags}: {what}");
            }
            assert_eq!(mirror.ids().len(), 1);
        }
    }
}

#[test]
fn private_kinds_do_not_fail_a_run_that_can_read_them_or_did_not_ask_for_them() {
    let mut people = People::new();
    let (guarded, open) = (upstream(&mut people, ""), upstream(&mut people, OPEN));
    for (relay, flags) in [
        (&open, r#"--filter {"kinds":[1,4,5,1059,31234]}"#),
        (&open, "--dir both --private"),
        (&guarded, "--dir both"),
        (&guarded, "--dir up --private"),
        (&guarded, r#"--dir up --filter {"kinds":[1,4,5]}"#),
        (&guarded, r#"--dir both --private --filter {"kinds":[1,5]}"#),
    ] {
        let mirror = Collector::new();
        mirror.collect(&from(&[&open.url]));
        mirror.collect(&format!("--from {} {flags}", relay.url));
    }
}

#[test]
fn run_with_private_needs_a_privileged_key_unless_it_asks_only_for_its_own_events() {
    let mut people = People::new();
    let config = format!("[auth]\nprivileged_pubkeys = ['{}']\n", people.key(ALICE));
    let (relay, empty) = (upstream(&mut people, &config), Relay::start(&config));
    let own = format!(r##"--filter {{"kinds":[4],"#p":["{}"]}}"##, people.key(BOB));
    let mut with_key_of = |person| {
        let mirror = Collector::new();
        mirror.write("key", &people.secret_key(person));
        mirror
    };
    let flags = format!("--from {} --dir both --private", relay.url);
    let keyed = format!("{flags} --auth-key-file key");
    for what in [unread(&Collector::new(), &flags), unread(&with_key_of(BOB), &keyed)] {
        assert!(what.contains("kinds 4, ") && what.contains("31234"), "{what}");
    }
    assert_eq!(with_key_of(BOB).collect(&format!("{keyed} {own}"))["stored"], 1);
    assert_eq!(with_key_of(ALICE).collect(&keyed)["stored"], 3);
    with_key_of(ALICE).collect(&keyed.replace(&relay.url, &empty.url));
}

#[test]
fn relay_to_relay_run_with_private_fails_if_either_source_hides_private_kinds() {
    let mut people = People::new();
    let (guarded, open) = (upstream(&mut people, ""), upstream(&mut people, OPEN));
    for (from, into, dir, code) in [
        (&guarded, &open, "down", 1),
        (&guarded, &open, "up", 0),
        (&open, &guarded, "down", 0),
        (&open, &guarded, "up", 1),
    ] {
        let ran = mirror_between(&from.url, &into.url, &format!("--once --private --dir {dir}"));
        let is_unread = finding(&ran.json(), "private_unread").is_some();
        assert_eq!((ran.code, is_unread), (code, code == 1), "{dir}: {ran:?}");
    }
}

#[test]
fn named_private_kind_fails_a_collector_unless_only_a_follows_relay_hides_it() {
    let mut people = People::new();
    let (guarded, open) = (upstream(&mut people, ""), upstream(&mut people, OPEN));
    let filter = r#"--filter {"kinds":[1,4,5]}"#;
    unread(&Collector::new(), &format!("{} {filter}", from(&[&open.url, &guarded.url])));

    let lists = [
        people.relay_list(ALICE, &[&open.url]),
        people.contact_list(ALICE, &[BOB]),
        people.relay_list(BOB, &[&guarded.url]),
    ];
    publish(&open.url, &lists);
    let flags = format!("{} --follows {filter}", people.alice_flags(&open.url));
    Collector::new().collect(&flags);
    publish(&open.url, &[people.relay_list(ALICE, &[&open.url, &guarded.url])]);
    unread(&Collector::new(), &flags);
}

#[test]
fn quiet_prints_every_failure() {
    let mut people = People::new();
    let closing = |text| Behaviour { closed: Some(text), ..Behaviour::without_negentropy() };
    let refusing = FakeRelay::start(closing("blocked: no"));
    let guarding = FakeRelay::start(closing("auth-required: members only"));
    let hiding = upstream(&mut people, "");
    let urls = from(&[&refusing.url, &guarding.url, "ws://127.0.0.1:1"]);
    let flags = format!(r#"{} {urls} --filter {{"kinds":[1,4]}}"#, people.alice_flags(&hiding.url));
    let mirror = Collector::new();
    let summary = mirror.once(&flags).json();
    let findings = summary["findings"].as_array().expect("a list");
    let failures = findings.iter().filter(|it| it["failure"] == true).count();
    let ran = mirror.run_args(&format!("--db db --once --quiet {flags}"));
    assert!(failures > 3, "{summary}");
    let printed = ran.stderr.lines().filter(|line| line.starts_with("missing: ")).count();
    assert_eq!((ran.code, printed), (1, failures), "{ran:?}");
}

#[test]
fn status_reports_a_table_that_cannot_read_private_events_until_its_key_is_privileged() {
    let mut people = People::new();
    let peer = upstream(&mut people, "");
    for more in ["", "live_only = true"] {
        peer.reload_with("");
        let dir = TestDir::new(env!("CARGO_BIN_EXE_zeolite-relay"));
        dir.write_private("key", people.secret_key(ALICE));
        let table =
            format!("[[mirror]]\nurl = '{}'\ndir = 'both'\nprivate = true\n{more}\n", peer.url);
        dir.write("relay.toml", &table);
        let _relay = dir.serve("db --config relay.toml");
        let status = || dir.run("status --db db").stdout;
        eventually("the problem shows", || status().contains("[mirror_incomplete]"));
        let shown = status();
        for words in ["kinds 4, ", "auth.privileged_pubkeys", "cluster"] {
            assert!(shown.contains(words), "{words}: {shown}");
        }

        peer.reload_with(&format!("[auth]\nprivileged_pubkeys = ['{}']\n", people.key(ALICE)));
        dir.write("relay.toml", table + "auth_key_file = 'key'\n");
        dir.ok("reload --db db");
        eventually("the problem is gone", || {
            let shown = status();
            shown.contains(": live; ") && !shown.contains("incomplete")
        });
    }
}

#[test]
fn events_that_can_never_be_valid_are_counted_once_and_not_as_unavailable() {
    let valid = notes(1, BASE, 30);
    let mut factory = Factory::new(5);
    let forbidden = |at: u64| -> Value {
        let mut event = factory.note(0, BASE + 10 + at, "");
        event["tags"] = json!([["t", "a"], ["alt", null]]);
        event["id"] = zeolite_testkit::canonical_id(&event).into();
        event
    };
    let forbidden: Vec<Value> = (0..3).map(forbidden).collect();
    for behaviour in [Behaviour::default(), Behaviour::without_negentropy()] {
        let has_negentropy = behaviour.neg_error.is_none();
        let relay = FakeRelay::start(behaviour);
        relay.add_events(&[&valid[..], &forbidden].concat());
        let mirror = Collector::new();
        let summary = mirror.collect(&from(&[&relay.url]));
        assert_eq!(mirror.ids(), ids_of(&valid));
        assert!(summary["invalid"] == 3 && finding(&summary, "withheld").is_none(), "{summary}");
        let repeat = mirror.collect(&from(&[&relay.url]));
        assert!(!has_negentropy || repeat["invalid"] == 0, "{repeat}");
    }
}
