//! A store whose pages are not in the system's cache.

use std::process::Command;

use serde_json::Value;
use zeolite_proto::{Seq, Timestamp};
use zeolite_store::{OldestFirst, Options, SliceBudget, Store};
use zeolite_testkit::{Factory, id_of, skip};

use crate::test_store::{TestStore, event};

const EVENTS: usize = 200;
/// Each stored event gets its own page.
const EVENT_BYTES: usize = 3_000;
const NOW: u64 = 100;

const STAYS_IN_MEMORY: &str =
    "pages of the temporary directory stay in memory: set TMPDIR to a disk";

/// The page faults of this thread that needed the disk.
fn major_faults() -> u64 {
    let stat = std::fs::read_to_string("/proc/thread-self/stat").expect("figures of this thread");
    let (_, fields) = stat.rsplit_once(')').expect("the name of the thread");
    fields.split_whitespace().nth(9).and_then(|field| field.parse().ok()).expect("a count")
}

/// A store with these events, none of which is in the page cache.
fn cold_store(events: &[Value]) -> TestStore {
    let mut test = TestStore::new(Options::default());
    test.admit(events, NOW);
    test.commit_all();
    test.flush_all();
    assert_eq!(test.all(NOW).len(), events.len());
    test.close();
    let input = format!("if={}", test.dir().join("data.mdb").display());
    let _checked_by_the_count =
        Command::new("dd").args([&input, "iflag=nocache", "count=0"]).output();
    test.reopen();
    test
}

/// How often the admission of `new` waits for the disk.
fn waits(old: &[Value], new: &[Value], is_preloaded: bool) -> u64 {
    let mut test = cold_store(old);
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
fn preloaded_events_are_found_replaced_and_deleted_without_the_disk() {
    let mut factory = Factory::unsigned(1);
    for case in ["duplicate", "replacement", "deletion"] {
        let kind = u16::from(case != "replacement");
        let pair = |author| {
            let old = factory.draft(author).kind(kind).at(1).padded_to(EVENT_BYTES).build();
            let new = match case {
                "duplicate" => old.clone(),
                "replacement" => factory.draft(author).kind(0).at(2).build(),
                _ => factory.draft(author).kind(5).tag(&["e", &id_of(&old)]).at(2).build(),
            };
            (old, new)
        };
        let (old, new): (Vec<_>, Vec<_>) = (0..EVENTS).map(pair).unzip();
        let cold = waits(&old, &new, false);
        if cold < EVENTS as u64 / 2 {
            return skip(STAYS_IN_MEMORY);
        }
        let preloaded = waits(&old, &new, true);
        assert!(preloaded < cold / 4, "{case}: {preloaded} waits instead of {cold}");
    }
}

#[test]
fn bulk_readers_do_not_wait_for_each_page() {
    const COUNT: usize = 2_000;
    let mut factory = Factory::unsigned(1);
    let note = |at| factory.draft(0).at(at as u64).padded_to(EVENT_BYTES).build();
    let events: Vec<_> = (0..COUNT).map(note).collect();
    let waits_of = |read: fn(&Store) -> usize| {
        let test = cold_store(&events);
        let before = major_faults();
        assert_eq!(read(test.store()), COUNT);
        major_faults() - before
    };
    let one_by_one = waits_of(|store| {
        let snapshot = store.snapshot().expect("a snapshot");
        (1..=COUNT as u64).filter_map(|seq| snapshot.get(Seq(seq)).expect("an event")).count()
    });
    if one_by_one < COUNT as u64 / 2 {
        return skip(STAYS_IN_MEMORY);
    }
    let log = waits_of(|store| {
        let mut count = 0;
        let read =
            store.read_log(Seq::ZERO, store.last_seq(), SliceBudget::UNLIMITED, &mut |_, _| {
                count += 1;
                true
            });
        read.map(|_| count).expect("a log")
    });
    let oldest_first = waits_of(|store| {
        let mut count = 0;
        let read =
            OldestFirst::new(store, Timestamp(0)).slice(SliceBudget::UNLIMITED, &mut |_, _| {
                count += 1;
                true
            });
        read.map(|_| count).expect("a timeline")
    });
    assert!(log.max(oldest_first) < one_by_one / 4, "{log}, {oldest_first}, {one_by_one} waits");
}
