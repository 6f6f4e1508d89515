//! Counts the events of some authors, or of one tag value, mostly without reading them.
//!
//! An index key identifies the author or tag value by a 50-bit keyed hash, and the kind by its
//! class or mark. An event is only read if its key is inconclusive, or has no HyperLogLog data.
//!
//! With a hundred million distinct values in the store, the probability that a collision inflates a
//! count is 10^-7 per value in the filter.

use std::sync::Arc;

use zeolite_proto::{Filter, Hll, HllOffset, Kind, PubKey, Reach, Seq, Timestamp, Viewer};

use super::excluded_events;
use crate::error::ReadError;
use crate::limits::{COUNT_CHUNK_ENTRIES, INDEX_ONLY_COUNT_MIN, READ_BATCH_EVENTS};
use crate::options::BudgetTracker;
use crate::scan::entry::Entry;
use crate::scan::memory::{filter_bytes, vec_bytes};
use crate::scan::merge::Window;
use crate::scan::plan::classes_of;
use crate::snapshot::{RemovedEvents, Snapshot};
use crate::tables::keys::{Classes, Group, IndexKey, KeyBuilder, hll_entry};

/// The running result of a count.
pub(super) struct Total {
    pub(super) events: u64,
    /// The HyperLogLog of the authors, if the filter defines an offset for it (NIP-45).
    pub(super) authors: Option<(HllOffset, Box<Hll>)>,
}

impl Total {
    pub(super) fn add(&mut self, author: &PubKey) {
        self.events += 1;
        if let Some((offset, hll)) = &mut self.authors {
            hll.add(author, *offset);
        }
    }
}

pub(super) struct IndexOnlyCount {
    filter: Filter,
    viewer: Arc<Viewer>,
    oldest: Timestamp,
    /// A stack of the key ranges that remain to be counted. They are disjoint.
    ranges: Vec<PendingRange>,
    /// Events that must be read, because their index keys are inconclusive.
    to_read: Vec<Seq>,
}

/// The uncounted part of a key group: its keys that are less than `below`.
#[derive(Clone, Copy)]
struct PendingRange {
    group: Group,
    subject: IndexedBy,
    below: Entry,
}

/// What a key group is indexed by, which determines how its keys are evaluated.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IndexedBy {
    /// A tag value whose events are all known to match, and to be readable by the viewer.
    TagValue,
    OtherAuthor,
    AuthorIsViewer,
}

enum Verdict {
    Counts,
    DoesNotCount,
    MustBeRead,
}

impl IndexOnlyCount {
    /// `None` unless the filter has either authors or one tag value, and no ids.
    pub(super) fn new(
        filter: &Filter,
        viewer: &Arc<Viewer>,
        keys: &KeyBuilder,
        window: Window,
    ) -> Option<Self> {
        let mut filter = filter.clone();
        viewer.narrow(&mut filter);
        let classes = classes_of(&filter, viewer);
        let groups = match (filter.authors.as_deref(), &filter.tags[..]) {
            _ if filter.ids.is_some() || !keys.has_classes() => return None,
            (Some(authors), []) => groups_of_authors(authors, classes, viewer, keys),
            (None, [_]) if all_kinds_match(&filter, viewer, classes) => {
                let tag = filter.indexable_tags().next()?;
                let [value] = &tag.values[..] else { return None };
                vec![(keys.tag(tag.letter, value.view(), classes), IndexedBy::TagValue)]
            }
            _ => return None,
        };
        let range = |(group, subject)| PendingRange { group, subject, below: window.below };
        let ranges = groups.into_iter().map(range).collect();
        let viewer = Arc::clone(viewer);
        Some(Self { filter, viewer, oldest: window.oldest, ranges, to_read: Vec::new() })
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + filter_bytes(&self.filter)
            + vec_bytes(&self.ranges)
            + vec_bytes(&self.to_read)
    }

    /// Adds to `total` until time runs out. Returns true when the count is complete.
    pub(super) fn slice(
        &mut self,
        snapshot: &Snapshot<'_>,
        now: Timestamp,
        meter: &BudgetTracker,
        total: &mut Total,
    ) -> Result<bool, ReadError> {
        let mut keys = Vec::new();
        // The excluded events, loaded lazily. `Some(None)` means that every event must be read.
        let mut left_out = None;
        loop {
            let has_room = self.to_read.len() < READ_BATCH_EVENTS;
            match self.ranges.pop_if(|_| has_room) {
                Some(range) => {
                    self.read_keys(range, snapshot, &mut keys)?;
                    let subject = range.subject;
                    let is_tag = subject == IndexedBy::TagValue;
                    if left_out.is_none() && (is_tag || keys.len() >= INDEX_ONLY_COUNT_MIN) {
                        // Tag keys flag expiring events, so they need no list of expired ones.
                        left_out = Some(excluded_events(snapshot, (!is_tag).then_some(now))?);
                    }
                    match &mut left_out {
                        Some(Some(left_out)) => self.count_keys(&keys, subject, left_out, total)?,
                        _ => self.to_read.extend(keys.iter().map(IndexKey::seq)),
                    }
                }
                None => self.read_batch(snapshot, now, total)?,
            }
            if self.ranges.is_empty() && self.to_read.is_empty() {
                return Ok(true);
            }
            if meter.is_out_of_time() {
                return Ok(false);
            }
        }
    }

    /// Reads the range's next chunk into `keys`, and pushes the remainder back on the stack.
    fn read_keys(
        &mut self,
        range: PendingRange,
        snapshot: &Snapshot<'_>,
        keys: &mut Vec<IndexKey>,
    ) -> Result<(), ReadError> {
        keys.clear();
        let span = range.group.between(self.oldest, range.below.key(range.group.prefix));
        if snapshot.read_index(span, COUNT_CHUNK_ENTRIES, keys)?
            && let Some(last) = keys.last()
        {
            // Order doesn't matter, so continue with each kind class separately instead of merging.
            let below = Entry::of_key(last);
            let groups = range.group.classes.each().map(|classes| Group { classes, ..range.group });
            self.ranges.extend(groups.map(|group| PendingRange { group, below, ..range }));
        }
        Ok(())
    }

    fn count_keys(
        &mut self,
        keys: &[IndexKey],
        subject: IndexedBy,
        left_out: &mut RemovedEvents<'_>,
        total: &mut Total,
    ) -> Result<(), ReadError> {
        for key in keys {
            if left_out.contains(key.seq())? {
                continue;
            }
            match self.verdict(key, subject) {
                Verdict::Counts => {
                    total.events += 1;
                    if let Some(((_, hll), entry)) = total.authors.as_mut().zip(hll_entry(key)) {
                        hll.add_entry(entry);
                    }
                }
                Verdict::DoesNotCount => {}
                Verdict::MustBeRead => self.to_read.push(key.seq()),
            }
        }
        Ok(())
    }

    #[inline]
    fn verdict(&self, key: &IndexKey, subject: IndexedBy) -> Verdict {
        if subject == IndexedBy::TagValue {
            return if hll_entry(key).is_some() { Verdict::Counts } else { Verdict::MustBeRead };
        }
        let kind = Kind(key.mark());
        if self.filter.kinds.as_deref().is_some_and(|kinds| kinds.binary_search(&kind).is_err()) {
            Verdict::DoesNotCount
        } else if subject == IndexedBy::AuthorIsViewer || !self.viewer.private_kinds().cover(kind) {
            Verdict::Counts
        } else if self.viewer.is_anonymous() {
            Verdict::DoesNotCount
        } else {
            Verdict::MustBeRead
        }
    }

    /// Reads one batch from `to_read`, and counts the matches.
    fn read_batch(
        &mut self,
        snapshot: &Snapshot<'_>,
        now: Timestamp,
        total: &mut Total,
    ) -> Result<(), ReadError> {
        let start = self.to_read.len().saturating_sub(READ_BATCH_EVENTS);
        for stored in snapshot.events(&self.to_read[start..])?.into_iter().flatten() {
            let event = stored.event;
            if self.filter.matches(event) && !event.is_expired(now) && self.viewer.may_read(event) {
                total.add(&event.pubkey());
            }
        }
        self.to_read.truncate(start);
        Ok(())
    }
}

fn groups_of_authors(
    authors: &[PubKey],
    classes: Classes,
    viewer: &Viewer,
    keys: &KeyBuilder,
) -> Vec<(Group, IndexedBy)> {
    let group_of = |author| {
        let is_viewer = viewer.is_logged_in_as(author);
        let subject = if is_viewer { IndexedBy::AuthorIsViewer } else { IndexedBy::OtherAuthor };
        (keys.author(author, classes), subject)
    };
    let mut groups: Vec<_> = authors.iter().map(group_of).collect();
    groups.sort_unstable_by_key(|(group, _)| group.prefix);
    groups.dedup_by_key(|(group, _)| group.prefix);
    groups
}

/// Whether all events in these classes have a kind that the filter wants and the viewer may read.
fn all_kinds_match(filter: &Filter, viewer: &Viewer, classes: Classes) -> bool {
    match filter.kinds {
        Some(_) => classes.is_exact() && viewer.reach(filter) == Reach::Everything,
        None => !classes.overlaps(Classes::of(viewer.private_kinds().kinds())),
    }
}

#[cfg(test)]
mod tests;
