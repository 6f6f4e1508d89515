//! Counts the events of authors, mostly without reading them.
//!
//! A prefix is 40 bits of a hash, so an entry in an author's group may be somebody else's. But each event
//! is in two groups with independent hashes: that of its author, and that of its author and kind. One that
//! is in both is the author's, by 80 bits of a keyed hash. It has the kind too, unless another stored kind
//! gives the same prefix with this author, which is computed.
//!
//! Every event that is not confirmed in this way is read. An event has one author and one kind, so it
//! counts in one group only.

use std::ops::Range;
use std::sync::Arc;

use zeolite_proto::{Filter, Kind, PubKey, Seq, Timestamp, Viewer};

use super::stored_kinds::StoredKinds;
use super::unseen;
use crate::error::ReadError;
use crate::limits::{
    CONFIRMED_ENTRIES_MIN, CONFIRMED_SEQ_BITS, COUNT_CHUNK_ENTRIES, PAIRS_MAX, READ_BATCH_EVENTS,
    SECOND_INDEX_FACTOR,
};
use crate::options::Meter;
use crate::scan::merge::Window;
use crate::snapshot::{RemovedEvents, Snapshot};
use crate::tables::keys::{IndexKey, Prefix};

/// The count for a filter with authors, and without ids or tags.
pub(super) struct AuthorCount {
    filter: Filter,
    viewer: Arc<Viewer>,
    window: Window,
    /// The position of the group that is walked, and the last key that was taken from it.
    group: usize,
    last_key: Option<IndexKey>,
    /// Events that must be read, with the positions of their groups.
    unread: Vec<(Seq, usize)>,
    stored_kinds: StoredKinds,
}

#[derive(Clone, Copy)]
struct Group<'f> {
    author: &'f PubKey,
    /// `None` in the index of authors.
    kind: Option<Kind>,
}

/// What is known of an event by its author and kind.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Counts,
    DoesNotCount,
    DependsOnRecipients,
}

/// What one slice needs to confirm entries.
struct Confirmer<'s> {
    snapshot: &'s Snapshot<'s>,
    unseen: RemovedEvents<'s>,
    /// A bit for each seq of a span; all zero between two calls.
    marks: Vec<u64>,
}

impl AuthorCount {
    pub(super) fn new(filter: &Filter, viewer: &Arc<Viewer>, window: Window) -> Self {
        let mut filter = filter.clone();
        viewer.narrow(&mut filter);
        Self {
            filter,
            viewer: Arc::clone(viewer),
            window,
            group: 0,
            last_key: None,
            unread: Vec::new(),
            stored_kinds: StoredKinds::default(),
        }
    }

    pub(super) fn groups(&self) -> usize {
        self.authors().len() * self.paired_kinds().map_or(1, <[_]>::len)
    }

    /// Adds to `counted` until the time is over. True if nothing is left.
    pub(super) fn slice(
        &mut self,
        snapshot: &Snapshot<'_>,
        now: Timestamp,
        meter: &Meter,
        counted: &mut u64,
    ) -> Result<bool, ReadError> {
        let mut keys = Vec::new();
        // Made for the first large group. It stays empty if entries tell too little at the moment.
        let mut confirmer = None;
        loop {
            let is_walked = self.group == self.groups();
            if is_walked && self.unread.is_empty() {
                return Ok(true);
            }
            if is_walked || self.unread.len() >= READ_BATCH_EVENTS {
                *counted += self.read_batch(snapshot, now)?;
            } else {
                let group = self.group;
                self.take_keys(snapshot, &mut keys)?;
                let mut seqs: Vec<_> = keys.iter().map(IndexKey::seq).collect();
                if keys.len() >= CONFIRMED_ENTRIES_MIN {
                    if confirmer.is_none() {
                        confirmer = Some(Confirmer::new(snapshot, now)?);
                    }
                    if let Some(Some(confirmer)) = &mut confirmer {
                        *counted += self.confirm(confirmer, group, &keys, &mut seqs)?;
                    }
                }
                self.unread.extend(seqs.into_iter().map(|seq| (seq, group)));
            }
            if meter.is_late() {
                return Ok(false);
            }
        }
    }

    fn authors(&self) -> &[PubKey] {
        self.filter.authors.as_deref().unwrap_or_default()
    }

    /// The kinds, if the index of authors and kinds is walked.
    fn paired_kinds(&self) -> Option<&[Kind]> {
        let kinds = self.filter.kinds.as_deref()?;
        let pairs = kinds.len().saturating_mul(self.authors().len());
        (kinds.len() == 1 || pairs <= PAIRS_MAX).then_some(kinds)
    }

    fn group(&self, position: usize) -> Group<'_> {
        let authors = self.authors();
        match self.paired_kinds() {
            Some(kinds) => Group {
                author: &authors[position / kinds.len()],
                kind: Some(kinds[position % kinds.len()]),
            },
            None => Group { author: &authors[position], kind: None },
        }
    }

    /// Replaces `keys` by the next ones of the group, and goes on to the next group after its last.
    fn take_keys(
        &mut self,
        snapshot: &Snapshot<'_>,
        keys: &mut Vec<IndexKey>,
    ) -> Result<(), ReadError> {
        let prefix = match self.group(self.group) {
            Group { author, kind: Some(kind) } => snapshot.inner.keys.author_kind(author, kind),
            Group { author, kind: None } => snapshot.inner.keys.author(author),
        };
        let below = self.last_key.unwrap_or_else(|| self.window.below.key(prefix));
        let least = prefix.bottom(self.window.oldest);
        keys.clear();
        let has_more = snapshot.index_below(&below, &least, COUNT_CHUNK_ENTRIES, keys)?;
        self.last_key = if has_more { keys.last().copied() } else { None };
        self.group += usize::from(!has_more);
        Ok(())
    }

    /// Reads some of the unread events. Returns how many of them count.
    fn read_batch(&mut self, snapshot: &Snapshot<'_>, now: Timestamp) -> Result<u64, ReadError> {
        let start = self.unread.len().saturating_sub(READ_BATCH_EVENTS);
        let batch = &self.unread[start..];
        let seqs: Vec<_> = batch.iter().map(|(seq, _)| *seq).collect();
        let mut counted = 0;
        for ((_, group), stored) in batch.iter().zip(snapshot.events(&seqs)?) {
            let Some(event) = stored.map(|stored| stored.event) else { continue };
            let Group { author, kind } = self.group(*group);
            let counts = event.pubkey() == *author
                && kind.map_or_else(|| self.wants(event.kind()), |kind| kind == event.kind())
                && !event.is_expired(now)
                && self.viewer.may_read(event);
            counted += u64::from(counts);
        }
        self.unread.truncate(start);
        Ok(counted)
    }

    /// Takes the events out of `seqs` that need not be read. Returns how many of them count. `seqs`
    /// are those of `keys`.
    fn confirm(
        &mut self,
        confirmer: &mut Confirmer<'_>,
        group: usize,
        keys: &[IndexKey],
        seqs: &mut Vec<Seq>,
    ) -> Result<u64, ReadError> {
        let snapshot = confirmer.snapshot;
        let key_maker = &snapshot.inner.keys;
        confirmer.unseen.retain_others(seqs)?;
        if !self.stored_kinds.pay(snapshot, seqs.len())? {
            return Ok(0);
        }
        let Group { author, kind } = self.group(group);
        let other_groups = match kind {
            Some(kind) => vec![(kind, key_maker.author(author))],
            None => {
                let kinds = frequent_kinds(snapshot, seqs)?.into_iter();
                kinds.map(|kind| (kind, key_maker.author_kind(author, kind))).collect()
            }
        };
        let mut counted = 0;
        for (kind, other) in other_groups {
            let verdict = self.verdict(author, kind);
            if verdict == Verdict::DependsOnRecipients
                || self.stored_kinds.collide(key_maker, author, kind)
            {
                continue;
            }
            let confirmed = confirmer.take_common(seqs, same_span(keys, other))?;
            if verdict == Verdict::Counts {
                counted += confirmed;
            }
        }
        Ok(counted)
    }

    fn wants(&self, kind: Kind) -> bool {
        self.filter.kinds.as_deref().is_none_or(|kinds| kinds.binary_search(&kind).is_ok())
    }

    fn verdict(&self, author: &PubKey, kind: Kind) -> Verdict {
        if !self.wants(kind) {
            Verdict::DoesNotCount
        } else if !self.viewer.private_kinds().cover(kind) || self.viewer.is_logged_in_as(author) {
            Verdict::Counts
        } else if self.viewer.is_anonymous() {
            Verdict::DoesNotCount
        } else {
            Verdict::DependsOnRecipients
        }
    }
}

/// The range that the events of `keys`, which are in descending order, have in another group.
fn same_span(keys: &[IndexKey], other: Prefix) -> Range<IndexKey> {
    other.bottom(keys[keys.len() - 1].time())..other.above(keys[0].time())
}

/// The kinds in a sample of the events.
fn frequent_kinds(snapshot: &Snapshot<'_>, seqs: &[Seq]) -> Result<Vec<Kind>, ReadError> {
    let step = seqs.len().div_ceil(READ_BATCH_EVENTS).max(CONFIRMED_ENTRIES_MIN);
    let sample: Vec<_> = seqs.iter().step_by(step).copied().collect();
    let events = snapshot.events(&sample)?.into_iter().flatten();
    let mut kinds: Vec<_> = events.map(|stored| stored.event.kind()).collect();
    kinds.sort_unstable();
    kinds.dedup();
    Ok(kinds)
}

impl<'s> Confirmer<'s> {
    fn new(snapshot: &'s Snapshot<'s>, now: Timestamp) -> Result<Option<Self>, ReadError> {
        let bits = (snapshot.ceiling().0 + 1).min(1 << CONFIRMED_SEQ_BITS);
        let marks = vec![0; bits.div_ceil(64) as usize];
        Ok(unseen(snapshot, now)?.map(|unseen| Self { snapshot, unseen, marks }))
    }

    /// Takes seqs out of `seqs` that keys in the range have too, and returns their number. It may miss
    /// some if the range has far more keys.
    fn take_common(
        &mut self,
        seqs: &mut Vec<Seq>,
        range: Range<IndexKey>,
    ) -> Result<u64, ReadError> {
        let span_of = |seq: &Seq| seq.0 >> CONFIRMED_SEQ_BITS;
        let position = |seq: &Seq| {
            let bit = seq.0 % (1 << CONFIRMED_SEQ_BITS);
            ((bit / 64) as usize, 1 << (bit % 64))
        };
        let Some(first) = seqs.iter().map(span_of).min() else { return Ok(0) };
        let last = seqs.iter().map(span_of).max().unwrap_or(first);
        let (before, marks) = (seqs.len(), &mut self.marks[..]);
        let mut keys_left = SECOND_INDEX_FACTOR as usize * before;
        for span in (first..=last).rev().take(SECOND_INDEX_FACTOR as usize) {
            for (word, bit) in seqs.iter().filter(|seq| span_of(seq) == span).map(position) {
                marks[word] |= bit;
            }
            let is_whole = self.snapshot.for_each_seq(range.clone(), &mut keys_left, |seq| {
                let (word, bit) = position(&seq);
                if let Some(word) = marks.get_mut(word).filter(|_| span_of(&seq) == span) {
                    *word &= !bit;
                }
            })?;
            seqs.retain(|seq| {
                if span_of(seq) != span {
                    return true;
                }
                let (word, bit) = position(seq);
                let is_unconfirmed = marks[word] & bit != 0;
                marks[word] &= !bit;
                is_unconfirmed
            });
            if !is_whole {
                break;
            }
        }
        Ok((before - seqs.len()) as u64)
    }
}

#[cfg(test)]
mod tests;
