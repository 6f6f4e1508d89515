//! The sync state is only a cache: whatever changes unannounced, daily runs soon give what a mirror
//! without any sync state would transfer.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::Value;
use zeolite_mirror::{Cause, Direction, End, Machine, Mode, Settings};
use zeolite_policy::{Retention, RetentionRule};
use zeolite_proto::{Event, EventId, Filter, Outcome, Timestamp};
use zeolite_testkit::{Factory, TestRng, for_seeds, for_seeds_including};

use crate::floods::{FLOOD_DAYS, flood, stored_of};
use crate::simulator::{START_TIME, Simulator};
use crate::store::{Store, parse};
use crate::support::{HOUR, history, ids, mirror, note, once};
use crate::upstream::Profile;
use crate::upstream_behaviour::Behaviour;

const DAY_S: u64 = 86_400;
const DAY: Duration = Duration::from_secs(DAY_S);

/// Seeds that have exposed a bug.
const REGRESSION_SEEDS: [u64; 7] = [14, 97, 176, 261, 2_001_742_853, 2_487_812_654, 2_310_615_225];

/// Notes, reactions, rare kinds, deletions, and competing versions of profiles and articles. Some
/// expire, but all before `calm_day`.
fn random_events(calm_day: u64, rng: &mut TestRng) -> Vec<Event> {
    let mut factory = Factory::unsigned(31);
    let mut events: Vec<Event> = Vec::new();
    for number in 0..60 {
        let kind = *[0, 0, 1, 1, 1, 5, 7, 7, 7, 4_321, 17_777, 30_023].choose(rng).expect("some");
        let draft = factory.draft(rng.random_range(0..3)).kind(kind).content(&number.to_string());
        let mut draft = draft.at(START_TIME - rng.random_range(0..90 * DAY_S));
        if let Some(target) = events.choose(rng).filter(|_| kind == 5) {
            draft = draft.tag(&["e", &target.id().to_string()]);
        } else if rng.random_ratio(1, 5) {
            let expiration = START_TIME + rng.random_range(0..calm_day * DAY_S);
            draft = draft.tag(&["expiration", &expiration.to_string()]);
        }
        events.push(parse(&draft.build()));
    }
    events
}

fn random_retention(events: &[Event], rng: &mut TestRng) -> Arc<Retention> {
    let mut age_s_max = || Some(rng.random_range(1..90) * DAY_S);
    let kinds = |kind: &str| vec![kind.parse().expect("a kind")];
    let authors = [events[0].pubkey()].into();
    let mut rules = vec![
        RetentionRule { authors, age_s_max: age_s_max(), ..RetentionRule::default() },
        RetentionRule { kinds: kinds("7"), age_s_max: age_s_max(), ..RetentionRule::default() },
        RetentionRule { kinds: kinds("0"), age_s_max: age_s_max(), ..RetentionRule::default() },
        RetentionRule { age_s_max: age_s_max(), ..RetentionRule::default() },
    ];
    rules.retain(|_| rng.random_ratio(1, 3));
    Arc::new(Retention {
        rules,
        bytes_max: rng.random_bool(0.5).then_some(1),
        ..Retention::default()
    })
}

/// Changes a store, its rules, its plugin or the upstream, and tells the mirror nothing.
fn change(simulator: &mut Simulator<'_>, events: &[Event]) {
    let Simulator { local, upstream, rng, .. } = simulator;
    let share = *[0.0, 0.05, 0.3, 1.0].choose(rng).expect("four");
    let some: Vec<&Event> = events.iter().filter(|_| rng.random_bool(share)).collect();
    let some_ids = ids(some.iter().copied());
    let store = if rng.random() { &mut local.store } else { &mut upstream.store };
    match rng.random_range(0..10) {
        0..2 => some.iter().for_each(|event| _ = store.publish(event)),
        2 => some_ids.iter().for_each(|id| store.remove(id)),
        3 => store.blocked.extend(some_ids),
        // A few admissions among many rejections escape the mirror's samples.
        4 => {
            let admitted = events.iter().filter(|_| rng.random_ratio(1, 10));
            admitted.for_each(|event| _ = store.blocked.remove(&event.id()));
        }
        5 => local.store.retention = random_retention(events, rng),
        6 => {
            // A single retention pass with other rules.
            let rules = std::mem::replace(&mut store.retention, random_retention(events, rng));
            store.expire_at(store.now);
            store.retention = rules;
        }
        7 => {
            let watermark = Timestamp(START_TIME - rng.random_range(1..90) * DAY_S);
            local.store.watermark = rng.random_bool(0.5).then_some(watermark);
        }
        8 => upstream.behaviour.hidden = some_ids,
        _ => upstream.behaviour.silently_dropped = some_ids,
    }
}

/// Runs the mirror on this day, a little late, as cron might.
pub(crate) fn run_on(day: u32, simulator: &mut Simulator<'_>) {
    let start = DAY * day + Duration::from_secs(simulator.rng.random_range(0..60));
    let settings = simulator.machine.settings().clone();
    if settings.once {
        simulator.restart(settings, start - simulator.now());
    }
    for store in [&mut simulator.local.store, &mut simulator.upstream.store] {
        store.expire_at(START_TIME + start.as_secs());
    }
    simulator.machine.set_horizon(simulator.local.store.horizon());
    simulator.run(DAY * (day + 1));
}

fn contents(simulator: &Simulator<'_>) -> [HashSet<EventId>; 2] {
    let held = |store: &Store| {
        let mut events = store.query(&Filter::new());
        // A full store would only evict these again.
        let is_full = store.watermark.is_some() && store.retention.bytes_max.is_some();
        events.retain(|event| !(is_full && Retention::outlives_watermark(event.kind())));
        ids(&events)
    };
    [held(&simulator.local.store), held(&simulator.upstream.store)]
}

#[test]
fn daily_runs_give_what_a_mirror_without_sync_state_would() {
    for_seeds_including(&REGRESSION_SEEDS, 60, |rng| check_healing(&[], change, rng));
}

#[test]
fn daily_runs_heal_all_but_a_flood_that_the_upstream_keeps_for_months() {
    for_seeds_including(&[2_492_941_195], 10, |rng| {
        let flood = flood(60, *[DAY_S, 90 * DAY_S].choose(rng).expect("two"));
        check_healing(&flood, change_under_a_size_limit, rng);
    });
}

/// Like [`change`], but the store keeps a size limit, has a quota, and the upstream has age limits.
fn change_under_a_size_limit(simulator: &mut Simulator<'_>, events: &[Event]) {
    change(simulator, events);
    let Simulator { local, upstream, rng, .. } = simulator;
    match rng.random_range(0..6) {
        0 => upstream.store.retention = random_retention(events, rng),
        1 => local.store.over_quota = ids(events.iter().filter(|_| rng.random_ratio(9, 10))),
        _ => {}
    }
    Arc::make_mut(&mut local.store.retention).bytes_max = Some(1);
}

fn check_healing(flood: &[Event], change: fn(&mut Simulator<'_>, &[Event]), rng: &mut TestRng) {
    let has_negentropy = rng.random_ratio(4, 5);
    let settings = Settings {
        dir: *[Direction::Down, Direction::Both, Direction::Up].choose(rng).expect("three"),
        mode: if has_negentropy { Mode::Auto } else { Mode::Req },
        once: rng.random_ratio(3, 4),
        audit_s: DAY_S / 2,
        ..Settings::default()
    };
    let calm_day = rng.random_range(2..10) + if flood.is_empty() { 0 } else { FLOOD_DAYS / 2 };
    let events = random_events(calm_day.into(), rng);
    let theirs: Vec<_> = events.iter().filter(|_| rng.random_bool(0.6)).cloned().collect();
    let mut simulator = mirror(settings.clone(), Behaviour::default(), &theirs, rng);
    if simulator.rng.random_ratio(1, 4) {
        simulator.make_machine = Machine::visiting;
    }
    if simulator.rng.random() {
        simulator.local.store.blocked = ids(events.iter().filter(|it| it.kind().0 != 0));
    }
    let ours = events.iter().filter(|_| simulator.rng.random_bool(0.3));
    ours.for_each(|event| _ = simulator.local.store.publish(event));
    flood.iter().for_each(|event| _ = simulator.upstream.store.publish(event));
    simulator.local.store.over_budget = ids(flood);
    if !flood.is_empty() {
        Arc::make_mut(&mut simulator.local.store.retention).bytes_max = Some(1);
    }
    for day in 0..calm_day {
        for _ in 0..simulator.rng.random_range(0..5) {
            change(&mut simulator, &events);
        }
        run_on(day, &mut simulator);
        assert_result_follows_from_findings(&simulator);
    }
    (0..3).for_each(|_| change(&mut simulator, &events));
    let last_day = calm_day - 1 + if has_negentropy { 8 } else { 30 };
    (calm_day..=last_day).for_each(|day| run_on(day, &mut simulator));

    assert_eq!(stored_of(flood, &simulator.local.store), 0);
    let healed = contents(&simulator);
    simulator.restart(Settings { full: true, once: true, ..settings.clone() }, Duration::ZERO);
    simulator.machine.set_horizon(simulator.local.store.horizon());
    if simulator.end().is_success() && settings.dir.is_down() {
        let served = simulator.upstream.store.query(&Filter::new());
        let is_wanted = |event: &&Event| {
            !simulator.upstream.behaviour.hidden.contains(&event.id())
                && !simulator.local.store.over_quota.contains(&event.id())
                && simulator.local.store.predict_outcome(event) == Outcome::Stored
        };
        let unread: Vec<_> = served.iter().filter(is_wanted).collect();
        // Hidden events can mimic the end of a history, and a full store leaves out what it has evicted.
        let is_excused = !simulator.upstream.behaviour.hidden.is_empty()
            || simulator.local.store.watermark.is_some();
        assert!(unread.is_empty() || is_excused, "success without {unread:?}");
    }
    assert_result_follows_from_findings(&simulator);
    let full = contents(&simulator);
    let is_missed = |event: &&Event| {
        (0..2).any(|side| full[side].contains(&event.id()) != healed[side].contains(&event.id()))
    };
    let missed: Vec<_> = events.iter().filter(is_missed).collect();
    assert!(missed.is_empty(), "{:?} {:?}: {missed:?}", settings.dir, settings.mode);
}

/// Either side is down for hours or weeks, or cannot store anything, while the other accepts events.
#[test]
fn live_only_table_recovers_a_week_of_events_and_reports_a_longer_gap() {
    for_seeds(40, |rng| {
        let dir = *[Direction::Down, Direction::Both, Direction::Up].choose(rng).expect("three");
        let settings = Settings { dir, live_only: true, ..Settings::default() };
        let mut simulator = mirror(settings, Behaviour::default(), &history(30, 60, &[1]), rng);
        simulator.add_live_table(0);
        let mut number = 0;
        for _ in 0..6 {
            let hours = *[0, 1, 30, 160, 200, 500].choose(simulator.rng).expect("six");
            let is_restarted = hours > 1 || simulator.rng.random();
            let (start, end) = (simulator.now(), simulator.now() + HOUR * hours);
            let mut new = Vec::new();
            for _ in 0..simulator.rng.random_range(0..40) {
                let at = simulator.rng.random_range(start.as_secs()..=end.as_secs());
                number += 1;
                let is_here = dir.is_up() && (!dir.is_down() || simulator.rng.random());
                new.push((is_here, note(START_TIME + at, number)));
            }
            for (is_here, event) in &new {
                let Simulator { local, upstream, .. } = &mut simulator;
                if *is_here { &mut local.store } else { &mut upstream.store }.publish(event);
                if !is_restarted && !is_here {
                    simulator.on_external_event(start, false, event);
                }
            }
            if is_restarted {
                simulator.restart_live_table(end - start, simulator.local.store.log.len());
            }
            let is_disk_full = hours <= 1 && simulator.rng.random();
            simulator.local.store.is_full = is_disk_full;
            simulator.upstream.store.is_full = is_disk_full;
            simulator.run(end + HOUR);
            (simulator.local.store.is_full, simulator.upstream.store.is_full) = (false, false);
            simulator.run(end + HOUR * 2);
            simulator.on_external_event(end + HOUR * 2, false, &note(START_TIME + 1, 0));
            simulator.run(end + HOUR * 3);
            simulator.save_positions();

            let [here, there] = contents(&simulator);
            let is_reported = simulator.machine.progress().is_incomplete();
            let findings = &simulator.machine.progress().findings;
            let oldest = (START_TIME + end.as_secs()).saturating_sub(7 * DAY_S);
            for (_, event) in &new {
                let has_arrived = here.contains(&event.id()) && there.contains(&event.id());
                let is_given_up = hours > 168 && event.created_at().0 <= oldest + 60;
                assert!(has_arrived || (is_given_up && is_reported), "{dir:?}, {hours} h");
                assert!(!has_arrived || event.created_at().0 >= oldest, "{dir:?}, {hours} h");
            }
            assert!(!is_reported || hours > 168 || !is_restarted, "{dir:?}: {findings:?}");
            assert_eq!(stored_of(&history(30, 60, &[1]), &simulator.local.store), 0);
        }
    });
}

fn assert_result_follows_from_findings(simulator: &Simulator<'_>) {
    if let Some(summary) = &simulator.summary {
        assert_eq!(summary.end.is_success(), simulator.failures().is_empty(), "{}", summary.end);
    }
}

/// From day to day, the upstream guards its private kinds or not, and may stop returning events.
#[test]
fn daily_run_fails_exactly_if_it_could_not_read_what_was_asked_for() {
    for_seeds(30, |rng| {
        let kinds = *[None, Some(&[1, 5][..]), Some(&[1, 4, 5])].choose(rng).expect("three");
        let filter = kinds.map_or_else(Filter::new, |it| Filter::new().kinds(it.iter().copied()));
        let private = rng.random_bool(0.5).then_some(true);
        let wants_messages = kinds.map_or(private.is_some(), |kinds| kinds.contains(&4));
        let mode = if rng.random() { Mode::Auto } else { Mode::Req };
        let settings = Settings { filter: filter.clone(), private, mode, ..once() };
        let behaviour = Behaviour { results_max: 20, ..Behaviour::default() };
        let mut simulator = mirror(settings, behaviour, &history(90, 600, &[1, 1, 4]), rng);
        for day in 0..6 {
            let Simulator { upstream, rng, .. } = &mut simulator;
            let (is_guarded, is_bare) = (rng.random_bool(0.4), rng.random_bool(0.3));
            let first = upstream.requests + rng.random_range(0..12);
            upstream.behaviour.guards_private_kinds = is_guarded;
            upstream.behaviour.bare_requests = if is_bare { first..usize::MAX } else { 0..0 };
            upstream.store.publish(&note(START_TIME + u64::from(day) * DAY_S - 100, 1));
            run_on(day, &mut simulator);
            assert_result_follows_from_findings(&simulator);

            let failures = simulator.failures();
            if !is_bare {
                let expected = (is_guarded && wants_messages).then_some("private_unread");
                assert_eq!(failures, Vec::from_iter(expected), "day {day}");
            }
            // An upstream that returns nothing from the start looks like one that has nothing to show.
            let is_noted = [Cause::NothingShown, Cause::Withheld]
                .iter()
                .any(|cause| is_bare && simulator.finding(*cause).is_some());
            if failures.is_empty() && !is_noted {
                let missing = simulator.missing_counts(&Filter::new().kinds([1])).0;
                assert_eq!(missing, 0, "day {day}, {mode:?}");
            }
        }
        simulator.upstream.behaviour = Behaviour::default();
        (6..14).for_each(|day| run_on(day, &mut simulator));
        assert_eq!((simulator.failures(), simulator.missing_counts(&filter).0), (vec![], 0));
    });
}

/// The history is too long for the samples to cover it.
#[test]
fn daily_runs_without_nip_77_heal_a_long_history_in_thirty_days() {
    let events = history(3_000, 3_600, &[1]);
    let lost = ids(events.iter().step_by(100));
    for dir in [Direction::Down, Direction::Up] {
        let rng = &mut TestRng::seed_from_u64(1);
        let settings = Settings { dir, ..once() };
        let mut simulator = mirror(settings, Behaviour::without_negentropy(), &events, rng);
        events.iter().for_each(|event| _ = simulator.local.store.publish(event));
        run_on(0, &mut simulator);
        let Simulator { local, upstream, .. } = &mut simulator;
        let store = if dir == Direction::Up { &mut upstream.store } else { &mut local.store };
        lost.iter().for_each(|id| store.remove(id));
        (1..=30).for_each(|day| run_on(day, &mut simulator));
        assert_eq!(simulator.missing_counts(&Filter::new()), (0, 0), "{dir:?}");
    }
}

/// The relay applies `limit` before it leaves out hidden events, so some small pages are empty.
#[test]
fn audits_reach_the_events_behind_a_few_hidden_ones() {
    for visible in 24..36 {
        let mut events = history(visible + 5, 3_600, &[1]);
        events.sort_by_key(Event::created_at);
        let rng = &mut TestRng::seed_from_u64(1);
        let settings = Settings { mode: Mode::Req, audit_s: DAY_S / 2, ..Settings::default() };
        let mut simulator = mirror(settings, Behaviour::default(), &events[1..], rng);
        run_on(0, &mut simulator);
        simulator.upstream.behaviour.hidden = ids(&events[1..5]);
        (1..5).for_each(|day| run_on(day, &mut simulator));
        simulator.upstream.store.publish(&events[0]);
        (5..35).for_each(|day| run_on(day, &mut simulator));
        assert!(simulator.local.store.get(&events[0].id()).is_some(), "{visible}");
    }
}

#[test]
fn profile_that_the_upstream_has_lost_is_uploaded_again_by_a_full_store() {
    let profile = history(1, 1, &[0]);
    let rng = &mut TestRng::seed_from_u64(1);
    let settings = Settings { dir: Direction::Both, ..once() };
    let mut simulator = mirror(settings, Behaviour::default(), &profile, rng);
    simulator.local.store.retention =
        Arc::new(Retention { bytes_max: Some(1), ..Retention::default() });
    simulator.local.store.watermark = Some(Timestamp(START_TIME - DAY_S));
    run_on(0, &mut simulator);
    simulator.upstream.store.remove(&profile[0].id());
    run_on(1, &mut simulator);
    assert!(simulator.upstream.store.get(&profile[0].id()).is_some());
}

/// Release 0.2.3 listed events as too old that it had never sent.
#[test]
fn uploads_that_an_older_release_took_for_too_old_are_retried_within_eight_days() {
    let events = history(300, 10, &[1]);
    let rng = &mut TestRng::seed_from_u64(1);
    let settings = Settings { dir: Direction::Up, ..once() };
    let behaviour = Behaviour { refused: ids(&events), ..Behaviour::default() };
    let mut simulator = mirror(settings.clone(), behaviour, &[], rng);
    events.iter().for_each(|event| _ = simulator.local.store.publish(event));
    assert_eq!(simulator.end(), End::Converged);

    let mut record = serde_json::to_value(simulator.machine.record()).expect("JSON");
    record["ids"]["too_old"] = std::mem::replace(&mut record["ids"]["refused"], Value::from(""));
    record["ids"]["refused_sample"]["ids"] = serde_json::json!({});
    simulator.restart(settings.clone(), HOUR);
    simulator.machine = Machine::new(settings, 0);
    simulator.machine.resume(serde_json::from_value(record).expect("a record"));
    simulator.upstream.behaviour.refused.clear();
    (1..=8).for_each(|day| run_on(day, &mut simulator));
    assert_eq!(simulator.missing_counts(&Filter::new()), (0, 0));
}

/// The spam stays rejected, and is newer, so the samples show no change.
#[test]
fn replies_that_the_quota_rejected_arrive_within_eight_days_of_their_author_joining() {
    let events = history(400, 3_600, &[1]);
    let (spam, replies) = events.split_at(360);
    for_seeds(4, |rng| {
        let settings = Settings { once: rng.random(), audit_s: DAY_S / 2, ..Settings::default() };
        let mut simulator = mirror(settings, Behaviour::default(), &events, rng);
        simulator.local.store.over_quota = ids(&events);
        run_on(0, &mut simulator);
        simulator.local.store.over_quota = ids(spam);
        (1..=8).for_each(|day| run_on(day, &mut simulator));
        assert_eq!(stored_of(replies, &simulator.local.store), 40);
    });
}

/// Release 0.2.4 took the quota's rejections for an age limit's.
#[test]
fn events_that_an_older_release_took_for_too_old_here_arrive_within_eight_days() {
    let events = history(300, 10, &[1]);
    let rng = &mut TestRng::seed_from_u64(1);
    let mut simulator = mirror(once(), Behaviour::default(), &events, rng);
    simulator.local.store.blocked = ids(&events);
    run_on(0, &mut simulator);

    let mut record = serde_json::to_value(simulator.machine.record()).expect("JSON");
    let lists = &mut record["ids"];
    lists["too_old_here"][0] = std::mem::replace(&mut lists["blocked"], Value::from(""));
    lists["blocked_sample"]["ids"] = serde_json::json!({});
    lists.as_object_mut().expect("an object").remove("age_probes");
    simulator.restart(once(), HOUR);
    simulator.machine = Machine::new(once(), 0);
    simulator.machine.resume(serde_json::from_value(record).expect("a record"));
    simulator.local.store.blocked.clear();
    (1..=8).for_each(|day| run_on(day, &mut simulator));
    assert_eq!(simulator.stored(), 300);
}

#[test]
fn age_limit_that_is_lifted_for_one_author_is_noticed_within_eight_days() {
    let mut factory = Factory::unsigned(77);
    let mut hers = |days: u64| parse(&factory.note(5, START_TIME - days * DAY_S, ""));
    let hers = [hers(900), hers(901), hers(902)];
    let events = [history(200, DAY_S, &[1]), hers.to_vec()].concat();
    let rule = RetentionRule { age_s_max: Some(1), ..RetentionRule::default() };
    let retention = |rule| Arc::new(Retention { rules: vec![rule], ..Retention::default() });
    for (mode, once) in [(Mode::Auto, true), (Mode::Req, false)] {
        let rng = &mut TestRng::seed_from_u64(1);
        let settings =
            Settings { dir: Direction::Up, mode, once, audit_s: DAY_S / 2, ..Settings::default() };
        let mut simulator = mirror(settings, Profile::Zeolite.behaviour(), &[], rng);
        events.iter().for_each(|event| _ = simulator.local.store.publish(event));
        simulator.upstream.store.retention = retention(rule.clone());
        run_on(0, &mut simulator);
        let except_authors = [hers[0].pubkey()].into();
        simulator.upstream.store.retention =
            retention(RetentionRule { except_authors, ..rule.clone() });
        (1..=8).for_each(|day| run_on(day, &mut simulator));
        assert_eq!(stored_of(&hers, &simulator.upstream.store), 3, "{once}");
    }
}

/// What makes the mirror underestimate an upstream's history, or lose its place in it.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Disturbance {
    Upload,
    LaterImport,
    JobForTheLastDay,
}

#[test]
fn backdated_notes_arrive_in_thirty_days_without_nip_77_however_the_history_came_about() {
    let events = history(1_500, 3_600, &[1]);
    let backdated: Vec<_> =
        (0..19).map(|at| note(START_TIME - 7 - 60 * DAY_S - at * 3_600, 1)).collect();
    let arrived = |disturbance: Disturbance| {
        let rng = &mut TestRng::seed_from_u64(1);
        let settings = Settings { dir: Direction::Both, ..once() };
        let first =
            if disturbance == Disturbance::JobForTheLastDay { &events[..] } else { &events[..10] };
        let mut simulator = mirror(settings.clone(), Behaviour::without_negentropy(), first, rng);
        run_on(0, &mut simulator);
        events.iter().for_each(|event| _ = simulator.local.store.publish(event));
        if disturbance == Disturbance::LaterImport {
            events.iter().for_each(|event| _ = simulator.upstream.store.publish(event));
        }
        (1..3).for_each(|day| run_on(day, &mut simulator));
        backdated.iter().for_each(|event| _ = simulator.upstream.store.publish(event));
        for day in 3..33 {
            if disturbance == Disturbance::JobForTheLastDay {
                let since = Timestamp(START_TIME + u64::from(day - 1) * DAY_S);
                let filter = Filter::new().since(since);
                simulator.restart(Settings { filter, ..settings.clone() }, 12 * HOUR);
                simulator.end();
                simulator.restart(settings.clone(), Duration::ZERO);
            }
            run_on(day, &mut simulator);
        }
        stored_of(&backdated, &simulator.local.store)
    };
    let all = [Disturbance::Upload, Disturbance::LaterImport, Disturbance::JobForTheLastDay];
    assert_eq!(all.map(arrived), [19; 3]);
}

#[test]
fn daily_runs_without_nip_77_read_the_history_about_once_in_three_weeks() {
    let events = history(1_500, 3_600, &[1]);
    let rng = &mut TestRng::seed_from_u64(1);
    let mut simulator = mirror(once(), Behaviour::without_negentropy(), &events, rng);
    run_on(0, &mut simulator);
    let served_on = |day| {
        run_on(day, &mut simulator);
        simulator.upstream.served
    };
    let served: Vec<usize> = (1..=66).map(served_on).collect();
    assert!(served.iter().all(|events| *events < 300), "{served:?}");
    assert!(served.iter().sum::<usize>() < 4 * events.len(), "{served:?}");
}
