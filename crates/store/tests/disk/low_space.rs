//! Format migrations, backups and compaction when disk space is low.

use std::path::Path;

use rand::RngExt;
use rand::seq::IndexedRandom;
use serde_json::json;
use zeolite_store::{DATA_FILE, Options, Store, format_of, open};
use zeolite_testkit::empty_file::PAGE_SIZES;
use zeolite_testkit::{Factory, for_seeds, temp_dir};

use crate::page_sizes::store_with_pages;
use crate::power_cut::{released_file, store_with};
use crate::simulated::{Disk, DiskOp, Fault};
use crate::test_store::visible_ids;

const NOW: u64 = 1_700_000_000;

fn install_disk(used: usize, free: usize) {
    Disk { used, capacity: Some(used + free), ..Disk::default() }.install();
}

fn file_in(dir: &Path) -> Vec<u8> {
    std::fs::read(dir.join(DATA_FILE)).expect("a store")
}

/// Parses the required space from a "needs N MiB" error message.
fn needed_bytes(error: &str) -> usize {
    let (_, rest) = error.split_once("needs ").expect(error);
    rest.split_once(" MiB").expect(error).0.parse::<usize>().expect(error) << 20
}

/// Builds a format 8 data file whose events are not indexed yet, and whose keys compress poorly.
fn unindexed_file(page_bytes: usize, events: u64, tags: u64) -> Vec<u8> {
    let mut factory = Factory::unsigned(1);
    let mut test = store_with_pages(page_bytes);
    *test.options() = Options::default();
    test.reopen();
    let note = |number: u64| {
        let tags = (0..tags).map(|tag| json!(["t", format!("{number} {tag}")])).collect();
        factory.draft(0).at(NOW / events * number).tags(tags).build()
    };
    test.admit(&(0..events).map(note).collect::<Vec<_>>(), NOW);
    test.commit_all();
    test.close();
    test.tamper("meta", |meta, txn| meta.put(txn, b"format", &8_u32.to_be_bytes()).expect("a put"));
    file_in(test.dir())
}

/// Asserts that migration fails harmlessly when space is low, and succeeds with what it asks for.
fn assert_migration_needs_space(file: &[u8], options: &Options) {
    for is_map_full in [false, true] {
        let dir = store_with(file);
        let expected = visible_ids(&Store::open_read_only(dir.path()).expect("a store"), NOW);
        let open_with = |bytes| {
            install_disk(file.len(), if is_map_full { 1 << 30 } else { bytes });
            let map_bytes = if is_map_full { bytes } else { 1 << 30 };
            open(dir.path(), Options { map_bytes, ..options.clone() }).map(|(store, ..)| store)
        };
        let error = open_with(40_000).map(drop).expect_err("there is no room").to_string();
        assert_eq!(error.contains("store.map_bytes"), is_map_full, "{error}");
        assert!(file_in(dir.path()) == file, "{error}");
        let store = open_with(needed_bytes(&error)).expect("there is room");
        assert_eq!(visible_ids(&store, NOW), expected);
        Disk::end();
    }
}

#[test]
fn old_format_is_not_migrated_without_enough_space() {
    for format in 1..=8 {
        assert_migration_needs_space(&released_file(format), &Options::default());
    }
}

#[test]
fn format_9_is_migrated_without_rebuilding_its_index() {
    let dir = store_with(&released_file(9));
    let before = Store::open_read_only(dir.path()).unwrap().stats().unwrap();
    let private_kinds = zeolite_store::private_kinds_of(dir.path()).unwrap().unwrap();
    let file_bytes = file_in(dir.path()).len();
    install_disk(file_bytes, file_bytes + 100_000);
    let (store, ..) = open(dir.path(), Options { private_kinds, ..Options::default() }).unwrap();
    Disk::end();
    let after = store.stats().unwrap();
    assert_eq!((after.events, after.indexed_through), (before.events, before.indexed_through));
    assert!(store.check(&mut |_| {}).unwrap().is_clean());
}

#[test]
fn space_requested_by_the_error_is_enough_to_migrate() {
    for_seeds(3, |rng| {
        let tags = *[0, 10, 1_000].choose(rng).unwrap();
        let events = rng.random_range(50_000..200_000) / (tags + 20);
        let file = unindexed_file(*PAGE_SIZES.choose(rng).unwrap(), events, tags);
        let options =
            Options { head_bytes_max: 1 << rng.random_range(19..28), ..Options::default() };
        assert_migration_needs_space(&file, &options);
    });
}

#[test]
fn migration_reports_a_full_disk_and_resumes_on_reopen() {
    let file = released_file(8);
    let options = Options { map_bytes: 1 << 26, ..Options::default() };
    let mut interrupted = 0;
    for after in 0.. {
        let dir = store_with(&file);
        let expected = visible_ids(&Store::open_read_only(dir.path()).unwrap(), NOW);
        Disk { fault: Some(Fault { after, reaches_file: false }), ..Disk::default() }.install();
        let result = open(dir.path(), options.clone());
        Disk::end();
        let Err(error) = result else { break };
        assert!(!error.is_damage(), "{error}");
        if error
            .to_string()
            .contains("the disk is full; free some disk space, and start again: the conversion")
        {
            assert_eq!(format_of(dir.path()).unwrap(), Some(0));
            interrupted += 1;
        }
        assert_eq!(visible_ids(&open(dir.path(), options.clone()).unwrap().0, NOW), expected);
    }
    assert!(interrupted > 0);
}

/// The keys total 2.4 MB. Commit size matters because LMDB holds a commit's pages in memory.
#[test]
fn migration_commits_in_chunks_that_fit_the_memtable() {
    let head_bytes_max = 1 << 20;
    let dir = store_with(&unindexed_file(4_096, 100, 1_000));
    Disk::default().install();
    let (store, ..) = open(dir.path(), Options { head_bytes_max, ..Options::default() }).unwrap();
    let bytes = |op: &DiskOp| match op {
        DiskOp::Write { bytes, .. } => bytes.len(),
        DiskOp::Sync => 0,
    };
    for commit in Disk::end().ops.split(|op| matches!(op, DiskOp::Sync)) {
        assert!(commit.iter().map(bytes).sum::<usize>() < head_bytes_max / 4);
    }
    assert!(store.stats().unwrap().index_runs > 1);
    assert!(store.check(&mut |_| {}).unwrap().is_clean());
}

#[test]
fn backup_and_compact_start_only_with_enough_disk_space() {
    let dir = store_with(&released_file(9));
    let store = Store::open_read_only(dir.path()).unwrap();
    for copy in [Store::backup, Store::compact] {
        let bytes = copy(&store, temp_dir().path()).unwrap() as usize;
        let out = temp_dir();
        install_disk(0, bytes - 1);
        assert!(needed_bytes(&copy(&store, out.path()).unwrap_err().to_string()) >= bytes);
        install_disk(0, bytes);
        copy(&store, out.path()).unwrap();
        Disk::end();
    }
}
