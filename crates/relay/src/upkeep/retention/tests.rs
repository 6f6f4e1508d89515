use std::ops::Range;

use rand::RngExt;
use tempfile::TempDir;
use zeolite_policy::RetentionRule;
use zeolite_proto::{EventParser, Verified};
use zeolite_store::{Durability, Options, Removal, Writer};
use zeolite_testkit::{Factory, run_seeds};

use super::date_walk::LATE_EVENTS_MAX;
use super::*;

const NOW: u64 = 1_700_000_000;
const DAY: u64 = 86_400;
const OLD: u64 = NOW - 100 * DAY;

const NOTE: u16 = 1;
const EXEMPT: u16 = 5;
const GIFT_WRAP: u16 = 1059;

/// A store with a bound, whose passes resume as those of a relay do.
struct Bounded {
    store: Store,
    writer: Writer,
    retention: Retention,
    from: Start,
    now: u64,
    factory: Factory,
    made: u64,
    _dir: TempDir,
}

impl Bounded {
    fn with_room_for(notes: u64) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut factory = Factory::unsigned(1);
        let note = EventParser::new().parse(&factory.draft(0).content("no. 00000").json()).unwrap();
        let bytes_max = Some(notes * event_bytes(note.view()));
        let retention = Retention { bytes_max, ..Retention::default() };
        let options = Options {
            exempt: exempt(&retention),
            durability: Durability::Fast,
            map_bytes: 1 << 30,
            ..Options::default()
        };
        let (store, admitter, committer) = zeolite_store::open(dir.path(), options).unwrap();
        let writer = Writer::new(admitter, committer);
        let from = Start::default();
        Self { store, writer, retention, from, now: NOW, factory, made: 0, _dir: dir }
    }

    fn add(&mut self, kind: u16, dates: impl IntoIterator<Item = u64>) {
        let mut events = Vec::new();
        for date in dates {
            self.made += 1;
            let content = format!("no. {:05}", self.made);
            let json = self.factory.draft(0).kind(kind).at(date).content(&content).json();
            events.push(Verified::trusted(EventParser::new().parse(&json).unwrap()));
        }
        self.writer.insert(events, Timestamp(NOW)).unwrap();
    }

    /// The dates of the events that may go, the oldest first.
    fn dates(&self) -> Vec<u64> {
        let mut dates = Vec::new();
        let mut note = |_, event: EventRef<'_>| {
            dates.extend((event.kind().0 != EXEMPT).then_some(event.created_at().0));
            true
        };
        self.store.read_log(Seq::ZERO, Seq(u64::MAX), SliceBudget::UNLIMITED, &mut note).unwrap();
        dates.sort_unstable();
        dates
    }

    fn count(&self, dates: Range<u64>) -> usize {
        self.dates().iter().filter(|date| dates.contains(date)).count()
    }

    /// Calls `between` after each slice, with the dates that it has removed.
    fn pass(&mut self, mut between: impl FnMut(&mut Self, &[u64])) {
        let store = self.store.clone();
        let retention = self.retention.clone();
        let now = Timestamp(self.now);
        let pass =
            Pass { store: &store, retention: &retention, from: self.from, now, is_dry: false };
        let date = |seq: &Seq| store.snapshot().unwrap().get(*seq).unwrap().unwrap().created_at().0;
        let report = pass.run(&mut |slice| {
            let removed: Vec<_> = slice.seqs.iter().map(date).collect();
            assert_eq!(slice.seqs.iter().collect::<HashSet<_>>().len(), removed.len());
            self.writer.remove(Removal::Events(slice.seqs))?;
            between(self, &removed);
            Ok(true)
        });
        self.from = report.unwrap().next;
    }
}

#[test]
fn second_import_of_old_events_leaves_the_new_ones() {
    let mut store = Bounded::with_room_for(160);
    store.add(NOTE, OLD..OLD + 500);
    store.pass(|_, _| {});
    store.add(NOTE, [NOW; 20]);
    store.add(NOTE, OLD..OLD + 350);
    store.pass(|_, _| {});
    assert_eq!(store.dates(), Vec::from_iter((OLD + 370..OLD + 500).chain([NOW; 20])));
}

#[test]
fn expired_events_that_wait_for_their_removal_displace_nothing() {
    let mut store = Bounded::with_room_for(160);
    store.add(NOTE, OLD..OLD + 150);
    let expiring = store.factory.draft(0).tag(&["expiration", &(NOW + 1).to_string()]);
    let expiring = EventParser::new().parse(&expiring.padded_to(30_000).json()).unwrap();
    store.writer.insert(vec![Verified::trusted(expiring)], Timestamp(NOW)).unwrap();
    store.now += DAY;
    store.pass(|_, _| {});
    assert_eq!(store.count(OLD..NOW), 150);
}

#[test]
fn events_too_old_for_a_rule_that_arrive_during_a_pass_displace_nothing() {
    let mut store = Bounded::with_room_for(160);
    store.retention.rules.push(RetentionRule { age_s_max: Some(DAY), ..RetentionRule::default() });
    store.add(NOTE, [NOW; 100]);
    let mut imported = Some(OLD..OLD + 200);
    store.pass(|store, _| store.add(NOTE, imported.take().into_iter().flatten()));
    store.pass(|_, _| {});
    assert_eq!(store.dates(), [NOW; 100]);
}

#[test]
fn vanished_events_that_wait_for_their_removal_displace_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let retention = Retention { bytes_max: Some(1_000), ..Retention::default() };
    let options = Options { exempt: exempt(&retention), map_bytes: 1 << 30, ..Options::default() };
    let (store, mut admitter, mut committer) = zeolite_store::open(dir.path(), options).unwrap();
    let mut factory = Factory::unsigned(1);
    let parse = |json: String| Verified::trusted(EventParser::new().parse(&json).unwrap());
    let now = Timestamp(NOW);

    let mut notes = vec![parse(factory.draft(1).at(OLD).json())];
    notes.extend((1..3_000).map(|age| parse(factory.draft(0).at(OLD + age).json())));
    committer.commit(vec![admitter.admit(notes, now).unwrap().pending]).unwrap();
    let request = factory.draft(0).kind(62).at(NOW).tag(&["relay", "ALL_RELAYS"]);
    let _uncommitted = admitter.admit(vec![parse(request.json())], now).unwrap();

    let from = Start::default();
    let pass = Pass { store: &store, retention: &retention, from, now, is_dry: false };
    assert_eq!(pass.run(&mut |_| Ok(true)).unwrap().total().bytes, 0);
}

#[test]
fn no_event_goes_before_an_older_one_whenever_that_arrives() {
    run_seeds("no_event_goes_before_an_older_one_whenever_that_arrives", 4, |rng| {
        let mut store = Bounded::with_room_for(800);
        let seconds = [10, 100_000][rng.random_range(0..2)];
        let mut add_some = |store: &mut Bounded| {
            let count = [0, 3, 300, LATE_EVENTS_MAX + 200][rng.random_range(0..4)];
            let is_new = rng.random_bool(0.3);
            let date = |_| if is_new { NOW } else { OLD + rng.random_range(0..seconds) };
            store.add(NOTE, (0..count).map(date));
        };
        let mut arrivals = 0..8;
        while !arrivals.is_empty() {
            add_some(&mut store);
            store.pass(|store, removed| {
                if let Some(oldest) = store.dates().first() {
                    assert!(removed.iter().all(|date| date <= oldest));
                }
                if arrivals.next().is_some() {
                    add_some(store);
                }
            });
        }
        store.pass(|_, _| {});
        assert!(store.dates().len() <= 800);
    });
}

#[test]
fn later_passes_begin_after_the_exempt_events() {
    let mut store = Bounded::with_room_for(160);
    store.add(EXEMPT, OLD..OLD + 100);
    for date in [NOW, OLD - 1, NOW] {
        store.add(NOTE, [date; 200]);
        store.pass(|_, _| {});
        assert_eq!(store.from.time, Timestamp(OLD + 99));
        assert_eq!(store.dates(), [NOW; 150]);
    }
}

#[test]
fn gift_wrap_that_was_passed_over_as_new_goes_once_it_is_old() {
    let mut store = Bounded::with_room_for(160);
    let date = NOW - DAY;
    store.add(GIFT_WRAP, [date]);
    for wraps_left in [1, 0] {
        store.add(NOTE, date + 1..date + 200);
        store.pass(|_, _| {});
        assert_eq!(store.count(0..date + 1), wraps_left);
        store.now += 2 * DAY;
    }
}

#[test]
fn pass_ends_when_something_else_has_made_room() {
    let mut store = Bounded::with_room_for(800);
    store.add(NOTE, [NOW; 1_000]);
    store.add(NOTE, OLD..OLD + 1_000);
    store.pass(|store, _| {
        store.writer.remove(Removal::Events((1..=1_000).map(Seq).collect())).unwrap();
    });
    assert!(store.count(OLD..NOW) >= 1_000 - SLICE.events_max);
}
