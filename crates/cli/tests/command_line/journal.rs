//! Commands see the events that a relay has acknowledged, and has not folded into `data.mdb` yet.

use std::fs;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use zeolite_testkit::{BASE, Factory, RelayProcess, TestDir, eventually, scaled};

use crate::released_stores::stat_value;
use crate::support::test_dir;

const JOURNAL: &str = "db/data.journal";

fn has(dir: &TestDir, file: &str, text: &str) -> bool {
    let bytes = fs::read(dir.path(file)).expect("a file");
    bytes.windows(text.len()).any(|window| window == text.as_bytes())
}

/// Freezes a relay at a moment when its last note is only in the journal. Also returns the number of notes.
fn frozen_relay(dir: &TestDir) -> (RelayProcess, usize) {
    let relay = dir.serve("db");
    let (mut client, mut factory, mut notes) = (relay.client(), Factory::new(1), 0);
    eventually("a note is only in the journal", || {
        relay.signal("CONT");
        notes += 1;
        let text = format!("note {notes}!");
        client.publish(&factory.note(0, BASE, &text));
        relay.signal("STOP");
        notes > 3 && !has(dir, "db/data.mdb", &text)
    });
    (relay, notes)
}

fn kill(mut relay: RelayProcess) {
    relay.signal("KILL");
    relay.wait();
}

fn assert_readers_see(dir: &TestDir, notes: usize, copy: &str) {
    for flags in ["", "--order newest", "--salvage", &format!("--cursor {copy}.cursor")] {
        assert_eq!(dir.export(&format!("db {flags}")).len(), notes, "{flags}");
    }
    assert_eq!(dir.ok("scan --db db {}").json_lines().len(), notes);
    assert_eq!(stat_value(&dir.ok("stats --db db"), "events"), notes);
    assert_eq!(dir.ok("check --db db").count("events"), notes as u64);
    dir.ok(&format!("backup --db db {copy}"));
    assert!(!dir.path(copy).join("data.journal").exists());
    assert_eq!(dir.export(copy).len(), notes);
}

#[test]
fn readers_see_journaled_events_beside_a_relay_and_after_a_kill() {
    let dir = test_dir();
    let (relay, notes) = frozen_relay(&dir);
    assert_readers_see(&dir, notes, "beside");
    kill(relay);
    assert_readers_see(&dir, notes, "after");
    let deletion = dir.ok("delete --dry-run --db db {}");
    assert_eq!(deletion.count("events would be removed"), notes as u64);
    dir.ok("repair --db db repaired");
    assert_eq!(dir.export("repaired").len(), notes);
    assert!(dir.path(JOURNAL).exists());
}

#[test]
fn rebuilding_a_killed_store_keeps_its_journaled_events() {
    for command in ["compact --in-place", "repair --in-place", "restore old"] {
        let dir = test_dir();
        dir.ok("import --db db");
        dir.ok("backup --db db old");
        let (relay, notes) = frozen_relay(&dir);
        kill(relay);
        dir.ok(&format!("{command} --db db"));
        assert!(!dir.path(JOURNAL).exists(), "{command}");
        assert_eq!(dir.export("db").len(), notes, "{command}");
    }
}

#[test]
fn relay_folds_by_itself_and_leaves_no_journal_when_it_stops() {
    let dir = test_dir();
    let (mut relay, notes) = frozen_relay(&dir);
    relay.signal("CONT");
    eventually("the fold", || has(&dir, "db/data.mdb", &format!("note {notes}!")));
    relay.client().publish(&Factory::new(1).note(0, BASE, "the last"));
    relay.signal("TERM");
    assert!(relay.wait().success());
    assert!(!dir.path(JOURNAL).exists());
    assert_eq!(dir.export("db").len(), notes + 1);
}

#[test]
fn missing_journal_stops_the_relay_until_it_is_back_or_the_store_is_repaired() {
    for is_found in [true, false] {
        let dir = test_dir();
        let (relay, notes) = frozen_relay(&dir);
        kill(relay);
        fs::rename(dir.path(JOURNAL), dir.path("mislaid")).expect("a journal");
        for command in
            ["serve --listen 127.0.0.1:0", "import", "export", "stats", "check", "backup out"]
        {
            let failed = dir.run(&format!("{command} --db db"));
            let said = format!("{}{}", failed.stdout, failed.stderr);
            assert!(failed.code != 0 && said.contains("data.journal is missing"), "{failed:?}");
        }
        if is_found {
            fs::rename(dir.path("mislaid"), dir.path(JOURNAL)).expect("a journal");
        } else {
            assert_eq!(dir.run("repair --in-place --db db").code, 3);
        }
        let _relay = dir.serve("db");
        assert_eq!(dir.export("db").len() == notes, is_found);
    }
}

/// The deletion requests force frequent folds, and the reloads replace the journal.
#[test]
fn readers_beside_a_busy_relay_miss_nothing_and_report_no_corruption() {
    let dir = test_dir();
    let relay = dir.serve("db");
    let (acknowledged, is_done) = (AtomicUsize::new(0), AtomicBool::new(false));
    let mut client = relay.client();
    let mut publish = || {
        let mut factory = Factory::new(1);
        for at in (BASE..BASE + 5_000).take_while(|_| !is_done.load(Ordering::Acquire)) {
            let kind = [(40, 5), (7, 0), (1, 1)].into_iter().find(|it| at % it.0 == 0).unwrap().1;
            client
                .publish(&factory.draft(0).kind(kind).at(at).tag(&["e", &"a".repeat(64)]).build());
            acknowledged.fetch_add(usize::from(kind == 1), Ordering::AcqRel);
        }
    };
    thread::scope(|scope| {
        scope.spawn(&mut publish);
        for round in 0..scaled(6) {
            let before = acknowledged.load(Ordering::Acquire);
            assert!(dir.export("db").len() >= before);
            let before = acknowledged.load(Ordering::Acquire);
            dir.ok(&format!("backup --db db copy-{round}"));
            assert!(dir.export(&format!("copy-{round}")).len() >= before);
            dir.ok(if round % 3 == 0 { "reload --db db" } else { "check --db db" });
        }
        is_done.store(true, Ordering::Release);
    });
}
