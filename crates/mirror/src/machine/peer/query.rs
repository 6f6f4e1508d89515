//! Collects the events that match some filters in memory, without mirroring them.

use std::collections::HashMap;

use zeolite_client::{Refusal, Refused, is_rare};
use zeolite_proto::{Event, EventId, Filter};

use super::{PageEvent, PagerOptions, Peer};
use crate::machine::interface::{QUERY_BYTES_MAX, ReconcileError};
use crate::machine::plan::removals::is_for_requests;
use crate::machine::plan::scope::is_surplus;
use crate::machine::plan::window::{Role, Window};

/// After this many rejected chunks, the relay is taken to reject the whole query.
const REJECTED_CHUNKS_MAX: usize = 8;

/// A query in flight. It needs the peer's pagination for itself.
#[derive(Debug)]
pub(in crate::machine) struct Query {
    filters: Vec<Filter>,
    events: HashMap<EventId, Event>,
    bytes: usize,
    error: Option<ReconcileError>,
    rejected_chunks: usize,
}

impl Query {
    /// A filter with a `limit` yields one page of that size for each of its chunks.
    pub(in crate::machine) fn start(filters: Vec<Filter>, peer: &mut Peer) -> Self {
        let query =
            Self { filters, events: HashMap::new(), bytes: 0, error: None, rejected_chunks: 0 };
        query.request(peer);
        query
    }

    fn request(&self, peer: &mut Peer) {
        peer.stop_paging();
        let lists = peer.known().lists();
        for chunk in self.filters.iter().flat_map(|filter| lists.split(filter)) {
            if let Some(window) = Window::new(&chunk, Role::Main).filter(|_| !is_rare(&chunk)) {
                match chunk.limit {
                    Some(limit) => peer.paging.rescan_one_page(window, limit as usize),
                    None if is_for_requests(&chunk) => peer.paging.read_requests(window),
                    None => peer.paging.rescan(window, usize::MAX),
                }
            }
        }
    }

    pub(in crate::machine) fn handle(&mut self, event: PageEvent, peer: &mut Peer) {
        match event {
            PageEvent::Received(event, _) if !self.is_surplus(&event) => {
                let bytes = event.record_bytes();
                if self.events.insert(event.id(), event).is_none() {
                    self.bytes += bytes;
                }
                if self.bytes > QUERY_BYTES_MAX {
                    self.fail(ReconcileError::too_many_matches(), peer);
                }
            }
            PageEvent::Crowded(second) if self.filters.iter().any(|it| it.limit.is_none()) => {
                peer.paging.read(second, PagerOptions::default());
            }
            PageEvent::Unread(window, _) => {
                let text = format!("its pages do not show all {}", window.span);
                self.skip_chunk(text, peer);
            }
            PageEvent::Refused(window, refused) => self.on_refused(&window, refused, peer),
            _ => {}
        }
    }

    fn is_surplus(&self, event: &Event) -> bool {
        self.filters.iter().any(|filter| is_surplus(filter, event.view()))
            && !self.filters.iter().any(|filter| filter.matches(event.view()))
    }

    fn on_refused(&mut self, window: &Window, refused: Refused, peer: &mut Peer) {
        let chunk = &window.chunk.filter;
        let needs_kinds = chunk.kinds.is_none() && refused.may_be_about_kinds();
        if (refused.kind == Refusal::LongList || needs_kinds)
            && peer.known_mut().narrow(&self.filters, chunk, &refused)
        {
            return self.request(peer);
        }
        let is_of_other_kinds =
            peer.known().lists().kind_rules.is_apart(chunk) && !is_for_requests(chunk);
        match refused.kind {
            // These results are often empty, and a welcome `NOTICE` then looks like a rejection.
            Refusal::Unclear => {}
            kind if kind.may_pass() => self.fail(ReconcileError::Busy(refused.text), peer),
            _ if is_of_other_kinds => {}
            _ => self.skip_chunk(refused.text, peer),
        }
    }

    fn skip_chunk(&mut self, text: String, peer: &mut Peer) {
        self.error = Some(ReconcileError::Unsupported(text));
        self.rejected_chunks += 1;
        if self.rejected_chunks >= REJECTED_CHUNKS_MAX && self.events.is_empty() {
            peer.stop_paging();
        }
    }

    fn fail(&mut self, error: ReconcileError, peer: &mut Peer) {
        self.events.clear();
        self.error = Some(error);
        peer.stop_paging();
    }

    /// The events, and why there may be more. Call it once the peer's pagination is idle.
    pub(in crate::machine) fn finish(self) -> (Vec<Event>, Option<ReconcileError>) {
        (self.events.into_values().collect(), self.error)
    }
}
