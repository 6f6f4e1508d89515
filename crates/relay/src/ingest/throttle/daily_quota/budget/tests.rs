//! Runs weeks of traffic through a [`Budget`], with a model of a store that evicts oldest first.

use std::collections::HashSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};

use rand::RngExt;
use zeolite_testkit::{TestRng, for_seeds, for_seeds_including};

use super::*;

const EVENT_BYTES: u64 = 1_000;
const LIMIT_EVENTS: u64 = 12_000;
const HISTORY_DAYS: u64 = 60;
const USUAL_EVENTS: u64 = LIMIT_EVENTS / HISTORY_DAYS;
const FLOOD_EVENTS: u64 = 3 * LIMIT_EVENTS;
const REGULARS: u64 = 50;
const FLOOD_ADDRESSES: u64 = 300;
const MIRROR: Route = Route::Mirror { upstream: 1, is_backfill: false };
const BACKFILL: Route = Route::Mirror { upstream: 1, is_backfill: true };

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Content {
    RegularsNotes,
    Messages,
    NewUsers,
    OneKey,
    OneRegular,
    FreshKeys,
    OneInbox,
    AllInboxes,
    Requests,
}
use Content::*;

const FLOODS: [Content; 6] = [OneKey, OneRegular, FreshKeys, OneInbox, AllInboxes, Requests];

/// How the events reach the relay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Path {
    /// Users have their own IP addresses, and a flood has 300.
    Addresses,
    OneAddress,
    /// Each event has its own connection.
    Tor,
    Mirror,
}

const PATHS: [Path; 4] = [Path::Addresses, Path::OneAddress, Path::Tor, Path::Mirror];

fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

struct Relay<'a> {
    budget: Budget,
    now: u64,
    path: Path,
    rng: &'a mut TestRng,
    known: HashSet<u64>,
    /// Every event that was offered, and whether it was accepted.
    log: Vec<(Content, Write, bool)>,
}

impl<'a> Relay<'a> {
    /// A relay whose store holds 60 days of history, at a random time of day.
    fn new(path: Path, rng: &'a mut TestRng) -> Self {
        let now = 20_000 * DAY_S + rng.random_range(0..DAY_S);
        let mut budget = Budget::new(LIMIT_EVENTS * EVENT_BYTES, Timestamp(now));
        budget.set_history(USUAL_EVENTS * EVENT_BYTES);
        budget.observe_size(LIMIT_EVENTS * EVENT_BYTES);
        let known = (0..REGULARS).flat_map(|user| [hash((user, false)), hash((user, true))]);
        Self { budget, now, path, rng, known: known.collect(), log: Vec::new() }
    }

    fn skip(&mut self, seconds: u64) {
        self.now += seconds;
        self.budget.advance(Timestamp(self.now));
    }

    fn restart(&mut self) {
        self.budget = serde_json::from_value(serde_json::to_value(&self.budget).unwrap()).unwrap();
    }

    fn write(&mut self, content: Content) -> Write {
        let regular = self.rng.random_range(0..REGULARS);
        let party = match content {
            RegularsNotes | Messages | AllInboxes => regular,
            OneRegular | OneInbox => 0,
            OneKey => REGULARS,
            NewUsers => self.rng.random_range(1_000..1_100),
            FreshKeys | Requests => self.rng.random(),
        };
        let is_message = matches!(content, Messages | OneInbox | AllInboxes);
        let address = match content {
            RegularsNotes | NewUsers => party,
            Messages => self.rng.random_range(0..4 * REGULARS),
            _ => 1_000_000 + self.rng.random_range(0..FLOOD_ADDRESSES),
        };
        let route = match self.path {
            Path::Addresses => Route::Client(hash(("address", address, is_message))),
            Path::OneAddress => Route::Client(hash(is_message)),
            Path::Tor => Route::Client(self.rng.random()),
            Path::Mirror => MIRROR,
        };
        Write {
            bytes: EVENT_BYTES,
            route,
            created_at: Timestamp(self.now),
            party: hash((party, is_message)),
            is_message,
            is_late: false,
            is_request: content == Requests,
        }
    }

    fn offer(&mut self, content: Content, write: Write) -> bool {
        let is_known = || self.known.contains(&write.party);
        let account = self.budget.decide(&write, &is_known);
        match account {
            Some(account) => self.budget.pay(&write, account, write.bytes),
            None => self.budget.reject(&write, &is_known),
        }
        self.log.push((content, write, account.is_some()));
        account.is_some()
    }

    /// A day with the usual traffic, and with `extra` events spread over it.
    fn day(&mut self, extra: &[(Content, u64)]) {
        const STEPS: u64 = 96;
        let usual = [
            (RegularsNotes, USUAL_EVENTS * 7 / 10),
            (Messages, USUAL_EVENTS / 5),
            (NewUsers, USUAL_EVENTS / 10),
        ];
        for step in 0..STEPS {
            self.skip(DAY_S / STEPS);
            for &(content, events) in extra.iter().chain(&usual) {
                for _ in events * step / STEPS..events * (step + 1) / STEPS {
                    let write = self.write(content);
                    self.offer(content, write);
                }
            }
        }
    }

    /// The fraction of these events that was accepted.
    fn accepted(&self, contents: &[Content]) -> f64 {
        let log = || self.log.iter().filter(|(content, ..)| contents.contains(content));
        log().filter(|(.., is_accepted)| *is_accepted).count() as f64 / log().count() as f64
    }

    /// The history that is left, as a fraction of what would be left without the floods.
    fn history_left(&self, percent_full: u64) -> f64 {
        let accepted = || self.log.iter().filter(|(.., is_accepted)| *is_accepted);
        let honest = self.log.iter().filter(|(content, ..)| !FLOODS.contains(content));
        let left = |added: usize| {
            LIMIT_EVENTS.saturating_sub(added as u64).min(LIMIT_EVENTS * percent_full / 100) as f64
        };
        left(accepted().count()) / left(honest.count())
    }
}

#[allow(clippy::print_stdout, reason = "shows the margins with --nocapture")]
#[track_caller]
fn assert_at_least(what: impl std::fmt::Debug, value: f64, minimum: f64) {
    println!("{what:?}: {value:.3}");
    assert!(value >= minimum, "{what:?}: {value}");
}

#[test]
fn flood_by_any_path_leaves_half_of_the_history_however_full_the_store() {
    for_seeds(1, |rng| {
        for (flood, path) in FLOODS.into_iter().flat_map(|flood| PATHS.map(|path| (flood, path))) {
            let mut relay = Relay::new(path, rng);
            relay.day(&[(flood, FLOOD_EVENTS)]);
            for percent in [10, 30, 60, 100] {
                assert_at_least(("flood", percent, flood, path), relay.history_left(percent), 0.5);
            }
        }
    });
}

#[test]
fn three_floods_four_days_apart_leave_a_third_of_the_history() {
    for_seeds_including(&[3_924_879_395], 2, |rng| {
        for flood in FLOODS {
            let mut relay = Relay::new(Path::Addresses, rng);
            for day in 0..9 {
                relay.day(&[(flood, if day % 4 == 0 { FLOOD_EVENTS } else { 0 })]);
                relay.restart();
            }
            assert_at_least(("three floods", flood), relay.history_left(100), 1.0 / 3.0);
        }
    });
}

#[test]
fn only_traffic_that_lasts_four_days_becomes_usual() {
    for (what, days, usual) in [
        ("two floods across midnight", [9, 9, 2, 2, 9, 9, 2], 2),
        ("two such floods at both ends of the week", [9, 9, 2, 2, 2, 9, 9], 2),
        ("three such floods", [9, 9, 2, 9, 9, 2, 9], 2),
        ("a flood every other day", [9, 2, 9, 2, 9, 2, 9], 2),
        ("growth for three days", [2, 2, 2, 2, 7, 8, 9], 2),
        ("growth for four days", [2, 2, 2, 6, 7, 8, 9], 6),
        ("a quiet weekend", [9, 9, 9, 2, 2, 9, 9], 9),
    ] {
        let budget = Budget { days: days.into(), ..Budget::default() };
        assert_eq!(budget.usual_bytes_per_day(), usual, "{what}");
    }
}

#[test]
fn regular_users_and_messages_to_them_get_through_a_flood_from_300_addresses() {
    for_seeds(2, |rng| {
        for flood in [OneKey, FreshKeys, OneInbox, AllInboxes, Requests] {
            let mut relay = Relay::new(Path::Addresses, rng);
            relay.day(&[(flood, FLOOD_EVENTS)]);
            assert_at_least(("regulars", flood), relay.accepted(&[RegularsNotes]), 0.99);
            assert_at_least(("messages", flood), relay.accepted(&[Messages]), 0.9);
        }
    });
}

#[test]
fn messages_get_through_a_flood_that_uses_up_one_address_after_another() {
    for_seeds(1, |rng| {
        let mut relay = Relay::new(Path::Tor, rng);
        relay.budget.set_limit(8 * LIMIT_EVENTS * EVENT_BYTES);
        for address in 0..FLOOD_ADDRESSES {
            loop {
                let write =
                    Write { route: Route::Client(hash(address)), ..relay.write(AllInboxes) };
                if !relay.offer(AllInboxes, write) {
                    break;
                }
            }
        }
        for _ in 0..USUAL_EVENTS {
            let write = relay.write(Messages);
            relay.offer(Messages, write);
        }
        assert_at_least("one address after another", relay.accepted(&[Messages]), 0.9);
    });
}

#[test]
fn regular_users_get_through_a_flood_that_shares_their_path() {
    for_seeds(1, |rng| {
        for (flood, path) in [OneKey, FreshKeys, AllInboxes].into_iter().zip(&PATHS[1..]) {
            let mut relay = Relay::new(*path, rng);
            relay.day(&[(flood, FLOOD_EVENTS)]);
            assert_at_least(("same path", flood, path), relay.accepted(&[RegularsNotes]), 0.99);
        }
    });
}

#[test]
fn day_worth_a_quarter_of_the_limit_is_accepted_even_in_one_burst() {
    for_seeds(1, |rng| {
        for content in [NewUsers, RegularsNotes, Messages, OneRegular] {
            for path in PATHS {
                let mut relay = Relay::new(path, rng);
                for _ in 0..LIMIT_EVENTS / 4 {
                    let write = relay.write(content);
                    relay.offer(content, write);
                }
                relay.day(&[]);
                assert!(relay.budget.shortfall().is_none(), "{content:?} {path:?}");
            }
        }
    });
}

#[test]
fn twice_the_usual_traffic_is_accepted_by_any_path() {
    for_seeds(1, |rng| {
        for path in PATHS {
            let mut relay = Relay::new(path, rng);
            for _ in 0..30 {
                relay.day(&[(NewUsers, USUAL_EVENTS)]);
            }
            assert!(relay.log.iter().all(|(.., is_accepted)| *is_accepted), "{path:?}");
        }
    });
}

#[test]
fn eightfold_growth_loses_little_and_names_a_limit_that_fits() {
    for_seeds(4, |rng| {
        let all = [RegularsNotes, Messages, NewUsers];
        let growth = [(RegularsNotes, 49), (Messages, 14), (NewUsers, 7)]
            .map(|(content, tenths)| (content, USUAL_EVENTS * tenths / 10));
        for path in [Path::Addresses, Path::Mirror] {
            let mut relay = Relay::new(path, rng);
            let mut fitting = 0;
            for _ in 0..7 {
                relay.day(&growth);
                fitting = fitting.max(relay.budget.shortfall().map_or(0, |(_, bytes)| bytes));
            }
            assert_at_least(("growth", path), relay.accepted(&all), 0.85);

            let mut relay = Relay::new(path, rng);
            relay.budget.set_limit(fitting);
            for _ in 0..7 {
                relay.day(&growth);
            }
            assert_at_least(("growth under the named limit", path), relay.accepted(&all), 1.0);
        }
    });
}

#[test]
fn catching_up_after_an_outage_is_not_rationed() {
    for_seeds(1, |rng| {
        for (days, is_running) in [(3, true), (50, true), (50, false), (200, false)] {
            let mut relay = Relay::new(Path::Mirror, rng);
            relay.day(&[]);
            if is_running {
                (0..days).for_each(|_| relay.skip(DAY_S));
            } else {
                relay.restart();
                relay.skip(days * DAY_S);
            }
            for _ in 0..days * USUAL_EVENTS {
                let write = Write { is_late: true, ..relay.write(NewUsers) };
                assert!(relay.offer(NewUsers, write), "{days} days");
            }
        }
    });
}

#[test]
fn outage_lets_no_more_requests_in_than_the_bucket_holds() {
    for_seeds(1, |rng| {
        let mut relay = Relay::new(Path::Mirror, rng);
        relay.skip(200 * DAY_S);
        let mut accepted_bytes = 0;
        for _ in 0..FLOOD_EVENTS {
            let write = Write { is_late: true, ..relay.write(Requests) };
            accepted_bytes += u64::from(relay.offer(Requests, write)) * write.bytes;
        }
        assert!(accepted_bytes <= relay.budget.capacity(), "{accepted_bytes}");
    });
}

#[test]
fn young_store_misses_no_more_in_a_day_than_it_holds() {
    let mut budget = Budget::new(1_000_000, Timestamp(0));
    budget.observe_size(10_000);
    budget.set_history(24 * 10_000);
    budget.advance(Timestamp(3 * DAY_S));
    assert_eq!(budget.arrears, 30_000);
}

#[test]
fn bystanders_are_not_charged_for_a_flood_from_300_addresses() {
    let mut recent = RecentBytes::default();
    for address in 0..FLOOD_ADDRESSES {
        let write = Write { route: Route::Client(hash(address)), ..Write::default() };
        recent.update(&write, |used| used + EVENT_BYTES);
    }
    let charged = (1_000..11_000_u64).filter(|sender| recent.get(hash(sender)) > 0).count();
    assert!(charged <= 5, "{charged} of 10,000");
}

#[test]
fn ordinary_days_build_up_no_arrears_for_a_backdated_flood() {
    for_seeds(1, |rng| {
        let mut relay = Relay::new(Path::Mirror, rng);
        relay.budget.set_history(USUAL_EVENTS * EVENT_BYTES * 5 / 4);
        for _ in 0..100 {
            relay.day(&[]);
        }
        relay.log.clear();
        for _ in 0..FLOOD_EVENTS {
            let write = Write { is_late: true, ..relay.write(FreshKeys) };
            relay.offer(FreshKeys, write);
        }
        assert_at_least("backdated", relay.history_left(100), 0.6);
    });
}

/// The mirror is assumed to have forgotten every id, as it does with `--full`.
#[test]
fn flood_that_an_upstream_keeps_stays_out_for_15_weeks_and_in_a_backfill() {
    for_seeds(1, |rng| {
        for flood in [OneKey, FreshKeys, AllInboxes] {
            let mut relay = Relay::new(Path::Mirror, rng);
            relay.day(&[(flood, LIMIT_EVENTS)]);
            let rejected =
                relay.log.iter().filter(|(it, _, is_accepted)| *it == flood && !is_accepted);
            let kept_out: Vec<_> = rejected.map(|(_, write, _)| *write).step_by(10).collect();
            for week in 0..15 {
                relay.skip(7 * DAY_S);
                relay.restart();
                let route = if week % 2 == 0 { MIRROR } else { BACKFILL };
                for write in &kept_out {
                    assert!(!relay.offer(flood, Write { route, is_late: true, ..*write }));
                }
                assert!(relay.budget.shortfall().is_none());
            }
            let regulars =
                Write { created_at: kept_out[0].created_at, ..relay.write(RegularsNotes) };
            assert!(relay.offer(RegularsNotes, regulars));
            for _ in 0..LIMIT_EVENTS {
                let write = Write { route: BACKFILL, ..relay.write(NewUsers) };
                assert!(relay.offer(NewUsers, write));
            }
        }
    });
}

#[test]
fn other_nodes_are_never_rationed_but_use_up_the_budget_for_unknown_keys() {
    for_seeds(1, |rng| {
        let mut relay = Relay::new(Path::Addresses, rng);
        for _ in 0..LIMIT_EVENTS {
            let write = Write { route: Route::Node, ..relay.write(FreshKeys) };
            assert!(relay.offer(FreshKeys, write));
        }
        let [fresh, regulars] = [FreshKeys, RegularsNotes].map(|content| relay.write(content));
        assert!(!relay.offer(FreshKeys, fresh));
        assert!(relay.offer(RegularsNotes, regulars));
    });
}

#[test]
fn deleting_events_refunds_the_budget_but_eviction_does_not() {
    let mut budget = Budget::new(8_000, Timestamp(0));
    budget.observe_size(10_000);
    budget.spend(2_000);
    budget.on_evicted(2_000, None);
    budget.observe_size(8_000);
    assert_eq!(budget.left(), 1_000);
    budget.observe_size(5_500);
    assert_eq!((budget.left(), budget.arrears), (3_000, 500));
}

#[test]
fn eviction_between_the_last_save_and_a_kill_earns_no_refund() {
    let mut saved = Budget::new(8_000, Timestamp(0));
    saved.observe_size(10_000);
    saved.spend(2_000);
    saved.set_limit(8_000);
    saved.observe_size(8_000);
    assert_eq!(saved.left(), 1_000);
}

#[test]
fn refill_in_one_second_steps_loses_nothing_to_rounding() {
    let mut budget = Budget::new(365_000, Timestamp(0));
    budget.spend(10_000);
    for second in 1..=DAY_S {
        budget.advance(Timestamp(second));
    }
    assert_eq!(budget.spent, 8_000);
}
