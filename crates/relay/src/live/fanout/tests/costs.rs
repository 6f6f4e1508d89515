//! Checks the per-event work limits that `docs/internals/resource-bounds.md` promises.

use zeolite_proto::{Timestamp, Verified};
use zeolite_store::Options;

use super::*;
use crate::config::QueryConfig;
use crate::limits::FANOUT_STEPS_PER_EVENT_MAX;
use crate::query::{Job, JobStatus, QueryContext};

/// The documented limits per event and connection.
const COPIES_MAX: usize = 64;
const FILTERS_MAX: usize = 2_048;

fn fixture() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.fanout.bounds = FanoutLimits {
        recent_bytes_max: CATCH_UP_BUFFER_BYTES_MAX,
        steps_max: FANOUT_STEPS_PER_EVENT_MAX,
        ..BOUNDS
    };
    fixture.fanout.search_kinds = SearchKinds::new([Kind(1)], Arc::default()).into();
    fixture
}

#[test]
fn event_costs_each_connection_a_bounded_number_of_matches_and_copies() {
    for filters in [
        &["{}"][..],
        &[r#"{"search":"1"}"#],
        &[r#"{"since":9999999999}"#; 200],
        &[r#"{"search":"-1"}"#; 200],
    ] {
        let mut fixture = fixture();
        for conn in 0..3 {
            for key in 0..500 {
                let subscription = fixture.subscription(conn, key, filters);
                fixture.attach_after(&subscription, 0, 0);
            }
        }
        fixture.admit(1);
        assert!(fixture.fanout.stats.held_back > 0, "{}: the bound is reached", filters[0]);
        for conn in fixture.conns.values() {
            let matched = fixture.fanout.work[&conn.id].matched;
            let copies = std::iter::repeat_with(|| conn.read_messages().len());
            let copies: usize = copies.take_while(|messages| *messages > 0).sum();
            assert!((1..=FILTERS_MAX).contains(&matched), "{}: {matched} matches", filters[0]);
            assert!(copies <= COPIES_MAX, "{}: {copies} copies", filters[0]);
        }
    }
}

#[test]
fn disconnect_unindexes_large_filters_incrementally() {
    let mut fixture = fixture();
    let kinds: Vec<_> = (0..2_000).collect();
    let filter = format!(r#"{{"kinds":{kinds:?}}}"#);
    for key in 0..12 {
        let subscription = fixture.subscription(1, key, &[&filter]);
        fixture.attach_after(&subscription, 0, 0);
    }
    fixture.fanout.pending_disconnects.push(ConnId(1));
    let mut left = Vec::new();
    while let Some(conn) = fixture.fanout.pending_disconnects.pop() {
        fixture.handle(FanoutInput::Disconnect(conn));
        left.push(fixture.fanout.subscriptions());
    }
    assert_eq!(left, [7, 2, 0]);
}

/// A short note is matched by the fan-out, a long one by the query workers. Half of the searches
/// attach after the note, and so catch up.
#[test]
fn event_is_tokenised_once_for_all_searches() {
    for (words, is_replayed) in [(1, false), (7_000, true)] {
        let dir = zeolite_testkit::temp_dir();
        let (store, mut admitter, _committer) =
            zeolite_store::open(dir.path(), Options::default()).unwrap();
        let mut context = QueryContext::new(&QueryConfig::default(), &store);
        let mut fixture = fixture();
        let filters = [r#"{"search":"tea"}"#, r#"{"search":"tea -tea"}"#];
        let search = |conn: u64| fixture.subscription(conn, 1, &[filters[conn as usize % 2]]);
        let searches: Vec<_> = (0..200).map(search).collect();
        let note = fixture.event(1, &"tea ".repeat(words));
        let admitted = admitter.admit(vec![Verified::trusted(note)], Timestamp(0)).unwrap();

        searches[..100].iter().for_each(|search| fixture.attach_after(search, 0, 0));
        fixture.handle(FanoutInput::Admitted(admitted.stored, Vec::new()));
        searches[100..].iter().for_each(|search| fixture.attach_after(search, 0, 0));
        fixture.handle(FanoutInput::Tick(Duration::from_secs(1)));
        let replays = std::mem::take(&mut fixture.fanout.replays);
        assert_eq!(replays.len(), if is_replayed { 200 } else { 0 });
        for replay in replays {
            let mut job = Job::Replay(replay);
            while matches!(job.run(&mut context, Timestamp(0)), JobStatus::More) {}
        }

        let received = searches.iter().map(|search| fixture.received(search).len());
        assert_eq!(received.collect::<Vec<_>>(), [1, 0].repeat(100));
        assert_eq!(fixture.fanout.search_kinds.tokenised(), 1, "{words} words");
    }
}
