//! Random upstreams that reject some kinds. All other kinds must sync, in every mode and direction.

use std::time::Duration;

use rand::RngExt;
use rand::seq::IndexedRandom;
use zeolite_mirror::{Cause, Direction, End, Machine, Mode, Settings, UpstreamState};
use zeolite_proto::Event;
use zeolite_testkit::{Factory, TestRng, for_seeds};

use crate::random_faults::{KINDS, REJECTIONS_PER_SECOND_MAX, random_events, random_filter};
use crate::simulator::{START_TIME, Simulator};
use crate::store::{Store, parse};
use crate::support::{history, ids, mirror, once};
use crate::upstream::kind_rejection::KindRejection;
use crate::upstream_behaviour::Behaviour;

/// A time after catch-up has finished, but before the first audit.
const CAUGHT_UP_BY: Duration = Duration::from_secs(300);

/// If a relay requires `kinds`, the live subscription omits this kind, so only audits fetch it.
const RARE_KIND: u16 = 42;

fn random_rejection(rng: &mut TestRng) -> KindRejection {
    let private = [&[4][..], &[1059], &[4, 1059]].choose(rng).expect("three").to_vec();
    let mut any = vec![4, 5, 6, 7, 42, 62, 1059, 1984, 9735];
    any.retain(|_| rng.random());
    let (text, kinds, rejects_without_kinds) = match rng.random_range(0..8) {
        0 => return KindRejection { rejects_auth: rng.random(), ..KindRejection::auth_dm() },
        1 => ("auth-required: who are you?", private, rng.random()),
        2 => ("restricted: no kind-KIND for strangers, see NIP-42", private, rng.random()),
        3 => ("blocked: no DMs here", private, rng.random()),
        4 => ("blocked: not here", private, false),
        5 => ("blocked: one of these kinds is not served", any, false),
        6 => ("error: kind KIND is not allowed", any, rng.random()),
        _ => ("ERROR: bad req: filter validation failed: kind not allowed: KIND", any, false),
    };
    KindRejection {
        kinds,
        text,
        text_after_auth: rng.random::<bool>().then_some(text),
        rejects_without_kinds,
        rejects_neg_open: rejects_without_kinds || rng.random(),
        rejects_auth: rng.random_ratio(1, 4),
    }
}

fn random_settings(events: &[Event], rng: &mut TestRng) -> Settings {
    let once = rng.random();
    Settings {
        filter: random_filter(events, rng),
        dir: *[Direction::Down, Direction::Both, Direction::Up].choose(rng).expect("three"),
        mode: *[Mode::Auto, Mode::Req, Mode::Negentropy].choose(rng).expect("three"),
        auth_key_file: rng.random::<bool>().then(|| "key".into()),
        once,
        live_only: !once && rng.random_ratio(1, 4),
        ..Settings::default()
    }
}

/// Combines `rejection` with random quirks that cause extra requests but lose no events.
fn random_behaviour(rejection: &KindRejection, mode: Mode, rng: &mut TestRng) -> Behaviour {
    let has_sets = mode == Mode::Negentropy || rng.random();
    let has_short_lists = !rejection.rejects_without_kinds && rng.random_ratio(1, 4);
    Behaviour {
        kind_rejection: Some(rejection.clone()),
        kinds_max: if has_short_lists {
            *[1, 3, 10].choose(rng).expect("three")
        } else {
            usize::MAX
        },
        accepts_limit_zero: rng.random_ratio(3, 4),
        gives_eose_hints: rng.random(),
        has_nonstandard_spelling: rng.random_ratio(1, 4),
        ..if has_sets { Behaviour::default() } else { Behaviour::without_negentropy() }
    }
}

/// Publishes an event of each kind on both sides. Returns those of the upstream, and the local ones.
fn publish_live_events(simulator: &mut Simulator<'_>) -> [Vec<Event>; 2] {
    let mut factory = Factory::unsigned(21);
    let now = START_TIME + CAUGHT_UP_BY.as_secs();
    let [theirs, ours] = [0, 1].map(|author| {
        KINDS.map(|kind| parse(&factory.draft(author).kind(kind).at(now).build())).to_vec()
    });
    theirs.iter().for_each(|event| simulator.publish_upstream_at(CAUGHT_UP_BY, event.clone()));
    ours.iter().for_each(|event| simulator.publish_local_at(CAUGHT_UP_BY, event.clone()));
    simulator.run(CAUGHT_UP_BY + Duration::from_secs(5));
    [theirs, ours]
}

struct Scenario {
    settings: Settings,
    rejection: KindRejection,
    is_collector: bool,
}

impl Scenario {
    fn missing_kinds(&self, events: &[Event], sink: &Store) -> Vec<u16> {
        let wanted = events.iter().filter(|event| self.settings.filter.matches(event.view()));
        wanted.filter(|event| sink.get(&event.id()).is_none()).map(|event| event.kind().0).collect()
    }

    fn trace(&self, simulator: &Simulator<'_>) -> String {
        let Self { settings, rejection, is_collector } = self;
        let Settings { dir, mode, once, live_only, auth_key_file: key, filter, .. } = settings;
        format!(
            "{dir:?} {mode:?}, once: {once}, live only: {live_only}, visit: {is_collector}, {key:?}, \
             {} values, with kinds: {}\n{rejection:?}\n{}\n{:?}",
            filter.value_count(),
            filter.kinds.is_some(),
            simulator.upstream.behaviour.faults(),
            simulator.machine.progress()
        )
    }

    /// Asserts that all events were uploaded, and that any missing kind was rejected and reported.
    fn check_events(&self, simulator: &Simulator<'_>, theirs: &[Event], ours: &[Event]) {
        let trace = self.trace(simulator);
        let unsent = self.missing_kinds(ours, &simulator.upstream.store);
        assert!(unsent.is_empty() || !self.settings.dir.is_up(), "not sent: {unsent:?}: {trace}");
        if !self.settings.dir.is_down() {
            return;
        }
        let note = simulator.finding(Cause::RefusedKinds).unwrap_or_default();
        for kind in self.missing_kinds(theirs, &simulator.local.store) {
            assert!(self.rejection.kinds.contains(&kind), "kind {kind} is missing: {trace}");
            let is_named = note.split([' ', ',']).any(|word| word == kind.to_string());
            let has_failed = simulator.machine.progress().is_incomplete();
            assert!(is_named || has_failed, "no word of kind {kind}: {trace}");
        }
    }

    /// Asserts that the mirror fails only over a rejected key, kinds that need auth, named private
    /// kinds, or deletions.
    fn check_verdict(&self, simulator: &Simulator<'_>) {
        let Self { settings, rejection, is_collector } = self;
        let trace = self.trace(simulator);
        let is_for_people = *is_collector && settings.filter.authors.is_some();
        let is_key_refused = rejection.rejects_auth && settings.auth_key_file.is_some();
        let is_read_whole = settings.dir.is_down() && settings.filter.kinds.is_none();
        let progress = simulator.machine.progress();
        for failure in progress.findings.iter().filter(|finding| finding.is_failure) {
            let is_due = match failure.cause {
                Cause::Login => is_key_refused || (settings.dir.is_down() && !is_read_whole),
                Cause::Refused => {
                    is_read_whole && rejection.kinds.iter().any(|kind| [5, 62].contains(kind))
                }
                Cause::PrivateUnread => {
                    let named = settings.filter.kinds.iter().flatten();
                    let mut private = named.filter(|kind| kind.may_be_private());
                    settings.dir.is_down() && private.any(|kind| rejection.kinds.contains(&kind.0))
                }
                _ => false,
            };
            assert!(is_due && !is_for_people, "{:?}: {trace}", failure.cause);
        }
        let is_well = match &simulator.summary {
            Some(summary) => settings.once && summary.end.is_success(),
            None => !settings.once && progress.state().0 == UpstreamState::Live,
        };
        assert!(is_well || progress.is_incomplete(), "{trace}");
        assert_eq!(progress.counts.connections, 1, "{trace}");
        let rejections = simulator.upstream.peak_rejections_per_second();
        assert!(rejections <= REJECTIONS_PER_SECOND_MAX, "{rejections} refusals a second: {trace}");
    }
}

#[test]
fn other_kinds_sync_if_the_upstream_rejects_some() {
    for_seeds(100, |rng| {
        let events = random_events(rng);
        let settings = random_settings(&events, rng);
        let rejection = random_rejection(rng);
        let behaviour = random_behaviour(&rejection, settings.mode, rng);
        let scenario =
            Scenario { settings: settings.clone(), rejection, is_collector: rng.random() };
        let (ours, theirs): (Vec<_>, Vec<_>) = events.into_iter().partition(|_| rng.random());
        let mut simulator = mirror(settings.clone(), behaviour, &theirs, rng);
        let shared = &theirs[..theirs.len() / 3];
        ours.iter().chain(shared).for_each(|event| _ = simulator.local.store.publish(event));
        // Make the upstream reject events that it already serves, to count redundant uploads.
        let served =
            shared.iter().filter(|event| !scenario.rejection.kinds.contains(&event.kind().0));
        simulator.upstream.behaviour.refused = ids(served);
        if scenario.is_collector {
            simulator.make_machine = Machine::visiting;
            simulator.restart(settings.clone(), Duration::ZERO);
        }
        simulator.run(CAUGHT_UP_BY);
        scenario.check_verdict(&simulator);
        if !settings.live_only {
            scenario.check_events(&simulator, &theirs, &ours);
            assert_eq!(
                simulator.counts().refused,
                0,
                "sent needlessly: {}",
                scenario.trace(&simulator)
            );
        }
        if !settings.once {
            let [mut theirs, ours] = publish_live_events(&mut simulator);
            let names_all_kinds =
                scenario.rejection.rejects_without_kinds && settings.filter.kinds.is_none();
            theirs.retain(|event| !names_all_kinds || event.kind().0 != RARE_KIND);
            scenario.check_events(&simulator, &theirs, &ours);
        }
    });
}

/// When the `--into` relay is also a source, it must accept `ids` filters without kinds.
#[test]
fn other_kinds_sync_if_the_into_relay_rejects_some() {
    for_seeds(24, |rng| {
        let events = random_events(rng);
        let settings =
            Settings { mode: Mode::Auto, live_only: false, ..random_settings(&events, rng) };
        let mut rejection = random_rejection(rng);
        rejection.rejects_without_kinds &= !settings.dir.is_up();
        let behaviours = [Behaviour::default(), random_behaviour(&rejection, settings.mode, rng)];
        let (ours, theirs): (Vec<_>, Vec<_>) = events.into_iter().partition(|_| rng.random());
        let mut simulator = Simulator::between_relays(settings.clone(), behaviours, rng);
        let second = simulator.into.as_mut().expect("a second relay");
        ours.iter().for_each(|event| _ = second.store.publish(event));
        theirs.iter().for_each(|event| _ = simulator.upstream.store.publish(event));
        simulator.run(CAUGHT_UP_BY);

        let scenario = Scenario { settings, rejection, is_collector: false };
        let trace = scenario.trace(&simulator);
        let has_failed = simulator.machine.progress().is_incomplete();
        if scenario.settings.dir.is_down() {
            let second = simulator.into.as_ref().expect("a second relay");
            assert!(scenario.missing_kinds(&theirs, &second.store).is_empty(), "{trace}");
        }
        if scenario.settings.dir.is_up() {
            for kind in scenario.missing_kinds(&ours, &simulator.upstream.store) {
                assert!(
                    has_failed && scenario.rejection.kinds.contains(&kind),
                    "kind {kind}: {trace}"
                );
            }
        } else {
            assert!(!has_failed, "{trace}");
        }
    });
}

#[test]
fn unlisted_event_is_detected_when_the_filter_is_split_by_kind() {
    for_seeds(2, |rng| {
        let events = history(20, 10, &[1]);
        let unlisted = ids(&events[10..11]);
        let behaviour = Behaviour { rejects_empty_filter: true, unlisted, ..Behaviour::default() };
        let mut simulator = mirror(once(), behaviour, &events, rng);
        assert_eq!((simulator.end(), simulator.stored()), (End::Converged, 20));
    });
}
