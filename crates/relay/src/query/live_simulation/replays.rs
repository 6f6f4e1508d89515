//! Tests of replay jobs, including ranges that extend past the end of the log.

use std::sync::Arc;

use zeolite_proto::{
    EventParser, Filter, Kind, PrivateKinds, Seq, SubId, Timestamp, Verified, Viewer,
};
use zeolite_session::SubKey;
use zeolite_store::{Options, ScanOptions, SliceBudget};
use zeolite_testkit::Factory;

use crate::conn::Conn;
use crate::live::fanout::{FanoutInput, Replay};
use crate::live::subscription::Subscription;
use crate::query::{Job, JobStatus, QueryContext};

/// Stores one event per entry of `kinds`, and replays `(1, through]` to an anonymous client with an
/// empty filter. Returns the `Seq` reached and the number of events received.
fn replay(kinds: &[u16], private_kinds: PrivateKinds, through: u64) -> (Seq, usize) {
    let dir = tempfile::tempdir().expect("a directory");
    let (store, mut admitter, _committer) =
        zeolite_store::open(dir.path(), Options::default()).expect("a store");
    let mut factory = Factory::unsigned(1);
    let mut parser = EventParser::new();
    let events = kinds.iter().zip(0..).map(|(kind, at)| {
        let event = factory.draft(0).kind(*kind).at(at).build();
        Verified::trusted(parser.parse(&event.to_string()).expect("an event"))
    });
    admitter.admit(events.collect(), Timestamp(0)).expect("room");

    let conn = Conn::for_tests(1);
    conn.auth.set_viewer(Viewer::anonymous(Arc::new(private_kinds)).into(), || Seq::ZERO);
    let sub = SubId::new("s").expect("an id");
    let subscription = Subscription::new(
        Arc::clone(&conn),
        SubKey(1),
        sub,
        [Filter::default()].into(),
        &Arc::default(),
    );
    let mut context = QueryContext {
        store,
        #[cfg(feature = "search")]
        search: None,
        ephemerals: None,
        options: ScanOptions::default(),
        eose_hint: false,
        budget: SliceBudget::UNLIMITED,
        frames: Vec::new(),
        steps: crate::query::StepCounter(metrics::Counter::noop()),
    };
    let mut job = Job::Replay(Replay { subscription, after: Seq(1), through: Seq(through) });
    let mut statuses = (0..3).map(|_| job.run(&mut context, Timestamp(0)));
    let last = statuses.find(|status| !matches!(status, JobStatus::More));
    let Some(JobStatus::Done(Some(FanoutInput::Replayed { reached, .. }))) = last else {
        panic!("{last:?}");
    };
    (reached, conn.read_messages().len())
}

/// After a failed commit the log ends before events that were fanned out.
#[test]
fn replay_past_end_of_log_completes() {
    assert_eq!(replay(&[1, 1, 1], PrivateKinds::default(), 9), (Seq(9), 2));
}

/// NIP-59 requires that private events reach only their recipients.
#[test]
fn replay_leaves_out_private_events_of_others() {
    let private_kinds = PrivateKinds::new([Kind(4)], []);
    assert_eq!(replay(&[1, 4, 1, 4, 4, 1], private_kinds, 6), (Seq(6), 2));
}
