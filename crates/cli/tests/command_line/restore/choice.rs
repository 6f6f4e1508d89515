//! Which copy a restore takes, and which ones it refuses.

use std::fs;

use serde_json::{Value, json};
use zeolite_testkit::{Factory, TestDir, ids_of};

use super::failures::assert_fails;
use super::{RESTORED, backed_up, import, notes, old_stores, stored};
use crate::support::{PUBKEY, TIME, test_dir};

/// Moves the copies in `from` to the directory `off-site`.
fn send_off_site(dir: &TestDir, from: &str) {
    fs::create_dir_all(dir.path("off-site")).expect("a directory");
    for entry in fs::read_dir(dir.path(from)).expect("a directory").flatten() {
        fs::rename(entry.path(), dir.path("off-site").join(entry.file_name())).expect("a copy");
    }
}

/// A store `old` with 12 events, which has moved to `new` and grown to 62. Both have copies off site.
fn after_a_move() -> TestDir {
    let dir = test_dir();
    for night in 0..4 {
        import(&dir, "old", &notes(0, night * 3..night * 3 + 3));
        dir.ok("backup old-copies --keep 7 --db old");
    }
    dir.ok("restore old-copies --db new");
    for night in 0..2 {
        import(&dir, "new", &notes(1, night * 25..night * 25 + 25));
        dir.ok("backup new-copies --keep 7 --db new");
    }
    send_off_site(&dir, "old-copies");
    send_off_site(&dir, "new-copies");
    dir
}

fn event_counts(dir: &TestDir) -> Vec<usize> {
    let copies = fs::read_dir(dir.path("off-site")).expect("a directory").flatten();
    let mut counts: Vec<_> =
        copies.map(|copy| dir.export(&copy.path().to_string_lossy()).len()).collect();
    counts.sort_unstable();
    counts
}

#[test]
fn new_machines_copies_are_the_newest() {
    let dir = after_a_move();
    assert_eq!(dir.ok("restore off-site --db third").count(RESTORED), 62);
    dir.ok("backup off-site --keep 3 --db new");
    assert_eq!(event_counts(&dir), [37, 62, 62]);
    import(&dir, "new", &notes(2, 0..1));
    dir.ok("backup off-site/last --db new");
    assert_eq!(dir.ok("restore off-site --db fourth").count(RESTORED), 63);
}

#[test]
fn later_copies_with_fewer_events_displace_nothing() {
    let dir = after_a_move();
    for _ in 0..3 {
        dir.ok("backup off-site --keep 2 --db old");
    }
    assert_eq!(event_counts(&dir), [12, 12, 37, 62]);
    for expected in ["name the one to restore", "(events: 62) 20", "(events: 12) 20"] {
        assert_fails(&dir, "restore off-site --db third", expected);
    }
}

#[test]
fn copy_that_lacks_a_file_or_part_of_one_is_refused() {
    let dir = test_dir();
    let relay = dir.serve("db --set invites.enabled=true --set policy.authors_only=true");
    dir.ok(&format!("admin --db db banpubkey {PUBKEY}"));
    dir.ok("admin --db db createclaim");
    drop(relay);
    fs::create_dir(dir.path("db/mine")).unwrap();
    dir.write("db/mine/notes.txt", "the operator's");
    for _ in 0..2 {
        dir.ok("backup copies --keep 7 --db db");
    }
    let copies = fs::read_dir(dir.path("copies")).unwrap().flatten();
    let newest = copies.map(|copy| copy.path()).max().unwrap();
    let cases = ["data.mdb", "backup.json", "moderation.json", "members.jsonl", "relay.key"]
        .map(|name| (name, false));
    for (name, is_cut) in cases.into_iter().chain([("mine/notes.txt", true), ("data.mdb", true)]) {
        let file = newest.join(name);
        let content = fs::read(&file).unwrap();
        fs::remove_file(&file).unwrap();
        if is_cut {
            fs::write(&file, &content[..content.len() / 2]).unwrap();
        }
        assert_fails(&dir, "restore copies --db new", "incomplete");
        assert_fails(&dir, &format!("restore {} --db new", newest.display()), name);
        fs::write(&file, content).unwrap();
    }
}

#[test]
fn copies_without_a_list_of_files_still_restore() {
    let (dir, _) = backed_up();
    let mut label: Value =
        serde_json::from_slice(&fs::read(dir.path("backup/backup.json")).unwrap()).unwrap();
    label.as_object_mut().unwrap().retain(|key, _| ["version", "store"].contains(&key.as_str()));
    label["made_at"] = json!(1_700_000_000_000_u64);
    dir.write("backup/backup.json", label.to_string());
    let restored = dir.ok("restore backup --db labelled");
    assert!(restored.stderr.contains("made on 2023-11-14 at 22:13 UTC, "), "{restored:?}");
    fs::remove_file(dir.path("backup/backup.json")).unwrap();
    assert!(dir.ok("restore backup --db unlabelled").stderr.contains("age is unknown"));
}

#[test]
fn lone_data_file_of_a_private_store_gets_a_warning() {
    let dir = test_dir();
    drop(dir.serve("db --set policy.authors_only=true"));
    fs::create_dir(dir.path("lone")).unwrap();
    fs::copy(dir.path("db/data.mdb"), dir.path("lone/data.mdb")).unwrap();
    let restored = dir.run("restore lone --db new --set policy.authors_only=true");
    assert!(restored.code == 3 && restored.stderr.contains("lacks files"), "{restored:?}");
}

#[test]
fn later_decisions_must_be_redone_unless_the_store_has_them() {
    let (dir, _) = backed_up();
    import(&dir, "fresh", &notes(1, 0..1));
    dir.ok("compact no-events --db db");
    dir.write("no-events/admin-used.json", "{}");
    fs::remove_file(dir.path("no-events/data.mdb")).unwrap();
    for (db, must_redo) in [("db", false), ("missing", true), ("fresh", true), ("no-events", true)]
    {
        let stderr = dir.ok(&format!("restore backup --db {db} --merge-other-relay")).stderr;
        assert!(stderr.contains("The backup was made on "), "{db}: {stderr}");
        assert_eq!(stderr.contains("Redo any bans"), must_redo, "{db}: {stderr}");
    }
}

/// The flags for the store `db` of the relay at `HOST.example`.
pub(super) fn relay(db: &str, host: &str) -> String {
    format!("{db} --set relay.urls=wss://{host}.example")
}

#[test]
fn another_relays_backup_is_merged_only_on_request_and_that_can_be_undone() {
    let dir = test_dir();
    let [chess, choir] = ["chess", "choir"].map(|name| relay(name, name));
    let own = notes(1, 0..3);
    import(&dir, &chess, &notes(0, 0..5));
    import(&dir, &choir, &own);
    dir.ok(&format!("backup chess-copy --db {chess}"));
    for flags in ["", "--dry-run"] {
        let line = format!("restore chess-copy --db {choir} {flags}");
        assert_fails(&dir, &line, "the backup is of wss://chess.example");
    }
    let merged = dir.ok(&format!("restore chess-copy --db {choir} --merge-other-relay"));
    assert_eq!(merged.count(RESTORED), 8);

    fs::rename(dir.path("choir"), dir.path("merged")).unwrap();
    let old = old_stores(&dir, "merged").pop().unwrap();
    dir.ok(&format!("restore {} --db {choir}", old.display()));
    assert_eq!(stored(&dir, "choir"), ids_of(&own));
}

#[test]
fn replacement_and_move_need_no_flag() {
    let dir = test_dir();
    import(&dir, "db", &notes(0, 0..5));
    dir.ok(&format!("backup copy --db {}", relay("db", "chess")));
    import(&dir, "replacement", &notes(0, 5..6));
    drop(dir.serve("unused"));
    for (db, host) in [("replacement", "CHESS"), ("db", "renamed"), ("unused", "chess")] {
        dir.ok(&format!("restore copy --db {}", relay(db, host)));
    }
}

#[test]
fn right_backup_is_not_merged_into_a_wrong_one_that_was_restored_first() {
    let dir = test_dir();
    for (author, name) in ["chess", "choir"].into_iter().enumerate() {
        import(&dir, name, &notes(author, 0..5));
        dir.ok(&format!("backup {name}-copy --db {}", relay(name, name)));
    }
    let db = relay("new", "choir");
    assert_fails(
        &dir,
        &format!("restore chess-copy --db {db}"),
        "this relay is wss://choir.example",
    );
    dir.ok("backup nameless-copy --db chess");
    for wrong in ["chess-copy --merge-other-relay", "nameless-copy"] {
        dir.ok(&format!("restore {wrong} --db {db}"));
        assert_fails(&dir, &format!("restore choir-copy --db {db}"), "move new aside");
        fs::remove_dir_all(dir.path("new")).unwrap();
    }
}

#[test]
fn displaced_lists_of_collected_people_are_archived() {
    let mut factory = Factory::new(1);
    let [full, empty] = [json!([["p", PUBKEY]]), json!([])]
        .into_iter()
        .zip(TIME..)
        .map(|(tags, time)| factory.draft(0).kind(3).at(time).tags(tags).build())
        .collect::<Vec<_>>()
        .try_into()
        .unwrap();
    for (in_backup, in_store) in [(&full, &empty), (&empty, &full)] {
        let dir = test_dir();
        let person = factory.pubkey(0);
        dir.write(
            "own.toml",
            format!("[[mirror]]\nurl = 'ws://127.0.0.1:9'\npeople = ['{person}']"),
        );
        import(&dir, "lost", std::slice::from_ref(in_backup));
        dir.ok("backup backup --db lost");
        import(&dir, "db", std::slice::from_ref(in_store));
        dir.ok("restore backup --db db --config own.toml --merge-other-relay");
        import(&dir, "lost --config own.toml", std::slice::from_ref(in_store));
        for db in ["db", "lost"] {
            assert_eq!(stored(&dir, &format!("{db} --archived")), ids_of([&full]), "{db}");
        }
    }
}

#[test]
fn copy_of_an_unused_replacement_store_does_not_count() {
    let dir = test_dir();
    import(&dir, "lost", &notes(0, 0..5));
    dir.ok("backup copies --keep 7 --db lost");
    drop(dir.serve("plain"));
    let club = dir.serve("club --set invites.enabled=true --set policy.authors_only=true");
    zeolite_testkit::eventually("the relay signs an event", || !dir.export("club").is_empty());
    drop(club);
    for db in ["plain", "club"] {
        dir.ok(&format!("backup copies --keep 7 --db {db}"));
    }
    for db in ["plain", "club"] {
        dir.ok(&format!("restore copies --db {db}"));
        assert!(stored(&dir, db).is_superset(&stored(&dir, "lost")), "{db}");
    }
}

fn edit_label(dir: &TestDir, copy: &str, edit: impl FnOnce(&mut Value)) {
    let path = format!("{copy}/backup.json");
    let mut label =
        serde_json::from_slice(&fs::read(dir.path(&path)).expect("a label")).expect("JSON");
    edit(&mut label);
    dir.write(&path, label.to_string());
}

#[test]
fn text_from_a_backup_cannot_forge_a_line() {
    const FORGED: &str = "\n  forged (events: 999)";
    let (dir, _) = backed_up();
    import(&dir, "other", &notes(1, 0..1));
    dir.ok("backup copies/a --db db");
    dir.ok("backup copies/b --db other");
    edit_label(&dir, "copies/a", |label| {
        label["urls"] = json!([format!("wss://a.example/{FORGED}")])
    });
    edit_label(&dir, "backup", |label| label["files"][FORGED] = json!(1));
    fs::rename(dir.path("copies/b"), dir.path(&format!("copies/b{FORGED}"))).unwrap();
    for source in ["copies", "copies/a", "backup"] {
        let ran = dir.run(&format!("restore {source} --db {}", relay("other", "b")));
        assert!(ran.code == 1 && !ran.stderr.contains(FORGED), "{ran:?}");
    }
}

#[test]
fn oversized_label_is_refused() {
    let (dir, _) = backed_up();
    edit_label(&dir, "backup", |label| label["padding"] = json!(" ".repeat(4 << 20)));
    assert_fails(&dir, "restore backup --db new", "exceeds the limit of 4 MiB");
}
