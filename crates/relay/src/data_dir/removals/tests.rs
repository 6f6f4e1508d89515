use std::fs;

use rand::RngExt;
use rand::seq::SliceRandom;
use zeolite_proto::{Event, EventParser};
use zeolite_testkit::{Factory, for_seeds, temp_dir};

use super::*;

fn event(kind: u16, created_at: u64) -> Event {
    let json = Factory::unsigned(1).draft(0).kind(kind).at(created_at).json();
    EventParser::new().parse(&json).unwrap()
}

#[test]
fn only_a_later_publication_undoes_a_removal() {
    let event = event(1, 5);
    for (arrival, is_stored) in [
        (Arrival::Copied, false),
        (Arrival::Streamed(Timestamp(99)), false),
        (Arrival::Streamed(Timestamp(130)), false),
        (Arrival::Streamed(Timestamp(131)), true),
        (Arrival::Published, true),
    ] {
        let dir = temp_dir();
        let log = RemovalLog::open(dir.path()).unwrap();
        log.merge(log.removal_of(&[event.id()], 100_000));
        // The clock of this node is behind.
        assert_eq!(log.admit(event.view(), arrival, || 90_000), is_stored);
        assert_eq!(log.is_removed(event.view()), !is_stored);
        log.merge(log.removal_of(&[event.id()], 1));
        assert!(log.is_removed(event.view()));
    }
}

#[test]
fn author_removal_exempts_later_events_and_vanish_requests() {
    let mut marks = RemovalState::default();
    marks.merge(Entry::RemovedAuthor { at_ms: 100_999, key: event(1, 0).view().pubkey() });
    for (kind, created_at, is_removed) in [(1, 100, true), (1, 101, false), (62, 100, false)] {
        assert_eq!(marks.removed_at_ms(event(kind, created_at).view()).is_some(), is_removed);
    }
}

#[test]
fn nodes_converge_despite_reordered_entries_and_truncated_file() {
    let events: Vec<_> = (0..20).map(|created_at| event(1, created_at)).collect();
    let removed =
        |log: &RemovalLog| Vec::from_iter(events.iter().map(|it| log.is_removed(it.view())));
    for_seeds(10, |rng| {
        let mut entries = Vec::new();
        for _ in 0..30 {
            let at_ms = rng.random_range(1..20) * 1000;
            let ids = events.iter().filter(|_| rng.random_bool(0.2)).map(Event::id).collect();
            entries.push(match rng.random_range(0..7) {
                0 => Entry::RemovedAuthor { at_ms, key: events[0].view().pubkey() },
                1..4 => Entry::Removed { at_ms, ids },
                _ => Entry::Republished { at_ms, ids },
            });
        }
        let [here, there] = [(); 2].map(|()| temp_dir());
        let fill = |dir: &Path, entries: &[Entry]| {
            let log = RemovalLog::open(dir).unwrap();
            log.merge(entries.to_vec());
            assert!(log.save());
            RemovalLog::open(dir).unwrap()
        };
        let expected = fill(here.path(), &entries);
        let end = fill(there.path(), &entries).file.end().offset;
        let file = fs::File::options().write(true).open(there.path().join(FILE)).unwrap();
        file.set_len(rng.random_range(0..end)).unwrap();
        entries.shuffle(rng);
        let log = fill(there.path(), &entries);
        assert_eq!((removed(&log), log.digest()), (removed(&expected), expected.digest()));
    });
}
