//! Runs a mirror's [`Account`] against a model of a store that evicts oldest first.

use std::collections::BTreeMap;

use rand::RngExt;
use rand::seq::SliceRandom;
use zeolite_testkit::{TestRng, for_seeds};

use super::*;

const EVENT_BYTES: u64 = 1_000;
const LIMIT: u64 = 3_000;
const HISTORY_DAYS: u64 = 60;
const USUAL: u64 = LIMIT / HISTORY_DAYS;

struct Mirror<'a> {
    account: Account,
    /// Whether each event is local, by date and order of arrival.
    store: BTreeMap<(u64, u64), bool>,
    arrivals: u64,
    now: u64,
    /// Whether the next events are from regular users.
    is_regular: bool,
    rng: &'a mut TestRng,
}

impl<'a> Mirror<'a> {
    /// A new mirror into a store with `local` events, from the last `span_s` seconds.
    fn new(local: u64, span_s: u64, rng: &'a mut TestRng) -> Self {
        let now = 20_000 * DAY_S + rng.random_range(0..DAY_S);
        let store = (0..local).map(|nth| ((now - nth * span_s / local, nth), true)).collect();
        Self { account: Account::new(None), store, arrivals: local, now, is_regular: false, rng }
    }

    /// A full store of 60 days, whose mirror is caught up.
    fn synced(rng: &'a mut TestRng) -> Self {
        let mut mirror = Self::new(LIMIT, HISTORY_DAYS * DAY_S, rng);
        mirror.run(&[]);
        mirror
    }

    fn history(&self) -> History {
        let dates = || self.store.keys().map(|(date, _)| *date);
        History {
            bytes: self.store.len() as u64 * EVENT_BYTES,
            quarter_bytes: self.store.len() as u64 / 4 * EVENT_BYTES,
            protected_since: dates().nth(self.store.len() / 5).map(Timestamp),
            totals: dates().zip((1..).map(|count| count * EVENT_BYTES)).collect(),
        }
    }

    /// Dates within the last `span_s` seconds, in a random one of three orders.
    fn dates(&mut self, count: u64, span_s: u64) -> Vec<u64> {
        let mut dates = Vec::from_iter((0..count).map(|nth| self.now - nth * span_s / count));
        match self.rng.random_range(0..3) {
            0 => dates.reverse(),
            1 => dates.shuffle(self.rng),
            _ => {}
        }
        dates
    }

    /// Offers events without catching up, and returns how many are left out.
    fn offer(&mut self, dates: &[u64]) -> usize {
        let (history, bytes_max) = (self.history(), LIMIT * EVENT_BYTES);
        self.account.estimate_usual(&history, bytes_max);
        let mut left_out = 0;
        for &date in dates {
            let free_bytes = bytes_max - self.store.len() as u64 * EVENT_BYTES;
            let room = Room { history: &history, bytes_max, free_bytes, now: self.now };
            let write =
                Write { bytes: EVENT_BYTES, created_at: Timestamp(date), ..Write::default() };
            if self.account.charge(&write, &room, &|| self.is_regular, &|| false).is_none() {
                left_out += 1;
                continue;
            }
            self.arrivals += 1;
            self.store.insert((date, self.arrivals), false);
            if self.store.len() as u64 > LIMIT {
                self.store.pop_first();
            }
        }
        self.account =
            serde_json::from_value(serde_json::to_value(&self.account).unwrap()).unwrap();
        left_out
    }

    /// A whole run with `--once`.
    fn run(&mut self, dates: &[u64]) -> usize {
        let left_out = self.offer(dates);
        let (history, bytes_max) = (self.history(), LIMIT * EVENT_BYTES);
        let room = Room { history: &history, bytes_max, free_bytes: 0, now: self.now };
        self.account.on_caught_up(&room, true);
        left_out
    }

    /// Waits, and then runs with `count` events from that time.
    fn run_after(&mut self, seconds: u64, count: u64) -> usize {
        self.now += seconds;
        let dates = self.dates(count, seconds);
        self.run(&dates)
    }

    fn local(&self) -> u64 {
        self.store.values().filter(|is_local| **is_local).count() as u64
    }
}

#[test]
fn initial_sync_evicts_at_most_a_quarter_and_is_whole_if_it_evicts_less_than_a_fifth() {
    for_seeds(40, |rng| {
        let local = rng.random_range(0..=LIMIT);
        let [local_s, upstream_s] = [(); 2].map(|()| DAY_S << rng.random_range(0..8) >> 1);
        let count = rng.random_range(0..3 * LIMIT);
        let mut mirror = Mirror::new(local, local_s, rng);
        let dates = mirror.dates(count, upstream_s);
        let mut all = Vec::from_iter(mirror.store.keys().map(|(date, _)| (*date, false)));
        all.extend(dates.iter().map(|date| (*date, true)));
        all.sort_unstable();
        let evicted = &all[..all.len().saturating_sub(LIMIT as usize)];
        let would_evict = evicted.iter().filter(|(_, is_mirrored)| !is_mirrored).count() as u64;

        // The first run is killed.
        let (first, rest) = dates.split_at(mirror.rng.random_range(0..=dates.len()));
        let left_out = mirror.offer(first) + mirror.run(rest);
        assert!(mirror.local() >= local - local / 4, "{} of {local}", mirror.local());
        assert!(left_out == 0 || would_evict >= local / 5, "{left_out} for {would_evict}");
    });
}

#[test]
fn regular_users_get_through_a_flood_of_days_and_everyone_does_the_next_night() {
    for_seeds(3, |rng| {
        let mut mirror = Mirror::synced(rng);
        let period_s = DAY_S / 6;
        for _ in 0..18 {
            mirror.now += period_s;
            let [spam, honest] = [LIMIT / 2, USUAL / 6].map(|count| mirror.dates(count, period_s));
            assert!(mirror.offer(&spam) > 0);
            mirror.is_regular = true;
            assert_eq!(mirror.run(&honest), 0);
            mirror.is_regular = false;
        }
        assert_eq!(mirror.run_after(DAY_S, USUAL), 0);
    });
}

#[test]
fn rerun_after_a_kill_continues_the_load_even_weeks_later() {
    for_seeds(3, |rng| {
        let mut mirror = Mirror::new(LIMIT / 2, 30 * DAY_S, rng);
        let dates = mirror.dates(2 * LIMIT, DAY_S);
        for _ in 0..5 {
            assert!(mirror.offer(&dates) > 0);
            mirror.now += 9 * DAY_S;
        }
        assert!(mirror.local() >= LIMIT / 2 / 4 * 3);
    });
}

#[test]
fn nightly_runs_from_a_busier_upstream_are_whole_after_the_initial_sync_has_stopped() {
    for_seeds(3, |rng| {
        for per_day in [4 * USUAL, LIMIT / 4, LIMIT] {
            let mut mirror = Mirror::new(LIMIT / 2, 30 * DAY_S, rng);
            let dates = mirror.dates(14 * per_day, 14 * DAY_S);
            assert!(mirror.run(&dates) > 0);
            for night in 0..10 {
                assert_eq!(mirror.run_after(DAY_S, per_day), 0, "{per_day}, night {night}");
            }
        }
    });
}

#[test]
fn usual_traffic_twice_that_and_catch_ups_are_whole() {
    for_seeds(2, |rng| {
        for (period_s, runs) in [(3_600, 100), (DAY_S, 30), (7 * DAY_S, 10), (200 * DAY_S, 2)] {
            let factor = if period_s <= DAY_S { 2 } else { 1 };
            let mut mirror = Mirror::synced(rng);
            for run in 0..runs {
                let count = factor * USUAL * period_s / DAY_S;
                assert_eq!(mirror.run_after(period_s, count), 0, "{period_s} s, run {run}");
            }
        }
    });
}

#[test]
fn flood_takes_a_quarter_however_it_is_split_into_runs_or_dated() {
    for_seeds(2, |rng| {
        for (idle_days, runs, backdated_s) in
            [(0, 1, 60), (0, 24, 60), (0, 24, 20 * DAY_S), (9, 1, 60), (9, 24, 60)]
        {
            let mut mirror = Mirror::synced(rng);
            mirror.now += idle_days * DAY_S;
            for _ in 0..runs {
                mirror.now += DAY_S / runs;
                let dates = mirror.dates(3 * LIMIT / runs, backdated_s);
                mirror.run(&dates);
            }
            // Two days may each bring twice the usual traffic.
            let left = mirror.local();
            assert!(left >= LIMIT / 4 * 3 - 4 * USUAL, "{idle_days} {runs} {backdated_s}: {left}");
            mirror.now += 60;
            assert_eq!(mirror.run_after(DAY_S, USUAL), 0);
        }
    });
}

#[test]
fn store_that_was_filled_in_a_burst_gives_a_flood_no_credit() {
    for_seeds(2, |rng| {
        let mut mirror = Mirror::new(LIMIT, 10, rng);
        mirror.run(&[]);
        assert!(mirror.run_after(DAY_S, 3 * LIMIT) > 0);
        assert!(mirror.local() >= LIMIT / 4 * 3);
    });
}

#[test]
fn wider_range_fills_the_free_space_and_is_then_protected_from_a_flood() {
    for_seeds(2, |rng| {
        let mut mirror = Mirror::new(0, 0, rng);
        let mut dates = mirror.dates(LIMIT * 8 / 10, HISTORY_DAYS * DAY_S);
        let since = mirror.now - DAY_S;
        let recent = Vec::from_iter(dates.extract_if(.., |date| *date >= since));
        for (since, dates) in [(since, recent), (0, dates)] {
            mirror.account.begin_run(since, false);
            assert_eq!(mirror.run(&dates), 0);
        }
        mirror.store.values_mut().for_each(|is_local| *is_local = true);
        assert!(mirror.run_after(60, 2 * LIMIT) > 0);
        assert!(mirror.local() >= LIMIT * 6 / 10);
    });
}

#[test]
fn flood_of_requests_is_bounded_although_it_evicts_nothing() {
    for_seeds(1, |rng| {
        let mut mirror = Mirror::synced(rng);
        let (history, bytes_max, now) = (mirror.history(), LIMIT * EVENT_BYTES, mirror.now);
        let room = Room { history: &history, bytes_max, free_bytes: 0, now };
        let write = Write { bytes: EVENT_BYTES, is_never_evicted: true, ..Write::default() };
        let mut charge =
            |removes: bool| mirror.account.charge(&write, &room, &|| false, &|| removes);
        assert_eq!((0..LIMIT).filter_map(|_| charge(false)).count() as u64, LIMIT / 4);
        assert!(charge(true).is_some());
    });
}
