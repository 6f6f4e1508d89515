//! Simulated power cuts: fsynced writes survive, along with an arbitrary subset of later writes.

use std::path::Path;

use rand::seq::{IndexedRandom, SliceRandom};
use rand::{Rng, RngExt};
use tempfile::TempDir;
use zeolite_proto::{Kind, Timestamp};
use zeolite_store::{Durability, FORMAT_VERSION, Options, Store, format_of, open};
use zeolite_testkit::{Factory, TestRng, Universe, for_seeds, temp_dir};

use crate::simulated::{Disk, DiskOp};
use crate::test_store::{archived_in, sets::assert_sets, sorted_ids, verified, visible_ids};

/// Power cuts for each seed.
const POWER_CUTS: usize = 10;
const NOW: u64 = 1_700_000_004;

/// The visible events of a store, and its archive.
type VisibleAndArchived = (Vec<String>, Vec<String>);

fn state(store: &Store) -> VisibleAndArchived {
    (visible_ids(store, NOW), sorted_ids(archived_in(store)))
}

pub(crate) fn options(rng: &mut TestRng) -> Options {
    Options {
        head_events_max: *[4, 40, 1 << 18].choose(rng).expect("three"),
        flush_keys_min: rng.random_range(1..50),
        durability: *[Durability::Durable, Durability::Relaxed].choose(rng).expect("two"),
        map_bytes: 1 << 26,
        own_urls: vec![Universe::OWN_URL.to_owned()],
        bucket_items: *[1, 3, 256].choose(rng).expect("three"),
        private_kinds: vec![Kind(0), Kind(1_059)],
        archive: true,
        ..Options::default()
    }
}

/// Commits random batches. For each commit, returns the number of disk operations recorded so far
/// and the resulting state.
fn run_workload(
    dir: &Path,
    options: &Options,
    universe: &mut Universe,
    rng: &mut TestRng,
) -> Vec<(usize, VisibleAndArchived)> {
    let (store, mut admitter, mut committer) = open(dir, options.clone()).expect("a store");
    let mut states = vec![(Disk::with(|disk| disk.ops.len()), state(&store))];
    for _ in 0..rng.random_range(5..30) {
        let mut pending = Vec::new();
        for _ in 0..rng.random_range(1..4) {
            let count = rng.random_range(0..8);
            let batch = (0..count).map(|_| universe.event(rng)).filter(crate::is_non_ephemeral);
            let batch = batch.map(|event| verified(&event)).collect();
            pending.push(admitter.admit(batch, Timestamp(NOW)).expect("admission").pending);
        }
        committer.commit(pending).expect("a commit");
        states.push((Disk::with(|disk| disk.ops.len()), state(&store)));
    }
    states
}

fn apply(image: &mut Vec<u8>, at: usize, bytes: &[u8]) {
    image.resize(image.len().max(at + bytes.len()), 0);
    image[at..at + bytes.len()].copy_from_slice(bytes);
}

/// Reconstructs a file after a power cut during operation `cut`. Each page or sector that
/// was not yet fsynced is randomly kept or lost.
pub(crate) fn image_after(before: &[u8], ops: &[DiskOp], cut: usize, rng: &mut TestRng) -> Vec<u8> {
    let mut image = before.to_vec();
    let mut unsynced = Vec::new();
    for (nth, op) in ops.iter().take(cut + 1).enumerate() {
        match op {
            DiskOp::Write { at, bytes, is_synced: true } if nth < cut => {
                apply(&mut image, *at, bytes)
            }
            DiskOp::Write { at, bytes, .. } => unsynced.push((*at, bytes)),
            DiskOp::Sync if nth < cut => {
                unsynced.drain(..).for_each(|(at, bytes)| apply(&mut image, at, bytes));
            }
            DiskOp::Sync => {}
        }
    }
    if rng.random() {
        unsynced.shuffle(rng);
    }
    let kept = *[0.0, 0.1, 0.5, 0.9, 1.0].choose(rng).expect("five");
    for (at, bytes) in unsynced {
        let unit = *[512, 4096].choose(rng).expect("two");
        for (nth, part) in bytes.chunks(unit).enumerate() {
            if rng.random_bool(kept) {
                apply(&mut image, at + nth * unit, part);
            }
        }
    }
    image
}

/// Asserts that the store recovers to the last completed commit, or to the one that was in flight.
/// With relaxed durability, it may also lose the last completed commit.
fn assert_recovered(
    dir: &Path,
    options: &Options,
    states: &[(usize, VisibleAndArchived)],
    cut: usize,
    rng: &mut TestRng,
) {
    let returned = states.partition_point(|(ops, _)| *ops <= cut).saturating_sub(1);
    let oldest = match options.durability {
        // The state before the last commit that wrote to disk.
        Durability::Relaxed => {
            states.partition_point(|(ops, _)| *ops < states[returned].0).saturating_sub(1)
        }
        _ => returned,
    };
    let (store, mut admitter, mut committer) = open(dir, options.clone()).expect("the store opens");
    let report = store.check(&mut |_| {}).expect("a check");
    assert!(report.is_clean(), "{report:?}");
    assert_sets(&store, NOW, rng);
    let found = state(&store);
    let allowed = &states[oldest..states.len().min(returned + 2)];
    assert!(allowed.iter().any(|(_, state)| *state == found), "{returned} commits had returned");
    let mut factory = Factory::unsigned(rng.next_u64());
    let note = verified(&factory.note(0, NOW, "after the cut"));
    let admitted = admitter.admit(vec![note], Timestamp(NOW)).expect("admission");
    committer.commit(vec![admitted.pending]).expect("a commit");
}

#[test]
fn acknowledged_events_survive_a_power_cut() {
    for_seeds(8, |rng| {
        let options = options(rng);
        let mut universe = Universe::new(Factory::unsigned(rng.random()));
        let mut dir = temp_dir();
        // Create the store up front, because it isn't valid until its first commit.
        drop(open(dir.path(), options.clone()).expect("a store"));
        for _ in 0..2 {
            let before = std::fs::read(dir.path().join("data.mdb")).expect("the store's file");
            Disk::default().install();
            let states = run_workload(dir.path(), &options, &mut universe, rng);
            let ops = Disk::end().ops;
            for _ in 0..POWER_CUTS / 2 {
                let cut = rng.random_range(0..ops.len());
                dir = temp_dir();
                let image = image_after(&before, &ops, cut, rng);
                std::fs::write(dir.path().join("data.mdb"), image).expect("room for a copy");
                assert_recovered(dir.path(), &options, &states, cut, rng);
            }
        }
    });
}

/// Returns the data file of a store that a past release wrote in this format.
pub(crate) fn released_file(format: u32) -> Vec<u8> {
    let path = format!("{}/tests/released/format-{format}.tar.zst", env!("CARGO_MANIFEST_DIR"));
    let file = std::fs::File::open(path).expect("each format has a store");
    let dir = temp_dir();
    let mut archive = tar::Archive::new(zstd::Decoder::new(file).expect("zstd"));
    archive.unpack(dir.path()).expect("an archive");
    std::fs::read(dir.path().join("store/data.mdb")).expect("the store's file")
}

pub(crate) fn store_with(file: &[u8]) -> TempDir {
    let dir = temp_dir();
    std::fs::write(dir.path().join("data.mdb"), file).expect("room for a copy");
    dir
}

/// The memtable is small, so the migration writes and merges many runs.
#[test]
fn format_migration_survives_a_power_cut() {
    for_seeds(1, |rng| {
        let options = Options { head_events_max: 30, map_bytes: 1 << 26, ..Options::default() };
        let assert_intact = |store: &Store, expected: &VisibleAndArchived| {
            let report = store.check(&mut |_| {}).expect("a check");
            assert!(report.is_clean(), "{report:?}");
            assert!(state(store) == *expected);
        };
        let mut interrupted = 0;
        for format in 1..FORMAT_VERSION {
            let before = released_file(format);
            let dir = store_with(&before);
            let expected = state(&Store::open_read_only(dir.path()).expect("a released store"));
            Disk::default().install();
            drop(open(dir.path(), options.clone()).expect("a conversion"));
            let ops = Disk::end().ops;
            for _ in 0..POWER_CUTS / 2 {
                let cut = rng.random_range(0..ops.len());
                let dir = store_with(&image_after(&before, &ops, cut, rng));
                interrupted += usize::from(format_of(dir.path()).expect("a store") == Some(0));
                assert_intact(&Store::open_read_only(dir.path()).expect("a store"), &expected);
                let (store, ..) =
                    open(dir.path(), options.clone()).expect("the conversion goes on");
                assert_intact(&store, &expected);
                assert_sets(&store, NOW, rng);
            }
        }
        assert!(interrupted > 0);
    });
}
