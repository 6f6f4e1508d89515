//! The format of the write-ahead journal, and its reader. `write/journal.rs` writes it.
//!
//! The journal holds the acknowledged events that are not in LMDB yet, with the seqs of the events that
//! they replace or delete, and their tombstones. A replay therefore makes no decisions. Every other change
//! goes straight to LMDB.
//!
//! ```text
//! page      0        1           2     3     4           5
//!        | header | after 40   | after 42  | after 43  | after 17 ...
//!        |        | 41, 42     | 43        | (the end) | an earlier lap
//! ```
//!
//! Each entry names the seq that it follows, and only those that continue LMDB's log are replayed.
//! A fold raises LMDB's last seq, which retires all entries at once, so the next lap can start over at
//! page 1. Entries also carry the random id that `meta` has for this file, which rules out those of
//! another store or another run.
//!
//! An entry starts on a new page, and only once the one before it is on disk. A crash can therefore
//! tear only the last one, and a valid entry beyond a gap proves corruption.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

use heed::RoTxn;
use zeolite_proto::{Event, EventRef, Kind, Seq};

use crate::deletion::AddressTombstone;
use crate::error::JournalDamage;
use crate::limits::{JOURNAL_BYTES, PAGE_BYTES};
use crate::tables::Tables;
use crate::tables::keys::ADDRESS_KEY_BYTES;
use crate::tables::meta::{JOURNAL, LAST_SEQ};
use crate::tables::new_tombstones::NewTombstones;
use crate::tables::tombstone_pins::{Pin, TombstoneRef};

/// The write-ahead journal in a store's directory. It exists while a relay runs, and after a crash.
pub const JOURNAL_FILE: &str = "data.journal";

/// What `meta` says about the journal: which file belongs to the store, and where its log ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    pub(crate) id: u64,
    pub(crate) last_seq: Seq,
}

impl Position {
    /// `None` if the data file is complete by itself. `entry` reads a value of `meta`.
    pub(crate) fn from_meta(entry: impl Fn(&str) -> Option<[u8; 8]>) -> Option<Self> {
        let number = |name| entry(name).map(u64::from_be_bytes);
        Some(Self { id: number(JOURNAL)?, last_seq: Seq(number(LAST_SEQ)?) })
    }

    pub(crate) fn read(tables: &Tables, txn: &RoTxn<'_>) -> Result<Option<Self>, heed::Error> {
        let (id, last_seq) =
            (tables.meta.get(txn, JOURNAL.as_bytes())?, tables.meta.get(txn, LAST_SEQ.as_bytes())?);
        Ok(Self::from_meta(|name| if name == JOURNAL { id } else { last_seq }?.try_into().ok()))
    }
}

/// What one or more entries do to the store.
#[derive(Default)]
pub(crate) struct Changes {
    /// In seq order.
    pub(crate) events: Vec<(Seq, Event)>,
    /// The events that these replace or delete, which may be among them.
    pub(crate) removed: Vec<Seq>,
    /// Empty unless `events` has a deletion request.
    pub(crate) tombstones: NewTombstones,
}

/// Replaces the contents of `pages` with an entry that continues from `position`.
pub(crate) fn encode(position: Position, changes: &Changes, pages: &mut Vec<u8>) {
    let Changes { events, removed, tombstones } = changes;
    pages.clear();
    pages.extend(position.id.to_be_bytes());
    pages.extend(position.last_seq.0.to_be_bytes());
    pages.extend((events.len() as u32).to_be_bytes());
    for (seq, event) in events {
        let record = event.view().record();
        pages.extend(seq.0.to_be_bytes());
        pages.extend((record.len() as u32).to_be_bytes());
        pages.extend_from_slice(record);
    }
    push_list(pages, removed.iter().map(|seq| seq.0.to_be_bytes()));
    if events.iter().any(|(_, event)| event.view().kind() == Kind::DELETION) {
        let addresses = tombstones.addresses.iter();
        push_list(pages, tombstones.events.iter());
        push_list(pages, addresses.map(|(key, it)| [&key[..], &it.to_bytes()].concat()));
        push_list(pages, tombstones.pins.iter().map(Pin::key));
        push_list(pages, tombstones.permanent.iter().map(|tombstone| tombstone.0));
    }
    let checksum = crc32fast::hash(pages);
    pages.extend(checksum.to_le_bytes());
    pages.resize(pages.len().next_multiple_of(PAGE_BYTES), 0);
}

/// Appends a count, and that many items of equal length.
fn push_list(pages: &mut Vec<u8>, items: impl ExactSizeIterator<Item = impl AsRef<[u8]>>) {
    pages.extend((items.len() as u32).to_be_bytes());
    items.for_each(|item| pages.extend_from_slice(item.as_ref()));
}

/// The reverse of [`push_list`].
fn take_list<'a, const N: usize>(bytes: &mut &'a [u8]) -> Option<&'a [[u8; N]]> {
    let (count, rest) = bytes.split_first_chunk()?;
    let items = rest.as_chunks().0.get(..u32::from_be_bytes(*count) as usize)?;
    *bytes = &rest[size_of_val(items)..];
    Some(items)
}

fn take_tombstones(bytes: &mut &[u8]) -> Option<NewTombstones> {
    let address = |row: &[u8; ADDRESS_KEY_BYTES + AddressTombstone::BYTES]| {
        let (key, value) = row.split_first_chunk()?;
        Some((*key, AddressTombstone::from_bytes(value)?))
    };
    Some(NewTombstones {
        events: take_list(bytes)?.iter().copied().collect(),
        addresses: take_list(bytes)?.iter().map(address).collect::<Option<_>>()?,
        pins: take_list::<64>(bytes)?
            .iter()
            .map(|key| Pin::from_key(key))
            .collect::<Option<_>>()?,
        permanent: take_list(bytes)?.iter().copied().map(TombstoneRef).collect(),
    })
}

struct Entry<'a> {
    events: Vec<(Seq, EventRef<'a>)>,
    removed: &'a [[u8; 8]],
    tombstones: NewTombstones,
    pages: usize,
}

/// The id and the seq at the start of a page, which only mean something if an entry starts there.
fn position_at(bytes: &[u8]) -> Option<Position> {
    let ([id, after, ..], _) = bytes.as_chunks() else { return None };
    Some(Position { id: u64::from_be_bytes(*id), last_seq: Seq(u64::from_be_bytes(*after)) })
}

/// Reads the entry at the start of `bytes`. `None` if it is torn or corrupt.
fn decode(bytes: &[u8]) -> Option<Entry<'_>> {
    let mut last_seq = position_at(bytes)?.last_seq;
    let (count, mut rest) = bytes[16..].split_first_chunk()?;
    let mut events = Vec::new();
    for _ in 0..u32::from_be_bytes(*count) {
        let (seq, after_seq) = rest.split_first_chunk()?;
        let (length, after_length) = after_seq.split_first_chunk()?;
        let record;
        (record, rest) = after_length.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        last_seq = Some(Seq(u64::from_be_bytes(*seq))).filter(|seq| *seq > last_seq)?;
        events.push((last_seq, EventRef::new(record).ok()?));
    }
    let removed = take_list(&mut rest)?;
    let has_request = events.iter().any(|(_, event)| event.kind() == Kind::DELETION);
    let tombstones =
        if has_request { take_tombstones(&mut rest)? } else { NewTombstones::default() };
    let checked = &bytes[..bytes.len() - rest.len()];
    let checksum: &[u8; 4] = rest.first_chunk()?;
    let pages = (checked.len() + checksum.len()).div_ceil(PAGE_BYTES);
    let is_intact = *checksum == crc32fast::hash(checked).to_le_bytes();
    is_intact.then_some(Entry { events, removed, tombstones, pages })
}

/// What a journal adds to the log.
#[derive(Default)]
pub(crate) struct Tail {
    /// The entries that continue the log.
    pub(crate) changes: Changes,
    pub(crate) damage: Option<JournalDamage>,
    /// Intact events from beyond the damage. Only a repair uses them.
    pub(crate) stranded: Vec<Event>,
}

impl Tail {
    pub(crate) fn removes(&self, seq: Seq) -> bool {
        self.changes.removed.binary_search(&seq).is_ok()
    }
}

/// The contents of a journal file, or the reason why it has none.
pub(crate) struct Image(Result<Vec<u8>, JournalDamage>);

impl Image {
    pub(crate) fn read(dir: &Path) -> io::Result<Self> {
        let file = match File::open(dir.join(JOURNAL_FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Ok(Self(Err(JournalDamage::Missing)));
            }
            opened => opened?,
        };
        let mut bytes = Vec::with_capacity(JOURNAL_BYTES);
        file.take(JOURNAL_BYTES as u64).read_to_end(&mut bytes)?;
        Ok(Self(Ok(bytes)))
    }

    pub(crate) fn tail(&self, position: Position) -> Tail {
        let bytes = match &self.0 {
            Ok(bytes) => bytes,
            Err(damage) => return Tail { damage: Some(*damage), ..Tail::default() },
        };
        let mut tail = Tail::default();
        if position_at(bytes).is_none_or(|header| header.id != position.id) {
            tail.damage = Some(JournalDamage::Foreign);
        } else if bytes.len() < JOURNAL_BYTES {
            tail.damage = Some(JournalDamage::Truncated);
        }
        let (mut page, mut last_seq) = (1, position.last_seq);
        while let Some(rest) = bytes.get(page * PAGE_BYTES..) {
            let found =
                position_at(rest).filter(|it| it.id == position.id && it.last_seq >= last_seq);
            let Some((found, entry)) = found.and_then(|found| Some((found, decode(rest)?))) else {
                page += 1;
                continue;
            };
            page += entry.pages;
            let events = entry.events.into_iter().map(|(seq, it)| (seq, Event::from_stored(it)));
            if found.last_seq == last_seq {
                let Changes { events: all, removed, tombstones } = &mut tail.changes;
                all.extend(events);
                removed.extend(entry.removed.iter().map(|seq| Seq(u64::from_be_bytes(*seq))));
                tombstones.extend(&entry.tombstones);
                last_seq = all.last().map_or(last_seq, |(seq, _)| *seq);
            } else {
                tail.damage.get_or_insert(JournalDamage::Gap(last_seq));
                tail.stranded.extend(events.map(|(_, event)| event));
            }
        }
        tail.changes.removed.sort_unstable();
        tail
    }
}

/// Returns a view of the data file from `open`, and the tail that completes it. Together they have every
/// event that was acknowledged before the call, even if another process is writing.
pub(crate) fn read<V, E>(
    dir: &Path,
    open: impl Fn() -> Result<(V, Option<Position>), E>,
    io_error: impl Fn(io::Error) -> E,
) -> Result<(V, Tail), E> {
    let (view, position) = open()?;
    let Some(position) = position else { return Ok((view, Tail::default())) };
    let mut tail = Image::read(dir).map_err(&io_error)?.tail(position);
    // A writer can overtake the read, which then sees a later entry without the one before it.
    while tail.damage.is_some() {
        let again = Image::read(dir).map_err(&io_error)?.tail(position);
        if again.changes.events.len() <= tail.changes.events.len() {
            break;
        }
        tail = again;
    }
    // If the position has moved, a fold has put the journal's events into the newer view.
    let (view, current) = open()?;
    Ok((view, if current == Some(position) { tail } else { Tail::default() }))
}

#[cfg(test)]
mod tests;
