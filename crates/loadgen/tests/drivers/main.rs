//! Checks that the load drivers pass against a correct mock relay, and detect injected faults.

#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "a panic in a test is its report")]

mod mock_relay;

use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

use clap::Parser;
use tempfile::TempDir;
use zeolite_loadgen::Target;
use zeolite_loadgen::cli::{Cli, Command};
use zeolite_loadgen::commands::run_scenario;
use zeolite_loadgen::corpus::{SEED, Shape, Stored, generate};
use zeolite_loadgen::report::{Report, Status};
use zeolite_proto::Event;

use crate::mock_relay::{Fault, Fault::*};

const LIVE: &str = "live --subscribers 20 --events 60 --rate 600";
const BROADCAST: &str = "live --broadcast --subscribers 10 --events 40 --rate 400";
const CHURN: &str = "live --subscribers 10 --events 60 --rate 600 --churners 2";
const STALLED: &str = "live --subscribers 10 --events 60 --rate 600 --stalled 2";
const INGEST: &str = "ingest --corpus CORPUS --shape 2x50 --percent 2 --seconds 0.3";
const QUERY: &str = "query --corpus CORPUS --seconds 0.01 --sockets 2 --visible-events 20";
const QUERY_SMALL: &str = "query --corpus CORPUS --seconds 0.01 --only small";
const SYNC: &str = "sync --corpus CORPUS --repeats 1";
const APPS: &str = "apps --corpus CORPUS --scale 0.02";
const SIMPLE: &str = "apps --corpus CORPUS --scale 0.02 --simple";
const INBOXES: &str = "messenger --corpus CORPUS --visits 8";
const MESSENGER: &str = "messenger --corpus CORPUS --seconds 0.01 --sockets 2";

/// A corpus without deletions or replacements, which the mock relay doesn't implement.
fn corpus() -> &'static (TempDir, PathBuf, Vec<Event>) {
    static CORPUS: OnceLock<(TempDir, PathBuf, Vec<Event>)> = OnceLock::new();
    CORPUS.get_or_init(|| generate_corpus(Shape::Classic, 1_300))
}

/// A gift wrap corpus, large enough that its busiest channel spans several pages.
fn gift_wrap_corpus() -> &'static (TempDir, PathBuf, Vec<Event>) {
    static CORPUS: OnceLock<(TempDir, PathBuf, Vec<Event>)> = OnceLock::new();
    CORPUS.get_or_init(|| generate_corpus(Shape::Messenger, 2_000))
}

fn generate_corpus(shape: Shape, events: usize) -> (TempDir, PathBuf, Vec<Event>) {
    let dir = zeolite_testkit::temp_dir();
    let path = dir.path().join("corpus.ndjson");
    generate(&path, shape, events, SEED, |_| {}).unwrap();
    let events = Stored::open(&path).unwrap().collect::<Result<_, _>>().unwrap();
    (dir, path, events)
}

/// Runs a scenario against a mock relay with `fault`, and returns the errors and failed checks.
fn failures(line: &str, fault: Fault, fault_interval: u64) -> Vec<String> {
    let is_messenger = line.starts_with("messenger");
    let (_, corpus, events) = if is_messenger { gift_wrap_corpus() } else { corpus() };
    let holds_corpus = line.contains("CORPUS") && !line.starts_with("ingest");
    let events = if holds_corpus { events.clone() } else { Vec::new() };
    let url = mock_relay::start(events, fault, fault_interval);
    let line = format!("zeolite-load run {line}").replace("CORPUS", corpus.to_str().unwrap());
    let Command::Run { scenario, .. } = Cli::parse_from(line.split(' ')).command else { panic!() };
    // These scenarios' tests never wait for a timeout, so use a long one to tolerate busy machines.
    let has_long_timeout = is_messenger || line.contains("run apps");
    let silence = Duration::from_secs(if has_long_timeout { 60 } else { 1 });
    let target = Target::new(&url, Some(std::process::id()), silence).unwrap();
    let mut failures = Vec::new();
    let mut emit = |row: Report| {
        assert_eq!(row.error.is_some(), row.status == Status::Error);
        failures.extend(row.error.map(|error| format!("error: {error}")));
        let failed = row.checks.into_iter().filter(|check| !check.passed);
        failures.extend(failed.map(|check| format!("{}: {}", check.name, check.found)));
    };
    run_scenario(&target, &scenario, &mut emit);
    failures
}

/// Runs a scenario against the relay at `url`, and returns its result rows.
fn rows(url: &str, line: &str) -> Vec<Report> {
    let line = format!("zeolite-load run {line}");
    let Command::Run { scenario, .. } = Cli::parse_from(line.split(' ')).command else { panic!() };
    let target = Target::new(url, None, Duration::from_secs(60)).unwrap();
    let mut rows = Vec::new();
    run_scenario(&target, &scenario, &mut |row| rows.push(row));
    rows
}

#[track_caller]
fn assert_passes(line: &str) {
    assert_eq!(failures(line, Healthy, 1), Vec::<String>::new(), "{line}");
}

/// Asserts that each (fault, interval, check name) makes that check fail. The cases run in
/// parallel, because most of their time is spent waiting for timeouts.
#[track_caller]
fn assert_detects(line: &str, faults: &[(Fault, u64, &str)]) {
    let found = std::thread::scope(|scope| {
        let run = |&(fault, fault_interval, _)| {
            scope.spawn(move || failures(line, fault, fault_interval))
        };
        let running: Vec<_> = faults.iter().map(run).collect();
        running.into_iter().map(|thread| thread.join().unwrap()).collect::<Vec<_>>()
    });
    for ((fault, _, expected), found) in faults.iter().zip(found) {
        let is_detected = found.iter().any(|problem| problem.starts_with(&format!("{expected}: ")));
        assert!(is_detected, "{line} with {fault:?}: expected {expected}, found {found:?}");
    }
}

#[test]
fn live_driver_detects_wrong_deliveries_and_oks() {
    assert_passes(LIVE);
    assert_detects(
        LIVE,
        &[
            (DropEvent, 20, "deliveries"),
            (DuplicateEvent, 20, "unexpected_deliveries"),
            (WrongId, 20, "unexpected_deliveries"),
            (IgnoreLiveFilters, 1, "unexpected_deliveries"),
            (AckWithoutStoring, 20, "deliveries"),
            (Disconnect, 20, "problems"),
            (WrongOk, 20, "accepted"),
            (DuplicateOk, 20, "stray_answers"),
            (NoEose, 1, "error"),
        ],
    );
    assert_passes(BROADCAST);
    assert_detects(
        BROADCAST,
        &[(DropEvent, 20, "deliveries"), (DuplicateEvent, 20, "unexpected_deliveries")],
    );
}

#[test]
fn live_driver_detects_lost_events_with_churning_or_stalled_clients() {
    assert_passes(CHURN);
    assert_detects(CHURN, &[(DropEvent, 20, "deliveries")]);
    assert_passes(STALLED);
    assert_detects(
        STALLED,
        &[(DropEvent, 20, "stalled_with_a_gap"), (DuplicateEvent, 20, "stalled_with_a_gap")],
    );
}

#[test]
fn ingest_driver_detects_lost_events_and_wrong_oks() {
    assert_passes(INGEST);
    assert_detects(
        INGEST,
        &[
            (AckWithoutStoring, 20, "accepted_and_missing"),
            (WrongOk, 20, "answered"),
            (DuplicateOk, 20, "stray_answers"),
            (DropEvent, 100, "accepted_and_missing"),
            (NoEose, 1, "error"),
        ],
    );
}

#[test]
fn query_driver_detects_wrong_results() {
    assert_passes(QUERY);
    assert_detects(
        QUERY,
        &[
            (DropEvent, 100, "missing"),
            (DuplicateEvent, 100, "doubled"),
            (WrongId, 100, "wrong_events"),
            (OldestFirst, 1, "newest_first"),
            (WrongCount, 1, "count"),
            (AckWithoutStoring, 5, "error"),
        ],
    );
    assert_detects(QUERY_SMALL, &[(NoEose, 1, "error"), (Disconnect, 15, "error")]);
}

#[test]
fn relay_without_count_support_passes_with_a_warning() {
    let (_, corpus, events) = corpus();
    let url = mock_relay::start(events.clone(), NoCount, 1);
    let rows = rows(&url, &QUERY_SMALL.replace("CORPUS", corpus.to_str().unwrap()));
    assert_eq!(rows[0].status, Status::Passed, "{rows:?}");
    assert!(rows[0].warnings.concat().contains("no COUNT"), "{rows:?}");
}

#[test]
fn sampled_inbox_queries_detect_wrong_results_and_leaked_gift_wraps() {
    assert_passes(INBOXES);
    for case in ["inbox", "channel"] {
        assert_detects(
            &format!("{INBOXES} --only {case}"),
            &[
                (DropEvent, 70, "wrong_answers"),
                (WrongId, 70, "wrong_events"),
                (PublicWraps, 1, "wraps_without_login"),
            ],
        );
    }
    assert_detects(&format!("{INBOXES} --only inbox-sync"), &[(OmitFromSync, 20, "wrong_answers")]);
}

#[test]
fn simple_queries_detect_wrong_results() {
    assert_passes(SIMPLE);
    assert_detects(
        SIMPLE,
        &[
            (DropEvent, 100, "wrong_answers"),
            (OldestFirst, 1, "wrong_answers"),
            (FirstFilterOnly, 1, "wrong_answers"),
            (IgnoreTimeRange, 1, "wrong_answers"),
            (IgnoreTimeRange, 1, "passed_cases"),
        ],
    );
}

#[test]
fn case_of_the_other_list_is_an_error() {
    let errors = |line: String| failures(&line, Healthy, 1);
    assert_eq!(errors(format!("{APPS} --only hour")), ["error: to measure hour, add --simple"]);
    assert_eq!(
        errors(format!("{SIMPLE} --only feed")),
        ["error: to measure feed, remove --simple"]
    );
}

#[test]
fn apps_driver_detects_wrong_results() {
    assert_passes(APPS);
    for cases in ["feed,next-page,thread", "nostrudel-minute"] {
        assert_detects(
            &format!("{APPS} --only {cases}"),
            &[
                (DropEvent, 100, "wrong_answers"),
                (DuplicateEvent, 100, "wrong_answers"),
                (OldestFirst, 1, "wrong_answers"),
                (WrongId, 100, "wrong_answers"),
                (WrongContent, 100, "wrong_answers"),
                (FirstFilterOnly, 1, "wrong_answers"),
                (IgnoreTimeRange, 1, "wrong_answers"),
                (Disconnect, 100, "error"),
            ],
        );
    }
}

#[test]
fn apps_driver_never_repeats_an_individual_request() {
    let (_, corpus, events) = corpus();
    for line in [APPS, SIMPLE] {
        let url = mock_relay::start(events.clone(), RejectRepeatedFilter, 1);
        let line = line.replace("CORPUS", corpus.to_str().unwrap());
        let passed_singles = || {
            let rows = rows(&url, &line).into_iter();
            let singles = rows.take_while(|row| row.case != "geometric mean");
            singles.map(|row| row.status == Status::Passed).collect::<Vec<_>>()
        };
        assert_eq!(passed_singles(), [true; 12]);
        assert!(!passed_singles().contains(&true));
    }
}

#[test]
fn sync_driver_detects_events_omitted_from_reconciliation() {
    assert_passes(SYNC);
    assert_detects(
        SYNC,
        &[(OmitFromSync, 1_000, "need_wrong"), (OmitFromSync, 1_000, "have_wrong")],
    );
}

#[test]
fn messenger_driver_detects_wrong_results() {
    assert_passes(MESSENGER);
    for case in ["inbox", "channel"] {
        assert_detects(
            &format!("{MESSENGER} --only {case}"),
            &[
                (DropEvent, 70, "wrong_answers"),
                (DuplicateEvent, 70, "wrong_answers"),
                (OldestFirst, 1, "wrong_answers"),
                (WrongId, 70, "wrong_events"),
            ],
        );
    }
    assert_detects(
        &format!("{MESSENGER} --only inbox-sync"),
        &[(OmitFromSync, 70, "wrong_answers")],
    );
}

#[test]
fn messenger_driver_fails_if_gift_wraps_leak_or_auth_is_rejected() {
    for case in ["inbox", "channel", "inbox-sync"] {
        assert_detects(
            &format!("{MESSENGER} --only {case}"),
            &[
                (PublicWraps, 1, "wraps_without_login"),
                (PublicById, 1, "wraps_without_login"),
                (WrapsForAnyUser, 1, "wraps_for_a_stranger"),
                (RejectAuth, 1, "error: the relay refused a login"),
            ],
        );
    }
}

#[test]
fn messenger_driver_skips_auth_with_public_flag() {
    let line = format!("{MESSENGER} --public");
    assert_eq!(failures(&line, PublicWraps, 1), Vec::<String>::new());
    assert_detects(&line, &[(Healthy, 1, "error")]);
}

#[test]
fn report_warns_if_relay_declines_compression() {
    let (_, corpus, events) = gift_wrap_corpus();
    let url = mock_relay::start(events.clone(), Healthy, 1);
    let line = format!("zeolite-load run {MESSENGER} --only inbox");
    let line = line.replace("CORPUS", corpus.to_str().unwrap());
    let Command::Run { scenario, .. } = Cli::parse_from(line.split(' ')).command else { panic!() };
    let target = Target::new(&url, None, Duration::from_secs(60)).unwrap().with_compression(true);
    let mut rows = Vec::new();
    run_scenario(&target, &scenario, &mut |row| rows.push(row));
    assert_eq!((rows[0].case.as_str(), rows[0].status), ("inbox deflate", Status::Passed));
    assert!(rows[0].warnings.iter().any(|text| text.contains("declined permessage-deflate")));
}

#[test]
fn crash_driver_detects_loss_of_acknowledged_events() {
    let line = "crash --seconds 2";
    assert_eq!(failures(line, Crash, 1), Vec::<String>::new());
    // The driver must also fail if the relay never crashed, as such a run proves nothing.
    assert_detects(
        line,
        &[(CrashWithDataLoss, 1, "acknowledged_and_missing"), (Healthy, 1, "disconnects")],
    );
}
