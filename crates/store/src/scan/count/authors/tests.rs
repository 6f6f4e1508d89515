use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use zeolite_proto::{Event, EventRef, PrivateKinds, Verified};

use super::*;
use crate::tables::env::open_writable;
use crate::tables::meta::HASH_KEY;
use crate::{Count, Durability, Options, SliceBudget, Store, open};

/// With this key the hashes below collide.
const KEY: [u8; 16] = [7; 16];
/// Two authors with the same prefix.
const SAME_AUTHOR: [u32; 2] = [1_444_209, 1_513_580];
/// Two authors whose notes have the same prefix.
const SAME_NOTES: [u32; 2] = [590_159, 1_095_778];
/// An author, and two kinds that have the same prefix with it.
const SAME_KINDS: (u32, [u16; 2]) = (2_334, [44_133, 61_609]);

const NOW: Timestamp = Timestamp(1_000);

fn author(number: u32) -> PubKey {
    let mut key = [0; 32];
    key[..4].copy_from_slice(&number.to_le_bytes());
    PubKey(key)
}

/// A store with [`KEY`]. A third of its events is in the head.
fn store_of(events: &[(u32, u16)]) -> (tempfile::TempDir, Store) {
    let dir = tempfile::tempdir().unwrap();
    let options = Options { durability: Durability::Fast, ..Options::default() };
    let (env, tables) = open_writable(dir.path(), &options).unwrap();
    let mut txn = env.write_txn().unwrap();
    tables.meta.put(&mut txn, HASH_KEY.as_bytes(), &KEY).unwrap();
    txn.commit().unwrap();
    drop(env);
    let (store, mut admitter, mut committer) = open(dir.path(), options).unwrap();
    let rng = &mut ChaCha8Rng::seed_from_u64(1);
    for part in events.chunks(events.len().div_ceil(3)) {
        committer.flush_all().unwrap();
        let event = |&(number, kind): &(u32, u16)| {
            let id: [u8; 32] = rng.random();
            let time = rng.random_range(0..500_u64).to_be_bytes();
            let fields =
                [&id[..], &author(number).0, &[0; 64], &time, &kind.to_be_bytes(), &[0; 5]];
            Verified::trusted(Event::from_stored(EventRef::new(&fields.concat()).unwrap()))
        };
        let admitted = admitter.admit(part.iter().map(event).collect(), NOW).unwrap();
        committer.commit(vec![admitted.pending]).unwrap();
    }
    (dir, store)
}

fn count(store: &Store, authors: &[u32], kinds: Option<&[u16]>, private: &[u16]) -> u64 {
    let mut filter = Filter::new().authors(authors.iter().map(|number| author(*number)));
    if let Some(kinds) = kinds {
        filter = filter.kinds(kinds.iter().copied());
    }
    let private = PrivateKinds::new(private.iter().copied().map(Kind), []);
    let viewer = Viewer::anonymous(private.into()).into();
    Count::new(store, &[filter], &viewer).slice(NOW, SliceBudget::UNLIMITED).unwrap().unwrap()
}

/// 600 events of the first and 300 of the second, in turns.
fn mixed(first: (u32, u16), second: (u32, u16)) -> Vec<(u32, u16)> {
    [first, second, first].repeat(300)
}

#[test]
fn authors_with_the_same_prefix_are_told_apart() {
    for [a, b] in [SAME_AUTHOR, SAME_NOTES] {
        let (_dir, store) = store_of(&mixed((a, 1), (b, 1)));
        let prefixes = |number| {
            let (keys, key) = (&store.0.keys, author(number));
            (keys.author(&key), keys.author_kind(&key, Kind(1)))
        };
        assert!(prefixes(a).0 == prefixes(b).0 || prefixes(a).1 == prefixes(b).1);
        for kinds in [None, Some(&[1][..]), Some(&[1, 7])] {
            assert_eq!(count(&store, &[a], kinds, &[]), 600);
            assert_eq!(count(&store, &[b], kinds, &[]), 300);
            assert_eq!(count(&store, &[a, b], kinds, &[]), 900);
        }
    }
}

#[test]
fn kinds_with_the_same_prefix_are_told_apart() {
    let (number, [a, b]) = SAME_KINDS;
    let (_dir, store) = store_of(&mixed((number, a), (number, b)));
    let prefix = |kind| store.0.keys.author_kind(&author(number), Kind(kind));
    assert_eq!(prefix(a), prefix(b));
    assert_eq!(count(&store, &[number], Some(&[a]), &[]), 600);
    assert_eq!(count(&store, &[number], Some(&[b]), &[]), 300);
    assert_eq!(count(&store, &[number], Some(&[a, b]), &[]), 900);
    assert_eq!(count(&store, &[number], None, &[]), 900);
    assert_eq!(count(&store, &[number], None, &[a]), 300);
    assert_eq!(count(&store, &[number], None, &[b]), 600);
}

/// Without the records, only confirmed entries count.
#[test]
fn events_of_busy_authors_are_counted_without_their_records() {
    let (_dir, store) = store_of(&mixed((1, 1), (1, 7)));
    let mut txn = store.0.env.write_txn().unwrap();
    store.0.tables.log.clear(&mut txn).unwrap();
    txn.commit().unwrap();
    assert_eq!(count(&store, &[1], Some(&[1]), &[]), 600);
    assert_eq!(count(&store, &[1, 2], Some(&[1, 7]), &[4]), 900);
}
