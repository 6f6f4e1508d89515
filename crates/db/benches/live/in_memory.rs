//! Benchmarks feeds without a store: the cost of applying a change, and of opening a feed.
#![allow(unsafe_code, reason = "an allocator cannot be written otherwise")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::sync::Arc;

use rand::{RngExt, SeedableRng};
use serde_json::json;
use zeolite_db::{Event, Filter, PubKey, RemovalCause};
use zeolite_proto::EventParser;
use zeolite_testkit::{TestRng, canonical_id};

use crate::live::change::Change;
use crate::live::feeds::Feeds;
use crate::{median, time};

struct Counting;

thread_local! {
    static HELD_BYTES: Cell<usize> = const { Cell::new(0) };
}

// SAFETY: every call is passed on to the system's allocator unchanged.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        HELD_BYTES.set(HELD_BYTES.get().wrapping_add(layout.size()));
        // SAFETY: the caller keeps the contract of `alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        HELD_BYTES.set(HELD_BYTES.get().wrapping_sub(layout.size()));
        // SAFETY: the caller keeps the contract of `dealloc`.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

fn empty_store(_: &Filter) -> Result<Vec<Event>, ()> {
    Ok(Vec::new())
}

fn note(author: PubKey, time: u64) -> Event {
    let mut event = json!({
        "pubkey": author, "created_at": time, "kind": 1, "tags": [["t", "nostr"]], "content": "",
        "sig": "00".repeat(64),
    });
    event["id"] = canonical_id(&event).into();
    EventParser::new().parse(&event.to_string()).unwrap()
}

/// Each author is in 3 feeds, which hold 10 notes. The events come from `active` authors.
pub(crate) fn changes() {
    let mut rng = TestRng::seed_from_u64(1);
    println!("Time to apply an event that matches three feeds, or to test every feed's filter.\n");
    println!("| feeds | active authors | new event, us | removed event, us | linear scan, us |");
    println!("|---:|---:|---:|---:|---:|");
    for (count, active) in [(10, 3), (100_000, 3), (100_000, 33_333)] {
        let authors: Vec<_> = (0..=count / 3).map(|_| PubKey(rng.random())).collect();
        let filter = |at: usize| Filter::new().kinds([1]).authors([authors[at / 3]]).limit(50);
        let filters: Vec<_> = (0..count).map(filter).collect();
        let mut feeds = Feeds::default();
        for filter in &filters {
            feeds.open([filter.clone()].into(), (), empty_store).unwrap();
        }
        let mut apply = |change| {
            let mut changed = 0;
            let spent = time(|| feeds.apply(&[change], empty_store, |()| changed += 1).unwrap());
            assert_eq!(changed, 3);
            spent
        };
        for author in &authors[..active] {
            (0..10).for_each(|time| _ = apply(Change::Added(note(*author, time))));
        }
        let events: Vec<_> =
            (10..60_000).map(|time| note(authors[rng.random_range(0..active)], time)).collect();
        let (mut added, mut removed) = (Vec::new(), Vec::new());
        for round in events.chunks(active) {
            added.extend(round.iter().cloned().map(Change::Added).map(&mut apply));
            let removal = |event| Change::Removed { event, cause: RemovalCause::Deleted };
            removed.extend(round.iter().cloned().map(removal).map(&mut apply));
        }
        let walk = median(events[..200].iter().map(Event::view).map(|event| {
            time(|| assert_eq!(filters.iter().filter(|filter| filter.matches(event)).count(), 3))
        }));
        let (added, removed) = (median(added), median(removed));
        let [added, removed, walk] = [added, removed, walk].map(|time| time.as_secs_f64() * 1e6);
        println!("| {count} | {active} | {added:.2} | {removed:.2} | {walk:.2} |");
    }
}

pub(crate) fn registration() {
    let mut rng = TestRng::seed_from_u64(1);
    let mut follows = || {
        let authors = (0..1000).map(|_| PubKey(rng.random()));
        Arc::from([Filter::new().kinds([1, 6]).authors(authors).limit(50)])
    };
    println!("\nThe cost of a feed with 1,000 authors.\n");
    println!("| open feeds | bytes per feed | open and close another, us |\n|---:|---:|---:|");
    for count in [1, 100, 1000] {
        let mut feeds = Feeds::default();
        let before = HELD_BYTES.get();
        (0..count).for_each(|_| _ = feeds.open(follows(), (), empty_store));
        let bytes = HELD_BYTES.get().wrapping_sub(before) / count;
        let spent = median((0..200).map(|_| follows()).map(|filters| {
            time(|| {
                let key = feeds.open(filters, (), empty_store).unwrap();
                feeds.close(key);
            })
        }));
        println!("| {count} | {bytes} | {:.1} |", spent.as_secs_f64() * 1e6);
    }
}
