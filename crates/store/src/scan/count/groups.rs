//! Counts the events of some authors, or of one tag value, mostly without reading them.
//!
//! The prefix of a key tells its author or value by 50 bits of a keyed hash. Its class or mark tells the kind.
//! An event is read only where its key does not decide, or does not have what the registers of NIP-45 need.

use std::sync::Arc;

use zeolite_proto::{Filter, Hll, HllOffset, Kind, PubKey, Reach, Seq, Timestamp, Viewer};

use super::unseen;
use crate::error::ReadError;
use crate::limits::{COUNT_CHUNK_ENTRIES, COUNT_UNREAD_ENTRIES_MIN, READ_BATCH_EVENTS};
use crate::options::Meter;
use crate::scan::entry::Entry;
use crate::scan::memory::{filter_bytes, vec_bytes};
use crate::scan::merge::Window;
use crate::scan::plan::classes_of;
use crate::snapshot::{RemovedEvents, Snapshot};
use crate::tables::keys::{Classes, Group, IndexKey, KeyMaker, hll_entry};

/// What a count has found so far.
pub(super) struct Total {
    pub(super) events: u64,
    /// The registers of the authors, if the filter determines their offset (NIP-45).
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

pub(super) struct GroupCount {
    filter: Filter,
    viewer: Arc<Viewer>,
    oldest: Timestamp,
    /// Those that are left, the next one last. No event is in two of them.
    walks: Vec<Walk>,
    /// Events that must be read.
    unread: Vec<Seq>,
}

/// The keys of a group that are less than `below`.
#[derive(Clone, Copy)]
struct Walk {
    group: Group,
    subject: Subject,
    below: Entry,
}

/// What the events of a group have in common.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Subject {
    /// Each of them matches, and the viewer may read it.
    TagValue,
    OtherAuthor,
    AuthorWhoViews,
}

enum Verdict {
    Counts,
    DoesNotCount,
    MustBeRead,
}

impl GroupCount {
    /// `None` unless the filter has either authors or one tag value, and no ids.
    pub(super) fn new(
        filter: &Filter,
        viewer: &Arc<Viewer>,
        keys: &KeyMaker,
        window: Window,
    ) -> Option<Self> {
        let mut filter = filter.clone();
        viewer.narrow(&mut filter);
        let classes = classes_of(&filter, viewer);
        let groups = match (filter.authors.as_deref(), &filter.tags[..]) {
            _ if filter.ids.is_some() || !keys.has_classes() => return None,
            (Some(authors), []) => groups_of_authors(authors, classes, viewer, keys),
            (None, [_]) if is_decided_by_classes(&filter, viewer, classes) => {
                let tag = filter.indexable_tags().next()?;
                let [value] = &tag.values[..] else { return None };
                vec![(keys.tag(tag.letter, value.view(), classes), Subject::TagValue)]
            }
            _ => return None,
        };
        let walk = |(group, subject)| Walk { group, subject, below: window.below };
        let walks = groups.into_iter().map(walk).collect();
        let viewer = Arc::clone(viewer);
        Some(Self { filter, viewer, oldest: window.oldest, walks, unread: Vec::new() })
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + filter_bytes(&self.filter)
            + vec_bytes(&self.walks)
            + vec_bytes(&self.unread)
    }

    /// Adds to the total until the time is over. True if nothing is left.
    pub(super) fn slice(
        &mut self,
        snapshot: &Snapshot<'_>,
        now: Timestamp,
        meter: &Meter,
        total: &mut Total,
    ) -> Result<bool, ReadError> {
        let mut keys = Vec::new();
        // Made when it is needed. It stays empty if keys tell too little at the moment.
        let mut left_out = None;
        loop {
            let has_room = self.unread.len() < READ_BATCH_EVENTS;
            match self.walks.pop_if(|_| has_room) {
                Some(walk) => {
                    self.take_keys(walk, snapshot, &mut keys)?;
                    let subject = walk.subject;
                    let is_tag = subject == Subject::TagValue;
                    if left_out.is_none() && (is_tag || keys.len() >= COUNT_UNREAD_ENTRIES_MIN) {
                        // The key of a tag tells whether its event expires.
                        left_out = Some(unseen(snapshot, (!is_tag).then_some(now))?);
                    }
                    match &mut left_out {
                        Some(Some(left_out)) => self.count_keys(&keys, subject, left_out, total)?,
                        _ => self.unread.extend(keys.iter().map(IndexKey::seq)),
                    }
                }
                None => self.read_batch(snapshot, now, total)?,
            }
            if self.walks.is_empty() && self.unread.is_empty() {
                return Ok(true);
            }
            if meter.is_late() {
                return Ok(false);
            }
        }
    }

    /// Replaces `keys` by the next ones of the walk, and puts back what is left of it.
    fn take_keys(
        &mut self,
        walk: Walk,
        snapshot: &Snapshot<'_>,
        keys: &mut Vec<IndexKey>,
    ) -> Result<(), ReadError> {
        keys.clear();
        let span = walk.group.between(self.oldest, walk.below.key(walk.group.prefix));
        if snapshot.read_index(span, COUNT_CHUNK_ENTRIES, keys)?
            && let Some(last) = keys.last()
        {
            // A count needs no order, so the classes of a large group are not merged any further.
            let below = Entry::of_key(last);
            let groups = walk.group.classes.each().map(|classes| Group { classes, ..walk.group });
            self.walks.extend(groups.map(|group| Walk { group, below, ..walk }));
        }
        Ok(())
    }

    fn count_keys(
        &mut self,
        keys: &[IndexKey],
        subject: Subject,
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
                Verdict::MustBeRead => self.unread.push(key.seq()),
            }
        }
        Ok(())
    }

    #[inline]
    fn verdict(&self, key: &IndexKey, subject: Subject) -> Verdict {
        if subject == Subject::TagValue {
            return if hll_entry(key).is_some() { Verdict::Counts } else { Verdict::MustBeRead };
        }
        let kind = Kind(key.mark());
        if self.filter.kinds.as_deref().is_some_and(|kinds| kinds.binary_search(&kind).is_err()) {
            Verdict::DoesNotCount
        } else if subject == Subject::AuthorWhoViews || !self.viewer.private_kinds().cover(kind) {
            Verdict::Counts
        } else if self.viewer.is_anonymous() {
            Verdict::DoesNotCount
        } else {
            Verdict::MustBeRead
        }
    }

    /// Reads some of the unread events, and counts those that match.
    fn read_batch(
        &mut self,
        snapshot: &Snapshot<'_>,
        now: Timestamp,
        total: &mut Total,
    ) -> Result<(), ReadError> {
        let start = self.unread.len().saturating_sub(READ_BATCH_EVENTS);
        for stored in snapshot.events(&self.unread[start..])?.into_iter().flatten() {
            let event = stored.event;
            if self.filter.matches(event) && !event.is_expired(now) && self.viewer.may_read(event) {
                total.add(&event.pubkey());
            }
        }
        self.unread.truncate(start);
        Ok(())
    }
}

fn groups_of_authors(
    authors: &[PubKey],
    classes: Classes,
    viewer: &Viewer,
    keys: &KeyMaker,
) -> Vec<(Group, Subject)> {
    let group_of = |author| {
        let is_viewer = viewer.is_logged_in_as(author);
        let subject = if is_viewer { Subject::AuthorWhoViews } else { Subject::OtherAuthor };
        (keys.author(author, classes), subject)
    };
    let mut groups: Vec<_> = authors.iter().map(group_of).collect();
    groups.sort_unstable_by_key(|(group, _)| group.prefix);
    groups.dedup_by_key(|(group, _)| group.prefix);
    groups
}

/// Whether all events in these classes have a kind that the filter wants and the viewer may read.
fn is_decided_by_classes(filter: &Filter, viewer: &Viewer, classes: Classes) -> bool {
    match filter.kinds {
        Some(_) => classes.is_exact() && viewer.reach(filter) == Reach::Everything,
        None => !classes.overlaps(Classes::of(viewer.private_kinds().kinds())),
    }
}

#[cfg(test)]
mod tests;
