//! Upstreams that reject NIP-77 reconciliation.

use std::time::Duration;

use rand::SeedableRng;
use zeolite_mirror::{Direction, End, Mode, Settings, Summary};
use zeolite_proto::Event;
use zeolite_testkit::{Factory, TestRng};

use crate::simulator::Simulator;
use crate::store::parse;
use crate::upstream_behaviour::{Behaviour, Negentropy};

const HOUR: Duration = Duration::from_secs(3600);

/// Notes of one author, ten seconds apart.
pub(crate) fn notes(count: u64) -> Vec<Event> {
    let mut factory = Factory::unsigned(5);
    (0..count).map(|at| parse(&factory.note(0, 1_700_000_000 + 10 * at, &at.to_string()))).collect()
}

pub(crate) struct Run {
    pub summary: Summary,
    pub neg_opens: u64,
    pub received: u64,
    pub missing: (usize, usize),
    pub trouble: Option<String>,
}

/// Runs a mirror to completion, with half of the events on each side.
pub(crate) fn run(settings: Settings, behaviour: Behaviour, events: &[Event]) -> Run {
    let mut rng = TestRng::seed_from_u64(1);
    let filter = settings.filter.clone();
    let mut simulator = Simulator::new(Settings { once: true, ..settings }, behaviour, &mut rng);
    for (at, event) in events.iter().enumerate() {
        let store =
            if at % 2 == 0 { &mut simulator.upstream.store } else { &mut simulator.local.store };
        store.publish(event);
    }
    simulator.run(HOUR * 10);
    let missing = simulator.missing_counts(&filter);
    let summary = simulator.summary.clone();
    Run {
        summary: summary.unwrap_or_else(|| panic!("no end: {:#?}", simulator.machine.progress())),
        neg_opens: simulator.upstream.neg_opens,
        received: simulator.upstream.received,
        missing,
        trouble: simulator.machine.progress().trouble.clone(),
    }
}

fn two_way_settings(mode: Mode) -> Settings {
    Settings { dir: Direction::Both, mode, ..Settings::default() }
}

/// The fallback takes few requests. In negentropy-only mode, the mirror fails with the reason.
#[test]
fn any_nip77_rejection_falls_back_to_pagination() {
    for (text, opens_max) in [
        (r#"["NEG-ERR","SUB","blocked: sync is off"]"#, 1),
        (r#"["NEG-ERR","SUB","blocked: no reconciliation here",{"why":"policy"}]"#, 1),
        (r#"["NEG-ERR","SUB","PROTOCOL-ERROR"]"#, 1),
        (r#"["NEG-ERR","SUB","error: unsupported filter"]"#, 1),
        (r#"["NEG-ERR","SUB"]"#, 1),
        (r#"["CLOSED","SUB","unsupported: what is that"]"#, 1),
        (r#"["CLOSED","SUB"]"#, 1),
        (r#"["NOTICE","ERROR: bad msg: negentropy disabled"]"#, 1),
        (r#"["NOTICE","Unknown message type: NEG-OPEN"]"#, 1),
        (r#"["NOTICE","invalid: unrecognised command"]"#, 1),
        // The mirror retries with public kinds, which may not need authentication.
        (r#"["NEG-ERR","SUB","auth-required: log in"]"#, 3),
        // Malformed messages.
        (r#"["NEG-MSG","SUB","zz"]"#, 1),
        (r#"["NEG-MSG","SUB",""]"#, 1),
        (r#"["NEG-MSG","SUB","62"]"#, 1),
        (r#"["NEG-MSG","SUB","616"]"#, 1),
        (r#"["NEG-MSG","SUB","61ffffffffffffffffffffff"]"#, 1),
        (r#"["NEG-MSG","SUB","6100000282808080808000"]"#, 1),
        // Retries and splits are bounded.
        (r#"["NEG-ERR","SUB","too many requests"]"#, 7),
        (r#"["NEG-ERR","SUB","rate-limited: always"]"#, 14),
        (r#"["NEG-ERR","SUB","closed: no time"]"#, 7),
        (r#"["NOTICE","rate-limited: slow down"]"#, 7),
        (r#"["NEG-ERR","SUB","blocked: too many query results"]"#, 300),
        (r#"["NEG-ERR","SUB","blocked: too many query results",10]"#, 300),
        (r#"["NOTICE","ERROR: too many query results"]"#, 300),
    ] {
        let mut settings = two_way_settings(Mode::Auto);
        settings.limits.windows_max = 250;
        let behaviour =
            Behaviour { negentropy: Negentropy::RespondsWith(text.into()), ..Behaviour::default() };
        let run = run(settings, behaviour.clone(), &notes(60));
        assert_eq!(run.summary.end, End::Converged, "{text}: {:?}", run.trouble);
        assert_eq!(run.missing, (0, 0), "{text}");
        assert!(run.neg_opens <= opens_max, "{text}: {} times NEG-OPEN", run.neg_opens);
        assert!(run.received < 1000, "{text}: {} messages", run.received);

        let mut settings = two_way_settings(Mode::Negentropy);
        settings.limits.windows_max = 250;
        let run = super::rejections::run(settings, behaviour, &notes(60));
        let end = &run.summary.end;
        let is_named = matches!(end, End::NegentropyRefused(_) | End::AuthRequired(_));
        assert!(is_named && !end.is_success(), "{text}: {end:?}");
        assert!(run.neg_opens <= opens_max, "{text}: {} times NEG-OPEN", run.neg_opens);
    }
}

#[test]
fn silence_or_disconnect_on_neg_open_falls_back_to_pagination() {
    for negentropy in [Negentropy::Silent, Negentropy::Disconnects] {
        let behaviour = Behaviour { negentropy: negentropy.clone(), ..Behaviour::default() };
        let run = run(two_way_settings(Mode::Auto), behaviour, &notes(60));
        assert_eq!(run.summary.end, End::Converged, "{negentropy:?}");
        assert_eq!(run.missing, (0, 0), "{negentropy:?}");
        assert!(run.neg_opens <= 2, "{negentropy:?}: {} times NEG-OPEN", run.neg_opens);
    }
}

#[test]
fn windows_are_split_until_they_fit_the_cap() {
    for (cap, reports_cap) in [(30, true), (30, false), (3, true), (1, false)] {
        let negentropy = Negentropy::Supported { cap, reports_cap, frame_bytes_max: 0 };
        let behaviour = Behaviour { negentropy, ..Behaviour::default() };
        let run = run(two_way_settings(Mode::Negentropy), behaviour, &notes(60));
        assert_eq!(run.summary.end, End::Converged, "cap {cap}: {:?}", run.trouble);
        assert_eq!(run.missing, (0, 0), "cap {cap}");
        assert!(run.summary.counts.splits > 0, "cap {cap}");
        assert!(run.neg_opens < 600, "cap {cap}: {} times NEG-OPEN", run.neg_opens);
    }
}

/// In negentropy-only mode, the run ends as incomplete instead.
#[test]
fn timestamp_with_more_events_than_the_nip77_cap_is_paginated() {
    let mut factory = Factory::unsigned(6);
    let events: Vec<Event> =
        (0..20).map(|at: u32| parse(&factory.note(0, 1_700_000_000, &at.to_string()))).collect();
    let negentropy = Negentropy::Supported { cap: 5, reports_cap: true, frame_bytes_max: 0 };
    let behaviour = Behaviour { negentropy, ..Behaviour::default() };
    let auto = run(two_way_settings(Mode::Auto), behaviour.clone(), &events);
    assert_eq!((auto.summary.end, auto.missing), (End::Converged, (0, 0)));
    let strict = run(two_way_settings(Mode::Negentropy), behaviour, &events);
    assert!(matches!(strict.summary.end, End::Incomplete(_)), "{:?}", strict.summary.end);
}
