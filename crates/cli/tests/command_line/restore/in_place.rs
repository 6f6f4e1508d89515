//! The swap that `restore`, `repair --in-place` and `compact --in-place` share.

use std::fs;

use serde_json::json;
use zeolite_testkit::ids_of;

use super::{backed_up, import, notes, old_stores, stored};
use crate::repair::corrupt;
use crate::support::{TIME, test_dir};

#[test]
fn compaction_shrinks_the_store_and_keeps_its_files() {
    let dir = test_dir();
    import(&dir, "db", &notes(0, 0..2_000));
    dir.ok(&format!("delete --db db {}", json!({"since": TIME + 10})));
    dir.write("db/moderation.json", r#"{"allowed_kinds":[1]}"#);
    dir.write("db/notes.txt", "the operator's");
    let size = || dir.path("db/data.mdb").metadata().unwrap().len();
    let before = size();
    dir.ok("compact --in-place --db db");
    assert!(size() < before / 2);
    assert_eq!(stored(&dir, "db"), ids_of(&notes(0, 0..10)));
    assert!(dir.path("db/notes.txt").exists() && dir.path("db/moderation.json").exists());
    assert!(old_stores(&dir, "db")[0].join("moderation.json").exists());
}

#[test]
fn repair_keeps_the_corrupt_store_as_it_was() {
    let (dir, _) = backed_up();
    corrupt(&dir, "db", |file| file.root("index_runs"));
    let corrupted = fs::read(dir.path("db/data.mdb")).unwrap();
    assert_eq!(dir.ok("repair --in-place --db db").count("events kept"), 100);
    dir.ok("check --db db");
    assert_eq!(fs::read(old_stores(&dir, "db")[0].join("data.mdb")).unwrap(), corrupted);
}

#[test]
fn repair_that_finds_no_event_leaves_the_store_in_place() {
    let (dir, _) = backed_up();
    dir.write("db/data.mdb", [7; 65_536]);
    let failed = dir.run("repair --in-place --db db");
    assert!(failed.code == 1 && failed.stderr.contains("no event is readable"), "{failed:?}");
    assert_eq!(old_stores(&dir, "db").len(), 0);
}

#[test]
fn mistyped_directory_is_not_created() {
    let dir = test_dir();
    for command in ["repair", "compact"] {
        assert_eq!(dir.run(&format!("{command} --in-place --db typo")).code, 1);
        assert!(!dir.path("typo").exists());
    }
}
