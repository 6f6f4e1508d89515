//! Keeps replaced and deleted events for the operator.
//!
//! Archived events have their own tables, which [`ArchiveWalk`] reads and queries never see. A
//! vanished or banned author's events are hidden immediately, and then deleted incrementally.

mod versions;

use std::ops::Bound;
use std::path::Path;

use heed::{RoTxn, RwTxn};
use zeolite_proto::{EventId, EventRef, Kind, PubKey, Seq, Timestamp};

pub(crate) use self::versions::ArchivedAuthors;
pub use self::versions::VersionKeeper;
use crate::Store;
use crate::deletion::recipients;
use crate::error::ReadError;
use crate::options::{BudgetTracker, SliceBudget};
use crate::tables::log::{Stored, push_with_checksum};
use crate::tables::{Tables, seq_key};

/// An empty file that marks a store whose operator has turned the archive on.
pub const ARCHIVING_FILE: &str = "archiving";

/// Whether the store in `dir` is [marked](ARCHIVING_FILE), so that its writers should set
/// [`Options::archive`](crate::Options::archive).
pub fn is_archiving(dir: &Path) -> bool {
    dir.join(ARCHIVING_FILE).symlink_metadata().is_ok()
}

const OWNER_BYTES: usize = 33;
const KEY_BYTES: usize = OWNER_BYTES + 8 + 32;

/// A key of the `archive_index` table: owner, 33 bytes | created_at, 8 bytes | id, 32 bytes.
type Key = [u8; KEY_BYTES];

/// Why an event is in the archive and not in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum ArchiveCause {
    /// A newer version of the event replaced it (NIP-01).
    Replaced = 0,
    /// Its author, or the recipient of a gift wrap, deleted it (NIP-09).
    Deleted = 1,
}

/// The events that an operator removes from the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ArchivePart {
    /// A single event.
    Event(EventId),
    /// Everything by an author.
    Author(PubKey),
}

/// An archived event's author or gift wrap recipient, whose ban or request to vanish wipes the
/// event. Layout: role, 1 byte | public key, 32 bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Owner([u8; OWNER_BYTES]);

impl Owner {
    fn new(role: u8, key: &PubKey) -> Self {
        let mut bytes = [role; OWNER_BYTES];
        bytes[1..].copy_from_slice(&key.0);
        Self(bytes)
    }

    fn author(key: &PubKey) -> Self {
        Self::new(b'a', key)
    }

    fn recipient(key: &PubKey) -> Self {
        Self::new(b'p', key)
    }

    pub(crate) fn pubkey(&self) -> &[u8] {
        &self.0[1..]
    }

    fn key(&self, time: Timestamp, id: &EventId) -> Key {
        let mut key = [0; KEY_BYTES];
        key[..OWNER_BYTES].copy_from_slice(&self.0);
        key[OWNER_BYTES..OWNER_BYTES + 8].copy_from_slice(&time.0.to_be_bytes());
        key[OWNER_BYTES + 8..].copy_from_slice(&id.0);
        key
    }
}

pub(crate) fn owners(event: EventRef<'_>) -> impl Iterator<Item = Owner> {
    let recipients = recipients(event).map(|recipient| Owner::recipient(&recipient));
    std::iter::once(Owner::author(&event.pubkey())).chain(recipients)
}

/// The event's keys in the `archive_index` table.
pub(crate) fn index_keys(event: EventRef<'_>) -> impl Iterator<Item = Key> {
    owners(event).map(move |owner| owner.key(event.created_at(), &event.id()))
}

/// Extracts the event id from an `archive_index` key.
pub(crate) fn id_of_key(key: &[u8]) -> Result<EventId, ReadError> {
    let id = key.get(OWNER_BYTES + 8..).and_then(|id| id.try_into().ok());
    id.map(EventId).ok_or(ReadError::DamagedEntry("archive_index"))
}

/// Flag in the cause byte: the record is followed by a checksum. Formats 1 to 3 had none.
const HAS_CHECKSUM: u8 = 2;

/// Archives an event. The value's layout is: record | checksum, 4 bytes | cause, 1 byte.
pub(crate) fn put(
    tables: &Tables,
    txn: &mut RwTxn<'_>,
    cause: ArchiveCause,
    event: EventRef<'_>,
) -> Result<(), heed::Error> {
    // Nothing expires from the archive, so it would keep the event past its expiration.
    if event.expiration().is_some() {
        return Ok(());
    }
    // The log keeps a gift wrap whose author has vanished, but the archive must not. Timestamps are
    // big-endian, so they can be compared as bytes.
    if event.kind() == Kind::GIFT_WRAP
        && let Some(until) = tables.vanished.get(txn, &event.pubkey().0)?
        && until >= &event.created_at().0.to_be_bytes()[..]
    {
        return Ok(());
    }
    let mut value = Vec::with_capacity(event.record().len() + 5);
    push_with_checksum(&mut value, event.record());
    value.push(cause as u8 | HAS_CHECKSUM);
    tables.archive.put(txn, &event.id().0, &value)?;
    for key in index_keys(event) {
        tables.archive_index.put(txn, &key, &[])?;
    }
    Ok(())
}

/// Archives an event that is about to be removed from the log, unless it is corrupt.
pub(crate) fn put_stored(
    tables: &Tables,
    txn: &mut RwTxn<'_>,
    cause: ArchiveCause,
    seq: Seq,
) -> Result<(), heed::Error> {
    let value = tables.log.get(txn, &seq_key(seq))?.map(<[u8]>::to_vec);
    let Some(value) = value else { return Ok(()) };
    match tables.read_event(seq, &value).and_then(Stored::verified) {
        Ok(event) => put(tables, txn, cause, event),
        Err(_) => Ok(()),
    }
}

fn get<'t>(
    tables: &Tables,
    txn: &'t RoTxn<'_>,
    id: &EventId,
) -> Result<Option<(ArchiveCause, Stored<'t>)>, ReadError> {
    let Some(value) = tables.archive.get(txn, &id.0)? else { return Ok(None) };
    read_value(value).map(Some).ok_or_else(|| tables.archive.damaged())
}

/// Decodes a value of the `archive` table. `None` if it is corrupt.
pub(crate) fn read_value(value: &[u8]) -> Option<(ArchiveCause, Stored<'_>)> {
    let (cause, record) = value.split_last()?;
    let stored = Stored::read(record, cause & HAS_CHECKSUM != 0).ok()?;
    match cause & !HAS_CHECKSUM {
        0 => Some((ArchiveCause::Replaced, stored)),
        1 => Some((ArchiveCause::Deleted, stored)),
        _ => None,
    }
}

pub(crate) fn verified<'t>(
    tables: &Tables,
    txn: &'t RoTxn<'_>,
    id: &EventId,
) -> Result<Option<(ArchiveCause, EventRef<'t>)>, ReadError> {
    let Some((cause, stored)) = get(tables, txn, id)? else { return Ok(None) };
    let event = stored.verified().map_err(|_| tables.archive.damaged())?;
    Ok(Some((cause, event)))
}

/// Removes an event from the archive, if present. Returns the number of index keys deleted.
fn remove(tables: &Tables, txn: &mut RwTxn<'_>, id: &EventId) -> Result<usize, ReadError> {
    let keys: Vec<_> = match get(tables, txn, id) {
        Ok(None) => return Ok(0),
        Ok(Some((_, stored))) => index_keys(stored.event).collect(),
        // Delete a corrupt event anyway. `check` reports any index entries left behind.
        Err(ReadError::DamagedEntry(_)) => Vec::new(),
        Err(error) => return Err(error),
    };
    for key in &keys {
        tables.archive_index.delete(txn, key)?;
    }
    tables.archive.delete(txn, &id.0)?;
    Ok(keys.len())
}

/// Removes one event immediately, or schedules the removal of all events by an author.
pub(crate) fn wipe(
    tables: &Tables,
    txn: &mut RwTxn<'_>,
    part: &ArchivePart,
) -> Result<(), ReadError> {
    match part {
        ArchivePart::Event(id) => remove(tables, txn, id).map(drop),
        ArchivePart::Author(key) => {
            begin_wipe(tables, txn, &Owner::author(key), Timestamp(u64::MAX))
        }
    }
}

/// Schedules the removal of a vanished author's events, and of the gift wraps addressed to them.
pub(crate) fn wipe_vanished(
    tables: &Tables,
    txn: &mut RwTxn<'_>,
    author: &PubKey,
    until: Timestamp,
) -> Result<(), ReadError> {
    begin_wipe(tables, txn, &Owner::author(author), until)?;
    begin_wipe(tables, txn, &Owner::recipient(author), until)
}

/// Schedules the removal of this owner's archived events that were created up to `until`.
fn begin_wipe(
    tables: &Tables,
    txn: &mut RwTxn<'_>,
    owner: &Owner,
    until: Timestamp,
) -> Result<(), ReadError> {
    if tables.archive.is_empty(txn)? {
        return Ok(());
    }
    let until = wiped_until(tables, txn, owner)?.map_or(until, |earlier| earlier.max(until));
    Ok(tables.archive_wipes.put(txn, &owner.0, &until.0.to_be_bytes())?)
}

fn wiped_until(
    tables: &Tables,
    txn: &RoTxn<'_>,
    owner: &Owner,
) -> Result<Option<Timestamp>, ReadError> {
    let until = tables.archive_wipes.get(txn, &owner.0)?;
    until.map(|until| tables.archive_wipes.time_of(until)).transpose()
}

/// Whether an archived event is scheduled for removal, and must therefore be hidden.
pub(crate) fn is_being_wiped(
    tables: &Tables,
    txn: &RoTxn<'_>,
    event: EventRef<'_>,
) -> Result<bool, ReadError> {
    if tables.archive_wipes.is_empty(txn)? {
        return Ok(false);
    }
    for owner in owners(event) {
        if wiped_until(tables, txn, &owner)?.is_some_and(|until| event.created_at() <= until) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Continues the scheduled wipes by deleting about `keys_max` keys. Returns the number deleted.
pub(crate) fn wipe_slice(
    tables: &Tables,
    txn: &mut RwTxn<'_>,
    keys_max: usize,
) -> Result<usize, ReadError> {
    let mut changes = 0;
    while changes < keys_max {
        let Some((owner, until)) = tables.archive_wipes.first(txn)? else { break };
        let owner = Owner(owner.try_into().map_err(|_| tables.archive_wipes.damaged())?);
        let until = tables.archive_wipes.time_of(until)?;
        let first = owner.key(Timestamp(0), &EventId([0; 32]));
        let last = owner.key(until, &EventId([0xff; 32]));
        let range = (Bound::Included(&first[..]), Bound::Included(&last[..]));
        let entries = tables.archive_index.range(txn, &range)?.take(keys_max - changes);
        let keys = entries.map(|entry| entry.map(|(key, _)| key.to_vec()));
        let keys: Vec<_> = keys.collect::<Result<_, _>>()?;
        let mut keys = keys.iter();
        while changes < keys_max
            && let Some(key) = keys.next()
        {
            changes += 1 + remove(tables, txn, &id_of_key(key)?)?;
            tables.archive_index.delete(txn, key)?;
        }
        if changes < keys_max {
            tables.archive_wipes.delete(txn, &owner.0)?;
            changes += 1;
        }
    }
    Ok(changes)
}

/// A resumable scan of the archive, ordered by author and then oldest first. It holds no
/// transaction between slices, so it sees concurrent changes to the part that it has not read yet.
pub struct ArchiveWalk {
    store: Store,
    /// The scan resumes after this key, which need not exist.
    after: Key,
    last: Key,
}

impl ArchiveWalk {
    /// Prepares a scan from the start of the archive.
    pub fn new(store: &Store) -> Self {
        // This stops before the recipient keys, which point to the same events again.
        Self::of_authors(store, &PubKey([0; 32]), &PubKey([0xff; 32]))
    }

    /// Prepares a scan of the events by the authors from `first` to `last`, inclusive.
    pub fn of_authors(store: &Store, first: &PubKey, last: &PubKey) -> Self {
        Self {
            store: store.clone(),
            after: Owner::author(first).key(Timestamp(0), &EventId([0; 32])),
            last: Owner::author(last).key(Timestamp(u64::MAX), &EventId([0xff; 32])),
        }
    }

    /// Passes the next committed events to `sink`, until the budget is spent or `sink` returns
    /// false. That last event still counts as delivered. Returns true if there may be more.
    pub fn slice(
        &mut self,
        budget: SliceBudget,
        sink: &mut dyn FnMut(ArchiveCause, EventRef<'_>) -> bool,
    ) -> Result<bool, ReadError> {
        let inner = &self.store.0;
        let (tables, txn) = (&inner.tables, inner.env.read_txn()?);
        if !tables.archive_index.exists() {
            return Ok(false);
        }
        let mut meter = BudgetTracker::start(budget);
        let (after, last) = (self.after, self.last);
        let range = (Bound::Excluded(&after[..]), Bound::Included(&last[..]));
        for entry in tables.archive_index.range(&txn, &range)? {
            let (key, _) = entry?;
            let id = id_of_key(key)?;
            self.after = key.try_into().map_err(|_| tables.archive_index.damaged())?;
            match verified(tables, &txn, &id) {
                Ok(Some((cause, event))) if !is_being_wiped(tables, &txn, event)? => {
                    meter.count_event();
                    if !sink(cause, event) {
                        return Ok(true);
                    }
                }
                Ok(_) => {}
                Err(ReadError::DamagedEntry(_)) => {
                    inner.skipped.add(&format_args!("event {id} of the archive"));
                }
                Err(error) => return Err(error),
            }
            if meter.is_spent() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
