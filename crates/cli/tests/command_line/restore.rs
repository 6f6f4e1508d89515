//! `restore`: what the restored store holds, for each kind of current store.

use std::fs;
use std::path::PathBuf;

use serde_json::{Value, json};
use zeolite_store::FORMAT_VERSION;
use zeolite_testkit::{CommandOutput, Factory, Ids, TestDir, id_of, ids_of, now};

use crate::released_stores::{released_store, unpack};
use crate::repair::{all_files, corrupt};
use crate::support::{TIME, sorted, test_dir};

mod branches;
mod choice;
mod failures;
mod in_place;
mod members;

const ADDED: &str = "events added from the store";
const BACK: &str = "events brought back";
const BANNED: &str = "events left out as banned";
const OUTDATED: &str = "events left out as deleted, replaced or expired";
const RESTORED: &str = "events in the restored store";

fn notes(author: usize, times: std::ops::Range<u64>) -> Vec<Value> {
    let mut factory = Factory::unsigned(1);
    times.map(|n| factory.note(author, TIME + n, &".".repeat(300))).collect()
}

#[track_caller]
fn import(dir: &TestDir, db: &str, events: &[Value]) {
    dir.write_lines("events.ndjson", events);
    dir.ok(&format!("import --no-verify events.ndjson --db {db}"));
}

#[track_caller]
fn stored(dir: &TestDir, db: &str) -> Ids {
    ids_of(&dir.ok(&format!("export --db {db}")).json_lines())
}

/// The old stores that swaps have left in `db`, oldest first.
fn old_stores(dir: &TestDir, db: &str) -> Vec<PathBuf> {
    let entries =
        fs::read_dir(dir.path(db)).expect("a directory").map(|entry| entry.expect("an entry"));
    let old = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("before-"));
    let mut paths: Vec<_> = old.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

/// A store `db` with 100 notes, and its backup in `backup`.
fn backed_up() -> (TestDir, Vec<Value>) {
    let dir = test_dir();
    let events = notes(0, 0..100);
    import(&dir, "db", &events);
    dir.ok("backup backup --db db");
    (dir, events)
}

#[test]
fn missing_store_gets_everything_in_the_backup_which_stays_unchanged() {
    let dir = test_dir();
    let events = notes(0, 0..100);
    import(&dir, "db", &events);
    dir.write("db/notes.txt", "the operator's");
    dir.ok("backup backup --db db");
    let before = all_files(&dir.path("backup"));
    let restored = dir.ok("restore backup --db new/relay");
    assert_eq!(restored.count(RESTORED), 100);
    assert_eq!(stored(&dir, "new/relay"), ids_of(&events));
    assert_eq!(fs::read_to_string(dir.path("new/relay/notes.txt")).unwrap(), "the operator's");
    assert_eq!(all_files(&dir.path("backup")), before);
    assert_eq!(old_stores(&dir, "new/relay"), [""; 0].map(PathBuf::from));
}

#[test]
fn same_store_keeps_newer_events_and_regains_deleted_ones() {
    let (dir, early) = backed_up();
    let late = notes(1, 100..130);
    import(&dir, "db", &late);
    dir.ok(&format!("delete --db db {}", json!({"until": TIME + 9})));
    dir.write("db/notes.txt", "the operator's");
    let before = stored(&dir, "db");

    let restored = dir.ok("restore backup --db db");
    assert_eq!([BACK, RESTORED].map(|it| restored.count(it)), [10, 130]);
    assert_eq!(stored(&dir, "db"), ids_of(early.iter().chain(&late)));
    assert!(dir.path("db/notes.txt").exists());
    let old = old_stores(&dir, "db").pop().unwrap();
    assert!(restored.stderr.contains(&format!("rm -r {old:?}")), "{restored:?}");
    assert_eq!(stored(&dir, old.to_str().unwrap()), before);
    dir.ok("backup later --db db");
    assert_eq!(old_stores(&dir, "later").len(), 0);
}

#[test]
fn dry_run_prints_the_same_counts_and_changes_nothing() {
    let (dir, _) = backed_up();
    dir.ok(&format!("delete --db db {}", json!({"until": TIME + 9})));
    let before = all_files(&dir.path(""));
    assert_eq!(dir.ok("restore backup --db db --dry-run").count(BACK), 10);
    assert_eq!(dir.ok("restore backup --db new/relay --dry-run").count(RESTORED), 100);
    assert_eq!(all_files(&dir.path("")), before);
}

/// Each request is removed again, so that only its tombstone is left.
#[test]
fn deletions_hold_whichever_store_has_them() {
    let mut factory = Factory::unsigned(1);
    let note = factory.note(0, TIME, "regretted");
    let article = factory.draft(0).kind(30_023).at(TIME).tag(&["d", "essay"]).build();
    let [old_profile, profile] = [0, 1].map(|n| factory.draft(0).kind(0).at(TIME + n).build());
    let vanished = factory.note(1, TIME, "before vanishing");
    let kept = factory.note(2, TIME, "kept");
    let address = format!("30023:{}:essay", factory.pubkey(0));
    let tags = json!([["e", id_of(&note)], ["e", id_of(&profile)], ["a", address]]);
    let requests = [
        factory.draft(0).kind(5).at(TIME + 5).tags(tags).build(),
        factory.draft(1).kind(62).at(TIME + 5).tag(&["relay", "ALL_RELAYS"]).build(),
    ];
    let targets = [note, article, old_profile, vanished];
    for (with_deletions, is_same) in [("db", true), ("db", false), ("backed-up", false)] {
        let dir = test_dir();
        let source = if is_same { "db" } else { "backed-up" };
        for db in [source, "db"] {
            import(&dir, db, &[&targets[..], std::slice::from_ref(&kept)].concat());
        }
        let delete = || {
            import(&dir, with_deletions, std::slice::from_ref(&profile));
            import(&dir, with_deletions, &requests);
            dir.ok(&format!("delete --db {with_deletions} {}", json!({"kinds": [5, 62]})));
        };
        if with_deletions == "backed-up" {
            delete();
        }
        dir.ok(&format!("backup backup --db {source}"));
        if with_deletions == "db" {
            delete();
        }
        let restored = dir.ok("restore backup --db db --merge-other-relay");
        assert_eq!(restored.count(OUTDATED), 4, "{with_deletions} {is_same}: {restored:?}");
        import(&dir, "db", &targets);
        assert_eq!(stored(&dir, "db"), ids_of([&kept]), "{with_deletions} {is_same}");
    }
}

#[test]
fn archives_are_merged_without_vanished_authors() {
    let dir = test_dir();
    let mut factory = Factory::unsigned(1);
    let mut versions = |author| [0, 1].map(|n| factory.draft(author).kind(0).at(TIME + n).build());
    let [in_backup, in_store, vanishing] = [0, 1, 2].map(&mut versions);
    let request = factory.draft(2).kind(62).at(TIME + 5).tag(&["relay", "ALL_RELAYS"]).build();
    let [first, second] = ["first", "second"].map(|db| format!("{db} --set store.archive=true"));
    import(&dir, &first, &[&in_backup[..], &[request]].concat());
    import(&dir, &second, &[&in_store[..], &vanishing].concat());
    dir.ok("backup backup --db first");
    dir.ok(&format!("restore backup --db {second} --merge-other-relay"));
    assert_eq!(stored(&dir, "second --archived"), ids_of([&in_backup[0], &in_store[0]]));
}

#[test]
fn corruption_among_the_backed_up_events_loses_nothing() {
    let (dir, early) = backed_up();
    let late = notes(1, 100..110);
    import(&dir, "db", &late);
    // Compact first, or the events would be recovered from stale copies in free pages.
    dir.ok("compact --in-place --db db");
    corrupt(&dir, "db", |file| file.leaf("log"));
    assert!(dir.ok("restore backup --db db").count(BACK) > 0);
    assert_eq!(stored(&dir, "db"), ids_of(early.iter().chain(&late)));
}

#[test]
fn corruption_among_newer_events_is_reported() {
    let (dir, early) = backed_up();
    import(&dir, "db", &notes(1, 100..500));
    dir.ok("compact --in-place --db db");
    corrupt(&dir, "db", |file| file.leaf("log"));
    let restored = dir.run("restore backup --db db");
    assert!(restored.code == 3 && restored.stderr.contains("may be lost"), "{restored:?}");
    assert!((480..500).contains(&restored.count(RESTORED)), "{restored:?}");
    assert!(stored(&dir, "db").is_superset(&ids_of(&early)));
}

#[test]
fn store_without_readable_metadata_is_salvaged() {
    let (dir, early) = backed_up();
    let late = notes(1, 100..110);
    import(&dir, "db", &late);
    corrupt(&dir, "db", |_| 0);
    corrupt(&dir, "db", |_| 1);
    // The store's id is lost, so nothing shows whose events it has.
    assert_eq!(dir.run("restore backup --db db").code, 1);
    let restored = dir.run("restore backup --db db --merge-other-relay");
    assert_eq!((restored.code, restored.count(ADDED)), (3, 10), "{restored:?}");
    assert_eq!(stored(&dir, "db"), ids_of(early.iter().chain(&late)));
}

#[test]
fn backup_of_every_release_is_restored_whole() {
    let formats = (1..=FORMAT_VERSION).map(released_store);
    for dir in formats.chain(
        ["8-4d834a8", "9-76b645e", "9-6a75f288", "9-5d51d877", "9-d2092d29", "9-5f42e312"]
            .map(unpack),
    ) {
        dir.ok("backup backup --db store");
        let before = all_files(&dir.path("backup"));
        let expected = sorted(dir.export("store"));
        let archived = dir.export("store --archived");
        for db in ["new", "store"] {
            dir.ok(&format!("restore backup --db {db}"));
            assert_eq!(sorted(dir.export(db)), expected);
            assert_eq!(dir.export(&format!("{db} --archived")), archived);
        }
        assert_eq!(all_files(&dir.path("backup")), before);
    }
}

#[test]
fn directory_of_copies_yields_the_newest_unless_it_has_several_stores() {
    let dir = test_dir();
    for times in [0..10, 10..20] {
        import(&dir, "db", &notes(0, times));
        dir.ok("backup copies --keep 7 --db db");
    }
    assert_eq!(dir.ok("restore copies --db new").count(RESTORED), 20);
    import(&dir, "fresh", &notes(0, 20..21));
    dir.ok("backup copies --keep 7 --db fresh");
    let CommandOutput { code, stderr, .. } = dir.run("restore copies --db fresh");
    assert!(
        code == 1 && stderr.contains("(events: 20)") && stderr.contains("(events: 1)"),
        "{stderr}"
    );
    dir.ok("backup copies --keep 7 --db db");
    for db in ["db", "fresh"] {
        assert_eq!(dir.run(&format!("restore copies --db {db}")).code, 1);
    }
}

#[test]
fn restore_beyond_the_size_limit_names_a_limit_that_fits() {
    let dir = test_dir();
    import(&dir, "db", &notes(0, 0..3_000));
    dir.ok("backup backup --db db");
    let restored = dir.run("restore backup --db new --set store.events_bytes_max=1MiB");
    assert_eq!((restored.code, restored.count(RESTORED)), (3, 3_000), "{restored:?}");
    assert!(restored.stderr.contains(r#"store.events_bytes_max = "3 MiB""#), "{restored:?}");
    dir.ok("restore backup --db other --set store.events_bytes_max=3MiB");
}

#[test]
fn restored_events_are_not_forwarded_to_a_live_only_peer() {
    let dir = test_dir();
    let mut factory = Factory::new(1);
    let peer = dir.serve("peer");
    import(&dir, "db", &[factory.note(0, now(), "recovered")]);
    dir.ok("backup backup --db db");
    dir.ok("delete --all --db db {}");
    let mirror = format!("[[mirror]]\nurl = '{}'\ndir = 'up'\nlive_only = true", peer.url);
    dir.write("relay.toml", mirror);
    assert_eq!(dir.ok("restore backup --db db --config relay.toml").count(BACK), 1);
    let relay = dir.serve("db --config relay.toml");
    let mut sent = Vec::new();
    zeolite_testkit::eventually("a new note is forwarded", || {
        sent.push(factory.note(1, now(), &sent.len().to_string()));
        relay.client().publish(sent.last().unwrap());
        !stored(&dir, "peer").is_empty()
    });
    assert!(stored(&dir, "peer").is_subset(&ids_of(&sent)));
}

#[test]
fn sync_state_and_cluster_position_are_not_trusted_after_a_merge() {
    let dir = unpack("9-5d51d877");
    assert!(dir.path("store/mirrors").exists());
    dir.ok("backup backup --db store");
    dir.write("store/cluster.json", "{}");
    dir.ok("restore backup --db store");
    assert!(!dir.path("store/mirrors").exists() && !dir.path("store/cluster.json").exists());
    dir.ok("restore backup --db new");
    assert!(dir.path("new/mirrors").exists());
}
