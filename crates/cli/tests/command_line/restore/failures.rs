//! A restore that cannot succeed says why, and changes nothing.

use std::fs;

use zeolite_testkit::TestDir;

use super::backed_up;
use crate::repair::{all_files, corrupt};

#[track_caller]
pub(super) fn assert_fails(dir: &TestDir, line: &str, expected: &str) {
    let before = all_files(&dir.path(""));
    let failed = dir.run(line);
    assert!(failed.code == 1 && failed.stderr.contains(expected), "{line}: {failed:?}");
    assert!(all_files(&dir.path("")) == before, "{line} changed a file");
}

#[test]
fn anything_but_a_backup_is_rejected() {
    let (dir, _) = backed_up();
    fs::create_dir(dir.path("empty")).unwrap();
    fs::create_dir_all(dir.path("killed/backup-unfinished")).unwrap();
    for (backup, expected) in [
        ("nowhere", "No such file"),
        ("empty", "is not a backup"),
        ("killed", "unfinished"),
        ("events.ndjson", "use `import`"),
        ("db", "is or contains the store"),
    ] {
        assert_fails(&dir, &format!("restore {backup} --db db"), expected);
    }
    assert_fails(&dir, "restore backup --db backup/inside", "is or contains the store");
    assert_fails(&dir, "restore empty --db new", "is not a backup");
    assert_fails(&dir, "restore backup --db .", "holds no store");
}

#[test]
fn corrupt_or_truncated_backup_is_rejected() {
    let (dir, _) = backed_up();
    let whole = fs::read(dir.path("backup/data.mdb")).unwrap();
    corrupt(&dir, "backup", |file| file.leaf("log"));
    assert_fails(&dir, "restore backup --db db", "the backup backup is corrupt");
    for bytes in [whole.len() - 4_096, whole.len() / 2, 100, 0] {
        dir.write("backup/data.mdb", &whole[..bytes]);
        assert_fails(&dir, "restore backup --db db", "the backup backup");
    }
}

#[test]
fn running_relay_is_neither_replaced_nor_restored_from() {
    let (dir, _) = backed_up();
    let _relay = dir.serve("db");
    for (line, expected) in [
        ("restore backup --db db", "stop the relay"),
        ("repair --in-place --db db", "stop the relay"),
        ("compact --in-place --db db", "stop"),
        ("restore db --db new", "running relay's store"),
    ] {
        let failed = dir.run(line);
        assert!(failed.code == 1 && failed.stderr.contains(expected), "{line}: {failed:?}");
    }
    assert!(!dir.path("new").exists());
}
