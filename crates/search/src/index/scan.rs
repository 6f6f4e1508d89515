//! Returns the stored events for a `REQ` with a search, one time slice at a time.

mod memory;

use std::collections::HashSet;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};

use zeolite_proto::{EventRef, Seq, Timestamp, Viewer};
use zeolite_store::{Scan, ScanOptions, ScanState, SliceBudget};

use super::search::{Found, Search};
use super::{IndexError, Result, SearchIndex, catch_panic};
use crate::limits::RESULTS_MAX;
use crate::request::SearchRequest;

/// Yields the matches of the filters without `search`, newest first, and then each search's
/// results, best first. No event is yielded twice.
pub struct SearchScan {
    index: Arc<SearchIndex>,
    request: Arc<SearchRequest>,
    options: ScanOptions,
    viewer: Arc<Viewer>,
    /// Scans the filters without `search`. It provides the ceiling even if there are none.
    plain: Scan,
    state: State,
    /// Estimated memory held by `state`.
    state_bytes: usize,
    next_filter: usize,
    emitted: HashSet<Seq>,
    has_skipped_events: bool,
}

enum State {
    Plain,
    Searching(Pin<Box<dyn Future<Output = Result<Found>> + Send>>),
    Emitting(std::vec::IntoIter<Seq>),
}

impl SearchScan {
    pub fn new(
        index: &Arc<SearchIndex>,
        request: &Arc<SearchRequest>,
        options: ScanOptions,
        viewer: &Arc<Viewer>,
    ) -> Self {
        let plain = request.filters.iter().filter(|filter| filter.search.is_none());
        let plain: Vec<_> = plain.cloned().collect();
        Self {
            index: Arc::clone(index),
            request: Arc::clone(request),
            options,
            viewer: Arc::clone(viewer),
            plain: Scan::new(&index.store, &plain, options, viewer),
            state: State::Plain,
            state_bytes: 0,
            next_filter: 0,
            emitted: HashSet::new(),
            has_skipped_events: false,
        }
    }

    /// As [`Scan::ceiling`].
    pub fn ceiling(&self) -> Seq {
        self.plain.ceiling()
    }

    /// Like [`Scan::memory_bytes`], but includes an estimate for a running search.
    pub fn memory_bytes(&self) -> usize {
        // A hash set uses one control byte per slot, and has a load factor of 7/8.
        let emitted = self.emitted.capacity() * (size_of::<Seq>() + 1) * 8 / 7;
        self.plain.memory_bytes() + self.state_bytes + emitted
    }

    /// Whether a search is in progress, holding up to a few MB of state between time slices.
    pub fn is_searching(&self) -> bool {
        matches!(self.state, State::Searching(_))
    }

    /// Whether the index was so far behind that some events were not searched. Tell the client.
    pub fn has_skipped_events(&self) -> bool {
        self.has_skipped_events
    }

    /// Like [`Scan::slice`], but never reports the results as complete.
    pub fn slice(
        &mut self,
        now: Timestamp,
        budget: SliceBudget,
        sink: &mut dyn FnMut(Seq, EventRef<'_>) -> bool,
    ) -> Result<ScanState> {
        let mut emit = |seq, event: EventRef<'_>| !self.emitted.insert(seq) || sink(seq, event);
        match &mut self.state {
            State::Plain => {
                if self.plain.slice(now, budget, &mut emit)? == ScanState::More {
                    return Ok(ScanState::More);
                }
            }
            State::Searching(search) => {
                let context = &mut Context::from_waker(Waker::noop());
                match catch_panic(|| Ok(search.as_mut().poll(context)?)) {
                    Ok(Poll::Pending) => {}
                    Ok(Poll::Ready(Found { seqs, has_skipped_events })) => {
                        self.has_skipped_events |= has_skipped_events;
                        self.state_bytes = seqs.capacity() * size_of::<Seq>();
                        self.state = State::Emitting(seqs.into_iter());
                    }
                    Err(error) => {
                        let is_in_index = !matches!(error, IndexError::Store(_));
                        self.index.needs_check.fetch_or(is_in_index, Ordering::Relaxed);
                        return Err(error);
                    }
                }
                return Ok(ScanState::More);
            }
            State::Emitting(seqs) => {
                // An event may have been removed since it was ranked.
                let snapshot = self.index.store.snapshot()?;
                for seq in seqs.by_ref().take(budget.events_max) {
                    if let Some(event) = snapshot.verified(seq)?
                        && !event.is_expired(now)
                        && self.viewer.may_read(event)
                        && !emit(seq, event)
                    {
                        break;
                    }
                }
                if seqs.len() > 0 {
                    return Ok(ScanState::More);
                }
            }
        }
        let Some(search) = self.next_search(now) else {
            return Ok(ScanState::Done { complete: false });
        };
        self.state_bytes = search.memory_bytes();
        self.state = State::Searching(Box::pin(search.run(budget)));
        Ok(ScanState::More)
    }

    fn next_search(&mut self, now: Timestamp) -> Option<Search> {
        let mut filters = self.request.filters.iter().enumerate().skip(self.next_filter);
        let (at, filter) = filters.find(|(_, filter)| filter.search.is_some())?;
        self.next_filter = at + 1;
        let limits = [filter.limit.or(self.options.default_limit), self.options.max_limit];
        Some(Search {
            index: Arc::clone(&self.index),
            request: Arc::clone(&self.request),
            filter: at,
            viewer: Arc::clone(&self.viewer),
            limit: limits.into_iter().flatten().fold(RESULTS_MAX as u64, u64::min) as usize,
            ceiling: self.ceiling(),
            now,
        })
    }
}
