use serde_json::json;
use tempfile::TempDir;
use zeolite_proto::{EventParser, Filter, SubId, Timestamp, Verified};
use zeolite_session::{NegKey, SubKey};
use zeolite_store::Options;
use zeolite_testkit::{Factory, temp_dir};

use super::*;
use crate::config::{NegentropyConfig, QueryConfig};
use crate::conn::send_buffer::UpcomingWork;
use crate::conn::send_buffer::tests::connect;
use crate::live::subscription::Subscription;
use crate::query::reconcile::{ReconcileJob, Reconciliations};

/// A store with three events, and a budget of two events per time slice.
struct Fixture {
    inline: InlineQueries,
    scheduler: QueryScheduler,
    conn: Arc<Conn>,
    _dir: TempDir,
}

impl Fixture {
    fn new() -> Self {
        let dir = temp_dir();
        let (store, mut admitter, _committer) =
            zeolite_store::open(dir.path(), Options::default()).unwrap();
        let (mut factory, mut parser) = (Factory::unsigned(1), EventParser::new());
        let notes = (0..3).map(|at| parser.parse(&factory.note(0, at, "").to_string()).unwrap());
        admitter.admit(notes.map(Verified::trusted).collect(), Timestamp(0)).unwrap();
        let mut inline = InlineQueries::new(QueryContext::new(&QueryConfig::default(), &store));
        inline.context.budget.events_max = 2;
        inline.context.budget.time_max = Duration::MAX;
        Self { inline, scheduler: QueryScheduler::default(), conn: Conn::for_tests(1), _dir: dir }
    }

    fn run(&self, filter: Filter) -> InlineOutcome {
        self.inline.run(&self.scheduler, &self.conn, query(&self.conn, filter), &Metrics::default())
    }

    fn declines(&self, filter: Filter) -> bool {
        matches!(self.run(filter), InlineOutcome::Declined(_))
    }

    fn verbs(&self) -> Vec<serde_json::Value> {
        self.conn.read_messages().into_iter().map(|message| message[0].clone()).collect()
    }
}

fn query(conn: &Arc<Conn>, filter: Filter) -> Job {
    let (sub, filters) = (SubId::new("s").unwrap(), [filter].into());
    Job::query(Subscription::new(Arc::clone(conn), SubKey(1), sub, filters, &Arc::default()), 0)
}

#[test]
fn small_query_completes_inline() {
    let fixture = Fixture::new();
    let ran = fixture.run(Filter::new().limit(1));
    assert!(matches!(ran, InlineOutcome::Ran(Some(FanoutInput::Attach { .. }))));
    assert_eq!(fixture.verbs(), [json!("EVENT"), json!("EOSE")]);
    assert!(fixture.scheduler.is_idle());
}

#[test]
fn worker_continues_query_after_inline_time_slice() {
    let fixture = Fixture::new();
    assert!(matches!(fixture.run(Filter::new()), InlineOutcome::Ran(None)));
    assert_eq!(fixture.verbs(), [json!("EVENT"), json!("EVENT")]);
    let (_, mut job) = fixture.scheduler.try_next().unwrap();
    job.run(&mut fixture.inline.context.clone(), Timestamp(0));
    assert_eq!(fixture.verbs(), [json!("EVENT"), json!("EOSE")]);
}

#[tokio::test]
async fn query_stays_inline_while_the_socket_keeps_up_and_time_is_left() {
    for (time_max, is_finished) in [(Duration::MAX, true), (Duration::ZERO, false)] {
        let mut fixture = Fixture::new();
        fixture.inline.context.budget.time_max = time_max;
        let _far = connect(&fixture.conn.send_buffer).await;
        fixture.conn.send_buffer.set_upcoming_work(UpcomingWork::Nothing);
        assert!(!fixture.declines(Filter::new()));
        assert_eq!(fixture.scheduler.is_idle(), is_finished, "{time_max:?}");
    }
}

#[test]
fn large_query_is_not_run_inline() {
    assert!(Fixture::new().declines(Filter::new().kinds(0..2_000)));
}

#[test]
fn only_small_reconciliation_runs_inline() {
    let declines = |filter, message_bytes| {
        let fixture = Fixture::new();
        let all = Reconciliations::new(NegentropyConfig::default(), Arc::default());
        let open = all.open(&fixture.conn, NegKey(1), SubId::new("n").unwrap(), filter);
        let job = Job::Reconcile(ReconcileJob::new(open, vec![0x61; message_bytes]));
        let ran = fixture.inline.run(&fixture.scheduler, &fixture.conn, job, &Metrics::default());
        let is_declined = matches!(ran, InlineOutcome::Declined(_));
        assert_eq!(fixture.verbs() == [json!("NEG-MSG")], !is_declined);
        is_declined
    };
    assert!(!declines(Filter::new().kinds([1]), 1));
    assert!(declines(Filter::new().kinds([1]), 100_000));
    assert!(declines(Filter::new().kinds(0..2_000), 1));
    assert!(declines(Filter::new(), 1));
}

#[test]
fn query_overtakes_no_waiting_job() {
    let (fixture, other) = (Fixture::new(), Conn::for_tests(2));
    fixture.scheduler.push(&other, query(&other, Filter::new()));
    assert!(fixture.declines(Filter::new()));
    let _running = fixture.scheduler.try_next().unwrap();
    assert!(!fixture.declines(Filter::new()));
}

#[test]
fn connection_runs_one_job_at_a_time() {
    let fixture = Fixture::new();
    fixture.scheduler.push(&fixture.conn, query(&fixture.conn, Filter::new()));
    let _running = fixture.scheduler.try_next().unwrap();
    assert!(fixture.declines(Filter::new()));
}

#[test]
fn query_is_not_run_inline_if_send_buffer_is_full() {
    let fixture = Fixture::new();
    fixture.conn.send_buffer.set_queue_limit(1);
    fixture.conn.send_buffer.ping();
    assert!(fixture.declines(Filter::new()));
}

#[test]
fn query_flood_is_capped_at_inline_time_budget() {
    let fixture = Fixture::new();
    let (start, step) = (Instant::now(), Duration::from_micros(100));
    let mut slices = 0_u32;
    for now in (0..10_000).map(|steps| start + step * steps) {
        if let Some(mut runner) = fixture.inline.take_runner(now) {
            runner.share.spend(now, step);
            fixture.inline.state.lock().idle.push(runner);
            slices += 1;
        }
    }
    let share = 10_000 * INLINE_TIME_RATIO_MAX / (INLINE_TIME_RATIO_MAX + 1);
    assert!(slices.abs_diff(share) <= 10, "{slices} slices");
}

#[test]
fn slow_query_suspends_inlining_unless_it_had_no_page_faults() {
    for (before, after, is_paused) in
        [(Some(5), Some(5), false), (Some(5), Some(6), true), (None, None, true)]
    {
        let (fixture, now) = (Fixture::new(), Instant::now());
        let mut disk = DiskStallDetector { major_faults: before, cold_until: now };
        disk.after_slow_slice(now, INLINE_STALL_THRESHOLD, after);
        fixture.inline.state.lock().disk = disk;
        assert_eq!(fixture.inline.take_runner(now).is_none(), is_paused);
        let later = now + INLINE_STALL_THRESHOLD * INLINE_STALL_BACKOFF_FACTOR;
        assert!(fixture.inline.take_runner(later).is_some());
    }
}

#[cfg(target_os = "linux")]
#[test]
fn major_fault_count_is_available_on_linux() {
    assert!(major_faults().is_some());
}
