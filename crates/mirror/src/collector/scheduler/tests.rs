//! Tests the scheduler against simulated relays on a virtual clock. A session takes one second, or
//! ten if the relay is dead.

use std::collections::BTreeSet;

use rand::{RngExt, SeedableRng};
use zeolite_client::DialFailure;
use zeolite_testkit::{TestRng, for_seeds};

use super::*;
use crate::collector::filter_builder::Topic;
use crate::collector::lists::PersonLists;
use crate::machine::{End, Summary, UpstreamState};
use crate::net::CaughtUp;

const START: Duration = Duration::from_secs(1_800_000_000);
const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);
const INDEXER: &str = "wss://indexer.example";

fn url(number: usize) -> String {
    format!("wss://r{number}.example")
}

fn person(number: usize) -> PubKey {
    let mut key = [0; 32];
    key[..8].copy_from_slice(&number.to_be_bytes());
    PubKey(key)
}

struct SimulatedSession {
    is_live: bool,
    version: u64,
    selection: Selection,
    /// When the current catch-up ends, if one is running.
    ends_at: Option<Duration>,
}

struct Scenario {
    scheduler: Scheduler,
    lists: Lists,
    has_new_lists: bool,
    dead: BTreeSet<String>,
    budget: SessionBudget,
    now: Duration,
    sessions: BTreeMap<JobId, SimulatedSession>,
    dials: HashMap<Url, u32>,
    /// How often each relay was read for the events of each person.
    read_counts: HashMap<(Url, PubKey), u32>,
    /// The jobs whose sessions have started, in order.
    started: Vec<JobId>,
}

impl Scenario {
    /// Each person writes to some popular relays, and every relay is in a list.
    fn new(people: usize, relays: usize, once: bool, rng: &mut TestRng) -> Self {
        let mut lists = Lists { people: [person(0)].into(), ..Lists::default() };
        for number in 0..people {
            let popular = (0..3).map(|_| (relays as f64).powf(rng.random()) as usize - 1);
            let write = (number..relays).step_by(people).chain(popular).map(url).collect();
            lists.everybody.insert(person(number), PersonLists { write, ..PersonLists::default() });
        }
        let settings = Settings {
            url: RelayAddress::parse(INDEXER).expect("a URL"),
            people: vec![person(0)],
            inboxes: crate::Inboxes::None,
            once,
            ..Settings::default()
        };
        Self {
            scheduler: Scheduler::new(settings, None, CollectorState::default(), rng.random()),
            lists,
            has_new_lists: true,
            dead: (0..relays).filter(|_| rng.random_bool(0.46)).map(url).collect(),
            budget: SessionBudget { sockets: 256, catch_ups: 256 },
            now: START,
            sessions: BTreeMap::new(),
            dials: HashMap::new(),
            read_counts: HashMap::new(),
            started: Vec::new(),
        }
    }

    /// Simulates a process restart that keeps only the saved state.
    fn restart(&mut self) {
        self.scheduler.has_unsaved_state = true;
        let json = serde_json::to_vec(&self.scheduler.take_unsaved_state(self.now)).expect("JSON");
        let saved_state = CollectorState::read(&json, self.now).expect("notes");
        self.scheduler = Scheduler::new(self.scheduler.settings.clone(), None, saved_state, 1);
        self.has_new_lists = true;
        self.sessions.clear();
        self.dials.clear();
    }

    /// Runs for `time`, or until a one-shot run finishes.
    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.end_catch_ups();
            let lists = std::mem::take(&mut self.has_new_lists).then(|| self.lists.clone());
            self.scheduler.replan(self.now, lists, self.budget, &|_| true);
            if self.scheduler.is_done(self.now) {
                return;
            }
            for action in self.scheduler.actions(self.now, &mut |_, _| true) {
                self.apply_action(action);
            }
            let connected: BTreeSet<_> = self.sessions.keys().map(|(url, _)| url).collect();
            assert!(connected.len() <= self.budget.sockets, "{} sockets", connected.len());
            let next = self.sessions.values().filter_map(|session| session.ends_at).min();
            self.now = next.unwrap_or(self.now + 30 * SECOND);
        }
    }

    fn apply_action(&mut self, action: Action) {
        match action {
            Action::Start(start) => {
                let SessionStart { job, is_live, scope, .. } = *start;
                let selection = match scope {
                    SessionScope::People(selection) => selection,
                    SessionScope::Restore(_) => Selection::default(),
                    SessionScope::Filters => panic!("only people are collected"),
                };
                self.started.push(job.clone());
                // A `Confirm` session shares the `Collect` session's connection.
                *self.dials.entry(job.0.clone()).or_default() += u32::from(job.1 != Task::Confirm);
                let seconds = if self.dead.contains(&*job.0) { 10 } else { 1 };
                let ends_at = Some(self.now + seconds * SECOND);
                let session = SimulatedSession { is_live, version: 0, selection, ends_at };
                assert!(self.sessions.insert(job, session).is_none(), "a job has one visit");
            }
            Action::Select(job, version, selection) => {
                let session = self.sessions.get_mut(&job).expect("a visit");
                session.version = version;
                session.selection = selection;
                session.ends_at.get_or_insert(self.now + SECOND);
            }
            Action::Stop(job) => self.end(&job, End::Stopped, None),
        }
    }

    fn end_catch_ups(&mut self) {
        let is_due =
            |(_, it): &(&JobId, &SimulatedSession)| it.ends_at.is_some_and(|at| at <= self.now);
        let due: Vec<JobId> =
            self.sessions.iter().filter(is_due).map(|(job, _)| job.clone()).collect();
        for job in due {
            if self.dead.contains(&*job.0) {
                self.end(
                    &job,
                    End::Unreachable("no answer".into()),
                    Some(DialFailure::Unreachable),
                );
                continue;
            }
            let session = self.sessions.get_mut(&job).expect("a visit");
            session.ends_at = None;
            for author in authors(&session.selection.stored).filter(|_| job.1 == Task::Collect) {
                *self.read_counts.entry((job.0.clone(), author)).or_default() += 1;
            }
            if session.is_live {
                let update = CaughtUp {
                    version: session.version,
                    has_answered: true,
                    is_live_refused: false,
                };
                self.scheduler.on_caught_up(&job, update, self.now);
            } else {
                self.end(&job, End::Converged, None);
            }
        }
    }

    fn end(&mut self, job: &JobId, end: End, failure: Option<DialFailure>) {
        self.sessions.remove(job);
        let has_answered = !self.dead.contains(&*job.0);
        let summary = Summary { end, counts: Counts::default() };
        let ended = SessionResult { summary, findings: Vec::new(), has_answered, failure };
        self.scheduler.on_session_end(job, ended, self.now);
    }

    /// Every (write relay, person) pair whose relay is up.
    fn reachable_pairs(&self) -> BTreeSet<(Url, PubKey)> {
        let mut pairs = BTreeSet::new();
        for (person, lists) in &self.lists.everybody {
            let living = lists.write.iter().filter(|url| !self.dead.contains(*url));
            pairs.extend(living.map(|url| (url.as_str().into(), *person)));
        }
        pairs
    }

    fn live_relays(&self, person: PubKey) -> Vec<&str> {
        let is_live = |((_, task), session): &(&JobId, &SimulatedSession)| {
            *task == Task::Collect && authors(&session.selection.live).any(|it| it == person)
        };
        self.sessions.iter().filter(is_live).map(|((url, _), _)| &**url).collect()
    }
}

fn authors(filters: &[Filter]) -> impl Iterator<Item = PubKey> {
    filters.iter().flat_map(|filter| filter.authors.iter().flatten()).copied()
}

#[test]
fn one_shot_run_reads_each_relay_once_and_restart_keeps_backoff() {
    for_seeds(1, |rng| {
        let mut scenario = Scenario::new(2000, 5000, true, rng);
        // The configured person's relays are retried at every start, and one must respond.
        for url in &scenario.lists.everybody[&person(0)].write {
            scenario.dead.remove(url);
        }
        scenario.run(HOUR);
        assert_eq!(scenario.scheduler.end(), End::Converged);
        assert!(
            scenario
                .reachable_pairs()
                .iter()
                .all(|pair| scenario.read_counts.get(pair) == Some(&1))
        );
        assert!(scenario.dead.iter().all(|url| scenario.dials[url.as_str()] == 1));
        assert_eq!(
            scenario.scheduler.collection(None).count(UpstreamState::Dead),
            scenario.dead.len()
        );

        let saved_state = scenario.scheduler.take_unsaved_state(scenario.now).expect("notes");
        let is_waiting = |url: &&String| {
            let failure = saved_state.get(url).and_then(|saved_state| saved_state.failure.as_ref());
            failure.expect("a failure").retry_at > scenario.now.as_secs() + 30
        };
        let waiting: Vec<String> = scenario.dead.iter().filter(is_waiting).cloned().collect();
        scenario.restart();
        scenario.run(20 * SECOND);
        assert!(
            !waiting.is_empty()
                && waiting.iter().all(|it| !scenario.dials.contains_key(it.as_str()))
        );
    });
}

#[test]
fn healthy_relays_are_polled_hourly_while_dead_relays_back_off() {
    for_seeds(2, |rng| {
        let mut scenario = Scenario::new(20, 40, false, rng);
        scenario.budget.sockets = 8;
        scenario.run(24 * HOUR);
        for (url, person) in scenario.reachable_pairs() {
            let is_connected = scenario.sessions.contains_key(&(url.clone(), Task::Collect));
            let read_counts = scenario.read_counts[&(url.clone(), person)];
            assert!(is_connected || read_counts >= 23, "{url} was read {read_counts} times");
        }
        let own = &scenario.lists.everybody[&person(0)].write;
        for url in &scenario.dead {
            let expected = if own.contains(url) { 24..=60 } else { 5..=7 };
            let dials = scenario.dials[url.as_str()];
            assert!(expected.contains(&dials), "{url} was called {dials} times");
        }
    });
}

#[test]
fn each_person_keeps_two_live_relays_after_a_relay_dies() {
    for_seeds(10, |rng| {
        let mut scenario = Scenario::new(30, 20, false, rng);
        for _ in 0..2 {
            scenario.run(300 * SECOND);
            let reachable = scenario.reachable_pairs();
            for person in scenario.lists.everybody.keys() {
                let living = reachable.iter().filter(|(_, of)| of == person).count();
                let mut live = scenario.live_relays(*person);
                live.retain(|url| !scenario.dead.contains(*url));
                // The indexer may be an additional live relay for a configured person.
                if scenario.lists.people.contains(person) && living > 0 {
                    live.retain(|url| *url != INDEXER);
                }
                assert_eq!(live.len(), living.clamp(1, 2), "{live:?}");
                assert_eq!(live == [INDEXER], living == 0);
            }
            let job = scenario.sessions.keys().rfind(|(url, _)| &**url != INDEXER).cloned();
            if let Some(job) = job {
                scenario.dead.insert(job.0.to_string());
                scenario.end(&job, End::Unreachable("gone".into()), Some(DialFailure::Unreachable));
            }
        }
    });
}

#[test]
fn adding_a_follow_queries_polled_relay_for_only_that_follow() {
    for_seeds(5, |rng| {
        let mut scenario = Scenario::new(30, 10, false, rng);
        scenario.dead.clear();
        // With two sockets, only the indexer can stay live.
        scenario.budget.sockets = 2;
        scenario.run(300 * SECOND);
        scenario.read_counts.clear();
        let lists = PersonLists { write: vec![url(0)], ..PersonLists::default() };
        scenario.lists.everybody.insert(person(99), lists);
        scenario.has_new_lists = true;
        scenario.run(5 * SECOND);
        assert_eq!(scenario.read_counts, [((url(0).into(), person(99)), 1)].into());
        let wants = &scenario.scheduler.upstreams[INDEXER].jobs[&Task::Lookup].wants;
        assert!(wants.contains(&(Topic::Lists, person(99))));
    });
}

#[test]
fn run_fails_if_no_relay_responds_or_only_write_relay_is_lost() {
    for_seeds(1, |rng| {
        let mut scenario = Scenario::new(1, 1, true, rng);
        scenario.dead = [INDEXER.to_owned(), url(0)].into();
        scenario.run(HOUR);
        assert!(matches!(scenario.scheduler.end(), End::Unreachable(_)));

        let mut scenario = Scenario::new(1, 1, true, rng);
        scenario.dead.clear();
        scenario.run(2 * SECOND);
        let job = (url(0).into(), Task::Collect);
        scenario.end(&job, End::Unreachable("gone".into()), Some(DialFailure::Unreachable));
        scenario.run(HOUR);
        assert!(matches!(scenario.scheduler.end(), End::Incomplete(_)));
    });
}

#[test]
fn each_restore_round_rereads_all_relays_first() {
    for_seeds(5, |rng| {
        let mut scenario = Scenario::new(1, 4, false, rng);
        scenario.scheduler.settings.restore = true;
        scenario.dead.clear();
        for is_one_dead in [false, false, true, false] {
            scenario.dead = if is_one_dead { [url(3)].into() } else { BTreeSet::new() };
            scenario.started.clear();
            scenario.run(HOUR - 120 * SECOND);
            let count =
                |sessions: &[JobId], task| sessions.iter().filter(|job| job.1 == task).count();
            let restores = count(&scenario.started, Task::Restore);
            assert_eq!(restores, if is_one_dead { 0 } else { 4 }, "{:?}", scenario.started);
            assert_eq!(scenario.scheduler.restore_failure().is_some(), is_one_dead);
            if let Some(first) = scenario.started.iter().position(|job| job.1 == Task::Restore) {
                assert_eq!(count(&scenario.started[..first], Task::Confirm), 5);
                assert_eq!(count(&scenario.started[..first], Task::Deletions), 5);
            }
            // Advance to the next restore round, and past the dead relay's backoff.
            scenario.now += 2 * HOUR;
        }
    });
}

#[test]
fn former_relay_is_read_again_after_a_week_or_a_removal() {
    const FORMER: &str = "wss://former.example";
    const DAY: Duration = Duration::from_secs(86_400);
    for (once, is_listed_by_another) in [(true, false), (false, false), (false, true)] {
        let mut scenario = Scenario::new(2, 2, once, &mut TestRng::seed_from_u64(1));
        scenario.dead.clear();
        for (key, lists) in &mut scenario.lists.everybody {
            if *key == person(0) {
                lists.former = vec![FORMER.to_owned()];
            } else if is_listed_by_another {
                lists.write.push(FORMER.to_owned());
            }
        }
        let mut reads_after = |pause: Duration, revision: &str| {
            scenario.now += pause;
            if once {
                scenario.restart();
            }
            scenario.scheduler.set_store_revision(revision.to_owned());
            scenario.run(HOUR / 6);
            scenario.read_counts.remove(&(FORMER.into(), person(0))).is_some()
        };
        let steps = [(0, "a"), (6, "a"), (1, "a"), (1, "a"), (0, "b"), (1, "b")];
        let reads = steps.map(|(days, revision)| reads_after(days * DAY, revision));
        assert_eq!(reads, [true, false, true, false, true, false], "{once} {is_listed_by_another}");
    }
}
