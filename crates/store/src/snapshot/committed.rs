//! Reads only committed data, which is never rolled back, for derived data such as a search index.

use zeolite_proto::{EventRef, Seq};

use super::Snapshot;
use crate::Store;
use crate::error::ReadError;
use crate::memtable::journaled::Journaled;
use crate::options::Exempt;
use crate::tables::log::Stored;
use crate::tables::removed::RemovedBlock;
use crate::tables::stored_bytes::StoredBytes;

impl Store {
    /// The number of committed events, including expired ones until they are removed.
    pub fn stored_events(&self) -> Result<u64, ReadError> {
        let snapshot = self.snapshot()?;
        let in_log = self.0.tables.log.entries(&snapshot.txn)?;
        let Some(journaled) = snapshot.journaled()? else { return Ok(in_log) };
        let added = journaled.events().count() as u64;
        Ok((in_log + added).saturating_sub(journaled.removed.len() as u64))
    }

    /// The sum of [`event_bytes`](crate::event_bytes) over all committed events. Excludes free pages
    /// and stale keys.
    pub fn stored_bytes(&self) -> Result<u64, ReadError> {
        let snapshot = self.snapshot()?;
        let in_log = StoredBytes::load(&self.0.tables, &snapshot.txn, None)?.all;
        Ok(in_log.saturating_add_signed(snapshot.journaled()?.map_or(0, |it| it.growth_bytes)))
    }

    /// The bytes of committed events that `exempt` contains. Reads the whole log, unless the store
    /// was last written with the same [`Options::exempt`](crate::Options::exempt).
    pub fn exempt_bytes(&self, exempt: &Exempt) -> Result<u64, ReadError> {
        let snapshot = self.snapshot()?;
        let mut bytes = StoredBytes::load(&self.0.tables, &snapshot.txn, Some(exempt))?;
        let Some(journaled) = snapshot.journaled()? else { return Ok(bytes.exempt) };
        for (_, event) in journaled.events() {
            bytes.add(StoredBytes::of(event.view(), Some(exempt)));
        }
        for (_, event) in journaled.removed_events(&self.0.tables, &snapshot.txn)? {
            bytes.subtract(StoredBytes::of(event, Some(exempt)));
        }
        Ok(bytes.exempt)
    }
}

impl Snapshot<'_> {
    /// The committed changes that are only in the journal, as far as this transaction knows.
    pub(crate) fn journaled(&self) -> Result<Option<&Journaled>, ReadError> {
        let journaled = &*self.memtable.journaled;
        let Some(last_seq) = journaled.last_seq() else { return Ok(None) };
        Ok((self.meta()?.last_seq < last_seq).then_some(journaled))
    }

    /// The seq of the newest committed event.
    pub fn committed_seq(&self) -> Result<Seq, ReadError> {
        Ok(self.meta()?.last_seq.max(self.memtable.journaled.last_seq().unwrap_or_default()))
    }

    /// The committed events above `after`, in seq order. Not for clients: it includes events whose
    /// removal has not reached the data file.
    pub fn committed_log(
        &self,
        after: Seq,
    ) -> Result<impl Iterator<Item = Result<(Seq, EventRef<'_>), ReadError>>, ReadError> {
        let tables = &self.inner.tables;
        let events = self.txn.log_after(after)?.map(move |entry| {
            let (key, value) = entry?;
            self.txn.check_page_of_log_key(key)?;
            let seq = tables.log.seq_of(key)?;
            let event = tables.read_event(seq, value).and_then(Stored::verified);
            Ok(event.map_err(|damage| self.skip_damaged(seq, damage)).ok().map(|one| (seq, one)))
        });
        let journaled = self.journaled()?.into_iter().flat_map(Journaled::events);
        let journaled = journaled.filter(move |(seq, _)| *seq > after);
        let journaled = journaled.map(|(seq, event)| Ok((*seq, event.view())));
        Ok(events.filter_map(Result::transpose).chain(journaled))
    }

    /// All removals that have reached the data file, since the store was created.
    pub fn removed_blocks(
        &self,
    ) -> Result<impl Iterator<Item = Result<RemovedBlock<'_>, ReadError>>, ReadError> {
        let table = &self.inner.tables.removed;
        let entries = table.exists().then(|| table.iter(&self.txn)).transpose()?;
        Ok(entries.into_iter().flatten().map(move |entry| {
            let (key, bits) = entry?;
            let number = key.try_into().map(u64::from_be_bytes).map_err(|_| table.damaged())?;
            Ok(RemovedBlock { number, bits })
        }))
    }
}
