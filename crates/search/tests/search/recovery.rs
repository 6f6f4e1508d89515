//! After a crash, corruption or a restored backup, results must match those of a fresh index.

use std::io::{BufRead, BufReader};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use serde_json::{Value, json};
use zeolite_proto::{Kind, Seq};
use zeolite_search::{IndexOpener, SearchKinds};
use zeolite_store::DATA_FILE;
use zeolite_testkit::{Factory, PATIENCE, id_of, scaled, temp_dir};

use crate::{Fixture, TIME};

const CHILD_DIR: &str = "ZEOLITE_TEST_SEARCH_DIR";

/// Generates notes. Every tenth event is instead a deletion of an earlier note.
fn events(numbers: Range<u64>) -> Vec<Value> {
    let mut factory = Factory::unsigned(1);
    let note = |factory: &mut Factory, at: u64| {
        factory.note(0, TIME - at, &format!("all w{} w{} 東京都", at % 7, at % 3))
    };
    let event = |at| {
        if at % 10 < 9 {
            return note(&mut factory, at);
        }
        let id = id_of(&note(&mut factory, at / 2));
        factory.draft(0).kind(5).tag(&["e", &id]).build()
    };
    numbers.map(event).collect()
}

fn index_events(dir: &Path, numbers: Range<u64>) {
    let mut fixture = Fixture::open(dir);
    fixture.add(&events(numbers));
    fixture.catch_up();
}

fn results(fixture: &mut Fixture) -> (u64, [Vec<String>; 4]) {
    fixture.catch_up();
    let queries = ["w1", "\"w5 w2\"", "京都 -w0", "all w6 sort:recent"];
    (fixture.index.events(), queries.map(|query| fixture.find(query)))
}

#[track_caller]
fn check_equals_fresh_index(dir: &Path, case: &str) {
    let found = results(&mut Fixture::open(dir));
    fs::remove_dir_all(dir.join("search")).unwrap();
    assert!(found.1.iter().all(|ids| !ids.is_empty()), "{case}");
    assert!(found == results(&mut Fixture::open(dir)), "{case}");
}

fn file_with(dir: &Path, extension: &str) -> PathBuf {
    let mut paths = dir.join("search").read_dir().unwrap().map(|entry| entry.unwrap().path());
    paths.find(|path| path.extension().is_some_and(|found| found == extension)).unwrap()
}

/// Adds and indexes events in a loop, printing the last indexed `Seq` before each commit.
#[allow(clippy::print_stdout, reason = "the parent reads it")]
fn run_child(dir: &Path) {
    let (mut fixture, start) = (Fixture::open(dir), Instant::now());
    while start.elapsed() < PATIENCE {
        let next = fixture.store.snapshot().unwrap().ceiling().0;
        fixture.add(&events(next..next + 10));
        println!("\n{}", fixture.index.indexed_through().0);
        fixture.catch_up();
    }
}

#[test]
fn index_killed_many_times_continues_and_equals_a_fresh_one() {
    if let Some(dir) = env::var_os(CHILD_DIR) {
        return run_child(dir.as_ref());
    }
    let (dir, mut indexed, mut commit_time) = (temp_dir(), 0, Duration::ZERO);
    for kill in 0..scaled(200) as u32 {
        let mut command = Command::new(env::current_exe().unwrap());
        command.args(["index_killed_many_times", "--nocapture"]).env(CHILD_DIR, dir.path());
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let mut reports = lines.filter_map(|line| line.unwrap().parse::<u64>().ok());
        let at_start = reports.next().unwrap();
        assert!(at_start >= indexed, "kill {kill} has lost a commit");
        // Every fifth child times a commit, so that the kills can be spread over its duration.
        if kill % 5 == 0 {
            let start = Instant::now();
            indexed = reports.next().unwrap();
            commit_time = start.elapsed().min(Duration::from_millis(100));
        }
        thread::sleep(commit_time * (kill % 23) / 22);
        child.kill().unwrap();
        assert_eq!(child.wait().unwrap().code(), None, "the child has failed");
    }
    check_equals_fresh_index(dir.path(), "kills");
}

#[test]
fn corrupt_or_missing_file_triggers_rebuild() {
    for extension in ["json", "pos", "fast", "del"] {
        for damage in ["truncated", "changed", "missing"] {
            let dir = temp_dir();
            index_events(dir.path(), 0..40);
            index_events(dir.path(), 40..50);
            let path = file_with(dir.path(), extension);
            let mut bytes = fs::read(&path).unwrap();
            match damage {
                "truncated" => fs::write(&path, &bytes[..bytes.len() / 2]).unwrap(),
                "changed" => {
                    bytes[..8].iter_mut().for_each(|byte| *byte ^= 0x55);
                    fs::write(&path, bytes).unwrap();
                }
                _ => fs::remove_file(&path).unwrap(),
            }
            check_equals_fresh_index(dir.path(), &format!("{extension} {damage}"));
        }
    }
}

#[test]
fn restored_store_leads_to_a_rebuild() {
    for case in ["fewer events", "other events", "removal undone", "another store"] {
        let temporary = temp_dir();
        let dir = temporary.path();
        index_events(dir, 0..40);
        fs::copy(dir.join(DATA_FILE), dir.join("backup")).unwrap();
        if case == "removal undone" {
            let mut fixture = Fixture::open(dir);
            let removed = fixture.admitter.remove(&mut vec![Seq(2)]).unwrap();
            fixture.committer.commit(vec![removed.pending]).unwrap();
            fixture.catch_up();
        } else {
            index_events(dir, 40..49);
        }
        fs::rename(dir.join("backup"), dir.join(DATA_FILE)).unwrap();
        if case == "another store" {
            fs::remove_file(dir.join(DATA_FILE)).unwrap();
        }
        if case.contains("other") {
            Fixture::open(dir).add(&events(100..200));
        }
        assert_eq!(Fixture::open(dir).index.indexed_through(), Seq::ZERO, "{case}");
        check_equals_fresh_index(dir, case);
    }
}

#[test]
fn changed_kinds_lead_to_a_rebuild() {
    let mut fixture = Fixture::with(&events(0..40));
    fixture.catch_up();
    let kinds = Arc::new(SearchKinds::new([Kind::DELETION], Arc::default()));
    (fixture.index, fixture.indexer) =
        IndexOpener::new(4).open(&fixture.store, kinds, Duration::MAX);
    fixture.catch_up();
    assert_eq!(fixture.index.events(), 4);
}

#[test]
fn index_is_rebuilt_after_its_directory_is_deleted_or_unwritable() {
    let mut fixture = Fixture::with(&events(0..40));
    let (expected, index_dir) = (results(&mut fixture), fixture.store.dir().join("search"));
    fs::remove_dir_all(&index_dir).unwrap();
    assert!(results(&mut fixture) == expected && index_dir.exists());

    fs::remove_dir_all(&index_dir).unwrap();
    fs::write(&index_dir, "not a folder").unwrap();
    for _ in 0..2 {
        assert!(fixture.indexer.step(fixture.now).is_err());
        assert_eq!(fixture.find("w1"), expected.1[0]);
    }
    fs::remove_file(&index_dir).unwrap();
    assert!(results(&mut fixture) == expected);
}

#[cfg(unix)]
#[test]
fn linked_directory_and_other_files_in_it_survive_builds_and_rebuilds() {
    let (dir, disk) = (temp_dir(), temp_dir());
    let mut fixture = Fixture::open(dir.path());
    let link = dir.path().join("search");
    std::os::unix::fs::symlink(disk.path(), &link).unwrap();
    fs::create_dir(disk.path().join("lost+found")).unwrap();
    fs::write(disk.path().join("notes.txt"), "the operator's").unwrap();
    fixture.add(&events(0..40));
    let expected = results(&mut fixture);
    assert!(expected.0 > 0);

    let old_file = file_with(dir.path(), "idx");
    fs::remove_file(disk.path().join("meta.json")).unwrap();
    assert!(results(&mut fixture) == expected);
    assert!(link.is_symlink() && !old_file.exists());
    for name in ["meta.json", "lost+found", "notes.txt"] {
        assert!(disk.path().join(name).exists(), "{name}");
    }
}

/// Each word recurs every 50 notes, so a lost or repeated batch of the log changes the results.
#[test]
fn backlog_that_threads_share_is_indexed_exactly_once() {
    let mut factory = Factory::unsigned(1);
    let note = |at: u64| factory.note(0, TIME - 30_000 + at, &format!("w{} n{at}", at % 50));
    let notes: Vec<_> = (0..25_000).map(note).collect();
    let mut fixture = Fixture::with(&notes);
    fixture.catch_up();
    for word in [0, 17, 49] {
        let mut found = fixture.search(&[json!({"search": format!("w{word}"), "limit": 1_000})]);
        let mut expected: Vec<_> = notes.iter().skip(word).step_by(50).map(id_of).collect();
        found.sort();
        expected.sort();
        assert_eq!(found, expected, "w{word}");
    }
}
