//! A restore verifies and reports which events each write relay has stored.

use serde_json::json;

use crate::collector::harness::{Collector, upstream_report};
use crate::collector::people::{ALICE, People};
use crate::collector::upstream::{Fault, OkResponse, Upstream};
use crate::support::finding;

const CONFIGS: [&str; 2] = ["", "[negentropy]\nenabled = false"];
const BLOCKED: &str = "blocked: .. is not paid for";

/// Starts an indexer with Alice's relay list and one event per kind. Also returns the restore
/// flags.
fn source(homes: &[Upstream], kinds: &[u16]) -> (Upstream, String) {
    let mut people = People::new();
    let mut events = vec![people.relay_list(ALICE, homes)];
    let tags = json!([["e", "ab".repeat(32)]]);
    events.extend(kinds.iter().map(|kind| people.event(ALICE, *kind, tags.clone())));
    let index = Upstream::with_events(&events);
    let flags = format!("{} --restore", people.alice_flags(&index.url));
    (index, flags)
}

#[test]
fn restore_fails_with_each_relays_reason_if_none_stores_an_event() {
    let cases = [
        (OkResponse::Blocked, BLOCKED),
        (OkResponse::BlockedWithoutId, BLOCKED),
        (OkResponse::Accepted, "accepted, and then not served"),
    ];
    for config in CONFIGS {
        let homes = cases.map(|(verdict, _)| Upstream::with(Fault::DropsKind(7, verdict), config));
        let (_index, flags) = source(&homes, &[1, 7, 1, 7]);
        let summary = Collector::new().fail(&flags, "on_no_relay");
        assert_eq!(finding(&summary, "on_no_relay").expect("a failure")["count"], 2);
        for (home, (_, reason)) in homes.iter().zip(cases) {
            let expected =
                json!({"events": 5, "present": 3, "lacking": {reason: 2}, "seconds_left": null});
            assert_eq!(upstream_report(&summary, &home.url)["restore"], expected, "{config}");
            assert_eq!(home.ids().len(), 3);
        }
        assert_eq!(
            (&summary["accepted"], &summary["refused"]),
            (&json!(9), &json!(6)),
            "{summary}"
        );
    }
}

#[test]
fn restore_succeeds_and_reports_gaps_if_each_event_is_on_some_relay() {
    let homes = [1, 7].map(|kind| Upstream::with(Fault::DropsKind(kind, OkResponse::Blocked), ""));
    let (_index, flags) = source(&homes, &[1, 7]);
    let ran = Collector::new().run_args(&format!("--db db --once {flags}"));
    for home in &homes {
        let lines = format!("Restore: {} has 2 of 3 events\n  lacks 1: {BLOCKED}\n", home.url);
        assert!(ran.code == 0 && ran.stderr.contains(&lines), "{ran:?}");
    }
}

#[test]
fn deletion_that_is_accepted_and_not_stored_does_not_fail_the_run() {
    let homes = [Upstream::with(Fault::DropsKind(5, OkResponse::Accepted), "")];
    let (_index, flags) = source(&homes, &[1, 5]);
    let summary = Collector::new().collect(&flags);
    assert_eq!(upstream_report(&summary, &homes[0].url)["restore"]["present"], 2, "{summary}");
}

#[test]
fn restore_uploads_profile_and_lists_first_then_newest_events() {
    let homes = CONFIGS.map(|config| Upstream::with(Fault::None, config));
    let (_index, flags) = source(&homes, &[7, 0, 5, 6, 10_000, 3, 30_000, 1]);
    Collector::new().collect(&flags);
    for home in &homes {
        assert_eq!(home.seen().published_kinds, [3, 0, 10_002, 10_000, 30_000, 5, 1, 6, 7]);
    }
}

#[test]
fn relay_that_caps_its_sets_is_queried_by_id_before_events_count_as_missing() {
    let homes = [Upstream::with(Fault::TruncatesSets(10), "")];
    let (_index, flags) = source(&homes, &[1; 40]);
    let collector = Collector::new();
    for sent in [41, 0] {
        let summary = collector.collect(&flags);
        let home = upstream_report(&summary, &homes[0].url);
        assert_eq!((&home["restore"]["present"], &home["sent"]), (&json!(41), &json!(sent)));
    }
}

#[test]
fn event_that_is_rejected_and_stored_counts_as_present() {
    for config in CONFIGS {
        let homes = [Upstream::with(Fault::DropsKind(5, OkResponse::BlockedAndStored), config)];
        let (_index, flags) = source(&homes, &[1, 5]);
        let summary = Collector::new().collect(&flags);
        assert_eq!(upstream_report(&summary, &homes[0].url)["restore"]["present"], 3, "{summary}");
    }
}

#[test]
fn repeat_sends_only_a_sample_of_dropped_events() {
    for config in CONFIGS {
        let homes = [Upstream::with(Fault::DropsKind(7, OkResponse::Accepted), config)];
        let (_index, flags) = source(&homes, &[7; 30]);
        let collector = Collector::new();
        let first = collector.fail(&flags, "on_no_relay");
        for _ in 0..2 {
            let repeat = collector.fail(&flags, "on_no_relay");
            let home = upstream_report(&repeat, &homes[0].url);
            assert!(matches!(repeat["sent"].as_u64(), Some(1..=4)), "{repeat}");
            assert_eq!(home["restore"], upstream_report(&first, &homes[0].url)["restore"]);
        }
    }
}

#[test]
fn repeat_sends_only_a_sample_of_rejected_events_until_the_relay_accepts_it() {
    for config in CONFIGS {
        let mut homes =
            [Upstream::with(Fault::None, &format!("[policy]\nkinds_denied = [7]\n{config}"))];
        let (_index, flags) = source(&homes, &[7; 30]);
        let collector = Collector::new();
        let first = collector.fail(&flags, "on_no_relay");
        for _ in 0..2 {
            let repeat = collector.fail(&flags, "on_no_relay");
            let home = upstream_report(&repeat, &homes[0].url);
            assert!(matches!(repeat["sent"].as_u64(), Some(1..=4)), "{repeat}");
            assert_eq!(home["restore"], upstream_report(&first, &homes[0].url)["restore"]);
        }
        homes[0].wipe();
        collector.collect(&flags);
        assert_eq!(homes[0].ids().len(), 31);
    }
}
