//! The log, and what it requires of index and timeline.

use siphasher::sip128::SipHasher13;
use zeolite_proto::{Address, EventId, EventRef, Kind, Outcome, PubKey, Seq, Timestamp};
use zerocopy::IntoBytes;

use super::{Check, Problem};
use crate::deletion::AddressTombstone;
use crate::error::{Damage, ReadError};
use crate::snapshot::Snapshot;
use crate::tables::keys::{Family, IndexKey, TimelineEntry};
use crate::tables::stored_bytes::event_bytes;
use crate::write::decision::{Lookups, decide};

/// What the log requires of the runs on disk.
pub(super) struct Expected {
    pub(super) index: Fingerprint,
    pub(super) timeline: Fingerprint,
    /// The bytes of all events; `None` if one of them could not be read.
    pub(super) stored_bytes: Option<u64>,
}

/// Stands for a set of entries, in whatever order they were added.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Fingerprint {
    pub(super) entries: u64,
    sum: u128,
}

impl Fingerprint {
    pub(super) fn add(&mut self, entry: &[u8]) {
        self.entries += 1;
        self.sum = self.sum.wrapping_add(SipHasher13::new().hash(entry).as_u128());
    }
}

impl Check<'_, '_> {
    pub(super) fn log(&mut self) -> Result<Expected, ReadError> {
        let tables = self.snapshot.inner.tables;
        let (index, timeline) = Default::default();
        let mut expected = Expected { index, timeline, stored_bytes: Some(0) };
        let mut versions = Vec::new();
        self.walk(tables.log, |check, key, value| {
            let seq = tables.log.seq_of(key)?;
            check.report.events += 1;
            let stored = match tables.read_event(seq, value) {
                Ok(stored) => stored,
                Err(source) => {
                    expected.stored_bytes = None;
                    check.add(Problem::Damaged { seq, source });
                    return Ok(());
                }
            };
            expected.stored_bytes =
                expected.stored_bytes.map(|sum| sum + event_bytes(stored.event));
            let checked = stored.verified().and_then(|event| event.check().map_err(Damage::from));
            if let Err(source) = checked {
                check.add(Problem::Damaged { seq, source });
            }
            check.event(seq, stored.event, &mut expected, &mut versions)
        })?;
        self.versions(versions)?;
        Ok(expected)
    }

    fn event(
        &mut self,
        seq: Seq,
        event: EventRef<'_>,
        expected: &mut Expected,
        versions: &mut Vec<(IndexKey, Seq)>,
    ) -> Result<(), ReadError> {
        if seq > self.meta.last_seq {
            self.add(Problem::PastLast(seq));
        }
        if self.private_kinds.contains(&event.kind()) {
            self.private_seqs.push(seq);
        }
        if self.removed.contains(seq)? {
            self.add(Problem::MarkedAsRemoved(seq));
        }
        // Committed after this snapshot's head was taken: its keys are in a newer head.
        if seq > self.snapshot.ceiling() {
            return Ok(());
        }
        let (index, timeline) = self.entries_of(seq, event);
        if seq <= self.meta.indexed_through {
            index.iter().for_each(|key| expected.index.add(key.0.as_bytes()));
            expected.timeline.add(&timeline.0);
        } else {
            self.find(&index, &timeline)?;
        }
        // Events that the head has removed leave the log with the next commit.
        if self.snapshot.get(seq)?.is_some() {
            let address = index.iter().find(|key| Family::of(key) == Some(Family::Address));
            versions.extend(address.map(|key| (*key, seq)));
            self.decide_again(seq, event)?;
        }
        Ok(())
    }

    /// Would the admitter take this event today, were it not stored?
    fn decide_again(&mut self, seq: Seq, event: EventRef<'_>) -> Result<(), ReadError> {
        // The relay's URLs may be unknown here. A request does not cover itself.
        let is_own_vanish = event.kind() == Kind::VANISH;
        let tombstones = TombstonesOnly(self.snapshot);
        let address = event.address();
        let outcome = decide(
            event,
            address.as_ref(),
            false,
            is_own_vanish,
            Timestamp(0),
            &tombstones,
            |_| Ok(None),
        )?;
        if outcome != Outcome::Stored {
            self.add(Problem::Refused { seq, outcome });
        }
        Ok(())
    }

    /// What an event requires of index and timeline.
    pub(super) fn entries_of(
        &self,
        seq: Seq,
        event: EventRef<'_>,
    ) -> (Vec<IndexKey>, TimelineEntry) {
        let mut index = Vec::new();
        self.snapshot.inner.keys.push_index_keys(event, seq, &mut index);
        index.sort_unstable();
        index.dedup();
        (index, TimelineEntry::new(event.created_at(), &event.id(), seq))
    }

    /// Names the entries of an event that are nowhere.
    fn find(&mut self, index: &[IndexKey], timeline: &TimelineEntry) -> Result<(), ReadError> {
        let seq = timeline.seq();
        for key in index {
            if !self.snapshot.has_entry(*key)? {
                let family = Family::of(key).map_or("unknown", Family::name);
                self.add(Problem::MissingEntry { seq, family });
            }
        }
        if !self.snapshot.has_entry(*timeline)? {
            self.add(Problem::MissingInTimeline(seq));
        }
        Ok(())
    }

    /// Names all entries that events on disk lack.
    pub(super) fn find_all(&mut self) -> Result<(), ReadError> {
        let tables = self.snapshot.inner.tables;
        let through = self.meta.indexed_through;
        self.walk(tables.log, |check, key, value| {
            let seq = tables.log.seq_of(key)?;
            let Ok(stored) = tables.read_event(seq, value) else { return Ok(()) };
            if seq <= through.min(check.snapshot.ceiling()) {
                let (index, timeline) = check.entries_of(seq, stored.event);
                check.find(&index, &timeline)?;
            }
            Ok(())
        })?;
        Ok(())
    }

    /// Two events whose address keys share a prefix are versions of one address, or a collision.
    fn versions(&mut self, mut versions: Vec<(IndexKey, Seq)>) -> Result<(), ReadError> {
        versions.sort_unstable();
        for group in versions.chunk_by(|(a, _), (b, _)| a.prefix() == b.prefix()) {
            let mut seen: Vec<(Address, Seq)> = Vec::new();
            for (_, seq) in group.iter().filter(|_| group.len() > 1) {
                let event = self.snapshot.get(*seq)?;
                let Some(address) = event.and_then(EventRef::address) else { continue };
                match seen.iter().find(|(other, _)| *other == address) {
                    Some((_, other)) => {
                        let (older, newer) = (*other.min(seq), *other.max(seq));
                        self.add(Problem::TwoVersions { older, newer });
                    }
                    None => seen.push((address, *seq)),
                }
            }
        }
        Ok(())
    }
}

/// The tombstones of a store without its events.
struct TombstonesOnly<'c, 's>(&'c Snapshot<'s>);

impl Lookups for TombstonesOnly<'_, '_> {
    fn is_tombstoned(&self, id: &EventId, deleters: &[PubKey]) -> Result<bool, ReadError> {
        self.0.is_tombstoned(id, deleters)
    }

    fn address_tombstone(&self, address: &Address) -> Result<Option<AddressTombstone>, ReadError> {
        self.0.address_tombstone(&self.0.inner.keys.address_key(address), address)
    }

    fn vanished_until(&self, keys: &[PubKey]) -> Result<Option<Timestamp>, ReadError> {
        self.0.vanished_until(keys)
    }
}
