use std::collections::BTreeMap;

use rand::RngExt;
use zeolite_testkit::for_seeds;

use super::*;

/// Every file below `dir` except the lock, with its contents.
fn files(dir: &Path) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_str().unwrap().to_owned();
        if path.is_dir() {
            found.extend(files(&path).into_iter().map(|(it, text)| (format!("{name}/{it}"), text)));
        } else if name != "zeolite.lock" {
            found.insert(name, fs::read_to_string(path).unwrap());
        }
    }
    found
}

fn staged(dir: &Path) -> Swap {
    for name in [DATA_FILE, "both", "obsolete", "unrelated"] {
        fs::write(dir.join(name), "old").unwrap();
    }
    let swap = Swap::begin(dir).unwrap();
    for name in [DATA_FILE, "both", "added"] {
        fs::write(swap.staging_dir().join(name), "new").unwrap();
    }
    swap
}

#[test]
fn swap_killed_after_any_rename_is_finished() {
    let renames = [
        ("data.mdb", "old/data.mdb"),
        ("obsolete", "old/obsolete"),
        ("both", "old/both"),
        ("swap-unfinished/added", "added"),
        ("swap-unfinished/both", "both"),
        ("swap-unfinished/data.mdb", "data.mdb"),
    ];
    let expected = [
        ("added", "new"),
        ("both", "new"),
        ("data.mdb", "new"),
        ("old/both", "old"),
        ("old/data.mdb", "old"),
        ("old/obsolete", "old"),
        ("unrelated", "old"),
    ];
    let expected = BTreeMap::from(expected.map(|(name, text)| (name.into(), text.into())));
    for done in 0..=renames.len() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        staged(dir).write_journal("old", &["obsolete", "added", "absent"]).unwrap();
        for (from, to) in &renames[..done] {
            fs::create_dir_all(dir.join("old")).unwrap();
            fs::rename(dir.join(from), dir.join(to)).unwrap();
        }
        assert_eq!(finish_swap(dir).unwrap(), Some(dir.join("old")));
        assert_eq!(files(dir), expected, "after {done} renames");
        assert_eq!(finish_swap(dir).unwrap(), None);
    }
}

#[test]
fn store_that_was_created_during_a_swap_is_kept() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    staged(dir).write_journal("old", &[]).unwrap();
    fs::create_dir(dir.join("old")).unwrap();
    fs::rename(dir.join(DATA_FILE), dir.join("old/data.mdb")).unwrap();
    fs::write(dir.join(DATA_FILE), "interim").unwrap();
    finish_swap(dir).unwrap();
    let names = [DATA_FILE, "old/data.mdb", "old/created-during-swap/data.mdb"];
    assert_eq!(names.map(|name| files(dir)[name].clone()), ["new", "old", "interim"]);
}

#[test]
fn next_writer_discards_an_uncommitted_store() {
    let dir = tempfile::tempdir().unwrap();
    let staging = dir.path().join(STAGING_DIR);
    fs::create_dir(&staging).unwrap();
    fs::write(staging.join(DATA_FILE), "partial").unwrap();
    crate::open(dir.path(), crate::Options::default()).unwrap();
    assert!(!staging.exists());
}

#[test]
fn swap_locks_out_writers() {
    let dir = tempfile::tempdir().unwrap();
    let _swap = Swap::begin(dir.path()).unwrap();
    let opened = crate::open(dir.path(), crate::Options::default());
    assert!(matches!(opened, Err(OpenError::InUse { .. })));
}

#[test]
fn journal_never_names_a_path_outside_the_directory() {
    for_seeds(20, |rng| {
        let pieces = ["a", "..", ".", "/", "\n", "\n", "data.mdb", " "];
        for _ in 0..200 {
            let mut text = format!("{JOURNAL_HEADER}\n");
            text.extend((0..rng.random_range(0..8)).map(|_| pieces[rng.random_range(0..8)]));
            let Some((old_name, retired)) = parse(&text) else { continue };
            for name in retired.into_iter().chain([old_name]) {
                assert_eq!(Path::new("/db").join(name).parent(), Some(Path::new("/db")), "{text}");
            }
        }
    });
    assert_eq!(parse("zeolite swap 2\nold\n"), None);
    assert_eq!(parse("zeolite swap 1\nold\na\n"), Some(("old", vec!["a"])));
}
