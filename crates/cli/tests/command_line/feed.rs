//! `export --cursor` and `--follow`.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read};
use std::ops::Range;
use std::process::{Child, Stdio};

use serde_json::Value;
use zeolite_testkit::{CommandOutput, Factory, TestDir, eventually};

use crate::released_stores::released_store;
use crate::repair::corrupt;
use crate::support::{TIME, test_dir};

const FEED: &str = "export --db store --cursor cursor";

/// Notes of about 700 bytes, each dated before the previous one, as in a backfill.
fn notes(numbers: Range<u64>) -> Vec<Value> {
    let mut factory = Factory::unsigned(5);
    numbers.map(|nth| factory.note(0, TIME - nth, &format!("note {nth} {:350}", ""))).collect()
}

fn import(dir: &TestDir, db: &str, events: &[Value]) {
    dir.write_lines("events.ndjson", events);
    dir.ok(&format!("import --no-verify events.ndjson --db {db}"));
}

fn store_with(events: &[Value]) -> TestDir {
    let dir = test_dir();
    import(&dir, "store", events);
    dir
}

#[track_caller]
fn assert_feeds(dir: &TestDir, expected: &[Value]) {
    let fed = dir.ok(FEED).json_lines();
    assert!(fed == expected, "{} events instead of {}", fed.len(), expected.len());
}

#[track_caller]
fn assert_refused(dir: &TestDir, line: &str, why: &str) {
    let before = fs::read(dir.path("cursor")).ok();
    let ran = dir.run(line);
    assert!(ran.code == 1 && ran.stdout.is_empty() && ran.stderr.contains(why), "{ran:?}");
    assert_eq!(fs::read(dir.path("cursor")).ok(), before);
}

/// A running feed, which is killed on drop.
struct Running(Child);

impl Running {
    fn start(dir: &TestDir, flags: &str, output: impl Into<Stdio>) -> Self {
        let mut command = dir.command(&format!("{FEED} {flags}"));
        Self(command.stdout(output).stderr(Stdio::piped()).spawn().expect("it runs"))
    }

    /// Waits for the end, and returns the exit code and standard error.
    fn end(&mut self) -> (Option<i32>, String) {
        eventually("the feed ends", || self.0.try_wait().expect("our child").is_some());
        let mut said = String::new();
        self.0.stderr.take().expect("it is piped").read_to_string(&mut said).expect("text");
        (self.0.wait().expect("our child").code(), said)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        _ = self.0.kill();
        _ = self.0.wait();
    }
}

#[test]
fn each_run_writes_what_has_arrived_since_whatever_its_date() {
    let dir = store_with(&[]);
    assert_feeds(&dir, &[]);
    // The last range takes several batches.
    for numbers in [0..3, 3..3, 3..5, 5..15_000] {
        let events = notes(numbers);
        import(&dir, "store", &events);
        assert_feeds(&dir, &events);
    }
}

#[test]
fn filters_apply_and_removed_events_are_skipped() {
    let events = notes(0..4);
    let mut factory = Factory::unsigned(5);
    let deletion = factory.draft(0).kind(5).tag(&["e", events[1]["id"].as_str().unwrap()]).build();
    let dir = store_with(&[&events[..], std::slice::from_ref(&deletion)].concat());
    for (nth, (filters, expected)) in [
        (r#"{"kinds":[1]}"#, vec![&events[0], &events[2], &events[3]]),
        (r#"{"kinds":[5]} {"search":"3"}"#, vec![&events[3], &deletion]),
    ]
    .into_iter()
    .enumerate()
    {
        let line = format!("{FEED}{nth} {filters}");
        assert!(dir.ok(&line).json_lines().iter().eq(expected), "{filters}");
        assert_eq!(dir.ok(&line).stdout, "");
    }
    assert_refused(&dir, &format!(r#"{FEED} {{"limit":1}}"#), "remove the limit");
}

#[test]
fn cursor_survives_compaction_repair_and_a_restore_over_its_store() {
    let dir = store_with(&notes(0..1));
    dir.ok("backup backup --db store");
    let mut next = 1;
    for command in ["compact --in-place", "repair --in-place", "restore backup"] {
        import(&dir, "store", &notes(next..next + 1));
        dir.ok(FEED);
        // The event at the cursor is gone, as after an eviction.
        dir.ok(&format!(r#"delete --db store {{"ids":[{}]}}"#, notes(next..next + 1)[0]["id"]));
        dir.ok(&format!("{command} --db store"));
        import(&dir, "store", &notes(next + 1..next + 3));
        assert_feeds(&dir, &notes(next + 1..next + 3));
        next += 3;
    }
}

#[test]
fn cursor_survives_the_conversion_of_a_released_store() {
    for format in [1, 5, 9] {
        let dir = released_store(format);
        assert_eq!(dir.ok(FEED).stdout, dir.ok("export --db store").stdout);
        import(&dir, "store", &notes(0..2));
        assert_feeds(&dir, &notes(0..2));
    }
}

#[test]
fn cursor_is_refused_for_another_store() {
    let dir = store_with(&notes(0..2));
    import(&dir, "other", &notes(0..4));
    dir.ok(FEED);
    assert_refused(&dir, "export --db other --cursor cursor", "belongs to another store");
}

#[test]
fn cursor_is_refused_for_an_earlier_copy_even_once_that_has_grown() {
    for is_restored in [true, false] {
        let dir = store_with(&notes(0..2));
        dir.ok("backup backup --db store");
        dir.ok("export --db store --cursor early");
        import(&dir, "store", &notes(2..40));
        dir.ok(FEED);
        fs::remove_dir_all(dir.path("store")).unwrap();
        if is_restored {
            dir.ok("restore backup --db store");
        } else {
            fs::create_dir(dir.path("store")).unwrap();
            fs::copy(dir.path("backup/data.mdb"), dir.path("store/data.mdb")).unwrap();
        }
        assert_refused(&dir, FEED, "restored to an earlier point");
        // All but the first of these get the same seqs as before.
        let later = [notes(99..100), notes(3..50)].concat();
        import(&dir, "store", &later);
        assert_refused(&dir, FEED, "remove the cursor");
        assert!(dir.ok("export --db store --cursor early").json_lines() == later);
    }
}

#[test]
fn cursor_is_refused_after_a_repair_has_renumbered_events_before_it() {
    let dir = store_with(&notes(0..100));
    dir.ok(FEED);
    import(&dir, "store", &notes(100..200));
    corrupt(&dir, "store", |file| file.root("log"));
    dir.run("repair --in-place --db store");
    assert_refused(&dir, FEED, "remove the cursor");
}

#[test]
fn event_that_a_repair_has_lost_is_not_missed_when_a_backup_brings_it_back() {
    for is_store_lost in [false, true] {
        let dir = store_with(&notes(0..3));
        dir.ok("backup backup --db store");
        let mut data = fs::read(dir.path("store/data.mdb")).unwrap();
        while let Some(at) = data.windows(7).position(|text| text == b"note 1 ") {
            data[at] ^= 1;
        }
        dir.write("store/data.mdb", data);
        assert_eq!(dir.run("repair --in-place --db store").code, 3);
        assert_feeds(&dir, &[notes(0..1), notes(2..3)].concat());

        if is_store_lost {
            fs::remove_dir_all(dir.path("store")).unwrap();
            dir.ok("restore backup --db store");
            assert_refused(&dir, FEED, "restored to an earlier point");
        } else {
            dir.ok("restore backup --db store");
            assert_feeds(&dir, &notes(1..2));
        }
    }
}

#[test]
fn file_that_is_no_cursor_is_left_unchanged() {
    let dir = store_with(&notes(0..1));
    for (text, why) in [
        ("{\"id\":1}\n", "not a cursor"),
        ("zeolite cursor 1 ab", "not a cursor"),
        ("zeolite cursor 2 ab\n", "later version"),
    ] {
        dir.write("cursor", text);
        assert_refused(&dir, FEED, why);
    }
    for path in ["store", "missing/cursor", "/dev/null"] {
        assert_refused(
            &dir,
            &format!("export --db store --cursor {path}"),
            "cannot use the cursor",
        );
    }
    dir.write("cursor", "");
    assert_feeds(&dir, &notes(0..1));
}

/// The smaller output fits into the pipe, so that writing it succeeds.
#[test]
fn closed_pipe_or_kill_does_not_advance_the_cursor() {
    for (count, is_killed) in [(20, false), (20, true), (500, false), (500, true)] {
        let dir = store_with(&notes(0..count));
        let mut feed = Running::start(&dir, "", Stdio::piped());
        let mut output = BufReader::new(feed.0.stdout.take().unwrap());
        output.read_line(&mut String::new()).unwrap();
        if !is_killed {
            drop(output);
            let (code, said) = feed.end();
            assert!(code == Some(1) && said.contains("closed the output"), "{said}");
        }
        drop(feed);
        assert_feeds(&dir, &notes(0..count));
    }
}

#[cfg(target_os = "linux")]
#[test]
fn full_disk_does_not_advance_the_cursor_and_its_torn_line_swallows_no_event() {
    let dir = store_with(&notes(0..1));
    let full = File::create("/dev/full").unwrap();
    let ran = CommandOutput::of(dir.command(FEED).stdout(full));
    assert!(ran.code == 1 && ran.stderr.contains("the disk is full"), "{ran:?}");
    dir.write("all", "{\"id\":");
    let file = File::options().append(true).open(dir.path("all")).unwrap();
    assert_eq!(CommandOutput::of(dir.command(FEED).stdout(file)).code, 0);
    let all = fs::read_to_string(dir.path("all")).unwrap();
    assert_eq!(all, format!("{{\"id\":\n{}", dir.ok("export --db store").stdout));
}

#[test]
fn cursor_advances_only_with_a_complete_out_file() {
    let dir = store_with(&notes(0..2));
    dir.ok(&format!("{FEED} --out first.ndjson.zst"));
    import(&dir, "store", &notes(2..3));
    assert_refused(&dir, &format!("{FEED} --out first.ndjson.zst"), "exists already");
    assert_feeds(&dir, &notes(2..3));
    assert_eq!(dir.ok("import --no-verify first.ndjson.zst --db copy").count("stored"), 2);
}

#[test]
fn follower_continues_through_a_relays_kill_compaction_and_reload() {
    let dir = store_with(&[]);
    let _feed = Running::start(&dir, "--follow", File::create(dir.path("fed")).unwrap());
    let mut published = 0;
    let mut publish = |relay: &zeolite_testkit::RelayProcess| {
        published += 1;
        relay.client().publish(&Factory::new(1).note(0, TIME - published, "x"));
        let stored = dir.ok("export --db store").stdout;
        eventually("it is fed", || fs::read_to_string(dir.path("fed")).unwrap() == stored);
    };
    publish(&dir.serve("store"));
    assert!(dir.run(FEED).stderr.contains("another export is using it"));
    dir.ok("compact --in-place --db store");
    let relay = dir.serve("store");
    publish(&relay);
    dir.ok("reload --db store");
    publish(&relay);
}

#[test]
fn idle_follower_ends_when_its_reader_does() {
    let dir = store_with(&[]);
    let mut feed = Running::start(&dir, "--follow", Stdio::piped());
    drop(feed.0.stdout.take());
    assert_eq!(feed.end().0, Some(1));
}

#[cfg(target_os = "linux")]
#[test]
fn stalled_follower_does_not_hold_the_store() {
    let dir = store_with(&notes(0..500));
    let mut feed = Running::start(&dir, "--follow", Stdio::piped());
    let mut output = BufReader::new(feed.0.stdout.take().unwrap());
    output.read_line(&mut String::new()).unwrap();
    let maps = fs::read_to_string(format!("/proc/{}/maps", feed.0.id())).unwrap();
    assert!(!maps.contains(".mdb"), "{maps}");
    dir.ok("compact --in-place --db store");
    import(&dir, "store", &notes(500..501));
    let last = output.lines().nth(499).unwrap().unwrap();
    assert_eq!(serde_json::from_str::<Value>(&last).unwrap(), notes(500..501)[0]);
}
