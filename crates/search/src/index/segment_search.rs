//! Finds the best candidates in one segment of the index.
//!
//! It reads postings directly. tantivy's queries cannot be paused between two matches, so a phrase
//! of common words that never matches would hold a query worker for as long as it takes.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::{Range, RangeInclusive};

use tantivy::fieldnorm::FieldNormReader;
use tantivy::postings::{Postings, SegmentPostings};
use tantivy::query::BitSetDocSet;
use tantivy::schema::IndexRecordOption;
use tantivy::{BitSet, DocId, DocSet, TERMINATED, Term};
use zeolite_proto::{Filter, Seq, Timestamp};
use zeolite_store::Work;

use super::Result;
use super::rank::{Rank, Ranker, Signals, phrase_terms};
use super::schema::{Key, KeyHasher, LengthClass, Segment, TEXT_FIELD, hash_prefix, name_prefixes};
use super::timer::{Stage, Timer};
use crate::limits::{CURSORS_MAX, OCCURRENCES_MAX, STEPS_PER_DEADLINE_CHECK, WINDOW_ENTRIES};
use crate::query::{MatchQuality, Phrase};
use crate::text::Text;

/// Which events a pass over the index looks for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pass {
    Names,
    /// Events that contain every phrase exactly.
    AllPhrases,
    /// Events that contain every phrase, at least one only as a related form or word part.
    Variant,
    AnyPhrase,
    /// Like `AllPhrases`, but ranked by time and restricted to a time window.
    Newest {
        since: u64,
        until: u64,
    },
}

/// A top-k heap of ranks. If `below` is set, it accepts only lower ranks, to get the next batch.
pub(super) struct Candidates {
    heap: BinaryHeap<Reverse<Rank>>,
    capacity: usize,
    below: Option<Rank>,
}

impl Candidates {
    pub(super) fn new(capacity: usize, below: Option<Rank>) -> Self {
        Self { heap: BinaryHeap::new(), capacity, below }
    }

    /// The rank that a new candidate must beat, or `None` while the heap isn't full.
    pub(super) fn threshold(&self) -> Option<&Rank> {
        self.heap.peek().map(|worst| &worst.0).filter(|_| self.heap.len() == self.capacity)
    }

    fn offer(&mut self, rank: Rank) {
        if self.below.is_none_or(|below| rank < below) && self.threshold() < Some(&rank) {
            self.heap.push(Reverse(rank));
            if self.heap.len() > self.capacity {
                self.heap.pop();
            }
        }
    }

    pub(super) fn into_best_first(self) -> Vec<Rank> {
        self.heap.into_sorted_vec().into_iter().map(|rank| rank.0).collect()
    }
}

impl Segment {
    pub(super) fn postings(
        &self,
        term: &Term,
        with_positions: bool,
    ) -> tantivy::Result<SegmentPostings> {
        let detail = match (term.field() == TEXT_FIELD, with_positions) {
            (false, _) => IndexRecordOption::Basic,
            (true, false) => IndexRecordOption::WithFreqs,
            (true, true) => IndexRecordOption::WithFreqsAndPositions,
        };
        let postings = self.reader.inverted_index(term.field())?.read_postings(term, detail)?;
        Ok(postings.unwrap_or_else(SegmentPostings::empty))
    }

    /// Adds this segment's possible matches to `candidates`, until the time budget runs out.
    pub(super) async fn search(
        &self,
        (filter, ranker, keys): (&Filter, &Ranker<'_>, &KeyHasher),
        pass: Pass,
        candidates: &mut Candidates,
        timer: &mut Timer,
    ) -> Result<()> {
        let times = match pass {
            Pass::Newest { since, until } => since..=until,
            _ => filter.since.unwrap_or_default().0..=filter.until.map_or(u64::MAX, |at| at.0),
        };
        let ranges = self.time_blocks.entries(&self.times, &times);
        let Some((first, last)) = ranges.first().zip(ranges.last()) else { return Ok(()) };
        let docs = first.start..last.end;
        for length in LengthClass::ALL {
            let mut scan = SegmentScan::open(self, ranker, keys, pass, length, times.clone())?;
            scan.doc = docs.start;
            if scan.skip() >= docs.end {
                continue;
            }
            for list in key_lists(filter) {
                scan.conditions.push(self.any_of(&list, &docs, keys, timer).await?);
            }
            for range in &ranges {
                scan.doc = scan.doc.max(range.start);
                while scan.doc < range.end && timer.allows(Stage::Index).await {
                    scan.advance(range.end, candidates);
                }
            }
        }
        Ok(())
    }

    async fn any_of(
        &self,
        list: &[Key<'_>],
        within: &Range<DocId>,
        keys: &KeyHasher,
        timer: &mut Timer,
    ) -> Result<AnyOf> {
        if list.len() <= CURSORS_MAX {
            let lists = list.iter().map(|key| self.postings(&keys.term(*key), false));
            return Ok(AnyOf::Few(lists.collect::<Result<_, _>>()?));
        }
        let mut docs = BitSet::with_max_value(self.reader.max_doc());
        for key in list {
            let mut postings = self.postings(&keys.term(*key), false)?;
            let mut doc = seek(&mut postings, within.start);
            let mut steps = 0;
            while doc < within.end {
                docs.insert(doc);
                doc = postings.advance();
                steps += 1;
            }
            Work::count_skimmed(steps);
            if !timer.allows(Stage::Index).await {
                break;
            }
        }
        Ok(AnyOf::Many(docs.into()))
    }
}

/// Converts a filter to lists of index keys. A match needs at least one key from each list.
fn key_lists(filter: &Filter) -> Vec<Vec<Key<'_>>> {
    let authors = filter.authors.iter().map(|keys| keys.iter().map(Key::Author).collect());
    let kinds = filter.kinds.iter().map(|kinds| kinds.iter().copied().map(Key::Kind).collect());
    let tags = filter.indexable_tags().flat_map(|tag| {
        let lists = tag.values.chunks(if tag.all { 1 } else { usize::MAX });
        lists.map(|values| values.iter().map(|value| Key::Tag(tag.letter, value.view())).collect())
    });
    authors.chain(tags).chain(kinds).take(CURSORS_MAX).collect()
}

struct SegmentScan<'a> {
    segment: &'a Segment,
    ranker: &'a Ranker<'a>,
    pass: Pass,
    /// Only documents in this length class are considered.
    length: LengthClass,
    phrases: Vec<PhraseCursor>,
    excluded: Vec<SegmentPostings>,
    conditions: Vec<AnyOf>,
    whole_name: SegmentPostings,
    lengths: FieldNormReader,
    times: RangeInclusive<u64>,
    /// See [`Ranker::recency_max`].
    recency_max: f32,
    /// The next document to examine.
    doc: DocId,
}

impl<'a> SegmentScan<'a> {
    fn open(
        segment: &'a Segment,
        ranker: &'a Ranker<'a>,
        keys: &KeyHasher,
        pass: Pass,
        length: LengthClass,
        times: RangeInclusive<u64>,
    ) -> Result<Self> {
        let of_key = |key| segment.postings(&keys.term(key), false);
        let (mut phrases, mut excluded, mut conditions) = (Vec::new(), Vec::new(), Vec::new());
        let mut whole_name = SegmentPostings::empty();
        if pass == Pass::Names {
            let terms =
                ranker.query.phrases.iter().flat_map(|one| one.text.terms()).take(CURSORS_MAX);
            for prefix in terms.filter_map(|(_, term)| name_prefixes(term).last()) {
                conditions.push(AnyOf::Few(vec![of_key(prefix)?]));
            }
            whole_name = of_key(Key::WholeName(&ranker.whole_name))?;
        } else {
            for phrase in &ranker.query.phrases {
                phrases.push(PhraseCursor::open(segment, phrase, keys, pass, length)?);
            }
        }
        // Exclusions of multi-term phrases or truncated terms are checked later, on the event.
        for phrase in &ranker.query.excluded {
            let text = phrase.as_str().trim();
            if hash_prefix(text).is_none() {
                excluded.push(segment.postings(&length.term(text), false)?);
            }
        }
        let (lengths, doc) = (segment.reader.get_fieldnorms_reader(TEXT_FIELD)?, 0);
        Ok(Self {
            segment,
            ranker,
            pass,
            length,
            phrases,
            excluded,
            conditions,
            whole_name,
            lengths,
            times,
            recency_max: ranker.recency_max(Timestamp(segment.times.max_value())),
            doc,
        })
    }

    /// Does a bounded amount of work on the entries before `end`.
    fn advance(&mut self, end: DocId, candidates: &mut Candidates) {
        let cursors: usize = self.phrases.iter().map(|one| 1 + one.variants.len()).sum();
        let mut steps = 0;
        // Positions are slow to decode, so multi-term phrases go one document at a time.
        let has_only_words = self.phrases.iter().map(|one| one.terms.len()).max() == Some(1);
        let window = if has_only_words { WINDOW_ENTRIES as DocId } else { 1 };
        while steps < STEPS_PER_DEADLINE_CHECK && self.doc < end {
            steps += 1 + cursors;
            let next = self.skip();
            if next == self.doc {
                self.doc = end.min(next + window);
                steps += self.offer_window(next..self.doc, candidates);
            } else {
                self.doc = next;
            }
        }
        Work::count_skimmed(steps);
    }

    /// Adds the matches in `docs` to `candidates`, and returns the step count. For common words,
    /// intersecting bitsets is several times faster than leapfrogging the posting lists.
    fn offer_window(&mut self, docs: Range<DocId>, candidates: &mut Candidates) -> usize {
        let steps = self
            .phrases
            .iter_mut()
            .map(|phrase| phrase.read_window(docs.clone(), self.length))
            .sum();
        for word in 0..docs.len().div_ceil(64) {
            let present = self.phrases.iter().map(|phrase| phrase.present[word]);
            let combine = |a, b| if self.pass == Pass::AnyPhrase { a | b } else { a & b };
            // Without phrases the window has one entry.
            let mut matches: u64 = present.reduce(combine).unwrap_or(1);
            while matches != 0 {
                let offset = 64 * word + matches.trailing_zeros() as usize;
                matches &= matches - 1;
                let rank = match self.pass {
                    Pass::Newest { .. } => self.rank_by_time(docs.start + offset as DocId),
                    _ => self.rank(docs.start, offset, candidates.threshold()),
                };
                if let Some(rank) = rank {
                    candidates.offer(rank);
                }
            }
        }
        steps
    }

    /// Returns the current document if it has the terms and keys, or else the next one that might.
    #[inline]
    fn skip(&mut self) -> DocId {
        let next = match self.pass {
            Pass::AnyPhrase => {
                self.phrases.iter_mut().map(|one| one.skip(self.doc)).min().unwrap_or(TERMINATED)
            }
            // Word variants are usually rare, so they drive the intersection.
            Pass::Variant => {
                let variants = self.phrases.iter_mut().map(|one| one.next_variant(self.doc));
                let first = variants.min().unwrap_or(TERMINATED);
                self.phrases.iter_mut().fold(first, |doc, phrase| phrase.skip(doc))
            }
            _ => self.phrases.iter_mut().fold(self.doc, |doc, phrase| phrase.skip(doc)),
        };
        if next != self.doc {
            return next;
        }
        self.conditions.iter_mut().fold(next, |doc, condition| condition.seek(doc))
    }

    /// The document's `created_at`, or `None` if it is outside the searched time range.
    fn time_if_in_range(&self, doc: DocId) -> Option<Timestamp> {
        self.segment.times.first(doc).filter(|time| self.times.contains(time)).map(Timestamp)
    }

    fn is_ruled_out(&mut self, doc: DocId) -> bool {
        LengthClass::of(self.lengths.fieldnorm(doc)) != self.length
            || self.segment.reader.is_deleted(doc)
            || self.conditions.iter_mut().any(|condition| condition.seek(doc) != doc)
            || self.excluded.iter_mut().any(|postings| seek(postings, doc) == doc)
    }

    fn rank_by_time(&mut self, doc: DocId) -> Option<Rank> {
        let time = self.time_if_in_range(doc)?;
        if self.is_ruled_out(doc) {
            return None;
        }
        Some(Rank::by_time(time, Seq(self.segment.seqs.first(doc)?)))
    }

    fn rank(&mut self, window: DocId, offset: usize, threshold: Option<&Rank>) -> Option<Rank> {
        let (segment, ranker, doc) = (self.segment, self.ranker, window + offset as DocId);
        let terms = self.lengths.fieldnorm(doc);
        let (mut exact, mut related, mut bm25) = (0, 0, 0.0);
        for (at, phrase) in self.phrases.iter().enumerate() {
            let occurrences = usize::from(phrase.occurrences[offset]);
            if occurrences > 0 {
                exact += 1;
                bm25 += ranker.bm25(at, occurrences, terms);
            } else if phrase.present[offset / 64] >> (offset % 64) & 1 == 1 {
                related += 1;
                bm25 += ranker.bm25_of_variant(at, terms);
            }
        }
        let quality = match self.pass {
            Pass::Names => MatchQuality::Name,
            Pass::AllPhrases | Pass::Newest { .. } => MatchQuality::Full,
            Pass::Variant if related == 0 => return None,
            Pass::Variant | Pass::AnyPhrase => ranker.query.quality_from_counts(exact, related)?,
        };
        if threshold.is_some_and(|worst| worst.beats(quality, bm25 * self.recency_max))
            || self.is_ruled_out(doc)
        {
            return None;
        }
        Some(ranker.rank(&Signals {
            quality,
            bm25,
            time: self.time_if_in_range(doc)?,
            seq: Seq(segment.seqs.first(doc)?),
            person: if ranker.query.is_profile_search { segment.people.first(doc)? } else { 0 },
            is_whole_name: seek(&mut self.whole_name, doc) == doc,
        }))
    }
}

struct PhraseCursor {
    /// Each term's position in the phrase, and its postings.
    terms: Vec<(u32, SegmentPostings)>,
    /// Posting lists for the word's variants (related forms, word parts), if the pass uses them.
    variants: Vec<SegmentPostings>,
    /// An upper bound on the phrase's frequency in each document of the current window.
    occurrences: [u8; WINDOW_ENTRIES],
    /// A bitset of the window's documents that contain the phrase or a variant of it.
    present: [u64; WINDOW_ENTRIES / 64],
    /// Buffers for positions.
    starts: Vec<u32>,
    positions: Vec<u32>,
}

impl PhraseCursor {
    fn open(
        segment: &Segment,
        phrase: &Phrase,
        keys: &KeyHasher,
        pass: Pass,
        length: LengthClass,
    ) -> Result<Self> {
        let mut variants = Vec::new();
        if matches!(pass, Pass::Variant | Pass::AnyPhrase) {
            for form in phrase.forms.iter().skip(1) {
                // A form of several words is looked up by the rarest, and verified on the event.
                let words = form.terms().take(CURSORS_MAX);
                let lists = words.map(|(_, word)| segment.postings(&length.term(word), false));
                let lists = lists.collect::<Result<Vec<_>, _>>()?;
                variants.extend(lists.into_iter().min_by_key(SegmentPostings::doc_freq));
            }
            for word in phrase.forms.iter().filter_map(Text::as_word) {
                variants.push(segment.postings(&keys.term(Key::Part(word)), false)?);
            }
            variants.retain(|postings| postings.doc() != TERMINATED);
        }
        let all = phrase_terms(&phrase.text, keys, length);
        let terms =
            all.iter().map(|one| Ok((one.position, segment.postings(&one.term, all.len() > 1)?)));
        Ok(Self {
            terms: terms.collect::<Result<_>>()?,
            variants,
            occurrences: [0; _],
            present: [0; _],
            starts: Vec::new(),
            positions: Vec::new(),
        })
    }

    /// Returns `doc` if it has the phrase's terms or a variant, or else the next one that might.
    #[inline]
    fn skip(&mut self, doc: DocId) -> DocId {
        self.skip_terms(doc).min(self.next_variant(doc))
    }

    #[inline]
    fn next_variant(&mut self, doc: DocId) -> DocId {
        self.variants.iter_mut().map(|postings| seek(postings, doc)).min().unwrap_or(TERMINATED)
    }

    #[inline]
    fn skip_terms(&mut self, doc: DocId) -> DocId {
        self.terms.iter_mut().fold(doc, |doc, (_, postings)| seek(postings, doc))
    }

    /// Fills the window and returns the step count. A multi-term phrase checks only `docs.start`.
    fn read_window(&mut self, docs: Range<DocId>, length: LengthClass) -> usize {
        let (mut doc, mut steps) = (self.skip_terms(docs.start), 0);
        let Self { terms, variants, occurrences, present, starts, positions } = self;
        occurrences[..docs.len()].fill(0);
        present.fill(0);
        let mut record = |doc: DocId, count: usize| {
            let offset = (doc - docs.start) as usize;
            occurrences[offset] = count.min(OCCURRENCES_MAX) as u8;
            present[offset / 64] |= u64::from(count > 0) << (offset % 64);
        };
        let ((_, first), others) = terms.split_first_mut().expect("a phrase has a term");
        if others.is_empty() {
            while doc < docs.end {
                record(doc, first.term_freq() as usize);
                (doc, steps) = (first.advance(), steps + 1);
            }
        } else if doc == docs.start {
            first.positions(starts);
            for (offset, postings) in others {
                postings.positions(positions);
                steps += starts.len() + positions.len();
                let position = |start| length.stored_position(start + *offset);
                starts.retain(|start| positions.binary_search(&position(*start)).is_ok());
            }
            record(doc, starts.len());
        }
        for postings in variants {
            let mut doc = seek(postings, docs.start);
            while doc < docs.end {
                let offset = (doc - docs.start) as usize;
                present[offset / 64] |= 1 << (offset % 64);
                doc = postings.advance();
                steps += 1;
            }
        }
        steps
    }
}

/// The union of several keys' posting lists.
enum AnyOf {
    Few(Vec<SegmentPostings>),
    Many(BitSetDocSet),
}

impl AnyOf {
    fn seek(&mut self, doc: DocId) -> DocId {
        match self {
            Self::Few(lists) => {
                lists.iter_mut().map(|one| seek(one, doc)).min().unwrap_or(TERMINATED)
            }
            Self::Many(docs) => seek(docs, doc),
        }
    }
}

/// Seeks only forwards, because `DocSet::seek` forbids a target before the current document.
#[inline]
fn seek(docs: &mut impl DocSet, doc: DocId) -> DocId {
    match docs.doc() {
        current if current >= doc => current,
        _ if doc == TERMINATED => TERMINATED,
        _ => docs.seek(doc),
    }
}
