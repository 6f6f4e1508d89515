use rand::RngExt;
use zeolite_proto::EventParser;
use zeolite_testkit::{Factory, TestRng, for_seeds};

use super::*;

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
            let json = factory.note(0, seq.0, &"x".repeat(rng.random_range(0..5_000)));
            (seq, EventParser::new().parse(&json.to_string()).unwrap())
        };
        let events: Vec<_> = (0..entries_left).map(&mut event).collect();
        let replaced = events.iter().map(|(seq, _)| Seq(seq.0 - 10)).collect();
        encode(position, &Changes { events: events.clone(), replaced }, &mut pages);
        bytes.extend(&pages);
        position.last_seq = seq;
        all.extend(events);
    }
    let written = bytes.len();
    bytes.resize(JOURNAL_BYTES, 0);
    (bytes, all, written)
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
        assert!(events.iter().all(|(seq, _)| tail.replaces(Seq(seq.0 - 10))));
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
