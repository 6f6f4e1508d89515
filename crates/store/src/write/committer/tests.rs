//! Tests of stale index entry cleanup, with a simulated clock.

use std::time::Duration;

use rand::RngExt;
use zeolite_proto::{EventParser, Filter, Timestamp, Verified};
use zeolite_testkit::{Factory, for_seeds, temp_dir};

use super::*;
use crate::memtable::run::MemtableEntry;
use crate::tables::keys::{IndexKey, TimeIndexEntry};
use crate::{Admitter, Options, Scan, SliceBudget, Work, open};

const HOUR_S: u64 = 3_600;

struct TestStore {
    store: Store,
    admitter: Admitter,
    committer: Committer,
    factory: Factory,
    now: Instant,
    dir: tempfile::TempDir,
}

impl TestStore {
    fn new(options: Options) -> Self {
        let options = Options { durability: Durability::Fast, map_bytes: 1 << 28, ..options };
        Self::open(temp_dir(), options)
    }

    fn open(dir: tempfile::TempDir, options: Options) -> Self {
        let now = Instant::now();
        let (store, admitter, committer) = open(dir.path(), options).unwrap();
        Self { store, admitter, committer, factory: Factory::unsigned(1), now, dir }
    }

    fn reopen(self) -> Self {
        let options = self.store.options().clone();
        drop((self.store, self.admitter, self.committer));
        Self::open(self.dir, options)
    }

    /// A store with one on-disk run of 10,000 notes, the first 100 of which are by author 1.
    fn with_large_run() -> Self {
        let mut fixture = Self::new(Options::default());
        fixture.add(1, 100);
        fixture.add(0, 9_900);
        fixture.committer.flush_all().unwrap();
        fixture
    }

    fn add(&mut self, author: usize, count: u64) {
        let mut parser = EventParser::new();
        let first = self.store.last_seq().0;
        let notes = (first..first + count).map(|at| self.factory.draft(author).at(at).json());
        let notes = notes.map(|json| Verified::trusted(parser.parse(&json).unwrap())).collect();
        let admitted = self.admitter.admit(notes, Timestamp(0)).unwrap();
        self.commit(&[admitted.pending.0]);
    }

    fn remove(&mut self, seqs: impl Iterator<Item = u64>) {
        let mut seqs: Vec<_> = seqs.map(Seq).collect();
        while !seqs.is_empty() {
            let admitted = self.admitter.remove(&mut seqs).unwrap();
            self.commit(&[admitted.pending.0]);
        }
    }

    fn commit(&mut self, batches: &[Arc<Batch>]) {
        self.committer.commit_with(batches, false, self.now).unwrap();
    }

    /// Advances the clock, and runs all due background work. Returns the number of writing commits.
    fn idle(&mut self, seconds: u64) -> u64 {
        let commits = |store: &Store| store.0.env.info().last_txn_id as u64;
        let before = commits(&self.store);
        self.now += Duration::from_secs(seconds);
        self.add(0, 0);
        while self.committer.has_more_to_do() {
            self.commit(&[]);
        }
        commits(&self.store) - before
    }

    fn stale_entries<T: MemtableEntry>(&self) -> usize {
        let snapshot = self.store.snapshot().unwrap();
        let entries = snapshot.forward(T::LEAST..T::ABOVE_ALL).unwrap().into_iter();
        let seqs = entries.map(|entry| entry.unwrap().seq());
        seqs.filter(|seq| snapshot.get(*seq).unwrap().is_none()).count()
    }

    fn steps_for_author(&mut self, author: usize) -> u64 {
        let filter = format!(r#"{{"authors":["{}"]}}"#, self.factory.pubkey(author));
        let mut scan = Scan::of_everything(&self.store, &[Filter::from_json(&filter).unwrap()]);
        let slice = || scan.slice(Timestamp(0), SliceBudget::UNLIMITED, &mut |_, _| true).unwrap();
        Work::measure(slice).1.read_steps()
    }

    /// Whether queries for the author hit stale entries, beyond the few a sweep leaves at block
    /// edges.
    fn author_has_stale_entries(&mut self, author: usize) -> bool {
        self.steps_for_author(author) > self.steps_for_author(99) + 2 * 8
    }
}

#[test]
fn clustered_stale_entries_are_swept_under_constant_load() {
    let mut fixture = TestStore::with_large_run();
    fixture.remove(1..=100);
    assert!(fixture.author_has_stale_entries(1));
    for commit in 0..100 {
        fixture.now += Duration::from_millis(500);
        fixture.remove(std::iter::once(1_000 + 50 * commit));
    }
    assert!(!fixture.author_has_stale_entries(1));
    assert!(fixture.committer.runs.ids().eq([1]), "the run was merged");
}

#[test]
fn stale_entries_hit_by_many_reads_are_swept_immediately() {
    let mut fixture = TestStore::with_large_run();
    fixture.remove(1..=100);
    fixture.idle(0);
    assert!((0..200).all(|_| fixture.author_has_stale_entries(1)));
    fixture.idle(0);
    assert!(!fixture.author_has_stale_entries(1));
}

#[test]
fn stale_entries_from_before_a_restart_are_swept() {
    let mut fixture = TestStore::with_large_run();
    fixture.remove(1..=100);
    let mut fixture = fixture.reopen();
    assert!(fixture.author_has_stale_entries(1));
    fixture.idle(60);
    assert!(!fixture.author_has_stale_entries(1));
}

#[test]
fn scattered_stale_entries_are_only_dropped_by_a_full_sweep() {
    let mut fixture = TestStore::with_large_run();
    fixture.remove((1..10_000).step_by(100));
    assert_eq!(fixture.idle(60), 0);
    assert_eq!(fixture.stale_entries::<TimeIndexEntry>(), 100);
    fixture.idle(HOUR_S);
    assert_eq!(
        (fixture.stale_entries::<TimeIndexEntry>(), fixture.stale_entries::<IndexKey>()),
        (0, 0)
    );
    assert_eq!(fixture.committer.runs.removed, 0);
}

#[test]
fn fully_stale_run_is_dropped_without_rewriting_a_larger_run() {
    let mut fixture = TestStore::with_large_run();
    fixture.add(2, 500);
    fixture.committer.flush_all().unwrap();
    fixture.remove(10_001..=10_500);
    fixture.idle(HOUR_S);
    assert!(fixture.committer.runs.ids().eq([1]), "{:?}", fixture.committer.runs);
}

#[test]
fn accumulator_buckets_merge_after_most_events_are_removed() {
    let mut fixture = TestStore::with_large_run();
    for kept in (1..10_000).step_by(100) {
        fixture.remove(kept + 1..kept + 100);
    }
    let snapshot = fixture.store.snapshot().unwrap();
    assert_eq!(snapshot.inner.tables.sums.len(&snapshot.txn).unwrap(), 1);
    assert_eq!(snapshot.memtable.sums.chunks().len(), 1);
}

#[test]
fn rolled_back_expiration_is_retried() {
    let mut fixture = TestStore::new(Options::default());
    let json = fixture.factory.draft(0).tag(&["expiration", "5"]).json();
    let event = Verified::trusted(EventParser::new().parse(&json).unwrap());
    let admitted = fixture.admitter.admit(vec![event], Timestamp(0)).unwrap();
    fixture.commit(&[admitted.pending.0]);
    assert_eq!(fixture.admitter.expire(Timestamp(9), 9).unwrap().removed.len(), 1);
    fixture.committer.roll_back(&CommitError::Stopped);
    assert_eq!(fixture.admitter.expire(Timestamp(9), 9).unwrap().removed.len(), 1);
}

/// A full store uses this lookup to decide whether a request to vanish would free space.
#[test]
fn newest_seqs_skips_removed_events() {
    let mut fixture = TestStore::with_large_run();
    fixture.remove(9_700..=10_000);
    let snapshot = fixture.store.snapshot().unwrap();
    let notes = snapshot.inner.keys.kind(zeolite_proto::Kind(1)).into();
    let newest = snapshot.newest_seqs(notes, Timestamp(u64::MAX), 2).unwrap();
    assert_eq!(newest, (vec![Seq(9_699), Seq(9_698)], true));
}

/// Interleaves flushes, merges, purges and sweeps, and interrupts them with restarts.
#[test]
fn idle_store_drops_all_stale_entries_and_then_stops_writing() {
    for_seeds(20, |rng| {
        let head_events_max = rng.random_range(100..3_000);
        let flush_keys_min = rng.random_range(10..500);
        let mut fixture =
            TestStore::new(Options { head_events_max, flush_keys_min, ..Options::default() });
        for _ in 0..80 {
            match rng.random_range(0..20) {
                0 => fixture = fixture.reopen(),
                1 | 2 => fixture.now += Duration::from_secs(rng.random_range(0..200)),
                3..=10 => fixture.add(rng.random_range(0..4), rng.random_range(1..200)),
                _ => {
                    let first = rng.random_range(1..fixture.store.last_seq().0 + 2);
                    let seqs = (first..).step_by(rng.random_range(1..4));
                    fixture.remove(seqs.take(rng.random_range(1..150)));
                }
            }
        }
        fixture.idle(HOUR_S);
        fixture.idle(HOUR_S);
        assert_eq!(
            (fixture.stale_entries::<TimeIndexEntry>(), fixture.stale_entries::<IndexKey>()),
            (0, 0)
        );
        assert_eq!(fixture.idle(HOUR_S), 0);
        let report = fixture.store.check(&mut |_| {}).unwrap();
        assert!(report.is_clean(), "{report:?}");
    });
}
