//! Tombstones that one store takes over from another.

use serde_json::Value;
use zeolite_proto::{Outcome, Timestamp};
use zeolite_store::{Options, Tombstone};
use zeolite_testkit::{Factory, id_of};

use crate::test_store::{TestStore, event};

const NOW: u64 = 1_000;

/// Returns the number of batches that it took.
fn add(test: &mut TestStore, mut tombstones: Vec<Tombstone>) -> usize {
    let mut batches = 0;
    while !tombstones.is_empty() {
        let admitted =
            test.admitter().add_tombstones(&mut tombstones, Timestamp(NOW)).expect("room");
        test.committer().commit(vec![admitted.pending]).expect("a commit");
        batches += 1;
    }
    batches
}

fn store_with(events: &[Value]) -> TestStore {
    let mut test = TestStore::new(Options::default());
    test.admit(events, NOW);
    test.commit_all();
    test
}

#[test]
fn version_deleted_by_id_bars_older_ones_in_another_store_whichever_came_first() {
    let mut factory = Factory::unsigned(1);
    let [old, deleted, newer] =
        [1, 2, 3].map(|at| factory.draft(0).kind(30_023).at(at).tag(&["d", "x"]).build());
    let request = factory.draft(0).kind(5).at(9).tag(&["e", &id_of(&deleted)]).build();
    for events in [[deleted.clone(), request.clone()], [request, deleted]] {
        let tombstones = store_with(&events).admitter().take_deleted_versions();
        let mut stale = store_with(std::slice::from_ref(&old));
        add(&mut stale, tombstones.clone());
        assert_eq!(
            stale.admit(&[old.clone(), newer.clone()], NOW),
            [Outcome::Deleted, Outcome::Stored]
        );
        stale.commit_all();
        add(&mut stale, tombstones);
        assert_eq!(stale.admit(std::slice::from_ref(&newer), NOW), [Outcome::Duplicate]);
    }
}

#[test]
fn request_of_a_stranger_gives_no_tombstone() {
    let mut factory = Factory::unsigned(1);
    let profile = factory.draft(0).kind(0).build();
    let request = factory.draft(1).kind(5).tag(&["e", &id_of(&profile)]).build();
    let mut test = store_with(&[profile.clone(), request]);
    assert_eq!(test.admitter().take_deleted_versions(), []);
    let snapshot = test.store().snapshot().unwrap();
    assert_eq!(snapshot.tombstone_against(event(&profile).view()).unwrap(), None);
}

#[test]
fn tombstones_of_its_author_do_not_cover_a_gift_wrap() {
    let mut factory = Factory::unsigned(1);
    let recipient = factory.pubkey(1);
    let json = factory.draft(0).kind(1059).at(5).tag(&["p", &recipient]).build();
    let wrap = event(&json);
    let mut test = store_with(std::slice::from_ref(&json));
    let tombstones = vec![
        Tombstone::Event { id: wrap.id(), deleter: wrap.pubkey() },
        Tombstone::Vanish { author: wrap.pubkey(), until: Timestamp(9) },
    ];
    add(&mut test, tombstones);
    assert_eq!(test.all(NOW), [id_of(&json)]);
    assert_eq!(test.store().snapshot().unwrap().tombstone_against(wrap.view()).unwrap(), None);
    test.assert_clean();
}

#[test]
fn earlier_request_to_vanish_does_not_weaken_a_later_one() {
    let note = Factory::unsigned(1).note(0, 5, "gone");
    let author = event(&note).pubkey();
    let mut test = store_with(std::slice::from_ref(&note));
    for until in [9, 1] {
        add(&mut test, vec![Tombstone::Vanish { author, until: Timestamp(until) }]);
        assert_eq!(test.admit(std::slice::from_ref(&note), NOW), [Outcome::Vanished]);
        test.commit_all();
    }
    test.assert_clean();
}

#[test]
fn many_tombstones_are_carried_out_in_slices() {
    let mut factory = Factory::unsigned(1);
    let notes: Vec<_> = (0..1_000).map(|at| factory.note(0, at, "gone")).collect();
    let mut test = store_with(&notes);
    let events = notes.iter().map(event);
    let tombstones = events.map(|note| Tombstone::Event { id: note.id(), deleter: note.pubkey() });
    assert!(add(&mut test, tombstones.collect()) > 1);
    assert!(test.admit(&notes, NOW).iter().all(|outcome| *outcome == Outcome::Deleted));
}
