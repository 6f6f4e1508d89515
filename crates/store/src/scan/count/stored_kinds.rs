//! The kinds that a store has entries of.

use zeolite_proto::{Kind, PubKey, Timestamp};

use crate::error::ReadError;
use crate::limits::ENTRIES_PER_STORED_KIND;
use crate::snapshot::Snapshot;
use crate::tables::keys::{Family, IndexKey, KeyMaker};

/// A list that is made step by step. A store may have thousands of kinds, and a count spends no more on
/// them than it would on reading its events.
#[derive(Default)]
pub(super) struct StoredKinds {
    kinds: Vec<Kind>,
    is_complete: bool,
}

impl StoredKinds {
    /// Looks for as many more kinds as so many entries are worth. True if the list is complete, and
    /// [`Self::collide`] costs less than reading their events.
    pub(super) fn pay(
        &mut self,
        snapshot: &Snapshot<'_>,
        entries: usize,
    ) -> Result<bool, ReadError> {
        for _ in 0..entries / ENTRIES_PER_STORED_KIND {
            if self.is_complete {
                break;
            }
            match self.find_next(snapshot)? {
                Some(kind) => self.kinds.push(kind),
                None => self.is_complete = true,
            }
        }
        Ok(self.is_complete && self.kinds.len() <= entries * ENTRIES_PER_STORED_KIND)
    }

    /// Whether another stored kind has the same prefix with this author. Only for a complete list.
    pub(super) fn collide(&self, keys: &KeyMaker, author: &PubKey, kind: Kind) -> bool {
        let prefix = keys.author_kind(author, kind);
        self.kinds.iter().any(|other| *other != kind && keys.author_kind(author, *other) == prefix)
    }

    fn find_next(&self, snapshot: &Snapshot<'_>) -> Result<Option<Kind>, ReadError> {
        let least = self.kinds.last().map_or(Some(0), |last| last.0.checked_add(1));
        let Some(least) = least.map(Kind) else { return Ok(None) };
        let start = snapshot.inner.keys.kind(least).bottom(Timestamp(0));
        let keys = snapshot.forward(start..IndexKey::first_of(Family::AuthorKind))?;
        // Only a damaged key has a lower kind.
        Ok(keys.into_iter().next().transpose()?.map(|key| key.kind().max(least)))
    }
}
