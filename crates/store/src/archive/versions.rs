//! Archives the replaced events of selected authors, even if the archive is otherwise disabled.

use std::collections::{HashMap, HashSet};
use std::ops::Bound;

use parking_lot::RwLock;
use zeolite_proto::{EventId, EventRef, PubKey, Timestamp};

use super::{ArchiveCause, Owner, id_of_key, is_being_wiped, verified};
use crate::Store;
use crate::error::ReadError;

/// The authors whose replaced events are archived.
#[derive(Default)]
pub(crate) struct ArchivedAuthors {
    configured: RwLock<HashSet<PubKey>>,
    /// Reference-counted by [`VersionKeeper`].
    kept: RwLock<HashMap<PubKey, usize>>,
}

impl ArchivedAuthors {
    pub(crate) fn contains(&self, author: &PubKey) -> bool {
        self.configured.read().contains(author) || self.kept.read().contains_key(author)
    }
}

/// A guard that makes the store archive these authors' replaced events until it is dropped. That
/// includes old versions that arrive after their replacement.
pub struct VersionKeeper {
    store: Store,
    authors: Vec<PubKey>,
}

impl VersionKeeper {
    /// Starts archiving the replaced events of `authors`.
    pub fn new(store: &Store, authors: &[PubKey]) -> Self {
        let mut kept = store.0.archived_authors.kept.write();
        for author in authors {
            *kept.entry(*author).or_default() += 1;
        }
        Self { store: store.clone(), authors: authors.to_vec() }
    }
}

impl Drop for VersionKeeper {
    fn drop(&mut self) {
        let mut kept = self.store.0.archived_authors.kept.write();
        for author in &self.authors {
            kept.entry(*author).and_modify(|keepers| *keepers -= 1);
        }
        kept.retain(|_, keepers| *keepers > 0);
    }
}

impl Store {
    /// Archives the replaced events of these authors from now on, as well as those of any
    /// [`VersionKeeper`]. Replaces the authors of an earlier call.
    pub fn set_archived_authors(&self, authors: HashSet<PubKey>) {
        *self.0.archived_authors.configured.write() = authors;
    }

    /// Whether this author's replaced versions move to the archive.
    pub fn archives_versions_of(&self, author: &PubKey) -> bool {
        self.0.options.archive || self.0.archived_authors.contains(author)
    }

    /// Passes an author's archived, replaced events to `sink`, oldest first. Skips corrupt events,
    /// and does not read the ones whose ids `is_wanted` rejects.
    pub fn replaced_versions(
        &self,
        author: &PubKey,
        is_wanted: &mut dyn FnMut(&EventId) -> bool,
        sink: &mut dyn FnMut(EventRef<'_>),
    ) -> Result<(), ReadError> {
        let tables = &self.0.tables;
        let txn = self.0.env.read_txn()?;
        if !tables.archive_index.exists() {
            return Ok(());
        }
        let owner = Owner::author(author);
        let first = owner.key(Timestamp(0), &EventId([0; 32]));
        let last = owner.key(Timestamp(u64::MAX), &EventId([0xff; 32]));
        let range = (Bound::Included(&first[..]), Bound::Included(&last[..]));
        for entry in tables.archive_index.range(&txn, &range)? {
            let id = id_of_key(entry?.0)?;
            if !is_wanted(&id) {
                continue;
            }
            match verified(tables, &txn, &id) {
                Ok(Some((ArchiveCause::Replaced, event)))
                    if !is_being_wiped(tables, &txn, event)? =>
                {
                    sink(event);
                }
                Ok(_) | Err(ReadError::DamagedEntry(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
