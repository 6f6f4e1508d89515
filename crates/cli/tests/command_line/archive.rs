//! Exporting and pruning the archive of replaced and deleted events.

use serde_json::Value;
use zeolite_testkit::{Factory, TestDir, id_of, now};

use crate::support::test_dir;

const DAY: u64 = 86_400;

/// Returns three profile versions, a note and its deletion by author 0, and a note by author 1.
fn events() -> Vec<Value> {
    let mut factory = Factory::new(91);
    let now = now();
    let age = |days: u64| now - days * DAY - 60;
    let mut events: Vec<_> =
        [30, 20, 10].map(|days| factory.draft(0).kind(0).at(age(days)).build()).into();
    let note = factory.note(0, age(5), "regretted");
    let id = id_of(&note);
    events.push(note);
    events.push(factory.draft(0).kind(5).at(age(4)).tag(&["e", &id]).build());
    events.push(factory.note(1, age(30), "old"));
    events
}

fn populated_store() -> (TestDir, Vec<Value>) {
    let (dir, events) = (test_dir(), events());
    dir.write_lines("events.ndjson", &events);
    dir.ok("import events.ndjson --db store --set store.archive=true");
    (dir, events)
}

#[track_caller]
fn assert_archived(dir: &TestDir, options: &str, expected: &[&Value]) {
    assert_archived_in(dir, "store", options, expected);
}

#[track_caller]
fn assert_archived_in(dir: &TestDir, db: &str, options: &str, expected: &[&Value]) {
    let ran = dir.ok(&format!("export --archived --db {db} {options}"));
    assert!(ran.json_lines().iter().eq(expected.iter().copied()), "{options}: {ran:?}");
    assert!(dir.ok(&format!("check --db {db}")).stdout.contains(" 0 problems"));
}

/// Only `--archived` exports or deletes archived events. `stats` and `check` count them too.
#[test]
fn archive_is_exported_and_deleted_separately_from_stored_events() {
    let (dir, events) = populated_store();
    let [first, second, _, note, ..] = &events[..] else { unreachable!("there are six") };
    assert_eq!(dir.export("store").len(), 3);
    assert_archived(&dir, "", &[first, second, note]);
    assert_archived(&dir, "{\"kinds\":[1]} --out notes.ndjson", &[]);
    let file = std::fs::read_to_string(dir.path("notes.ndjson")).expect("it was written");
    assert_eq!(serde_json::from_str::<Value>(&file).expect("one event"), *note);
    for (command, line) in [
        ("stats", "archived.events 3"),
        ("stats", "table.archive.entries 3"),
        ("check", " 3 archived events"),
        ("delete --archived {\"kinds\":[0,7]} --dry-run", " 2 events would be removed"),
    ] {
        let ran = dir.ok(&format!("{command} --db store"));
        assert!(ran.stdout.contains(line), "{command}: {}", ran.stdout);
    }
    for (line, code, said) in [
        ("delete --archived {}", 2, "add --all"),
        ("delete --archived {\"kinds\":[0],\"limit\":1}", 1, "a limit selects the newest"),
        ("export --archived {\"limit\":1}", 1, "a limit selects the newest"),
        ("export --archived --order newest", 2, "cannot be used with"),
    ] {
        let ran = dir.run(&format!("{line} --db store"));
        assert_eq!(ran.code, code, "{line}");
        assert!(ran.stderr.contains(said), "{line}: {}", ran.stderr);
    }
    assert_archived(&dir, "", &[first, second, note]);
    dir.ok("delete --archived {\"kinds\":[0]} --db store");
    assert_archived(&dir, "", &[note]);
    assert_eq!(dir.export("store").len(), 3, "stored events are unaffected");
    dir.ok("compact copy --db store");
    assert_archived_in(&dir, "copy", "", &[note]);
}

/// The archive has its own age limit, which the dry run applies too. Rules for stored events do not
/// affect it.
#[test]
fn retention_prunes_archive_by_its_own_age_limit() {
    let (dir, events) = populated_store();
    let age = format!("--set store.archive_age_s_max={}", 25 * DAY);
    dir.write("rules.toml", format!("[[retention]]\nage_s_max = {DAY}\n").as_bytes());
    let line = format!("retention --db store --config rules.toml {age}");
    let preview = dir.ok(&format!("{line} --dry-run")).stdout;
    assert!(preview.contains(" 1 of the archive for store.archive_age_s_max = 2160000, "));
    assert_archived(&dir, "", &[&events[0], &events[1], &events[3]]);
    let done = dir.ok(&format!("{line} --json")).json();
    assert_eq!((&done["archive"]["events"], &done["rules"][0]["events"]), (&1.into(), &1.into()));
    assert_archived(&dir, "", &[&events[1], &events[3]]);
    assert_eq!(dir.export("store").len(), 2, "a profile and a deletion always stay");
}

/// Replaces a profile in `db`, and returns whether its old version was archived.
fn archives(dir: &TestDir, db: &str, flags: &str) -> bool {
    let archived = || dir.ok(&format!("export --archived --db {db}")).stdout.lines().count();
    let (before, author) = (archived(), 10 + dir.export(db).len());
    let versions = [1, 2].map(|at| Factory::new(91).draft(author).kind(0).at(now() + at).build());
    dir.write_lines("versions.ndjson", &versions);
    dir.ok(&format!("import versions.ndjson --db {db} {flags}"));
    archived() > before
}

#[test]
fn store_archives_until_it_is_told_to_stop() {
    let (dir, _) = populated_store();
    assert!(archives(&dir, "store", ""));
    let printed = dir.ok("config --db store --set store.archive_age_s_max=90d");
    assert!(printed.stdout.contains("archive = true # remembered by the store"), "{printed:?}");
    assert_eq!(printed.stderr, "");
    assert!(!archives(&dir, "store", "--set store.archive=false"));
    assert!(!archives(&dir, "store", ""));
}

#[test]
fn relay_archives_until_a_reload_tells_it_to_stop() {
    let (dir, _) = populated_store();
    dir.write("relay.toml", "");
    let _relay = dir.serve("store --config relay.toml");
    for (config, expected) in [
        ("", true),
        ("store.archive = false", false),
        ("", false),
        ("store.archive = true", true),
        ("", true),
    ] {
        dir.write("relay.toml", config);
        dir.ok("reload --db store");
        assert_eq!(archives(&dir, "store", ""), expected, "{config}");
    }
}

#[test]
fn copies_archive_too_but_a_restore_does_not_undo_a_stop() {
    let (dir, _) = populated_store();
    dir.ok("backup backup --db store");
    dir.ok("restore backup --db new");
    assert!(archives(&dir, "new", ""));
    for command in ["compact --in-place", "repair --in-place", "restore backup"] {
        dir.ok(&format!("{command} --db store"));
        assert!(archives(&dir, "store", ""), "{command}");
    }
    assert!(!archives(&dir, "store", "--set store.archive=false"));
    dir.ok("restore backup --db store");
    assert!(!archives(&dir, "store", ""));
}
