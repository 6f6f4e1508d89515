//! What readers, copies and repairs make of the journal of a writer that was killed.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};
use zeolite_proto::{EventRef, Kind, Outcome, Seq, Timestamp};
use zeolite_store::{
    CopySource, DATA_FILE, JOURNAL_FILE, JournalDamage, LogReader, OpenError, Options,
    RepairSource, Store, Writer, check_store, open, salvage,
};
use zeolite_testkit::{Factory, temp_dir};

use crate::test_store::{TestStore, verified, visible_ids};

const NOW: u64 = 1_000;
const PAGE: usize = 4_096;

fn note(nth: u64) -> Value {
    Factory::unsigned(1).note(0, nth, &format!("note {nth}!"))
}

fn version(nth: u64) -> Value {
    Factory::unsigned(1).draft(0).kind(0).at(nth).content(&format!("note {nth}!")).build()
}

fn deletion(tags: Value) -> Value {
    Factory::unsigned(1).draft(0).kind(5).at(NOW).content("note 99!").tags(tags).build()
}

fn publish(test: &mut TestStore, event: &Value) {
    let admitted = test.admitter().admit(vec![verified(event)], Timestamp(NOW)).expect("admission");
    test.committer().commit_via_journal(vec![admitted.pending]).expect("a commit");
}

/// Note 0 is in the data file, and notes 1 to 4 are on these pages of the journal.
fn journaling() -> TestStore {
    let mut test = TestStore::new(Options::default());
    (0..5).for_each(|nth| publish(&mut test, &note(nth)));
    assert!(has(&test, JOURNAL_FILE, 4) && !has(&test, DATA_FILE, 4));
    test
}

fn killed() -> TestStore {
    let mut test = journaling();
    test.close();
    test
}

fn has(test: &TestStore, file: &str, nth: u64) -> bool {
    let (bytes, text) = (fs::read(test.dir().join(file)).expect("a file"), format!("note {nth}!"));
    bytes.windows(text.len()).any(|window| window == text.as_bytes())
}

fn repaired(test: &TestStore) -> (u64, Option<u64>) {
    let (source, out) = (RepairSource::open(test.dir()).expect("a store"), temp_dir());
    let report = source.repair(out.path(), Options::default(), Timestamp(NOW), &mut |_| {});
    let events = report.expect("a repair").events;
    let (store, ..) = open(out.path(), Options::default()).expect("the new store");
    assert_eq!(visible_ids(&store, NOW).len() as u64, events.kept);
    (events.kept, events.lost)
}

#[test]
fn journaled_events_count_as_committed_before_and_after_the_fold() {
    let totals = |store: &Store| {
        let snapshot = store.snapshot().unwrap();
        let log: Vec<_> = snapshot.committed_log(Seq(2)).unwrap().map(|it| it.unwrap().0).collect();
        assert_eq!(log, [3, 4, 5].map(Seq));
        assert_eq!(snapshot.committed_seq().unwrap(), Seq(5));
        assert_eq!((store.stored_events().unwrap(), store.stats().unwrap().events), (5, 5));
        assert_eq!(store.check(&mut |_| {}).unwrap().events, 5);
        store.stored_bytes().unwrap()
    };
    let mut test = journaling();
    let bytes = totals(test.store());
    assert_eq!(test.committer().stored_bytes(), bytes);
    test.close();
    assert_eq!(totals(&Store::open_read_only(test.dir()).unwrap()), bytes);
    test.reopen();
    assert!(has(&test, DATA_FILE, 4));
    assert_eq!(totals(test.store()), bytes);
}

#[test]
fn replayed_events_stay_in_the_epoch_in_which_a_reader_saw_them() {
    let epoch = |test: &TestStore| LogReader::open(test.dir()).unwrap().epoch_of(Seq(5)).unwrap();
    let mut test = killed();
    let before = epoch(&test);
    test.reopen();
    publish(&mut test, &note(5));
    test.close();
    assert_eq!(epoch(&test), before);
}

#[test]
fn copies_salvage_and_repair_have_the_journaled_events() {
    let test = killed();
    for copy in [Store::backup, Store::compact] {
        let out = temp_dir();
        copy(&Store::open_read_only(test.dir()).unwrap(), out.path()).unwrap();
        assert_eq!(fs::read_dir(out.path()).unwrap().count(), 1);
        let (store, ..) = open(out.path(), Options::default()).unwrap();
        assert_eq!(visible_ids(&store, NOW).len(), 5);
        assert!(store.check(&mut |_| {}).unwrap().is_clean());
    }
    let mut salvaged = 0;
    let is_intact = salvage(test.dir(), &mut |_| {
        salvaged += 1;
        true
    });
    assert_eq!((is_intact.unwrap(), salvaged), (true, 5));
    assert_eq!(repaired(&test), (5, Some(0)));
    assert_eq!(RepairSource::open(test.dir()).unwrap().last_seq(), Some(Seq(5)));
}

#[test]
fn replaced_version_is_gone_everywhere_wherever_it_was_stored() {
    let settles: [fn(&mut TestStore); 3] = [|_| {}, |test| test.commit(0), TestStore::flush_all];
    for settle in settles {
        let mut test = journaling();
        publish(&mut test, &version(10));
        settle(&mut test);
        [note(5), version(11)].iter().for_each(|event| publish(&mut test, event));
        assert!(!has(&test, DATA_FILE, 11));
        let expected = test.all(NOW);
        assert_eq!((expected.len(), test.store().stored_events().unwrap()), (7, 7));
        test.close();
        assert_eq!(repaired(&test), (7, Some(0)));
        let (reader, backup) = (Store::open_read_only(test.dir()).unwrap(), temp_dir());
        reader.backup(backup.path()).unwrap();
        for store in [reader, Store::open_read_only(backup.path()).unwrap()] {
            assert_eq!(visible_ids(&store, NOW), expected);
            let report = store.check(&mut |_| {}).unwrap();
            assert!(report.is_clean() && report.events == 7, "{report:?}");
        }
        test.reopen();
        assert_eq!(test.all(NOW), expected);
    }
}

/// Checks that the store neither has nor accepts the deleted events.
fn assert_deleted(dir: &Path, deleted: &[Value]) {
    let (store, mut admitter, _committer) = open(dir, Options::default()).expect("a store");
    let events = deleted.iter().map(verified).collect();
    let outcomes = admitter.admit(events, Timestamp(NOW)).expect("admission").outcomes;
    assert_eq!(outcomes, vec![Some(Outcome::Deleted); deleted.len()]);
    assert!(store.check(&mut |_| {}).expect("a check").is_clean());
}

#[test]
fn journaled_deletion_holds_in_every_copy_of_the_store() {
    let list = Factory::unsigned(1).draft(0).kind(10_002).at(1).build();
    let address = format!("10002:{}:", list["pubkey"].as_str().unwrap());
    // A folded event, a journaled one, one that never arrived, and an older version of a deleted one.
    let deleted = [note(0), note(4), note(7), version(9), list];
    let targets = [note(0), note(4), note(7), version(10)].map(|it| json!(["e", it["id"]]));
    let mut test = journaling();
    publish(&mut test, &version(10));
    publish(&mut test, &deletion(json!([&targets[..], &[json!(["a", address])]].concat())));
    deleted.iter().for_each(|event| publish(&mut test, event));
    assert!(!has(&test, DATA_FILE, 99));
    assert_eq!(test.all(NOW).len(), 4);
    test.close();

    let [backup, repaired, merged] = [(); 3].map(|()| temp_dir());
    Store::open_read_only(test.dir()).unwrap().backup(backup.path()).unwrap();
    let source = RepairSource::open(test.dir()).unwrap();
    source.repair(repaired.path(), Options::default(), Timestamp(NOW), &mut |_| {}).unwrap();
    let (target, admitter, committer) = open(merged.path(), Options::default()).unwrap();
    let mut writer = Writer::new(admitter, committer);
    let is_wanted = |event: EventRef<'_>| event.kind() != Kind::DELETION;
    source.merge_into(&target, &mut writer, &is_wanted, Timestamp(NOW), &mut |_| {}).unwrap();
    drop((source, target, writer));
    for dir in [test.dir(), backup.path(), repaired.path(), merged.path()] {
        assert_deleted(dir, &deleted);
    }
}

#[test]
fn replaced_version_is_erased_by_the_fold() {
    let mut test = journaling();
    [10, 11].into_iter().for_each(|nth| publish(&mut test, &version(nth)));
    assert!(has(&test, JOURNAL_FILE, 10));
    test.commit(0);
    assert!(!has(&test, JOURNAL_FILE, 10));
}

#[test]
fn data_file_is_complete_by_itself_once_the_journal_is_closed() {
    let mut test = journaling();
    test.committer().close_journal().unwrap();
    test.close();
    assert!(!test.dir().join(JOURNAL_FILE).exists());
    test.reopen();
    assert_eq!(test.all(NOW).len(), 5);
}

#[test]
fn removed_event_is_erased_from_every_lap_and_never_replayed() {
    for is_folded in [false, true] {
        let mut test = journaling();
        if is_folded {
            test.commit(0);
            publish(&mut test, &note(5));
        }
        publish(&mut test, &deletion(json!([["e", note(4)["id"]]])));
        test.commit(0);
        assert!(!has(&test, JOURNAL_FILE, 4));
        publish(&mut test, &note(6));
        let before = test.all(NOW);
        test.reopen();
        assert_eq!(test.all(NOW), before);
    }
}

#[test]
fn journal_beside_a_restored_backup_is_not_replayed() {
    let mut test = journaling();
    test.commit(0);
    let backup = temp_dir();
    test.store().backup(backup.path()).unwrap();
    publish(&mut test, &note(5));
    test.close();
    fs::copy(backup.path().join(DATA_FILE), test.dir().join(DATA_FILE)).unwrap();
    test.reopen();
    assert_eq!(test.all(NOW).len(), 5);
    assert!(!test.dir().join(JOURNAL_FILE).exists());
}

#[test]
fn journal_that_is_deleted_under_a_writer_is_not_trusted_again() {
    let mut test = journaling();
    fs::remove_file(test.dir().join(JOURNAL_FILE)).unwrap();
    test.commit(0);
    publish(&mut test, &note(5));
    test.reopen();
    assert_eq!(test.all(NOW).len(), 6);
}

#[test]
fn missing_or_corrupt_journal_is_refused_until_the_store_is_repaired() {
    type Change = fn(Vec<u8>) -> Option<Vec<u8>>;
    fn flip<const AT: usize>(mut bytes: Vec<u8>) -> Option<Vec<u8>> {
        bytes[AT] ^= 1;
        Some(bytes)
    }
    let cases: [(Change, JournalDamage, u64); 9] = [
        (|_| None, JournalDamage::Missing, 1),
        (|_| Some(Vec::new()), JournalDamage::Foreign, 1),
        (|bytes| Some(vec![0; bytes.len()]), JournalDamage::Foreign, 1),
        (|_| fs::read(killed().dir().join(JOURNAL_FILE)).ok(), JournalDamage::Foreign, 1),
        (|bytes| Some(bytes[..3 * PAGE].to_vec()), JournalDamage::Truncated, 3),
        (flip::<0>, JournalDamage::Foreign, 5),
        (flip::<{ PAGE + 100 }>, JournalDamage::Gap(Seq(1)), 4),
        (flip::<{ 2 * PAGE + 15 }>, JournalDamage::Gap(Seq(2)), 4),
        (flip::<{ 4 * PAGE + 100 }>, JournalDamage::Gap(Seq(4)), 4),
    ];
    for (change, damage, recoverable) in cases {
        let test = killed();
        let path = test.dir().join(JOURNAL_FILE);
        let changed = change(fs::read(&path).unwrap());
        fs::remove_file(&path).unwrap();
        changed.iter().for_each(|bytes| fs::write(&path, bytes).unwrap());

        let refused = open(test.dir(), Options::default()).map(drop).unwrap_err();
        assert!(matches!(refused, OpenError::Journal(found) if found == damage), "{refused}");
        assert_eq!(fs::read(&path).ok(), changed);
        assert!(LogReader::open(test.dir()).is_err());
        assert!(Store::open_read_only(test.dir()).is_err());
        assert!(check_store(test.dir(), &mut |_| {}).is_err_and(|error| error.is_damage()));
        assert!(CopySource::open(test.dir()).unwrap().backup(temp_dir().path()).is_err());
        assert!(!salvage(test.dir(), &mut |_| true).unwrap());
        assert_eq!(repaired(&test), (recoverable, None), "{damage}");
    }
}
