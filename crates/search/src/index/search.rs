//! Executes one search filter: scans the unindexed tail of the log, then the index, and finally
//! reranks the top hits by replies, reactions and zaps.
//!
//! Half of a page of notes is reserved for the newest matches, since many apps sort by time.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use zeolite_proto::{EventId, EventRef, Filter, PubKey, Seq, TagStr, Timestamp, Viewer};
use zeolite_store::{ScanState, SliceBudget};

use super::followers::{FOLLOW_LIST, followed_by, key_prefix};
use super::hits::{BestHits, Hit, fill_page};
use super::rank::{Rank, Ranker};
use super::segment_search::{Candidates, Pass};
use super::timer::{Stage, Timer};
use super::{Result, SearchIndex, View};
use crate::document::Document;
use crate::limits::{
    ENGAGEMENT_EVENTS_MAX, FOLLOW_LISTS_MAX, LONG_TAIL_BYTES, LONG_TAIL_EVENTS, LOOKUP_COST_BYTES,
    PARTIAL_MATCH_THRESHOLD, RERANKED_NOTES, RESULTS_MAX, TAIL_BYTES_MAX, TAIL_EVENTS_MAX,
    TEXT_BYTES_MAX, TIME_WINDOW_DIVISORS,
};
use crate::query::{MatchQuality, Reference};
use crate::request::SearchRequest;

/// Replies, reactions and comments.
const RESPONSE_KINDS: [u16; 3] = [1, 7, 1111];
const ZAP_RECEIPT: u16 = 9735;

pub(super) struct Search {
    pub(super) index: Arc<SearchIndex>,
    pub(super) request: Arc<SearchRequest>,
    /// The index of this search's filter in the request.
    pub(super) filter: usize,
    pub(super) viewer: Arc<Viewer>,
    pub(super) limit: usize,
    /// The highest `Seq` to return. The live subscription delivers later events.
    pub(super) ceiling: Seq,
    pub(super) now: Timestamp,
}

#[derive(Default)]
pub(super) struct Found {
    /// The results, best first.
    pub(super) seqs: Vec<Seq>,
    /// The index is so far behind that some events were not searched.
    pub(super) has_skipped_events: bool,
}

impl Search {
    /// Each poll runs for one time slice.
    pub(super) async fn run(self, slice: SliceBudget) -> Result<Found> {
        let filter = &self.request.filters[self.filter];
        let query = self.request.queries[self.filter].as_ref().expect("the filter has a search");
        let (view, timer) = (self.index.view(), &mut Timer::start(slice, self.index.time_max));
        let mut ranker = Ranker::new(query, &view, self.followed_keys(timer).await?, self.now);
        if !query.is_profile_search {
            ranker.compute_idf(&view, &self.index.keys, timer).await?;
        }
        if self.limit == 0 || filter.matches_nothing() {
            return Ok(Found::default());
        }
        let is_by_text = !query.is_profile_search && !query.sorts_by_time;
        let reranked = if is_by_text { RERANKED_NOTES } else { 0 };
        let capacity = self.limit.max(reranked);
        // Don't collapse duplicates if the client specifies ids or authors, or paginates by time.
        let is_open = filter.ids.is_none() && filter.authors.is_none() && !query.sorts_by_time;
        let deduplicates = is_open && !query.phrases.is_empty();
        let best = BestHits::new(capacity);
        let newest = BestHits::new(if is_by_text { self.limit / 2 } else { 0 });
        let mut hits = HitCollector {
            search: &self,
            filter,
            ranker,
            deduplicates,
            best,
            newest,
            read: 0,
            read_bytes: 0,
        };
        let allows_partial = query.phrases.len() > 1 && !query.sorts_by_time;

        for lookup in self.direct_lookup_filters(filter, query.references.as_deref()) {
            self.scan(lookup, timer, |seq, event| hits.offer(seq, event)).await?;
        }
        let mut has_skipped_events = false;
        if filter.ids.is_none() && !query.is_id_or_key_lookup() {
            has_skipped_events = !hits.read_tail(view.through, timer).await?;
            if query.is_profile_search && !query.phrases.is_empty() {
                hits.read_index(&view, Pass::Names, timer).await?;
            }
            if hits.best.count(MatchQuality::Name) < capacity {
                hits.read_index(&view, Pass::AllPhrases, timer).await?;
            }
            // If `best` isn't full, every match has been read, including the newest.
            if hits.best.count(MatchQuality::Full) == capacity {
                hits.read_newest(&view, timer).await?;
            }
            let has_forms = query.phrases.iter().any(|phrase| !phrase.forms.is_empty());
            if has_forms
                && (query.sorts_by_time || hits.best.count(MatchQuality::Full) < self.limit)
            {
                hits.read_index(&view, Pass::Variant, timer).await?;
            }
            if allows_partial
                && hits.best.count(MatchQuality::Variant) < PARTIAL_MATCH_THRESHOLD.min(self.limit)
            {
                hits.best.truncate(2 * PARTIAL_MATCH_THRESHOLD);
                hits.read_index(&view, Pass::AnyPhrase, timer).await?;
            }
        }
        let HitCollector { ranker, mut best, newest, .. } = hits;
        let full = best.count(MatchQuality::Variant);
        best.truncate(if allows_partial && full < PARTIAL_MATCH_THRESHOLD {
            full + PARTIAL_MATCH_THRESHOLD
        } else {
            full
        });

        let mut ranks = Vec::new();
        for (mut rank, hit) in best.into_best_first() {
            if ranks.len() < reranked {
                let responders = self.count_responders(hit.id, hit.author, timer).await?;
                ranker.boost(&mut rank, key_prefix(&hit.author.0), responders);
            }
            ranks.push((rank, hit));
        }
        ranks.sort_unstable_by_key(|(rank, _)| Reverse(*rank));
        let newest: Vec<_> = newest.into_best_first().map(|(_, hit)| hit).collect();
        let seqs = fill_page(ranks.into_iter().map(|(_, hit)| hit), &newest, self.limit);
        Ok(Found { seqs, has_skipped_events })
    }

    /// Filters for the candidates that can be looked up directly in the store, by id or author.
    fn direct_lookup_filters(
        &self,
        filter: &Filter,
        references: Option<&[Reference]>,
    ) -> Vec<Filter> {
        if let Some(ids) = &filter.ids {
            return vec![Filter::new().ids(ids)];
        }
        let lookups = references.into_iter().flatten().map(|reference| match reference {
            Reference::Event(id) => Filter::new().ids([id]),
            Reference::Profile(key) => Filter::new().authors([key]).kinds([0]),
            Reference::Author(key) => filter.clone().authors([key]).limit(self.limit as u64),
        });
        lookups.collect()
    }

    /// The key prefixes of the authors that the searching user follows.
    async fn followed_keys(&self, timer: &mut Timer) -> Result<Vec<u64>> {
        let mut followed = Vec::new();
        if !self.viewer.is_anonymous() {
            let lists = Filter::new()
                .authors(self.viewer.logins().iter().take(FOLLOW_LISTS_MAX))
                .kinds([FOLLOW_LIST]);
            self.scan(lists, timer, |_, list| followed.extend(followed_by(list))).await?;
        }
        Ok(followed)
    }

    /// The number of other people who replied, reacted or zapped.
    async fn count_responders(
        &self,
        id: EventId,
        author: PubKey,
        timer: &mut Timer,
    ) -> Result<usize> {
        let mut people = BTreeSet::from([author]);
        let responses = Filter::new().tag('e', [id]).limit(ENGAGEMENT_EVENTS_MAX);
        let counting = self.scan(responses, timer, |_, event| {
            if RESPONSE_KINDS.contains(&event.kind().0) {
                people.insert(event.pubkey());
            } else if event.kind().0 == ZAP_RECEIPT {
                // A wallet signs the receipt, and may name the sender (NIP-57).
                people.insert(match event.tag_value(b"P") {
                    Some(TagStr::Hex(sender)) => PubKey(*sender),
                    _ => event.pubkey(),
                });
            }
        });
        counting.await?;
        Ok(people.len() - 1)
    }

    /// Visits the public events that match, until the time is up.
    async fn scan(
        &self,
        filter: Filter,
        timer: &mut Timer,
        mut visit: impl FnMut(Seq, EventRef<'_>),
    ) -> Result<()> {
        let (mut scan, mut state) = (self.index.public_scan(filter), ScanState::More);
        while state == ScanState::More && timer.allows(Stage::Store).await {
            state = scan.slice(self.now, timer.slice, &mut |seq, event| {
                visit(seq, event);
                !timer.is_slice_over()
            })?;
        }
        Ok(())
    }
}

/// Verifies candidates against the stored events, and collects the best and the newest matches.
struct HitCollector<'a> {
    search: &'a Search,
    filter: &'a Filter,
    ranker: Ranker<'a>,
    /// Whether notes with identical text are collapsed into one result.
    deduplicates: bool,
    best: BestHits,
    /// The newest hits that contain all query words exactly.
    newest: BestHits,
    /// How many events [`Self::read_slice`] has read from the store.
    read: u64,
    /// The cost of reading and tokenising events so far, in bytes of text.
    read_bytes: usize,
}

impl HitCollector<'_> {
    fn offer(&mut self, seq: Seq, event: EventRef<'_>) {
        let Search { index, ceiling, now, .. } = self.search;
        if seq > *ceiling || event.is_expired(*now) || !self.filter.matches(event) {
            return;
        }
        let document = Document::new(event, &index.kinds);
        if document.has_searched_kind() {
            self.read_bytes += event.record().len().min(TEXT_BYTES_MAX);
        }
        let Some(rank) = self.ranker.rank_event(seq, &document) else { return };
        let post = document.fields().filter(|fields| self.deduplicates && fields.is_post);
        let hit = Hit {
            seq,
            id: event.id(),
            author: event.pubkey(),
            time: event.created_at(),
            is_followed: self.ranker.follows(key_prefix(&event.pubkey().0)),
            text: post.map(|fields| index.keys.hash_text(event.kind(), &fields.text)),
        };
        self.best.insert(rank, hit);
        if rank.quality >= MatchQuality::Full && self.newest.capacity() > 0 {
            self.newest.insert(Rank::by_time(hit.time, seq), hit);
        }
    }

    /// The result set that this pass fills.
    fn results_for(&self, pass: Pass) -> &BestHits {
        if matches!(pass, Pass::Newest { .. }) { &self.newest } else { &self.best }
    }

    /// Looks for matches newer than the oldest hit in `newest`. It searches backwards in growing
    /// time windows, because a common word has enough matches in the first small one.
    async fn read_newest(&mut self, view: &View, timer: &mut Timer) -> Result<()> {
        let indexed = view.segments.iter().map(|segment| segment.times.max_value()).max();
        let top = indexed.unwrap_or(0).min(self.filter.until.map_or(u64::MAX, |time| time.0));
        let mut until = top;
        for divisor in TIME_WINDOW_DIVISORS {
            let Some(oldest) = self.newest.worst().filter(|rank| rank.time.0 <= until) else {
                break;
            };
            let since = until.min(top - (top - oldest.time.0) / divisor);
            self.read_index(view, Pass::Newest { since, until }, timer).await?;
            until = since.saturating_sub(1);
        }
        Ok(())
    }

    /// Reads the events after `indexed`, newest first. Returns false if they are too many. The time
    /// budget does not apply, or a busy machine would miss events that it has acknowledged.
    async fn read_tail(&mut self, indexed: Seq, timer: &mut Timer) -> Result<bool> {
        let mut seqs = indexed.0 + 1..=self.search.ceiling.0;
        let start = timer.used();
        // Only events that still exist count towards the limit.
        self.read = 0;
        self.read_bytes = 0;
        let may_read =
            |hits: &Self| hits.read < TAIL_EVENTS_MAX && hits.read_bytes < TAIL_BYTES_MAX;
        while !seqs.is_empty() && may_read(self) {
            timer.yield_if_due().await;
            self.read_slice(timer, |hits| may_read(hits).then(|| seqs.next_back())?.map(Seq))?;
            if self.read >= LONG_TAIL_EVENTS || self.read_bytes >= LONG_TAIL_BYTES {
                self.search.index.request_commit();
            }
        }
        timer.refund_since(start);
        Ok(seqs.is_empty())
    }

    /// Verifies the index's top candidates, and fetches more if too many are false positives.
    async fn read_index(&mut self, view: &View, pass: Pass, timer: &mut Timer) -> Result<()> {
        let (mut capacity, mut below) =
            (self.results_for(pass).capacity() + PARTIAL_MATCH_THRESHOLD, None);
        loop {
            let mut candidates = Candidates::new(capacity, below);
            for segment in view.segments.iter() {
                if timer.allows(Stage::Index).await {
                    let question = (self.filter, &self.ranker, &self.search.index.keys);
                    segment.search(question, pass, &mut candidates, timer).await?;
                }
            }
            below = candidates.threshold().copied();
            let mut ranks = candidates.into_best_first().into_iter();
            while ranks.len() > 0 && timer.allows(Stage::Store).await {
                self.read_slice(timer, |hits| {
                    Some(ranks.find(|rank| hits.results_for(pass).would_accept(rank))?.seq)
                })?;
            }
            if !below.is_some_and(|rank| self.results_for(pass).would_accept(&rank)) {
                return Ok(());
            }
            capacity = RESULTS_MAX.min(4 * capacity);
        }
    }

    /// Reads and ranks the events that `next` yields, until the time slice ends.
    fn read_slice(
        &mut self,
        timer: &Timer,
        mut next: impl FnMut(&Self) -> Option<Seq>,
    ) -> Result<()> {
        let snapshot = self.search.index.store.snapshot()?;
        while let Some(seq) = next(self) {
            self.read_bytes += LOOKUP_COST_BYTES;
            if let Some(event) = snapshot.verified(seq)? {
                self.read += 1;
                self.offer(seq, event);
            }
            if timer.is_slice_over() {
                break;
            }
        }
        Ok(())
    }
}
