//! How `import` handles invalid input and `--policy`.

use std::io::Write;

use flate2::Compression;
use flate2::write::GzEncoder;
use zeolite_testkit::Factory;

use crate::support::{TIME, test_dir};

/// The summary gives line numbers for each reason, and valid lines are still imported.
#[test]
fn bad_lines_are_counted_by_reason() {
    let dir = test_dir();
    let mut factory = Factory::new(51);
    let mut forged = factory.note(0, TIME, "signed by another");
    forged["sig"] = factory.note(1, TIME, "x")["sig"].clone();
    let mut altered = factory.note(0, TIME, "altered");
    altered["content"] = "altered later".into();
    let future = factory.note(0, 4_000_000_000, "from the future");
    let note = |factory: &mut Factory, at| factory.note(0, at, "good").to_string();
    let lines = [
        note(&mut factory, TIME),
        "no JSON".to_owned(),
        forged.to_string(),
        String::new(),
        altered.to_string(),
        "{}".to_owned(),
        forged.to_string(),
        future.to_string(),
        format!("{{\"content\":\"{}\"}}", "x".repeat(600_000)),
        note(&mut factory, TIME + 1),
    ];
    dir.write("bad.ndjson", lines.join("\n").as_bytes());
    let ran = dir.run("import bad.ndjson --db store");
    assert_eq!(ran.code, 3);
    ran.assert_counts(&[("read", 9), ("stored", 2), ("refused", 7)]);
    for (reason, places) in [
        ("1 invalid: event id does not match its content", "(line 5)"),
        ("1 invalid: event has no id", "(line 6)"),
        ("2 invalid: the signature is wrong", "(line 3, line 7)"),
        ("1 invalid: created_at is too far in the future", "(line 8)"),
        ("1 invalid: event is longer than 524288 bytes", "(line 9)"),
    ] {
        let expected = format!("{reason} {places}");
        assert!(ran.stderr.contains(&expected), "no {expected:?} in {}", ran.stderr);
    }
    assert!(ran.stderr.contains("(line 2)"), "{}", ran.stderr);
    assert_eq!(dir.run("import bad.ndjson --db store --strict").code, 3);
    assert_eq!(dir.run("import bad.ndjson --db other --no-verify").count("stored"), 3);
}

/// `--policy` covers the configured rules, retention and moderation decisions.
#[test]
fn import_applies_write_policy_only_with_policy_flag() {
    let dir = test_dir();
    let mut factory = Factory::new(54);
    let banned = factory.pubkey(1);
    let mut events: Vec<_> = (0..6).map(|at| factory.note(0, TIME + at, "x")).collect();
    events.extend((0..3).map(|at| factory.note(1, TIME + at, "of one who is banned")));
    events.extend((0..2).map(|at| factory.draft(2).kind(7).at(TIME + at).build()));
    events.push(factory.note(2, 5, "from the first day"));
    events.push(factory.draft(1).kind(62).at(9).tag(&["relay", "ALL_RELAYS"]).build());
    dir.write_lines("events.ndjson", &events);
    dir.write(
        "rules.toml",
        b"policy.kinds_denied = [7]\n[[retention]]\nkinds = [1]\nage_s_max = 1000000000\n",
    );
    dir.ok("import --db store").assert_counts(&[]);
    let moderation = format!("{{\"banned_pubkeys\":[{{\"what\":\"{banned}\"}}]}}");
    dir.write("store/moderation.json", moderation.as_bytes());
    let ran = dir.run("import events.ndjson --db store --config rules.toml --policy");
    assert_eq!(ran.code, 3, "one event is too old to be kept");
    ran.assert_counts(&[("read", 13), ("stored", 7), ("refused", 6)]);
    for reason in [
        "3 blocked: this author may not write here (line 7, line 8, line 9)",
        "2 blocked: events of kind 7 are not accepted here (line 10, line 11)",
        "1 blocked: older than this relay keeps (line 12)",
    ] {
        assert!(ran.stderr.contains(reason), "no {reason:?} in {}", ran.stderr);
    }
    let line = "import events.ndjson --db store --config rules.toml";
    // Bans apply either way.
    dir.run(line).assert_counts(&[("read", 13), ("stored", 3), ("duplicate", 7), ("refused", 3)]);
}

#[test]
fn events_in_arrays_and_relay_messages_are_imported() {
    let dir = test_dir();
    let mut factory = Factory::new(52);
    let notes: Vec<_> = (0..4).map(|at| factory.note(0, TIME + at, "[{\"")).collect();
    let array = format!("[\n{},\n{}\n]\n", notes[0], notes[1]);
    let messages = format!("[\"EVENT\",{}]\n[\"EVENT\",\"sub\",{}]\n", notes[2], notes[3]);
    dir.write("array.json", array.as_bytes());
    dir.write("messages.ndjson", messages.as_bytes());
    let ran = dir.ok("import array.json messages.ndjson --db store --strict");
    ran.assert_counts(&[("read", 4), ("stored", 4)]);
}

#[test]
fn truncated_line_loses_only_its_own_event() {
    let dir = test_dir();
    let mut factory = Factory::new(55);
    let notes = (0..1000).map(|at| factory.note(0, TIME + at, "{\"}["));
    let mut lines: Vec<_> = notes.map(|note| format!("[\"EVENT\",{note}]")).collect();
    let half = lines[10].len() / 2;
    lines[10].truncate(half);
    dir.write("log.ndjson", lines.join("\n").as_bytes());
    let ran = dir.run("import log.ndjson --db store");
    ran.assert_counts(&[("read", 1000), ("stored", 999), ("refused", 1)]);
    assert!(ran.stderr.contains("1 invalid: the event is cut off (line 11)"), "{}", ran.stderr);
    assert_eq!(ran.code, 3);
}

#[test]
fn unreadable_inputs_fail_the_command_but_others_are_imported() {
    let dir = test_dir();
    let mut factory = Factory::new(53);
    let notes: Vec<_> = (0..200).map(|at| factory.note(0, TIME + at, "x").to_string()).collect();
    let mut encoder = GzEncoder::new(Vec::new(), Compression::none());
    encoder.write_all(notes[..100].join("\n").as_bytes()).expect("memory can be written");
    let mut cut = encoder.finish().expect("memory can be written");
    cut.truncate(cut.len() / 2);
    dir.write("cut.gz", &cut);
    // zstd only yields complete 128 KiB blocks, so its input has to be larger.
    let notes_of_1_kb = (0..500).map(|at| factory.draft(1).at(TIME + at).padded_to(1_000).build());
    let lines: Vec<_> = notes_of_1_kb.map(|note| note.to_string()).collect();
    let mut cut = zstd::encode_all(lines.join("\n").as_bytes(), 1).expect("memory can be written");
    cut.truncate(cut.len() * 3 / 4);
    dir.write("cut.zst", &cut);
    dir.write("good.ndjson", notes[100..].join("\n").as_bytes());
    let ran = dir.run("import missing.ndjson cut.gz good.ndjson . --db store");
    assert_eq!(ran.code, 1, "{}", ran.stderr);
    let other = dir.run("import cut.zst --db other");
    assert_eq!(other.code, 1, "{}", other.stderr);
    assert!((250..499).contains(&other.count("stored")), "{}", other.stderr);
    for name in ["missing.ndjson: ", "cut.gz: ", ".: is a directory", "3 of 4 inputs"] {
        assert!(ran.stderr.contains(name), "no {name} in {}", ran.stderr);
    }
    let stored = ran.count("stored");
    assert!((110..199).contains(&stored), "{stored} of one whole and one half file");
    assert_eq!(dir.export("store").len() as u64, stored);
}

/// strfry stores such events. Their ids cover the forbidden values, so no correction can save them.
#[test]
fn events_that_can_never_be_valid_are_counted_apart_and_do_not_change_the_exit_code() {
    let dir = test_dir();
    let mut factory = Factory::new(52);
    let good = factory.note(0, TIME, "good");
    let changed = |field: &str, value: serde_json::Value| {
        let mut event = good.clone();
        event[field] = value;
        event
    };
    let mut lines = vec![
        changed("tags", serde_json::json!([["t", "a"], ["alt", null]])),
        changed("tags", serde_json::json!([["t", "a", 5, true, ["b"]]])),
        changed("kind", 70_000.into()),
        changed("pubkey", factory.pubkey(0).to_uppercase().into()),
    ];
    for event in &mut lines {
        event["id"] = zeolite_testkit::canonical_id(event).into();
    }
    lines.insert(1, good.clone());
    dir.write_lines("export.ndjson", &lines);
    for stored in [1, 0] {
        let ran = dir.ok("import export.ndjson --db store");
        ran.assert_counts(&[("read", 5), ("stored", stored), ("duplicate", 1 - stored)]);
        assert_eq!(ran.count("invalid"), 4);
        assert!(ran.stderr.contains("kind is above 65535 (line 4)"), "{}", ran.stderr);
    }

    // These were valid before a tool changed them, so the user can still save them.
    lines.push(changed("created_at", TIME.to_string().into()));
    lines.push(changed("sig", serde_json::Value::Null));
    dir.write_lines("export.ndjson", &lines);
    let ran = dir.run("import export.ndjson --db store");
    assert_eq!(ran.code, 3);
    ran.assert_counts(&[("read", 7), ("duplicate", 1), ("refused", 2)]);
    assert_eq!(ran.count("invalid"), 4);
}
