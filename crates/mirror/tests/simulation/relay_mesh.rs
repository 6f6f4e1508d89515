//! Several relays that mirror each other.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use zeolite_mirror::{Direction, Mode, Phase, Settings};
use zeolite_proto::{Event, EventId, Filter, Outcome};
use zeolite_testkit::{Factory, TestRng, for_seeds, for_seeds_including};

use crate::floods::{FLOOD_DAYS, flood, size_limit, stored_of};
use crate::local_side::is_protected;
use crate::simulator::{START_TIME, Simulator};
use crate::store::{Store, parse};
use crate::support::{history, ids};
use crate::upstream_behaviour::{Behaviour, Negentropy};

const HOUR: Duration = Duration::from_secs(3600);

/// How long events are published and faults are injected.
const FAULT_PERIOD: Duration = Duration::from_secs(600);

/// A mirror of the node `there` that runs at the node `here`.
struct Link<'r> {
    here: usize,
    there: usize,
    simulator: Simulator<'r>,
}

/// Relays, and the mirrors between them. A mirror's simulator borrows the two stores while it runs.
struct Network<'r> {
    stores: Vec<Store>,
    links: Vec<Link<'r>>,
    now: Duration,
}

impl Network<'_> {
    /// Runs in steps of this length. Events that one mirror brings reach the others after the step.
    fn run(&mut self, end: Duration, step: Duration) {
        while self.now < end {
            self.now += step;
            self.stores.iter_mut().for_each(|store| store.now = START_TIME + self.now.as_secs());
            for at in 0..self.links.len() {
                let Link { here, there, simulator } = &mut self.links[at];
                let (here, there) = (*here, *there);
                std::mem::swap(&mut self.stores[here], &mut simulator.local.store);
                std::mem::swap(&mut self.stores[there], &mut simulator.upstream.store);
                simulator.run(self.now);
                std::mem::swap(&mut self.stores[here], &mut simulator.local.store);
                std::mem::swap(&mut self.stores[there], &mut simulator.upstream.store);
                self.broadcast_new_events(here, Some(at));
                self.broadcast_new_events(there, Some(at));
            }
        }
    }

    /// Delivers a node's new events to every mirror attached to it, other than `except`.
    fn broadcast_new_events(&mut self, node: usize, except: Option<usize>) {
        for event in std::mem::take(&mut self.stores[node].new_events) {
            for (at, link) in self.links.iter_mut().enumerate() {
                if Some(at) != except && [link.here, link.there].contains(&node) {
                    link.simulator.on_external_event(self.now, link.here == node, &event);
                }
            }
        }
    }

    /// A client publishes an event at one relay.
    fn publish(&mut self, node: usize, event: &Event) -> Outcome {
        let outcome = self.stores[node].publish(event);
        self.broadcast_new_events(node, None);
        outcome
    }
}

/// Creates a mirror whose upstream's random faults stop after `FAULT_PERIOD`.
fn link<'r>(
    (here, there): (usize, usize),
    settings: Settings,
    behaviour: Behaviour,
    rng: &'r mut TestRng,
) -> Link<'r> {
    let mut simulator = Simulator::new(settings, behaviour, rng);
    simulator.stop_faults_at(FAULT_PERIOD);
    Link { here, there, simulator }
}

fn rngs(count: usize, rng: &mut TestRng) -> Vec<TestRng> {
    (0..count).map(|_| TestRng::seed_from_u64(rng.random())).collect()
}

/// Generates an event that could make stores diverge. Deletions by id target only notes, because a
/// deleted replaceable event suppresses older versions only on nodes that have seen it.
fn random_event(factory: &mut Factory, notes: &mut Vec<Value>, rng: &mut TestRng) -> Event {
    let author = rng.random_range(0..3);
    let at = START_TIME - rng.random_range(0..10);
    let late = START_TIME + 100 * rng.random_range(0..100);
    let address = *["", "x"].choose(rng).expect("two");
    let key = factory.pubkey(author);
    let draft = factory.draft(author).content(&rng.random::<u32>().to_string());
    let draft = match rng.random_range(0..12) {
        0..2 => draft.at(if rng.random() { late } else { at }),
        2..5 => draft.at(at).kind(0),
        5..8 => draft.at(at).kind(30_023).tag(&["d", address]),
        8 => match notes.choose(rng) {
            Some(note) => {
                draft.at(START_TIME + 20_000).kind(5).tag(&["e", note["id"].as_str().expect("hex")])
            }
            None => draft.at(at),
        },
        9 => draft.at(at).kind(5).tag(&["a", &format!("30023:{key}:{address}")]),
        10 => draft.at(at).kind(20_001),
        _ if rng.random_ratio(1, 4) => draft.at(at - 5).kind(62).tag(&["relay", "ALL_RELAYS"]),
        _ => draft.at(at).tag(&["-"]),
    };
    let expires = START_TIME + rng.random_range(0..FAULT_PERIOD.as_secs());
    let event = match rng.random_ratio(1, 3) {
        true => draft.tag(&["expiration", &expires.to_string()]).build(),
        false => draft.build(),
    };
    if event["kind"] == 1 {
        notes.push(event.clone());
    }
    parse(&event)
}

/// The ids of events that mirrors may pass on.
fn shareable_ids(store: &Store) -> BTreeSet<EventId> {
    let events = store.query(&Filter::default()).into_iter();
    let events = events.filter(|event| !is_protected(event));
    events.map(|event| event.view().id()).collect()
}

/// Covers replacements, expirations, deletions, requests to vanish, future-dated events, full
/// stores and disconnects, in any order at any node.
#[test]
fn stores_that_mirror_each_other_become_equal() {
    let regressions =
        [50_401_682, 284_251_127, 727_554_561, 1_920_508_952, 3_324_664_518, 3_961_864_883];
    for_seeds_including(&regressions, 40, |rng| {
        let nodes = rng.random_range(2..5);
        let mut ends = Vec::new();
        for here in 1..nodes {
            let there = rng.random_range(0..here);
            match rng.random() {
                true => ends.push((here, there, Direction::Both)),
                false => ends.extend([
                    (here, there, Direction::Down),
                    (there, here, *[Direction::Down, Direction::Both].choose(rng).expect("two")),
                ]),
            }
        }
        let mut rngs = rngs(ends.len(), rng);
        let links = ends.iter().zip(&mut rngs).map(|(&(here, there, direction), own)| {
            let settings = Settings {
                dir: direction,
                mode: if rng.random_ratio(1, 4) { Mode::Req } else { Mode::Auto },
                audit_s: 3 * 3600,
                ..Settings::default()
            };
            let cap = *[usize::MAX, 10].choose(rng).expect("two");
            let behaviour = Behaviour {
                negentropy: Negentropy::Supported { cap, reports_cap: false, frame_bytes_max: 0 },
                disconnect_one_in: *[0, 30, 100].choose(rng).expect("three"),
                throttle_event_one_in: *[0, 10].choose(rng).expect("two"),
                ignore_one_in: *[0, 50].choose(rng).expect("two"),
                ..Behaviour::default()
            };
            link((here, there), settings, behaviour, own)
        });
        let links = links.collect();
        let stores = (0..nodes).map(|_| Store::new()).collect();
        let mut network = Network { stores, links, now: Duration::ZERO };
        network.stores[0].rejects_future = rng.random();
        let (mut factory, mut notes) = (Factory::unsigned(rng.random_range(0..1000)), Vec::new());
        for second in 0..FAULT_PERIOD.as_secs() / 2 {
            network.run(Duration::from_secs(2 * second), Duration::from_secs(1));
            if rng.random_ratio(1, 5) {
                let event = random_event(&mut factory, &mut notes, rng);
                network.publish(rng.random_range(0..nodes), &event);
            }
            if rng.random_ratio(1, 40) {
                let store = &mut network.stores[rng.random_range(0..nodes)];
                store.is_full = !store.is_full;
            }
        }
        network.run(FAULT_PERIOD, Duration::from_secs(1));
        network.stores.iter_mut().for_each(|store| store.is_full = false);
        // A version that was superseded by one that has expired waits for the weekly comparison.
        let is_equal_after = |days: u32| {
            network.run(HOUR * 24 * days, Duration::from_secs(60));
            let held: Vec<_> = network.stores.iter().map(shareable_ids).collect();
            held.windows(2).all(|pair| pair[0] == pair[1])
        };
        let is_equal = [3, 8].into_iter().any(is_equal_after);
        let held: Vec<_> = network.stores.iter().map(shareable_ids).collect();
        assert!(is_equal, "{ends:?}: {held:#?}");
        for link in &network.links {
            assert_eq!(link.simulator.failures(), [""; 0], "{ends:?}");
        }
    });
}

/// Some nodes guard their private kinds, and no mirror has a key.
#[test]
fn mirror_is_incomplete_exactly_if_its_peer_hides_private_events_that_it_wants() {
    for_seeds(20, |rng| {
        let nodes = rng.random_range(2..5);
        let is_guarded: Vec<bool> = (0..nodes).map(|_| rng.random()).collect();
        let mut rngs = rngs(nodes - 1, rng);
        let links = (1..nodes).zip(&mut rngs).map(|(here, own)| {
            let there = rng.random_range(0..here);
            let named = Filter::new().kinds([1, 5, 1059]);
            let settings = Settings {
                dir: *[Direction::Down, Direction::Both, Direction::Up].choose(rng).expect("three"),
                mode: if rng.random_ratio(1, 4) { Mode::Req } else { Mode::Auto },
                filter: if rng.random_ratio(1, 3) { named } else { Filter::new() },
                private: Some(rng.random()),
                ..Settings::default()
            };
            let behaviour = Behaviour {
                guards_private_kinds: is_guarded[there],
                disconnect_one_in: *[0, 30].choose(rng).expect("two"),
                ..Behaviour::default()
            };
            link((here, there), settings, behaviour, own)
        });
        let links = links.collect();
        let stores = (0..nodes).map(|_| Store::new()).collect();
        let mut network = Network { stores, links, now: Duration::ZERO };
        for event in history(40, 10, &[1, 1059]) {
            network.publish(rng.random_range(0..nodes), &event);
        }
        network.run(HOUR * 5 + FAULT_PERIOD / 2, Duration::from_secs(10));

        for Link { here, there, simulator } in &network.links {
            let settings = simulator.machine.settings();
            let is_wanted = settings.sends_private() || settings.filter.kinds.is_some();
            let is_unread = settings.dir.is_down() && is_wanted && is_guarded[*there];
            assert_eq!(simulator.failures(), Vec::from_iter(is_unread.then_some("private_unread")));
            if settings.dir.is_down() && !is_unread {
                let asked = if is_wanted { Filter::new() } else { Filter::new().kinds([1]) };
                let [ours, theirs] =
                    [here, there].map(|at| ids(&network.stores[*at].query(&asked)));
                assert!(ours.is_superset(&theirs), "{here} of {there}");
            }
        }
    });
}

/// Each link is killed at random, before or after it has saved its positions, and finds its peer down.
#[test]
fn live_only_tables_pass_on_every_new_event_and_no_history_through_restarts() {
    for_seeds(40, |rng| {
        let nodes = rng.random_range(2..5);
        let mut ends = Vec::new();
        for here in 1..nodes {
            let there = rng.random_range(0..here);
            let one_way = *[Direction::Down, Direction::Up].choose(rng).expect("two");
            match rng.random() {
                true => ends.push((here, there, Direction::Both)),
                false => ends.extend([(here, there, one_way), (there, here, one_way)]),
            }
        }
        let mut factory = Factory::unsigned(rng.random_range(0..1000));
        let mut stores: Vec<_> = (0..nodes).map(|_| Store::new()).collect();
        for (node, store) in stores.iter_mut().enumerate() {
            store.publish(&parse(&factory.note(node, START_TIME - 1, "history")));
            store.new_events.clear();
        }
        let histories: Vec<_> = stores.iter().map(shareable_ids).collect();
        // A download resumes by `created_at`, so it misses what its upstream gets late from a third relay.
        let is_pushed = ends.iter().all(|(.., dir)| *dir == Direction::Up);
        let mut rngs = rngs(ends.len(), rng);
        let links = ends.iter().zip(&mut rngs).map(|(&(here, there, dir), own)| {
            let behaviour = Behaviour {
                disconnect_one_in: *[0, 30, 100].choose(rng).expect("three"),
                throttle_event_one_in: *[0, 10].choose(rng).expect("two"),
                ..Behaviour::default()
            };
            let settings = Settings { dir, live_only: true, ..Settings::default() };
            let mut link = link((here, there), settings, behaviour, own);
            link.simulator.add_live_table(1);
            link
        });
        let links = links.collect();
        let mut network = Network { stores, links, now: Duration::ZERO };
        let mut published = Vec::new();
        for second in 0..FAULT_PERIOD.as_secs() {
            if rng.random_ratio(1, 5) {
                let node = rng.random_range(0..nodes);
                let note = parse(&factory.note(node, START_TIME + second, "new"));
                assert_eq!(network.publish(node, &note), Outcome::Stored);
                published.push((node, note.id()));
            }
            let Link { here, simulator, .. } = &mut network.links[rng.random_range(0..ends.len())];
            if rng.random() {
                simulator.save_positions();
            }
            if rng.random_ratio(1, 20) {
                let idle = network.now.saturating_sub(simulator.now());
                simulator.restart_live_table(idle, network.stores[*here].log.len());
                simulator.connect_failures_left = *[0, 0, 3, 8].choose(rng).expect("four");
            }
            network.run(Duration::from_secs(second + 1), Duration::from_secs(1));
        }
        network.links.iter_mut().for_each(|link| link.simulator.stop_faults_at(FAULT_PERIOD));
        network.run(HOUR * 2, Duration::from_secs(60));
        for (node, store) in network.stores.iter().enumerate() {
            let held = shareable_ids(store);
            for (origin, id) in &published {
                let is_linked = ends
                    .iter()
                    .any(|it| [(node, *origin), (*origin, node)].contains(&(it.0, it.1)));
                let is_due = is_pushed || is_linked;
                assert!(held.contains(id) || !is_due, "{ends:?}: {node} lacks {id} of {origin}");
            }
            let old = histories.iter().filter(|history| !history.is_disjoint(&held));
            assert_eq!(old.count(), 1, "{ends:?}: {node} has another relay's history");
        }
        for link in &network.links {
            let progress = link.simulator.machine.progress();
            assert!(!progress.is_incomplete(), "{ends:?}: {:?}", progress.findings);
        }
    });
}

/// Node 0 has no size limit. The others download from it, and mirror each other in a chain.
#[test]
fn flood_that_one_relay_keeps_for_months_stays_out_of_the_others() {
    for_seeds(4, |rng| {
        let nodes = rng.random_range(2..5);
        let mut ends = vec![(1, 0, Direction::Down)];
        for here in 2..nodes {
            ends.push((here, here - 1, Direction::Both));
            ends.extend(rng.random_bool(0.5).then_some((here, 0, Direction::Down)));
        }
        let flood = flood(60, *[3_600, 90 * 86_400].choose(rng).expect("two"));
        let mut stores: Vec<_> = (0..nodes).map(|_| Store::new()).collect();
        for store in &mut stores[1..] {
            (store.retention, store.over_budget) = (size_limit(1), ids(&flood));
        }
        let mut rngs = rngs(ends.len(), rng);
        let links = ends.iter().zip(&mut rngs).map(|(&(here, there, dir), own)| {
            let mode = if rng.random_ratio(1, 4) { Mode::Req } else { Mode::Auto };
            let settings = Settings { dir, mode, audit_s: 86_400, ..Settings::default() };
            let mut link = link((here, there), settings, Behaviour::default(), own);
            link.simulator.machine.set_horizon(stores[here].horizon());
            link
        });
        let links = links.collect();
        let mut network = Network { stores, links, now: Duration::ZERO };
        network.run(Duration::from_secs(rng.random_range(0..3)), Duration::from_secs(1));
        flood.iter().for_each(|event| _ = network.publish(0, event));

        let (mut factory, mut notes) = (Factory::unsigned(rng.random_range(0..1000)), Vec::new());
        for week in 1..=FLOOD_DAYS / 7 {
            let event = random_event(&mut factory, &mut notes, rng);
            network.publish(0, &event);
            network.run(HOUR * 24 * 7 * week, HOUR);
            let at = rng.random_range(0..ends.len());
            let Link { here, simulator, .. } = &mut network.links[at];
            simulator.restart(simulator.machine.settings().clone(), Duration::ZERO);
            simulator.machine.set_horizon(network.stores[*here].horizon());
        }
        network.run(network.now + HOUR * 24 * 2, HOUR);
        let mut expected = shareable_ids(&network.stores[0]);
        expected.retain(|id| flood.iter().all(|event| event.id() != *id));
        for store in &network.stores[1..] {
            assert_eq!(stored_of(&flood, store), 0, "{ends:?}");
            assert!(shareable_ids(store).is_superset(&expected), "{ends:?}");
        }
    });
}

/// The nodes form a full mesh, and each mirror may upload each event at most once.
#[test]
fn ephemeral_events_reach_every_node_once() {
    for direction in [Direction::Both, Direction::Down, Direction::Up] {
        let mut rng = TestRng::seed_from_u64(4);
        let nodes = 4;
        let pairs = (0..nodes).flat_map(|here| (0..nodes).map(move |there| (here, there)));
        let pairs: Vec<_> = pairs.filter(|(here, there)| here != there).collect();
        let mut rngs = rngs(pairs.len(), &mut rng);
        let links = pairs.iter().zip(&mut rngs).map(|(&ends, own)| {
            link(
                ends,
                Settings { dir: direction, ..Settings::default() },
                Behaviour::default(),
                own,
            )
        });
        let links = links.collect();
        let stores = (0..nodes).map(|_| Store::new()).collect();
        let mut network = Network { stores, links, now: Duration::ZERO };
        network.run(Duration::from_secs(60), Duration::from_secs(1));
        assert!(
            network.links.iter().all(|link| link.simulator.machine.progress().phase == Phase::Live)
        );
        let mut factory = Factory::unsigned(1);
        let events: Vec<Event> = (0..40)
            .map(|at| factory.draft(0).kind(20_001).tags(json!([["n", at.to_string()]])).build())
            .map(|event| parse(&event))
            .collect();
        for (at, event) in events.iter().enumerate() {
            assert_eq!(network.publish(at % nodes, event), Outcome::Ephemeral);
        }
        network.run(Duration::from_secs(90), Duration::from_secs(1));
        for store in &network.stores {
            assert!(events.iter().all(|event| store.has_broadcast(event)), "{direction:?}");
        }
        for link in &network.links {
            let counts = &link.simulator.machine.progress().counts;
            assert!(counts.sent <= 40, "{direction:?}: {} sent", counts.sent);
            assert_eq!(counts.ephemeral_dropped, 0, "{direction:?}");
        }
    }
}
