//! Runs weeks of traffic through a [`Budget`], with a model of a store that evicts oldest first.

use std::collections::HashSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::ops::Range;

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
const RETURNING_KEYS: Range<u64> = 2_000_000..2_000_600;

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
    /// 600 keys that return, and so become known after a day.
    ReturningKeys,
}
use Content::*;

const USUAL: [Content; 3] = [RegularsNotes, Messages, NewUsers];
const FLOODS: [Content; 6] = [OneKey, OneRegular, FreshKeys, OneInbox, AllInboxes, Requests];

/// How the events reach the relay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Path {
    /// Users have their own IP addresses, and a flood has 300.
    Addresses,
    OneAddress,
    /// Each event has its own connection.
    Tor,
}

const PATHS: [Path; 3] = [Path::Addresses, Path::OneAddress, Path::Tor];

fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

struct Relay<'a> {
    budget: Budget,
    now: u64,
    path: Path,
    usual_events: u64,
    regulars: u64,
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
        Self {
            budget,
            now,
            path,
            usual_events: USUAL_EVENTS,
            regulars: REGULARS,
            rng,
            known: known.collect(),
            log: Vec::new(),
        }
    }

    /// Like [`Self::new`], with a regular user for each event of a usual day.
    fn large(path: Path, bytes_max: u64, rng: &'a mut TestRng) -> Self {
        let usual_events = bytes_max / EVENT_BYTES / HISTORY_DAYS;
        let mut relay = Self { usual_events, regulars: usual_events, ..Self::new(path, rng) };
        relay.budget.set_limit(bytes_max);
        relay.budget.set_history(usual_events * EVENT_BYTES);
        let users = 0..usual_events;
        relay.known.extend(users.flat_map(|user| [hash((user, false)), hash((user, true))]));
        relay
    }

    fn skip(&mut self, seconds: u64) {
        self.now += seconds;
        self.budget.advance(Timestamp(self.now));
    }

    fn restart(&mut self) {
        self.budget = serde_json::from_value(serde_json::to_value(&self.budget).unwrap()).unwrap();
    }

    fn write(&mut self, content: Content) -> Write {
        let regular = self.rng.random_range(0..self.regulars);
        let party = match content {
            RegularsNotes | Messages | AllInboxes => regular,
            OneRegular | OneInbox => 0,
            OneKey => self.regulars,
            NewUsers => self.rng.random_range(100_000..100_000 + 2 * self.regulars),
            FreshKeys | Requests => self.rng.random(),
            ReturningKeys => self.rng.random_range(RETURNING_KEYS),
        };
        let is_message = matches!(content, Messages | OneInbox | AllInboxes);
        let address = match content {
            RegularsNotes | NewUsers => party,
            Messages => self.rng.random_range(0..4 * self.regulars),
            _ => 1_000_000 + self.rng.random_range(0..FLOOD_ADDRESSES),
        };
        let sender = match self.path {
            Path::Addresses => hash(("address", address)),
            Path::OneAddress => hash("proxy"),
            Path::Tor => self.rng.random(),
        };
        Write {
            bytes: EVENT_BYTES,
            sender: Some(sender),
            party: hash((party, is_message)),
            is_message,
            is_request: content == Requests,
        }
    }

    fn offer(&mut self, content: Content, write: Write) -> bool {
        let is_known = || self.known.contains(&write.party);
        let standing = self.budget.decide(&write, &is_known);
        match standing {
            Some(standing) => self.budget.pay(&write, standing, write.bytes),
            None => self.budget.reject(&write, &is_known),
        }
        self.log.push((content, write, standing.is_some()));
        standing.is_some()
    }

    /// A day with the usual traffic, and with `extra` events spread over it.
    fn day(&mut self, extra: &[(Content, u64)]) {
        const STEPS: u64 = 96;
        let usual = [
            (RegularsNotes, self.usual_events * 7 / 10),
            (Messages, self.usual_events / 5),
            (NewUsers, self.usual_events / 10),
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
                let write = Write { sender: Some(hash(address)), ..relay.write(AllInboxes) };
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
fn usual_traffic_gets_through_during_and_after_floods_from_300_addresses() {
    for_seeds_including(&[1_117_867_157], 1, |rng| {
        for (flood, bytes_max) in
            [(ReturningKeys, 30_000_000), (AllInboxes, 30_000_000), (ReturningKeys, 100_000_000)]
        {
            let mut relay = Relay::large(Path::Addresses, bytes_max, rng);
            for events in [bytes_max / EVENT_BYTES, 0, bytes_max / EVENT_BYTES] {
                relay.day(&[(flood, events)]);
                relay.known.extend(RETURNING_KEYS.map(|key| hash((key, false))));
            }
            for content in USUAL {
                assert_at_least((flood, bytes_max, content), relay.accepted(&[content]), 0.99);
            }
            relay.skip(3_600);
            relay.log.clear();
            relay.day(&[]);
            assert_at_least((flood, bytes_max, "afterwards"), relay.accepted(&USUAL), 1.0);
        }
    });
}

#[test]
fn usual_traffic_gets_through_an_hour_after_300_addresses_have_taken_turns() {
    for_seeds_including(&[4_045_513_592], 1, |rng| {
        for flood in [ReturningKeys, FreshKeys, AllInboxes] {
            let mut relay = Relay::large(Path::Addresses, 30_000_000, rng);
            relay.known.extend(RETURNING_KEYS.map(|key| hash((key, false))));
            for address in 0..FLOOD_ADDRESSES {
                // The daily quota allows each address a hundredth of the limit.
                for _ in 0..300 {
                    let write = Write { sender: Some(hash(address)), ..relay.write(flood) };
                    relay.offer(flood, write);
                }
            }
            relay.skip(3_600);
            relay.log.clear();
            relay.day(&[]);
            assert_at_least((flood, "in turn"), relay.accepted(&USUAL), 1.0);
        }
    });
}

#[test]
fn regular_users_get_through_a_flood_over_tor() {
    for_seeds(1, |rng| {
        for flood in [OneKey, FreshKeys, AllInboxes] {
            let mut relay = Relay::new(Path::Tor, rng);
            relay.day(&[(flood, FLOOD_EVENTS)]);
            assert_at_least(("Tor", flood), relay.accepted(&[RegularsNotes]), 0.99);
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
        let growth = [(RegularsNotes, 49), (Messages, 14), (NewUsers, 7)]
            .map(|(content, tenths)| (content, USUAL_EVENTS * tenths / 10));
        for path in [Path::Addresses, Path::Tor] {
            let mut relay = Relay::new(path, rng);
            let mut fitting = 0;
            for _ in 0..7 {
                relay.day(&growth);
                fitting = fitting.max(relay.budget.shortfall().map_or(0, |(_, bytes)| bytes));
            }
            assert_at_least(("growth", path), relay.accepted(&USUAL), 0.85);

            let mut relay = Relay::new(path, rng);
            relay.budget.set_limit(fitting);
            for _ in 0..7 {
                relay.day(&growth);
            }
            assert_at_least(("growth under the named limit", path), relay.accepted(&USUAL), 1.0);
        }
    });
}

#[test]
fn bystanders_are_not_charged_for_a_flood_from_300_addresses() {
    let mut recent = RecentBytes::default();
    for address in 0..FLOOD_ADDRESSES {
        recent.update([hash(address)], |used| used + EVENT_BYTES);
    }
    let charged = (1_000..11_000_u64).filter(|sender| recent.get(hash(sender)) > 0).count();
    assert_eq!(charged, 0);
}

#[test]
fn other_nodes_are_never_rationed_and_leave_the_rationed_quarter_alone() {
    for_seeds(1, |rng| {
        let mut relay = Relay::large(Path::Addresses, 30_000_000, rng);
        for _ in 0..FLOOD_EVENTS {
            let write = Write { sender: None, ..relay.write(RegularsNotes) };
            assert!(relay.offer(RegularsNotes, write));
        }
        assert_eq!(relay.budget.left(), relay.budget.rationed_bytes() / 4 * 4);
        relay.log.clear();
        relay.day(&[]);
        assert_at_least("after an import elsewhere", relay.accepted(&USUAL), 1.0);
    });
}

#[test]
fn ordinary_day_of_one_user_fits_in_the_rationed_quarter_of_the_smallest_store() {
    for (is_known, is_message) in [(true, false), (true, true), (false, false)] {
        let mut budget = Budget::new(1 << 20, Timestamp(0));
        spend(&mut budget, 1 << 20);
        let write = Write { bytes: 330, sender: Some(1), party: 2, is_message, is_request: false };
        for nth in 0..30 {
            let standing = budget.decide(&write, &|| is_known);
            budget.pay(&write, standing.unwrap_or_else(|| panic!("event {nth}")), write.bytes);
        }
    }
}

#[test]
fn regular_user_with_a_busy_day_behind_them_gets_through_a_flood() {
    for_seeds(1, |rng| {
        for flood in [OneKey, FreshKeys, AllInboxes] {
            let mut relay = Relay::new(Path::Addresses, rng);
            let write = Write { sender: Some(1), ..relay.write(OneRegular) };
            assert!((0..150).all(|_| relay.offer(RegularsNotes, write)));
            for _ in 0..FLOOD_EVENTS {
                let spam = relay.write(flood);
                relay.offer(flood, spam);
            }
            assert!((0..5).all(|_| relay.offer(RegularsNotes, write)), "{flood:?}");
        }
    });
}

#[test]
fn raising_the_limit_ends_the_rationing() {
    let mut budget = Budget::new(1_000_000, Timestamp(0));
    let write = Write { sender: Some(1), ..Write::default() };
    budget.pay(&write, Standing::Regular, 1_000_000);
    assert!(budget.left() < 4);
    budget.set_limit(2_000_000);
    assert!(!budget.is_low(100_000) && budget.is_low(200_000));
}

/// Takes bytes from the first three quarters, as another node's events do.
fn spend(budget: &mut Budget, bytes: u64) {
    budget.pay(&Write { is_request: true, ..Write::default() }, Standing::Unknown, bytes);
}

#[test]
fn deleting_events_refunds_the_budget_but_eviction_does_not() {
    let mut budget = Budget::new(8_192, Timestamp(0));
    budget.observe_size(10_000);
    spend(&mut budget, 2_000);
    budget.on_evicted(2_000);
    budget.observe_size(8_000);
    assert_eq!(budget.left(), 1_072);
    budget.observe_size(5_500);
    assert_eq!(budget.left(), 3_072);
}

#[test]
fn eviction_between_the_last_save_and_a_kill_earns_no_refund() {
    let mut saved = Budget::new(8_192, Timestamp(0));
    saved.observe_size(10_000);
    spend(&mut saved, 2_000);
    saved.set_limit(8_192);
    saved.observe_size(8_192);
    assert_eq!(saved.left(), 1_072);
}

#[test]
fn refill_in_one_second_steps_loses_nothing_to_rounding() {
    let mut budget = Budget::new(365_000, Timestamp(0));
    spend(&mut budget, 10_000);
    for second in 1..=DAY_S {
        budget.advance(Timestamp(second));
    }
    assert_eq!(budget.spent, 8_000);
}
