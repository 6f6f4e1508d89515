//! Ranks results. The same functions score index entries and events read from the store.

use std::sync::Arc;

use tantivy::Term;
use tantivy::fieldnorm::FieldNormReader;
use zeolite_proto::{Seq, Timestamp};

use super::followers::{Followers, key_prefix};
use super::schema::{Key, KeyHasher, LengthClass};
use super::timer::{Stage, Timer};
use super::{Result, View};
use crate::document::Document;
use crate::limits::{CURSORS_MAX, OCCURRENCES_MAX};
use crate::query::{MatchQuality, Query};
use crate::text::Text;

/// The usual parameters of BM25.
const BM25_K1: f32 = 1.2;
const BM25_B: f32 = 0.75;

/// BM25's average document length. Fixed, so that nobody can skew ranks by publishing long texts.
const AVERAGE_TERMS: f32 = 40.0;

/// The flat score of a related form or word-part match, relative to one exact occurrence.
const VARIANT_WEIGHT: f32 = 0.5;

/// The relative score boost for a brand-new note. It is halved at age `HALF_RECENCY_BOOST_AGE_S`.
const RECENCY_BOOST: f32 = 0.25;
const HALF_RECENCY_BOOST_AGE_S: f32 = 30.0 * 86_400.0;

/// The relative score boost for each doubling of the users who replied, reacted or zapped.
const ENGAGEMENT_BOOST: f32 = 0.1;

/// The relative score boost if the searching user follows the note's author.
const FOLLOW_BOOST: f32 = 0.5;

/// Greater is better. The fields are compared in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    pub(super) quality: MatchQuality,
    score: Score,
    pub(super) time: Timestamp,
    pub(super) seq: Seq,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Score {
    ByTime,
    /// A positive `f32` score as raw bits, which sort in the same order as the float.
    Note(u32),
    Person {
        is_followed: bool,
        followers: u32,
        is_whole_name: bool,
    },
}

impl Rank {
    /// A full match that is ranked only by recency.
    pub(super) fn by_time(time: Timestamp, seq: Seq) -> Self {
        Self { quality: MatchQuality::Full, score: Score::ByTime, time, seq }
    }

    /// Whether this rank beats every note with the given match quality and at most `score_max`.
    pub(super) fn beats(&self, quality: MatchQuality, score_max: f32) -> bool {
        let Score::Note(score) = self.score else { return false };
        (self.quality, score) > (quality, score_max.to_bits())
    }
}

/// The inputs to ranking.
pub(super) struct Signals {
    pub(super) quality: MatchQuality,
    pub(super) bm25: f32,
    pub(super) time: Timestamp,
    pub(super) seq: Seq,
    /// The author's key prefix, used to rank profiles.
    pub(super) person: u64,
    pub(super) is_whole_name: bool,
}

pub(super) struct Ranker<'a> {
    pub(super) query: &'a Query,
    /// The query's phrases joined by spaces, for exact comparison with profile names.
    pub(super) whole_name: String,
    /// The inverse document frequency of each phrase.
    weights: Vec<f32>,
    /// The sorted key prefixes of the authors that the searching user follows.
    followed: Vec<u64>,
    followers: Arc<Followers>,
    now: Timestamp,
}

impl<'a> Ranker<'a> {
    pub(super) fn new(
        query: &'a Query,
        view: &View,
        mut followed: Vec<u64>,
        now: Timestamp,
    ) -> Self {
        followed.sort_unstable();
        let words: Vec<_> = query.phrases.iter().map(|one| one.text.as_str().trim()).collect();
        let (weights, followers) = (vec![1.0; words.len()], Arc::clone(&view.followers));
        Self { query, whole_name: words.join(" "), weights, followed, followers, now }
    }

    /// Computes each phrase's IDF from its rarest term. Saves the overall rarest for live matching.
    pub(super) async fn compute_idf(
        &mut self,
        view: &View,
        keys: &KeyHasher,
        timer: &mut Timer,
    ) -> Result<()> {
        let all: u64 = view.segments.iter().map(|one| u64::from(one.reader.max_doc())).sum();
        let mut rarest = (all, None);
        for (phrase, weight) in self.query.phrases.iter().zip(&mut self.weights) {
            let mut events_min = all;
            let [short, long] =
                LengthClass::ALL.map(|length| phrase_terms(&phrase.text, keys, length));
            for (PhraseTerm { text, term, .. }, long) in short.into_iter().zip(long) {
                let mut events = 0;
                for segment in view.segments.iter() {
                    let terms = segment.reader.inverted_index(term.field())?;
                    events += u64::from(terms.doc_freq(&term)?);
                    if long.term != term {
                        events += u64::from(terms.doc_freq(&long.term)?);
                    }
                }
                events_min = events_min.min(events);
                if phrase.has_common_stems() {
                    rarest = rarest.min((events, Some(text)));
                }
            }
            *weight = (((all - events_min) as f32 + 0.5) / (events_min as f32 + 0.5)).ln_1p();
            if !timer.allows(Stage::Index).await {
                break;
            }
        }
        if let (_, Some(term)) = rarest {
            self.query.rarest_term.get_or_init(|| term.to_owned());
        }
        Ok(())
    }

    /// One phrase's contribution to the BM25 score of a document that is `terms` long.
    pub(super) fn bm25(&self, phrase: usize, occurrences: usize, terms: u32) -> f32 {
        let occurrences = occurrences.min(OCCURRENCES_MAX) as f32;
        let length = 1.0 - BM25_B + BM25_B / AVERAGE_TERMS * terms as f32;
        self.weights[phrase] * occurrences / (occurrences + BM25_K1 * length)
    }

    /// The BM25 contribution of a phrase that occurs only as a related form or word part.
    pub(super) fn bm25_of_variant(&self, phrase: usize, terms: u32) -> f32 {
        VARIANT_WEIGHT * self.bm25(phrase, 1, terms)
    }

    pub(super) fn rank(&self, signals: &Signals) -> Rank {
        let Signals { mut quality, bm25, time, seq, person, is_whole_name } = *signals;
        let score = if self.query.sorts_by_time {
            let is_referenced = quality == MatchQuality::Name && self.query.references.is_some();
            if quality >= MatchQuality::Variant && !is_referenced {
                quality = MatchQuality::Full;
            }
            Score::ByTime
        } else if self.query.is_profile_search {
            let (is_followed, followers) = (self.follows(person), self.followers.of(person));
            Score::Person { is_followed, followers, is_whole_name }
        } else {
            Score::Note((bm25 * self.recency(time)).to_bits())
        };
        Rank { quality, score, time, seq }
    }

    /// The score multiplier for a note created at `time`.
    fn recency(&self, time: Timestamp) -> f32 {
        let age_s = self.now.0.abs_diff(time.0) as f32;
        1.0 + RECENCY_BOOST / (1.0 + age_s / HALF_RECENCY_BOOST_AGE_S)
    }

    /// An upper bound on the recency multiplier for notes created up to `newest`.
    pub(super) fn recency_max(&self, newest: Timestamp) -> f32 {
        self.recency(newest.min(self.now))
    }

    /// `None` if the event does not match the query.
    pub(super) fn rank_event(&self, seq: Seq, document: &Document<'_>) -> Option<Rank> {
        let quality = self.query.quality(document)?;
        let (mut bm25, mut is_whole_name) = (0.0, false);
        if let Some(fields) = document.fields() {
            let text = &fields.text;
            // Match the index: quantise the length, and count a lone CJK-style character once.
            let terms = FieldNormReader::fieldnorm_to_id(text.term_count() as u32);
            let terms = FieldNormReader::id_to_fieldnorm(terms);
            for (at, phrase) in self.query.phrases.iter().enumerate() {
                let max = if phrase.text.phrase_terms().next().is_some() { usize::MAX } else { 1 };
                bm25 += match text.occurrences(&phrase.text).min(max) {
                    0 if phrase.has_word_variant_in(fields) => self.bm25_of_variant(at, terms),
                    occurrences => self.bm25(at, occurrences, terms),
                };
            }
            is_whole_name =
                fields.titles.iter().any(|name| name.as_str().trim() == self.whole_name);
        }
        let (time, person) = (document.event.created_at(), key_prefix(&document.event.pubkey().0));
        Some(self.rank(&Signals { quality, bm25, time, seq, person, is_whole_name }))
    }

    /// Boosts a note's score by its number of responders, and if its author is followed.
    pub(super) fn boost(&self, rank: &mut Rank, author: u64, responders: usize) {
        let Score::Note(score) = &mut rank.score else { return };
        let follow_gain = if self.follows(author) { FOLLOW_BOOST } else { 0.0 };
        let gain = follow_gain + ENGAGEMENT_BOOST * (1.0 + responders as f32).log2();
        *score = (f32::from_bits(*score) * (1.0 + gain)).to_bits();
    }

    pub(super) fn follows(&self, person: u64) -> bool {
        self.followed.binary_search(&person).is_ok()
    }
}

pub(super) struct PhraseTerm<'a> {
    pub(super) position: u32,
    pub(super) text: &'a str,
    pub(super) term: Term,
}

/// The index terms to look up for a phrase. A long phrase uses its last terms, where URLs differ.
pub(super) fn phrase_terms<'a>(
    phrase: &'a Text,
    keys: &KeyHasher,
    length: LengthClass,
) -> Vec<PhraseTerm<'a>> {
    let mut terms = Vec::new();
    let skipped = phrase.phrase_terms().count().saturating_sub(CURSORS_MAX);
    let mut first = None;
    for (position, text) in phrase.phrase_terms().skip(skipped) {
        let position = position - *first.get_or_insert(position);
        terms.push(PhraseTerm { position, text, term: length.term(text) });
    }
    if terms.is_empty() {
        let text = phrase.as_str().trim();
        terms.push(PhraseTerm { position: 0, text, term: keys.term(Key::Character(text)) });
    }
    terms
}
