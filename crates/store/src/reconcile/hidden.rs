//! Events that the sums count but no client may see: expired ones, and those that are still to be
//! removed for a request to vanish.

use zeolite_proto::{EventRef, Timestamp};
use zeolite_reconcile::Sum;

use crate::deletion::is_vanished;
use crate::error::ReadError;
use crate::limits::HIDDEN_LOOKS_MAX;
use crate::snapshot::Snapshot;
use crate::sums::{ItemKey, Part, Tally};
use crate::tables::keys::Group;

/// The hidden items of a snapshot, in order.
pub(crate) struct Hidden {
    keys: Vec<ItemKey>,
    /// See [`running_sums`].
    sums: Vec<Sum>,
}

/// The sum of the ids before each of them, and of all.
pub(super) fn running_sums(ids: impl Iterator<Item = [u8; 32]>) -> Vec<Sum> {
    let mut sums = Vec::with_capacity(ids.size_hint().0 + 1);
    let mut sum = Sum::ZERO;
    sums.push(sum);
    for id in ids {
        sum = sum.with(&id);
        sums.push(sum);
    }
    sums
}

impl Hidden {
    /// `None` if there may be so many that looking for them takes too long.
    pub(crate) fn gather(
        snapshot: &Snapshot<'_>,
        now: Timestamp,
        part: Part,
    ) -> Result<Option<Self>, ReadError> {
        let keys = &snapshot.inner.keys;
        let mut search = Search { snapshot, part, looks_left: HIDDEN_LOOKS_MAX, found: Vec::new() };
        let mut is_whole =
            search.walk(keys.expires().into(), now, |event| event.is_expired(now))?;
        for vanish in snapshot.head.vanishing.iter() {
            let own_urls = &snapshot.inner.own_urls;
            for group in keys.owned_by(&vanish.author) {
                is_whole = is_whole
                    && search.walk(group, vanish.until, |event| {
                        is_vanished(std::slice::from_ref(vanish), event, own_urls)
                    })?;
            }
        }
        Ok(is_whole.then(|| Self::new(search.found)))
    }

    fn new(mut keys: Vec<ItemKey>) -> Self {
        keys.sort_unstable();
        keys.dedup();
        Self { sums: running_sums(keys.iter().map(|key| key.id().0)), keys }
    }

    /// The tally of the hidden items below this key.
    pub(crate) fn below(&self, key: &ItemKey) -> Tally {
        self.first(self.keys.partition_point(|hidden| hidden < key))
    }

    pub(crate) fn total(&self) -> Tally {
        self.first(self.keys.len())
    }

    fn first(&self, count: usize) -> Tally {
        Tally { count: count as u64, sum: self.sums[count] }
    }

    pub(crate) fn contains(&self, key: &ItemKey) -> bool {
        self.keys.binary_search(key).is_ok()
    }
}

struct Search<'c, 's> {
    snapshot: &'c Snapshot<'s>,
    part: Part,
    looks_left: usize,
    found: Vec<ItemKey>,
}

impl Search<'_, '_> {
    /// Looks at the events of an index group up to a time. False if there are too many.
    fn walk(
        &mut self,
        group: Group,
        until: Timestamp,
        is_hidden: impl Fn(EventRef<'_>) -> bool,
    ) -> Result<bool, ReadError> {
        let (keys, has_more) = self.snapshot.newest_keys(group, until, self.looks_left)?;
        if has_more {
            return Ok(false);
        }
        self.looks_left -= keys.len();
        let options = &self.snapshot.inner.options;
        for key in keys {
            let stored = match self.snapshot.with_vanished(key.seq()) {
                Err(ReadError::Damaged { .. }) => None,
                found => found?,
            };
            let event = stored.map(|stored| stored.event).filter(|event| {
                is_hidden(*event) && (self.part == Part::All || !options.is_private(event.kind()))
            });
            self.found.extend(event.map(ItemKey::of));
        }
        Ok(true)
    }
}
