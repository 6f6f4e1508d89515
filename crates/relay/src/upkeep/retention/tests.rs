use std::collections::HashSet;
use std::ops::Range;

use rand::RngExt;
use rand::seq::SliceRandom;
use tempfile::TempDir;
use zeolite_policy::RetentionRule;
use zeolite_proto::{EventParser, Verified};
use zeolite_store::{Durability, Options, Removal, Writer};
use zeolite_testkit::{Factory, canonical_id, for_seeds, temp_dir};

use super::arrivals::ArrivalSource;
use super::rank_scan::QUEUE_EVENTS_MAX;
use super::*;

const NOW: u64 = 1_700_000_000;
const DAY: u64 = 86_400;
const OLD: u64 = NOW - 100 * DAY;

const PROFILE: u16 = 0;
const NOTE: u16 = 1;
const EXEMPT: u16 = 5;
const GIFT_WRAP: u16 = 1059;

/// A size-limited test store that keeps its eviction state between passes, as a relay does.
struct TestStore {
    store: Store,
    writer: Writer,
    retention: Retention,
    evictor: Evictor,
    /// The source to record for newly added events.
    source: ArrivalSource,
    now: u64,
    factory: Factory,
    made: u64,
    _dir: TempDir,
}

impl TestStore {
    fn with_capacity(notes: u64) -> Self {
        Self::with_rules(notes, Vec::new())
    }

    fn with_rules(notes: u64, rules: Vec<RetentionRule>) -> Self {
        let dir = temp_dir();
        let mut factory = Factory::unsigned(1);
        let note = EventParser::new().parse(&factory.draft(0).content("no. 00000").json()).unwrap();
        let bytes_max = Some(notes * event_bytes(note.view()));
        let retention = Retention { bytes_max, rules, ..Retention::default() };
        let options = Options {
            exempt: exempt(&retention),
            durability: Durability::Fast,
            map_bytes: 1 << 30,
            ..Options::default()
        };
        let (store, admitter, committer) = zeolite_store::open(dir.path(), options).unwrap();
        let writer = Writer::new(admitter, committer);
        let evictor = Evictor::default();
        let source = ArrivalSource::Operator;
        Self { store, writer, retention, evictor, source, now: NOW, factory, made: 0, _dir: dir }
    }

    fn add(&mut self, kind: u16, dates: impl IntoIterator<Item = u64>) {
        self.add_by(dates.into_iter().map(|date| (0, kind, date)));
    }

    /// Stores equally sized events, given as `(author, kind, created_at)`. The store doesn't verify
    /// signatures, so pubkeys are simply derived from the author numbers.
    fn add_by(&mut self, drafts: impl IntoIterator<Item = (u64, u16, u64)>) {
        let mut events = Vec::new();
        for (author, kind, date) in drafts {
            self.made += 1;
            let content = format!("no. {:05}", self.made);
            let mut event = self.factory.draft(0).kind(kind).at(date).content(&content).build();
            event["pubkey"] = format!("{author:016x}{}", "ab".repeat(24)).into();
            event["id"] = canonical_id(&event).into();
            events.push(Verified::trusted(EventParser::new().parse(&event.to_string()).unwrap()));
        }
        let now = Timestamp(self.now);
        self.writer.insert(events, now).unwrap();
        self.evictor.record.arrivals.record(self.store.last_seq(), now, self.source);
    }

    /// The author, kind and date of each stored event, in order of arrival.
    fn events(&self) -> Vec<(u64, u16, u64)> {
        let mut events = Vec::new();
        let mut note = |_, event: EventRef<'_>| {
            let author = u64::from_be_bytes(*event.pubkey().0.first_chunk().unwrap());
            events.push((author, event.kind().0, event.created_at().0));
            true
        };
        self.store.read_log(Seq::ZERO, Seq(u64::MAX), SliceBudget::UNLIMITED, &mut note).unwrap();
        events
    }

    /// The `created_at` of each evictable event, oldest first.
    fn dates(&self) -> Vec<u64> {
        let events = self.events().into_iter().filter(|(_, kind, _)| *kind != EXEMPT);
        let mut dates: Vec<_> = events.map(|(.., date)| date).collect();
        dates.sort_unstable();
        dates
    }

    fn count(&self, dates: Range<u64>) -> usize {
        self.dates().iter().filter(|date| dates.contains(date)).count()
    }

    /// Runs a pass, calling `between` after each batch with the removed events' timestamps.
    fn pass(&mut self, mut between: impl FnMut(&mut Self, &[u64])) {
        let store = self.store.clone();
        let retention = self.retention.clone();
        let now = Timestamp(self.now);
        let pass = Pass { store: &store, retention: &retention, now, is_dry: false };
        let mut evictor = std::mem::take(&mut self.evictor);
        self.evictor.record.arrivals = evictor.record.arrivals.clone();
        let non_member_events = &|| Ok(Vec::new());
        let context = Context { present: now, non_member_events, evictor: &mut evictor };
        let date = |seq: &Seq| store.snapshot().unwrap().get(*seq).unwrap().unwrap().created_at().0;
        let report = pass.run_with(context, &mut |slice| {
            let removed: Vec<_> = slice.seqs.iter().map(date).collect();
            assert_eq!(slice.seqs.iter().collect::<HashSet<_>>().len(), removed.len());
            self.writer.remove(Removal::Events(slice.seqs))?;
            between(self, &removed);
            Ok(true)
        });
        report.unwrap();
        evictor.record.arrivals = self.evictor.record.arrivals.clone();
        self.evictor = evictor;
    }
}

#[test]
fn reimporting_old_events_does_not_evict_new_ones() {
    let mut store = TestStore::with_capacity(160);
    store.add(NOTE, OLD..OLD + 500);
    store.pass(|_, _| {});
    store.add(NOTE, [NOW; 20]);
    store.add(NOTE, OLD..OLD + 350);
    store.pass(|_, _| {});
    assert_eq!(store.dates(), Vec::from_iter((OLD + 360..OLD + 500).chain([NOW; 20])));
}

#[test]
fn expired_events_awaiting_removal_cause_no_eviction() {
    let mut store = TestStore::with_capacity(160);
    store.add(NOTE, OLD..OLD + 150);
    let expiring = store.factory.draft(0).tag(&["expiration", &(NOW + 1).to_string()]);
    let expiring = EventParser::new().parse(&expiring.padded_to(30_000).json()).unwrap();
    store.writer.insert(vec![Verified::trusted(expiring)], Timestamp(NOW)).unwrap();
    store.now += DAY;
    store.pass(|_, _| {});
    assert_eq!(store.count(OLD..NOW), 150);
}

#[test]
fn over_age_events_arriving_mid_pass_cause_no_eviction() {
    let mut store = TestStore::with_capacity(160);
    store.retention.rules.push(RetentionRule { age_s_max: Some(DAY), ..RetentionRule::default() });
    store.add(NOTE, [NOW; 100]);
    let mut imported = Some(OLD..OLD + 200);
    store.pass(|store, _| store.add(NOTE, imported.take().into_iter().flatten()));
    store.pass(|_, _| {});
    assert_eq!(store.dates(), [NOW; 100]);
}

#[test]
fn vanished_events_awaiting_removal_cause_no_eviction() {
    let dir = temp_dir();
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

    let pass = Pass { store: &store, retention: &retention, now, is_dry: false };
    assert_eq!(pass.run_for(&Config::default(), &mut |_| Ok(true)).unwrap().total().bytes, 0);
}

#[test]
fn eviction_is_oldest_first_even_with_mid_pass_arrivals() {
    for_seeds(4, |rng| {
        let mut store = TestStore::with_capacity(800);
        let seconds = [10, 100_000][rng.random_range(0..2)];
        let mut add_some = |store: &mut TestStore| {
            let count = [0, 3, 300, QUEUE_EVENTS_MAX + 200][rng.random_range(0..4)];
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
fn result_does_not_depend_on_the_order_of_arrival_or_on_when_passes_run() {
    for_seeds(4, |rng| {
        let mut dates: Vec<_> = (0..900).map(|at| OLD + at * 600).collect();
        let newest = dates[600..].to_vec();
        dates.shuffle(rng);
        let mut store = TestStore::with_capacity(300);
        store.source = ArrivalSource::Network;
        for part in dates.chunks(rng.random_range(30..900)) {
            store.add(NOTE, part.iter().copied());
            store.pass(|_, _| {});
        }
        assert_eq!(store.dates(), newest);
    });
}

#[test]
fn new_gift_wrap_is_evicted_by_arrival_time() {
    let mut store = TestStore::with_capacity(160);
    let date = NOW - DAY;
    store.add(GIFT_WRAP, [date]);
    for wraps_left in [1, 0] {
        store.add(NOTE, store.now - 300..store.now - 100);
        store.pass(|_, _| {});
        assert_eq!(store.count(0..date + 1), wraps_left);
        store.now += DAY;
    }
}

#[test]
fn postdated_event_is_evicted_as_if_dated_at_its_arrival() {
    let mut store = TestStore::with_capacity(160);
    store.add(NOTE, [NOW + 365 * DAY]);
    for postdated_left in [1, 0] {
        store.add(NOTE, store.now - 300..store.now - 100);
        store.pass(|_, _| {});
        assert_eq!(store.count(NOW + 300 * DAY..u64::MAX), postdated_left);
        store.now += DAY;
    }
}

/// There are more profiles than fit in the scan's queue, and all are older than every note.
#[test]
fn profile_is_evicted_only_after_the_last_event_of_its_author() {
    let people = 2 * QUEUE_EVENTS_MAX as u64;
    let kinds = vec!["0".parse().unwrap()];
    let rule = RetentionRule { kinds, age_s_max: Some(9_000 * DAY), ..RetentionRule::default() };
    let mut store = TestStore::with_rules(2 * people, vec![rule]);
    store.add_by((0..people + 100).map(|author| (author, PROFILE, OLD - DAY + author)));
    store.add_by((0..people).rev().map(|author| (author, NOTE, OLD + 10 * (people - author))));
    for round in 0..4 {
        store.pass(|_, _| {});
        let events = store.events();
        let authors_of = |wanted: u16| -> HashSet<u64> {
            events.iter().filter(|(_, kind, _)| *kind == wanted).map(|event| event.0).collect()
        };
        let expected: HashSet<_> = (0..people - 600 * round).collect();
        assert_eq!(authors_of(PROFILE), expected, "round {round}");
        assert_eq!(authors_of(NOTE), expected, "round {round}");
        store.add(NOTE, [NOW; 1_200]);
    }
}

#[test]
fn eviction_stops_when_other_removals_free_space() {
    let mut store = TestStore::with_capacity(800);
    store.add(NOTE, [NOW; 1_000]);
    store.add(NOTE, OLD..OLD + 1_000);
    store.pass(|store, _| {
        store.writer.remove(Removal::Events((1..=1_000).map(Seq).collect())).unwrap();
    });
    assert!(store.count(OLD..NOW) >= 1_000 - BATCH_BUDGET.events_max);
}

#[test]
fn late_arrivals_older_than_evicted_events_are_all_evicted() {
    let mut store = TestStore::with_capacity(400);
    store.add(NOTE, OLD..OLD + 410);
    store.pass(|_, _| {});
    store.writer.remove(Removal::Events(vec![Seq(409), Seq(410)])).unwrap();
    store.add(NOTE, OLD - 3..OLD);
    store.pass(|_, _| {});
    assert_eq!((store.count(0..OLD), store.count(OLD..NOW)), (0, 398));
}

#[test]
fn file_of_an_earlier_release_keeps_its_arrivals_and_synced_mirrors() {
    let mut store = TestStore::with_capacity(100);
    store.add(NOTE, OLD..OLD + 110);
    let flood = serde_json::json!({
        "seqs": [101, 110], "dates": [NOW, NOW], "dominant": [999], "known_through": null,
        "has_requests": false, "has_others": true, "inboxes": "all",
    });
    let file = serde_json::json!({
        "version": 1,
        "arrivals": [[100, OLD + 100, "operator"], [110, NOW, "network"]],
        "floods": {"list": [flood], "series": [NOW, NOW], "accepted_through": 0, "dated_through": NOW},
        "synced_mirrors": ["ab"],
        "is_in_use": false,
    });
    std::fs::write(store.store.dir().join("eviction.json"), file.to_string()).unwrap();
    let journal = std::sync::Arc::new(Journal::open(&store.store));
    let record = journal.record();
    assert_eq!(record.arrivals.of(Seq(110)), Some((Timestamp(NOW), ArrivalSource::Network)));
    let retention = Retention { bytes_max: Some(1 << 20), ..Retention::default() };
    let loads = journal.open_loads(&retention).unwrap();
    let source = |key: &str| crate::ingest::LoadSource { key: key.to_owned(), mirror: None };
    assert_eq!(["ab", "cd"].map(|key| loads.is_initial_sync(&source(key))), [false, true]);
}

#[test]
fn daily_volume_ignores_a_recent_flood_and_a_few_ancient_events() {
    let mut store = TestStore::with_capacity(600);
    store.add(NOTE, [OLD - 900 * DAY; 8]);
    store.add(NOTE, (0..600).map(|at| NOW - 60 * DAY + at * DAY / 10));
    store.add(NOTE, [NOW; 200]);
    let arrivals = &store.evictor.record.arrivals;
    let ranker = ranker::Ranker::new(&store.store, &store.retention, arrivals, Timestamp(NOW));
    let bytes_max = store.retention.bytes_max.unwrap();
    let days = bytes_max / history_span::bytes_per_day(&ranker.sample().unwrap(), bytes_max);
    assert!((59..=61).contains(&days), "{days}");
}

#[test]
fn daily_volume_is_not_extrapolated_from_a_busy_first_hour() {
    let mut store = TestStore::with_capacity(600);
    store.add(NOTE, [NOW - 30 * DAY; 200]);
    store.add(NOTE, (0..90).map(|at| NOW - 30 * DAY + at * DAY / 3));
    let arrivals = &store.evictor.record.arrivals;
    let ranker = ranker::Ranker::new(&store.store, &store.retention, arrivals, Timestamp(NOW));
    let bytes_max = store.retention.bytes_max.unwrap();
    let volume = history_span::bytes_per_day(&ranker.sample().unwrap(), bytes_max);
    assert!((1..=bytes_max / 30).contains(&volume), "{volume} of {bytes_max}");
}
