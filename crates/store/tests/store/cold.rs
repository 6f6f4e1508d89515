//! A store whose pages are not in the system's cache.

use std::process::Command;

use serde_json::Value;
use zeolite_store::Options;
use zeolite_testkit::{Factory, id_of, skip};

use crate::test_store::{TestStore, event};

const EVENTS: usize = 200;
/// Each stored event gets its own page.
const EVENT_BYTES: usize = 3_000;
const NOW: u64 = 100;

/// The page faults of this thread that needed the disk.
fn major_faults() -> u64 {
    let stat = std::fs::read_to_string("/proc/thread-self/stat").expect("figures of this thread");
    let (_, fields) = stat.rsplit_once(')').expect("the name of the thread");
    fields.split_whitespace().nth(9).and_then(|field| field.parse().ok()).expect("a count")
}

/// How often the admission of `new` waits for the disk.
fn waits(old: &[Value], new: &[Value], is_preloaded: bool) -> u64 {
    let mut test = TestStore::new(Options::default());
    test.admit(old, NOW);
    test.commit_all();
    test.flush_all();
    assert_eq!(test.all(NOW).len(), EVENTS);
    test.close();
    let input = format!("if={}", test.dir().join("data.mdb").display());
    let _checked_by_the_count =
        Command::new("dd").args([&input, "iflag=nocache", "count=0"]).output();
    test.reopen();
    if is_preloaded {
        let snapshot = test.store().snapshot().expect("a snapshot");
        for json in new {
            snapshot.preload_for(event(json).view()).expect("a readable store");
        }
    }
    let before = major_faults();
    test.admit(new, NOW);
    major_faults() - before
}

#[test]
fn preloaded_events_are_replaced_and_deleted_without_the_disk() {
    let mut factory = Factory::unsigned(1);
    for kind in [0, 1] {
        let pair = |author| {
            let old = factory.draft(author).kind(kind).at(1).padded_to(EVENT_BYTES).build();
            let new = match kind {
                0 => factory.draft(author).kind(0),
                _ => factory.draft(author).kind(5).tag(&["e", &id_of(&old)]),
            };
            (old, new.at(2).build())
        };
        let (old, new): (Vec<_>, Vec<_>) = (0..EVENTS).map(pair).unzip();
        let cold = waits(&old, &new, false);
        if cold < EVENTS as u64 / 2 {
            return skip("pages of the temporary directory stay in memory: set TMPDIR to a disk");
        }
        let preloaded = waits(&old, &new, true);
        assert!(preloaded < cold / 4, "kind {kind}: {preloaded} waits instead of {cold}");
    }
}
