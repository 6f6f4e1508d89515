//! Fetches a window's newest events with `REQ`, as samples for the set check.

use zeolite_client::Refused;
use zeolite_proto::{Event, Filter};
use zeolite_reconcile::{Body, Ranges};

use crate::machine::peer::Peer;
use crate::machine::plan::scope::private_part;
use crate::machine::plan::window::Window;

/// The minimum sample size at full effort.
pub(in crate::machine) const SAMPLE_EVENTS_MIN: u64 = 4;

/// The sample size of a brief check. It is tiny, as a collector samples every chunk at every relay.
pub(in crate::machine) const SAMPLE_EVENTS_BRIEF: u64 = 1;

/// The sample size for retrying an empty brief sample, since the newest events may be hidden.
const SAMPLE_EVENTS_WIDE: u64 = 24;

/// The sample size when NIP-77 reports an empty set. It costs nothing if that is true.
const SAMPLE_EVENTS_EMPTY_SET: u64 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sample {
    Whole,
    /// Only the private kinds, which the relay may reject.
    Private,
}

#[derive(Debug)]
pub(super) struct Sampler {
    /// A stack of the samples still to be requested.
    waiting: Vec<(Filter, Sample)>,
    events: u64,
    /// The raised `limit` of a brief check, after an empty sample or set.
    wide_events: Option<u64>,
    /// A lower bound on the size of the relay's set.
    listed: u64,
    is_continued: bool,
    /// The relay's rejection of the main sample request.
    pub refusal: Option<Refused>,
}

impl Sampler {
    pub(super) fn new(window: &Window, events: u64, peer: &Peer) -> Self {
        let filter = window.filter().limit(events);
        let mut waiting = Vec::new();
        let quirks = peer.known().quirks();
        // Skip small samples if the relay ignores `limit`, since every response would be large.
        if !quirks.floods && (!quirks.ignores_limit || events > SAMPLE_EVENTS_MIN) {
            let private =
                private_part(&filter).filter(|part| peer.is_logged_in() && *part != filter);
            waiting.extend(private.map(|private| (private, Sample::Private)));
            waiting.push((filter, Sample::Whole));
        }
        Self { waiting, events, wide_events: None, listed: 0, is_continued: false, refusal: None }
    }

    pub(super) fn is_brief(&self) -> bool {
        self.events == SAMPLE_EVENTS_BRIEF
    }

    /// Whether this is the minimal sample used for a recently checked set.
    pub(super) fn is_recheck(&self) -> bool {
        self.events == SAMPLE_EVENTS_MIN
    }

    /// Requests the next sample, if any.
    pub(super) fn send_request(&mut self, peer: &mut Peer) -> Option<Sample> {
        let (filter, sample) = self.waiting.pop()?;
        peer.probe(Filter { limit: self.wide_events.or(filter.limit), ..filter });
        Some(sample)
    }

    /// Updates the estimated set size from a NIP-77 response.
    pub(super) fn record_ranges(&mut self, ranges: Ranges<'_>) {
        let sizes = ranges.map(|range| match range.body {
            Body::Skip => 0,
            Body::Ids(ids) => ids.len() as u64,
            Body::Fingerprint(_) => SAMPLE_EVENTS_WIDE,
        });
        self.listed = self.listed.max(sizes.sum());
    }

    /// Requests one more page if the relay's cap or hidden events left a large sample short.
    pub(super) fn record_page(&mut self, events: &[Event], window: &Window) {
        let is_small = (events.len() as u64) < self.listed.min(SAMPLE_EVENTS_WIDE);
        if is_small && self.events >= SAMPLE_EVENTS_WIDE && !self.is_continued {
            self.is_continued = true;
            let until = events.iter().map(Event::created_at).min();
            let older = Filter { until, ..window.filter() };
            self.waiting.push((older.limit(self.events), Sample::Whole));
        }
    }

    pub(super) fn record_empty_set(&mut self) {
        if self.is_brief() {
            self.wide_events = Some(SAMPLE_EVENTS_EMPTY_SET);
        }
    }

    /// Retries an empty brief sample with a higher `limit`, since a hidden event may have used it.
    pub(super) fn record_empty(&mut self, sample: Sample, window: &Window) {
        if !self.is_brief() || self.wide_events.is_some() {
            return;
        }
        self.wide_events = Some(SAMPLE_EVENTS_WIDE);
        let whole = window.filter();
        let filter = if sample == Sample::Whole { Some(whole) } else { private_part(&whole) };
        self.waiting.extend(filter.map(|filter| (filter, sample)));
    }
}
