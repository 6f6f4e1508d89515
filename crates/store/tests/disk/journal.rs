//! The write-ahead journal through power cuts, IO errors and a full disk.

use std::fs;
use std::path::Path;

use rand::{RngExt, SeedableRng};
use serde_json::Value;
use tempfile::TempDir;
use zeolite_proto::{EventId, Seq, Timestamp};
use zeolite_store::{
    Admitter, Committer, DATA_FILE, Durability, JOURNAL_FILE, Options, SliceBudget, Store, open,
};
use zeolite_testkit::{Factory, OracleStore, TestRng, Universe, eventually, for_seeds, temp_dir};

use crate::power_cut::{self, image_after, store_with};
use crate::simulated::{Disk, DiskOp, Fault, JournalOp};
use crate::test_store::{sets::assert_sets, verified, visible_ids};

const NOW: u64 = 1_700_000_004;

type Opened = (Store, Admitter, Committer);

/// The log's events with their seqs, and the ids that a query finds.
type Contents = (Vec<(Seq, EventId)>, Vec<String>);

/// Replacements and deletions are journaled only without an archive.
fn options(rng: &mut TestRng) -> Options {
    Options { archive: rng.random_bool(0.2), ..power_cut::options(rng) }
}

fn contents(store: &Store) -> Contents {
    let mut log = Vec::new();
    let mut push = |seq, event: zeolite_proto::EventRef<'_>| {
        log.push((seq, event.id()));
        true
    };
    store.read_log(Seq::ZERO, Seq(u64::MAX), SliceBudget::UNLIMITED, &mut push).expect("a read");
    (log, visible_ids(store, NOW))
}

fn assert_clean(store: &Store) {
    let report = store.check(&mut |_| {}).expect("a check");
    assert!(report.is_clean(), "{report:?}");
}

/// Commits events as the relay does for its clients.
fn publish((_, admitter, committer): &mut Opened, events: &[Value]) -> bool {
    let admitted = admitter.admit(events.iter().map(verified).collect(), Timestamp(NOW));
    admitted.is_ok_and(|admitted| committer.commit_via_journal(vec![admitted.pending]).is_ok())
}

/// Notes and new versions of up to several pages, or else events that may also delete each other.
fn next_events(universe: &mut Universe, rng: &mut TestRng) -> Vec<Value> {
    let count = rng.random_range(0..4);
    if rng.random_bool(0.3) {
        return (0..count).map(|_| universe.event(rng)).filter(crate::is_non_ephemeral).collect();
    }
    let mut factory = Factory::unsigned(77);
    let mut event = |_| {
        let content = "x".repeat(3_usize.pow(rng.random_range(0..10)));
        let draft = factory.draft(rng.random_range(0..2)).kind([0, 1, 3][rng.random_range(0..3)]);
        draft.at(rng.random_range(0..NOW)).content(&content).build()
    };
    (0..count).map(&mut event).collect()
}

/// How many operations each file had seen at some moment.
type Moment = (usize, usize);

fn now() -> Moment {
    Disk::with(|disk| (disk.ops.len(), disk.journal_ops.len()))
}

/// Opens the store, which replays its journal, and writes to it. Returns each acknowledged state.
fn run_workload(dir: &Path, options: &Options, rng: &mut TestRng) -> Vec<(Moment, Contents)> {
    let mut universe = Universe::new(Factory::unsigned(1));
    let mut opened = open(dir, options.clone()).expect("a store");
    let mut states = vec![((0, 0), contents(&opened.0))];
    for _ in 0..rng.random_range(1..40) {
        match rng.random_range(0..20) {
            0 => opened.2.close_journal().expect("a fold"),
            1 | 2 => opened.2.commit(Vec::new()).expect("a fold"),
            _ => assert!(publish(&mut opened, &next_events(&mut universe, rng))),
        }
        assert_sets(&opened.0, NOW, rng);
        states.push((now(), contents(&opened.0)));
    }
    states
}

/// Every moment between two operations, except most of those at which the journal is being zeroed.
fn moments(disk: &Disk, rng: &mut TestRng) -> Vec<Moment> {
    let (mut moments, mut data) = (Vec::new(), 0);
    for (nth, (before, op)) in disk.journal_ops.iter().enumerate() {
        moments.extend((data..*before).map(|data| (data, nth)));
        data = *before;
        let is_zeroing = matches!(op, JournalOp::File(DiskOp::Write { bytes, .. })
            if bytes.iter().all(|byte| *byte == 0));
        if !is_zeroing || rng.random_bool(0.02) {
            moments.push((data, nth));
        }
    }
    moments.extend((data..=disk.ops.len()).map(|data| (data, disk.journal_ops.len())));
    moments
}

/// The store's files after a power cut. Until the directory is synced, the journal may be the new
/// file, the one before it, or none.
fn files_after(before: &Path, disk: &Disk, (data, journal): Moment, rng: &mut TestRng) -> TempDir {
    let file = fs::read(before.join(DATA_FILE)).expect("the data file");
    let dir = store_with(&image_after(&file, &disk.ops[..data], data, rng));
    let mut candidates = vec![fs::read(before.join(JOURNAL_FILE)).ok().map(|it| (it, Vec::new()))];
    for (_, op) in &disk.journal_ops[..journal] {
        match op {
            JournalOp::Unlink => candidates.push(None),
            JournalOp::SyncDirectory => _ = candidates.drain(..candidates.len() - 1),
            JournalOp::File(op) => match candidates.last_mut() {
                Some(Some((_, ops))) => ops.push(op.clone()),
                _ => candidates.push(Some((Vec::new(), vec![op.clone()]))),
            },
        }
    }
    if let Some((file, ops)) = &candidates[rng.random_range(0..candidates.len())] {
        let image = image_after(file, ops, ops.len(), rng);
        fs::write(dir.path().join(JOURNAL_FILE), image).expect("room for a copy");
    }
    dir
}

fn copy_of(dir: &Path) -> TempDir {
    let copy = temp_dir();
    for name in [DATA_FILE, JOURNAL_FILE].into_iter().filter(|name| dir.join(name).exists()) {
        fs::copy(dir.join(name), copy.path().join(name)).expect("room for a copy");
    }
    copy
}

/// Returns what a reader sees, after checking that a backup and a writer have the same.
fn recovered(dir: &Path, options: &Options, rng: &mut TestRng) -> Contents {
    let (dir, backup) = (copy_of(dir), temp_dir());
    let reader = Store::open_read_only(dir.path()).expect("a store");
    let found = contents(&reader);
    assert_clean(&reader);
    let totals = |store: &Store| (store.stored_events().ok(), store.stored_bytes().ok());
    let expected_totals = totals(&reader);
    reader.backup(backup.path()).expect("a backup");
    drop(reader);
    for dir in [dir, backup] {
        let (store, ..) = open(dir.path(), options.clone()).expect("the store opens");
        assert!(contents(&store) == found);
        assert_eq!(totals(&store), expected_totals);
        assert!(!dir.path().join(JOURNAL_FILE).exists());
        assert_clean(&store);
        assert_sets(&store, NOW, rng);
    }
    found
}

/// Each round starts from a cut of the one before, so that cuts also hit the recovery.
#[test]
fn acknowledged_events_keep_their_seqs_through_power_cuts() {
    for_seeds(6, |rng| {
        let options = options(rng);
        let mut dir = temp_dir();
        drop(open(dir.path(), options.clone()).expect("a store"));
        for _ in 0..3 {
            let before = copy_of(dir.path());
            Disk::default().install();
            let states = run_workload(dir.path(), &options, rng);
            let disk = Disk::end();
            let moments = moments(&disk, rng);
            for nth in 0..6 {
                let end = if nth == 0 { moments.len().min(12) } else { moments.len() };
                let cut = moments[rng.random_range(0..end)];
                dir = files_after(before.path(), &disk, cut, rng);
                let acknowledged = states.partition_point(|(at, _)| *at <= cut) - 1;
                let (last_commit, _) = states[acknowledged].0;
                // Relaxed durability may lose the last commit to LMDB.
                let oldest = match options.durability {
                    Durability::Durable => acknowledged,
                    _ => states.partition_point(|((at, _), _)| *at < last_commit).max(1) - 1,
                };
                let found = recovered(dir.path(), &options, rng);
                let allowed = &states[oldest..states.len().min(acknowledged + 2)];
                assert!(allowed.iter().any(|(_, state)| *state == found), "cut at {cut:?}");
            }
        }
    });
}

#[test]
fn acknowledged_deletion_blocks_its_target_after_a_power_cut() {
    for_seeds(2, |rng| {
        let (dir, notes) = (temp_dir(), notes(20, 100));
        drop(open(dir.path(), Options::default()).expect("a store"));
        let before = copy_of(dir.path());
        Disk::default().install();
        let mut opened = open(dir.path(), Options::default()).expect("a store");
        let mut acknowledged = Vec::new();
        for note in notes.chunks(1) {
            assert!(rng.random() || publish(&mut opened, note));
            let target = note[0]["id"].as_str().unwrap();
            let deletion = Factory::unsigned(1).draft(0).kind(5).tag(&["e", target]).build();
            assert!(publish(&mut opened, &[deletion]));
            acknowledged.push(now());
            if rng.random_bool(0.1) {
                opened.2.commit(Vec::new()).expect("a fold");
            }
        }
        drop(opened);
        let disk = Disk::end();
        for &cut in moments(&disk, rng).iter().rev().step_by(7) {
            let dir = files_after(before.path(), &disk, cut, rng);
            let (store, ..) = open(dir.path(), Options::default()).expect("the store opens");
            let snapshot = store.snapshot().expect("a read");
            for note in &notes[..acknowledged.partition_point(|at| *at <= cut)] {
                let tombstone = snapshot.tombstone_against(verified(note).view()).expect("a read");
                assert!(tombstone.is_some(), "cut at {cut:?}");
            }
        }
    });
}

/// A store whose journal is open and empty.
fn journaling(dir: &Path) -> Opened {
    let mut opened = open(dir, Options::default()).expect("a store");
    assert!(publish(&mut opened, &[Factory::unsigned(2).note(0, NOW, "the first")]));
    opened
}

fn notes(count: u64, bytes: usize) -> Vec<Value> {
    let mut factory = Factory::unsigned(1);
    (0..count).map(|at| factory.note(0, at, &format!("note {at}!{}", " ".repeat(bytes)))).collect()
}

#[test]
fn lone_event_takes_one_flush_and_a_large_batch_is_written_once() {
    let dir = temp_dir();
    let mut opened = journaling(dir.path());
    let mut notes = notes(1_200, 100);
    for at in (0..1_000).step_by(10) {
        notes[at] = Factory::unsigned(1).draft(0).kind(0).at(at as u64).build();
        let target = notes[at + 1]["id"].as_str().unwrap().to_owned();
        notes[at + 2] = Factory::unsigned(1).draft(0).kind(5).tag(&["e", &target]).build();
    }
    Disk::default().install();
    assert!(notes[..1_000].chunks(1).all(|note| publish(&mut opened, note)));
    let Disk { ops, journal_ops, .. } = Disk::end();
    let journal_ops = journal_ops.into_iter().filter_map(|(_, op)| match op {
        JournalOp::File(op) => Some(op),
        _ => None,
    });
    let is_flush = |op: &DiskOp| matches!(op, DiskOp::Sync | DiskOp::Write { is_synced: true, .. });
    let flushes = ops.into_iter().chain(journal_ops).filter(is_flush).count();
    assert!((1_000..1_015).contains(&flushes), "{flushes}");

    opened.2.commit(Vec::new()).expect("a fold");
    Disk::default().install();
    assert!(publish(&mut opened, &notes[1_000..]));
    assert!(Disk::end().journal_ops.is_empty());
    assert_eq!(visible_ids(&opened.0, NOW).len(), 1_002);
}

#[test]
fn failed_fold_keeps_acknowledged_events_and_rejects_new_ones() {
    let dir = temp_dir();
    let mut opened = journaling(dir.path());
    let notes = notes(102, 3_000);
    assert!(notes[..100].chunks(1).all(|note| publish(&mut opened, note)));
    let acknowledged = contents(&opened.0);
    let used = opened.0.file_bytes();
    let fill_disk = || Disk { used, capacity: Some(used + 40_000), ..Disk::default() }.install();

    fill_disk();
    assert!(opened.2.commit(Vec::new()).is_err());
    assert!(!publish(&mut opened, &notes[100..101]));
    assert!(opened.2.close_journal().is_err());
    assert!(contents(&opened.0) == acknowledged);
    drop(opened);
    let mut opened = open(dir.path(), Options::default()).expect("a full store opens");
    assert!(contents(&opened.0) == acknowledged);

    Disk::end();
    eventually("writes work again", || {
        opened.2.commit(Vec::new()).ok();
        publish(&mut opened, &notes[101..]) && visible_ids(&opened.0, NOW).len() == 102
    });
    drop(opened);
    let rng = &mut TestRng::seed_from_u64(0);
    assert_eq!(recovered(dir.path(), &Options::default(), rng).1.len(), 102);
}

/// Returns false if the run ended before it reached the fault.
fn run_with_fault(seed: u64, fault: Fault) -> bool {
    let rng = &mut TestRng::seed_from_u64(seed);
    let (options, mut universe) = (options(rng), Universe::new(Factory::unsigned(seed)));
    let mut oracle = OracleStore::new(&[Universe::OWN_URL]);
    let dir = temp_dir();
    let mut opened = open(dir.path(), options.clone()).expect("a store");
    Disk { fault: Some(fault), ..Disk::default() }.install();
    for _ in 0..10 {
        let events = next_events(&mut universe, rng);
        if publish(&mut opened, &events) {
            events.iter().for_each(|event| _ = oracle.publish(event, NOW));
        }
        // A failed write of LMDB's meta page leaves the store unreadable until it is reopened.
        if opened.0.snapshot().is_err() {
            drop(opened);
            opened = open(dir.path(), options.clone()).expect("only one call fails");
        }
        assert_eq!(visible_ids(&opened.0, NOW), oracle.effective_set(NOW));
    }
    let was_reached = Disk::end().calls > fault.after;
    drop(opened);
    assert_eq!(recovered(dir.path(), &options, rng).1, oracle.effective_set(NOW));
    was_reached
}

#[test]
fn no_single_syscall_failure_loses_an_acknowledged_event() {
    for_seeds(1, |rng| {
        let (seed, mut after) = (rng.random(), 0);
        while run_with_fault(seed, Fault { after, reaches_file: rng.random() }) {
            // Creating the journal takes 256 writes, which are all alike.
            after += if (24..248).contains(&after) { 32 } else { 1 };
        }
        assert!(after > 256, "{after} calls: the journal was created");
    });
}
