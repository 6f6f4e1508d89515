use rand::RngExt;
use zeolite_proto::EventParser;
use zeolite_testkit::{Factory, TestRng, for_seeds};

use super::*;
use crate::deletion::Version;

const START: Position = Position { id: 7, last_seq: Seq(10) };

/// A journal of random entries with its end marker, its events, and the length of what was written.
fn journal(rng: &mut TestRng) -> (Vec<u8>, Vec<(Seq, Event)>, usize) {
    let (mut bytes, mut all, mut pages) = (Vec::new(), Vec::new(), Vec::new());
    encode(Position { last_seq: Seq::ZERO, ..START }, &Changes::default(), &mut bytes);
    let (mut factory, mut position) = (Factory::unsigned(1), START);
    for entries_left in (0..rng.random_range(2..6)).rev() {
        let mut seq = position.last_seq;
        let mut event = |_| {
            seq.0 += rng.random_range(1..3);
            let draft = factory.draft(0).kind([1, 1, 5][rng.random_range(0..3)]).at(seq.0);
            let json = draft.content(&"x".repeat(rng.random_range(0..5_000))).json();
            (seq, EventParser::new().parse(&json).unwrap())
        };
        let events: Vec<_> = (0..entries_left).map(&mut event).collect();
        let removed = events.iter().map(|(seq, _)| Seq(seq.0 - 10)).collect();
        let changes = Changes { events: events.clone(), removed, tombstones: tombstones(&events) };
        encode(position, &changes, &mut pages);
        bytes.extend(&pages);
        position.last_seq = seq;
        all.extend(events);
    }
    let written = bytes.len();
    bytes.resize(JOURNAL_BYTES, 0);
    (bytes, all, written)
}

/// One item in each list for every deletion request.
fn tombstones(events: &[(Seq, Event)]) -> NewTombstones {
    let mut all = NewTombstones::default();
    for (seq, event) in events.iter().filter(|(_, event)| event.view().kind() == Kind::DELETION) {
        let (key, address) = ([seq.0 as u8; _], [seq.0 as u8; _]);
        let through = Version::of(event.view());
        all.events.insert(key);
        all.addresses.insert(address, AddressTombstone { through, is_obsolete: false });
        all.pins.push(Pin { tombstone: TombstoneRef::of_event(&key), request: [7; _] });
        all.permanent.push(TombstoneRef::of_address(&address));
    }
    all
}

fn rows(tombstones: &NewTombstones) -> Vec<Vec<u8>> {
    let NewTombstones { events, addresses, pins, permanent } = tombstones;
    let mut rows: Vec<_> = events.iter().map(|key| key.to_vec()).collect();
    rows.extend(addresses.iter().flat_map(|(key, it)| [key.to_vec(), it.to_bytes().to_vec()]));
    rows.extend(pins.iter().map(Pin::key));
    rows.extend(permanent.iter().map(|it| it.0.to_vec()));
    rows
}

fn records(events: &[(Seq, Event)]) -> Vec<(Seq, &[u8])> {
    events.iter().map(|(seq, event)| (*seq, event.view().record())).collect()
}

#[test]
fn entries_are_read_back_until_a_fold_retires_them() {
    for_seeds(50, |rng| {
        let (bytes, events, _) = journal(rng);
        let image = Image(Ok(bytes));
        let tail = image.tail(START);
        assert_eq!((records(&tail.changes.events), tail.damage), (records(&events), None));
        assert!(events.iter().all(|(seq, _)| tail.removes(Seq(seq.0 - 10))));
        assert_eq!(rows(&tail.changes.tombstones), rows(&tombstones(&events)));
        let folded = image.tail(Position { last_seq: events.last().unwrap().0, ..START });
        assert!(folded.changes.events.is_empty() && folded.damage.is_none());
    });
}

#[test]
fn corruption_never_changes_an_event_or_drops_one_silently() {
    for_seeds(500, |rng| {
        let (mut bytes, events, written) = journal(rng);
        for _ in 0..rng.random_range(1..4) {
            // Aim at the start of the pages, where most of the structure is.
            let page = rng.random_range(0..written / PAGE_BYTES - 1);
            let reach = if rng.random() { 40 } else { PAGE_BYTES };
            bytes[page * PAGE_BYTES + rng.random_range(0..reach)] = rng.random();
        }
        let tail = Image(Ok(bytes)).tail(START);
        assert!(records(&events).starts_with(&records(&tail.changes.events)));
        assert_eq!(rows(&tail.changes.tombstones), rows(&tombstones(&tail.changes.events)));
        assert!(tail.changes.events.len() == events.len() || tail.damage.is_some());
    });
}

#[test]
fn older_copy_of_the_data_file_replays_nothing() {
    for_seeds(5, |rng| {
        let tail = Image(Ok(journal(rng).0)).tail(Position { last_seq: Seq(9), ..START });
        assert!(tail.changes.events.is_empty());
        assert_eq!(tail.damage, Some(JournalDamage::Gap(Seq(9))));
    });
}
