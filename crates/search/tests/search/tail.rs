//! Searches read the events that the index lacks, or report that they could not.

use std::time::Duration;

use serde_json::{Value, json};
use zeolite_search::{IndexOpener, SearchScan};
use zeolite_store::{ScanOptions, ScanState, SliceBudget};
use zeolite_testkit::{Factory, id_of};

use crate::{Fixture, TIME, request, search_kinds};

fn notes(count: u64, text: &str) -> Vec<Value> {
    let mut factory = Factory::unsigned(1);
    (1..=count).map(|at| factory.note(0, TIME + at, text)).collect()
}

fn has_skipped_events(fixture: &Fixture) -> bool {
    let request = request(&[json!({"search": "coffee"})]);
    let mut scan =
        SearchScan::new(&fixture.index, &request, ScanOptions::default(), &fixture.viewer);
    while scan.slice(fixture.now, SliceBudget::UNLIMITED, &mut |_, _| true).unwrap()
        == ScanState::More
    {}
    scan.has_skipped_events()
}

#[test]
fn unindexed_event_is_found_even_without_any_time_budget() {
    let oldest = Factory::unsigned(1).note(0, TIME, "coffee");
    let mut fixture = Fixture::with(std::slice::from_ref(&oldest));
    fixture.add(&notes(1_800, "สวัสดีครับ"));
    (fixture.index, fixture.indexer) =
        IndexOpener::new(4).open(&fixture.store, search_kinds(), Duration::ZERO);
    assert_eq!(fixture.find("coffee"), [id_of(&oldest)]);
    assert!(!has_skipped_events(&fixture));
}

#[test]
fn tail_with_too_many_events_or_too_much_text_is_reported() {
    for (count, text) in [(7_001, "tea".to_owned()), (300, "tea ".repeat(15_000))] {
        let mut fixture = Fixture::with(&notes(count, &text));
        assert!(has_skipped_events(&fixture), "{count}");
        fixture.catch_up();
        assert!(!has_skipped_events(&fixture), "{count}");
    }
}
