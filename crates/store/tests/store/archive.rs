//! When replaced and deleted events are archived, and when they are purged from the archive.

use crate::test_store::{TestStore, archived_in};
use serde_json::{Value, json};
use zeolite_proto::{EventId, EventRef, Outcome, PubKey, Seq};
use zeolite_store::ArchiveCause::{Deleted, Replaced};
use zeolite_store::{ArchiveCause, ArchivePart, Options, Store, VersionKeeper};
use zeolite_testkit::{Factory, Universe};

const NOW: u64 = 2_000;

fn archive() -> TestStore {
    TestStore::new(Options { archive: true, map_bytes: 1 << 28, ..Options::default() })
}

fn id(event: &Value) -> String {
    event["id"].as_str().expect("an id").to_owned()
}

fn archive_part(event: &Value) -> ArchivePart {
    ArchivePart::Event(EventId::from_hex(&id(event)).expect("hex"))
}

fn seq_of(test: &TestStore, event: &Value) -> Seq {
    let id = EventId::from_hex(&id(event)).expect("hex");
    let snapshot = test.store().snapshot().expect("a snapshot");
    snapshot.by_id(&id).expect("a look-up").expect("it is there").0
}

fn author(factory: &mut Factory, at: usize) -> PubKey {
    PubKey::from_hex(&factory.pubkey(at)).expect("hex")
}

fn profile(factory: &mut Factory, author: usize, at: u64) -> Value {
    factory.draft(author).kind(0).at(at).build()
}

fn deletion(factory: &mut Factory, author: usize, at: u64, targets: &[&Value]) -> Value {
    let tags: Vec<_> = targets.iter().map(|target| json!(["e", target["id"]])).collect();
    factory.draft(author).kind(5).at(at).tags(tags.into()).build()
}

fn vanish(factory: &mut Factory, author: usize, at: u64) -> Value {
    factory.draft(author).kind(62).at(at).tag(&["relay", Universe::OWN_URL]).build()
}

#[track_caller]
fn assert_archived(test: &TestStore, expected: &[(ArchiveCause, &Value)]) {
    let mut expected: Vec<_> = expected.iter().map(|(cause, event)| (*cause, id(event))).collect();
    let mut found = test.archived();
    expected.sort_unstable_by(|a, b| a.1.cmp(&b.1));
    found.sort_unstable_by(|a, b| a.1.cmp(&b.1));
    assert_eq!(found, expected);
    test.assert_clean();
}

/// Archived events record their cause and are hidden from queries, even if one batch both stored
/// and removed them. Events that the operator removes are not archived.
#[test]
fn archive_keeps_replaced_and_deleted_events() {
    for batch_events in [1, 2, 10] {
        let factory = &mut Factory::unsigned(1);
        let (old, new) = (profile(factory, 0, 100), profile(factory, 0, 200));
        let (gone, kept) = (factory.note(0, 100, "gone"), factory.note(0, 100, "kept"));
        let request = deletion(factory, 0, 300, &[&gone]);
        let key = factory.pubkey(1);
        let article = factory.draft(1).kind(30_023).at(100).tag(&["d", "x"]).build();
        let address = json!([["a", format!("30023:{key}:x")]]);
        let by_address = factory.draft(1).kind(5).at(300).tags(address).build();
        let late = profile(factory, 0, 50);
        let events = [&old, &new, &gone, &kept, &request, &article, &by_address, &late];
        let mut test = archive();
        for batch in events.map(Clone::clone).chunks(batch_events) {
            test.admit(batch, NOW);
        }
        test.commit_all();
        let expected = [(Replaced, &old), (Deleted, &gone), (Deleted, &article)];
        assert_archived(&test, &expected);
        assert_eq!(test.committer().archived_events(), 3);
        assert_eq!(test.all(NOW).len(), 4);
        assert_eq!(test.query(&[json!({"ids": [id(&old), id(&gone)]})], NOW), [""; 0]);
        test.reopen();
        assert_archived(&test, &expected);
        assert_eq!(test.store().stats().expect("stats").archived_events, 3);
        test.close();
        let read_only = Store::open_read_only(test.dir()).expect("a store");
        assert_eq!(archived_in(&read_only).len(), 3);
        drop(read_only);
        test.reopen();
        let seq = seq_of(&test, &kept);
        assert_eq!(test.remove(&[seq]), 1);
        test.commit_all();
        assert_archived(&test, &expected);
    }
}

/// Turning `archive` off stops further archiving, but keeps the events already archived.
#[test]
fn archive_option_applies_to_later_removals() {
    let factory = &mut Factory::unsigned(2);
    let versions: Vec<_> = (1..=3).map(|at| profile(factory, 0, at)).collect();
    let mut test = archive();
    test.admit(&versions[..2], NOW);
    test.commit_all();
    test.options().archive = false;
    test.reopen();
    test.admit(&versions[2..], NOW);
    test.commit_all();
    assert_archived(&test, &[(Replaced, &versions[0])]);
}

/// An author who sets an expiration (NIP-40) doesn't want the event to be retained beyond it.
#[test]
fn archive_keeps_no_events_that_expire() {
    let factory = &mut Factory::unsigned(3);
    let mut expiring = |at: u64| {
        factory.draft(0).kind(0).at(at).tag(&["expiration", &(NOW + 10).to_string()]).build()
    };
    let versions = [expiring(1), expiring(2)];
    let mut test = archive();
    test.admit(&versions, NOW);
    test.expire(NOW + 10, 10);
    test.commit_all();
    assert_archived(&test, &[]);
    assert_eq!(test.all(NOW + 10), [""; 0]);
}

/// A vanish request (NIP-62) purges the author's archived events and the gift wraps sent to them.
/// The purge hides them immediately and deletes them incrementally, resuming after a restart. The
/// author's later events and other authors' events stay.
#[test]
fn vanish_request_purges_the_authors_archived_events() {
    let factory = &mut Factory::unsigned(4);
    let own: Vec<_> = (0..3_000).map(|at| profile(factory, 0, 100 + at)).collect();
    let other = [profile(factory, 1, 100), profile(factory, 1, 200)];
    let key = factory.pubkey(0);
    let wrap = factory.draft(2).kind(1059).at(100).tag(&["p", &key]).build();
    let mention = factory.draft(2).kind(1).at(100).tag(&["p", &key]).build();
    let by_author = deletion(factory, 2, 150, &[&mention]);
    let by_recipient = deletion(factory, 0, 150, &[&wrap]);
    let mut test = archive();
    for batch in [&own[..], &other, &[wrap, mention.clone(), by_author, by_recipient]] {
        test.admit(batch, NOW);
        test.commit_all();
    }
    assert_eq!(test.archived().len(), 2_999 + 3);
    let request = vanish(factory, 0, 3_098);
    test.admit(&[request], NOW);
    test.commit_all();
    let left = [(Replaced, &other[0]), (Deleted, &mention)];
    assert_archived(&test, &left);
    assert!(test.committer().archived_events() > 100, "one slice is not enough");
    test.reopen();
    assert_archived(&test, &left);
    for _ in 0..4 {
        test.commit(0);
    }
    assert_eq!(test.committer().archived_events(), 2);
    let newer = [profile(factory, 0, 4_000), profile(factory, 0, 4_001)];
    test.admit(&newer, NOW);
    test.commit_all();
    assert_archived(&test, &[left[0], left[1], (Replaced, &own[2_999]), (Replaced, &newer[0])]);
}

#[test]
fn gift_wrap_of_a_vanished_author_stays_until_it_is_deleted_and_is_not_archived() {
    let factory = &mut Factory::unsigned(6);
    let key = factory.pubkey(0);
    let wrap = factory.draft(1).kind(1059).at(100).tag(&["p", &key]).build();
    let mut test = archive();
    test.admit(&[wrap.clone(), vanish(factory, 1, 100)], NOW);
    test.commit_all();
    assert!(test.all(NOW).contains(&id(&wrap)));
    test.assert_clean();
    test.admit(&[deletion(factory, 0, 150, &[&wrap])], NOW);
    test.commit_all();
    assert!(!test.all(NOW).contains(&id(&wrap)));
    assert_archived(&test, &[]);
    test.assert_clean();
}

/// Wiping an author keeps the gift wraps addressed to that author.
#[test]
fn operator_can_wipe_archived_events_by_id_or_author() {
    let factory = &mut Factory::unsigned(5);
    let versions: Vec<_> = (0..5).map(|at| profile(factory, 0, at)).collect();
    let key = factory.pubkey(0);
    let wrap = factory.draft(1).kind(1059).at(100).tag(&["p", &key]).build();
    let by_recipient = deletion(factory, 0, 150, &[&wrap]);
    let mut test = archive();
    test.admit(&versions, NOW);
    test.admit(&[wrap.clone(), by_recipient], NOW);
    test.wipe_archive(&[archive_part(&versions[1]), archive_part(&versions[4])]);
    test.commit_all();
    let kept = [0, 2, 3].map(|at| (Replaced, &versions[at]));
    assert_archived(&test, &[kept[0], kept[1], kept[2], (Deleted, &wrap)]);
    assert!(test.all(NOW).contains(&id(&versions[4])), "it is not in the archive, but stored");
    test.wipe_archive(&[ArchivePart::Author(author(factory, 0))]);
    test.commit_all();
    assert_archived(&test, &[(Deleted, &wrap)]);
}

/// Deletions still work in a full store, but the deleted events are not archived.
#[test]
fn a_full_store_archives_nothing() {
    let factory = &mut Factory::unsigned(6);
    let mut test =
        TestStore::new(Options { archive: true, map_bytes: 16 << 20, ..Options::default() });
    let mut notes = Vec::new();
    while !test.store().is_full() {
        let at = notes.len() as u64;
        let batch: Vec<_> =
            (at..at + 100).map(|at| factory.draft(0).at(at).padded_to(2_000).build()).collect();
        test.admit(&batch, NOW);
        test.commit_all();
        notes.extend(batch);
    }
    // Delete so few events that the store is still full halfway through.
    let targets: Vec<_> = notes[..5].iter().collect();
    let request = deletion(factory, 0, 5_000, &targets);
    assert_eq!(test.admit(&[request], NOW), [Outcome::Stored]);
    test.commit_all();
    assert_archived(&test, &[]);
}

#[test]
fn version_keeper_archives_its_authors_old_versions_in_any_arrival_order() {
    for batch_events in [1, 10] {
        let factory = &mut Factory::unsigned(1);
        let [late, old, new, newest] = [50, 100, 200, 300].map(|at| profile(factory, 0, at));
        let others = [100, 200].map(|at| profile(factory, 1, at));
        let mut test = TestStore::new(Options { map_bytes: 1 << 28, ..Options::default() });
        let kept = author(factory, 0);
        let keeper = VersionKeeper::new(test.store(), &[kept]);
        for batch in [&old, &new, &late, &late, &others[0], &others[1]]
            .map(Clone::clone)
            .chunks(batch_events)
        {
            test.admit(batch, NOW);
        }
        drop(keeper);
        test.admit(&[newest], NOW);
        test.commit_all();
        assert_archived(&test, &[(Replaced, &late), (Replaced, &old)]);
        let mut found = Vec::new();
        let mut sink = |event: EventRef<'_>| found.push(event.id().to_string());
        test.store().replaced_versions(&kept, &mut |_| true, &mut sink).expect("the archive");
        assert_eq!(found, [id(&late), id(&old)]);
    }
}
