//! Stores that share an id or a directory of backups, but not a history.

use std::fs;

use serde_json::Value;
use zeolite_testkit::TestDir;

use super::choice::relay;
use super::failures::assert_fails;
use super::{RESTORED, backed_up, import, notes};
use crate::support::test_dir;

const FLAG: &str = "--merge-other-relay";

/// The number of events in each copy in `copies`, in ascending order.
fn event_counts(dir: &TestDir) -> Vec<usize> {
    let copies = fs::read_dir(dir.path("copies")).expect("a directory").flatten();
    let mut counts =
        Vec::from_iter(copies.map(|it| dir.export(&it.path().to_string_lossy()).len()));
    counts.sort_unstable();
    counts
}

#[test]
fn store_in_use_is_not_merged_unless_both_have_a_common_url() {
    let (dir, _) = backed_up();
    import(&dir, "other", &notes(1, 0..3));
    dir.ok(&format!("backup named --db {}", relay("db", "club")));
    let local = "--set relay.urls=ws://localhost:7447";
    dir.ok(&format!("backup local --db db {local}"));
    for line in [
        "backup --db other".to_owned(),
        format!("backup --db {}", relay("other", "club")),
        "named --db other".to_owned(),
        format!("local --db other {local}"),
    ] {
        assert_fails(&dir, &format!("restore {line}"), FLAG);
    }
    assert_eq!(
        dir.ok(&format!("restore named --db {}", relay("other", "club"))).count(RESTORED),
        103
    );
}

#[test]
fn store_started_from_a_backup_is_another_relay() {
    for start in ["restore backup --db test", "backup test --db db"] {
        let (dir, _) = backed_up();
        dir.ok(start);
        import(&dir, "test", &notes(1, 0..3));
        import(&dir, "db", &notes(2, 0..5));
        for (from, into) in [("test", "db"), ("db", "test")] {
            dir.ok(&format!("backup {from}-copy --db {from}"));
            dir.ok(&format!("backup {from}-named --db {}", relay(from, from)));
            assert_fails(&dir, &format!("restore {from}-copy --db {into}"), FLAG);
            assert_fails(&dir, &format!("restore {from}-named --db {}", relay(into, into)), FLAG);
        }
        for own in ["backup", "test-copy", "test-named"] {
            dir.ok(&format!("restore {own} --db {}", relay("test", "renamed")));
        }
        let merged = dir.ok(&format!("restore db-named --db {}", relay("test", "db")));
        assert_eq!(merged.count(RESTORED), 108);
    }
}

#[test]
fn branches_with_the_same_url_keep_their_own_copies_in_a_shared_directory() {
    let (dir, _) = backed_up();
    dir.ok("restore backup --db region");
    for night in 0..3 {
        for (author, db, count) in [(1, "db", 1), (2, "region", 10)] {
            import(&dir, db, &notes(author, night * count..(night + 1) * count));
            dir.ok(&format!("backup copies --keep 2 --db {}", relay(db, "club")));
        }
    }
    assert_eq!(event_counts(&dir), [102, 103, 120, 130]);
    assert_fails(&dir, "restore copies --db new", "have gone their own ways");
}

#[test]
fn ancestors_copies_are_pruned_only_up_to_the_restore() {
    for records_ancestors in [true, false] {
        let dir = test_dir();
        for night in 0..3 {
            import(&dir, "old", &notes(0, night..night + 1));
            dir.ok(&format!("backup copies --keep 7 --db {}", relay("old", "before")));
            if night == 1 {
                dir.ok("restore copies --db new");
            }
        }
        if !records_ancestors {
            let text = fs::read(dir.path("new/origin.json")).unwrap();
            let mut origin: Value = serde_json::from_slice(&text).unwrap();
            origin.as_object_mut().unwrap().remove("ancestors");
            dir.write("new/origin.json", origin.to_string());
        }
        import(&dir, "new", &notes(1, 0..10));
        for host in ["before", "after"] {
            dir.ok(&format!("backup copies --keep 1 --db {}", relay("new", host)));
        }
        assert_eq!(event_counts(&dir), [3, 12], "{records_ancestors}");
    }
}

#[test]
fn store_with_an_unreadable_origin_prunes_nothing() {
    let (dir, _) = backed_up();
    dir.ok("backup copies --keep 1 --db db");
    dir.ok("restore backup --db test");
    dir.write("test/origin.json", "{");
    dir.ok("backup copies --keep 1 --db test");
    assert_eq!(event_counts(&dir), [100, 100]);
}
