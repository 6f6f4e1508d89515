//! The samples of a set check: the newest events of its window, by `REQ`.

use zeolite_client::Refused;
use zeolite_proto::{Event, Filter};
use zeolite_reconcile::{Body, Ranges};

use crate::machine::peer::Peer;
use crate::machine::scope::private_part;
use crate::machine::window::Window;

/// The newest events by which a set is checked at least.
pub(in crate::machine) const SAMPLE_EVENTS_MIN: u64 = 4;

/// The sample of a brief check. Samples are duplicates, and a collector takes them for each piece at each relay.
pub(in crate::machine) const SAMPLE_EVENTS_BRIEF: u64 = 1;

/// The sample after a brief one was empty. The newest events may be hidden.
const SAMPLE_EVENTS_WIDE: u64 = 24;

/// The sample of a brief check if the set is empty. A relay whose set is right sends none of them.
const SAMPLE_EVENTS_EMPTY_SET: u64 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sample {
    Whole,
    /// Only the private kinds, which the relay may refuse.
    Private,
}

#[derive(Debug)]
pub(super) struct Sampler {
    /// Those that are still to be asked for, the last first.
    waiting: Vec<(Filter, Sample)>,
    events: u64,
    /// The limit of a brief check's samples, once it has a reason to take wider ones.
    wide_events: Option<u64>,
    /// How many events the set is known to list at least.
    listed: u64,
    is_continued: bool,
    /// The relay's refusal of the whole sample.
    pub refusal: Option<Refused>,
}

impl Sampler {
    pub(super) fn new(window: &Window, events: u64, peer: &Peer) -> Self {
        let filter = window.filter().limit(events);
        let mut waiting = Vec::new();
        let habits = peer.known().habits();
        // A relay that ignores limits makes every sample a large one.
        if !habits.floods && (!habits.ignores_limit || events > SAMPLE_EVENTS_MIN) {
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

    /// Whether it has the size for a set that was checked a short while ago.
    pub(super) fn is_repetition(&self) -> bool {
        self.events == SAMPLE_EVENTS_MIN
    }

    /// Asks for the next sample, if there is one.
    pub(super) fn ask(&mut self, peer: &mut Peer) -> Option<Sample> {
        let (filter, sample) = self.waiting.pop()?;
        peer.probe(Filter { limit: self.wide_events.or(filter.limit), ..filter });
        Some(sample)
    }

    /// Learns the size of the set from an answer of the session.
    pub(super) fn note_ranges(&mut self, ranges: Ranges<'_>) {
        let sizes = ranges.map(|range| match range.body {
            Body::Skip => 0,
            Body::Ids(ids) => ids.len() as u64,
            Body::Fingerprint(_) => SAMPLE_EVENTS_WIDE,
        });
        self.listed = self.listed.max(sizes.sum());
    }

    /// Continues a full sample by one page if the relay's own limit, or hidden events, have made it small.
    pub(super) fn note_page(&mut self, events: &[Event], window: &Window) {
        let is_small = (events.len() as u64) < self.listed.min(SAMPLE_EVENTS_WIDE);
        if is_small && self.events >= SAMPLE_EVENTS_WIDE && !self.is_continued {
            self.is_continued = true;
            let until = events.iter().map(Event::created_at).min();
            let older = Filter { until, ..window.filter() };
            self.waiting.push((older.limit(self.events), Sample::Whole));
        }
    }

    pub(super) fn note_empty_set(&mut self) {
        if self.is_brief() {
            self.wide_events = Some(SAMPLE_EVENTS_EMPTY_SET);
        }
    }

    /// Has a brief sample that was empty taken again, since a hidden event may have filled it.
    pub(super) fn note_empty(&mut self, sample: Sample, window: &Window) {
        if !self.is_brief() || self.wide_events.is_some() {
            return;
        }
        self.wide_events = Some(SAMPLE_EVENTS_WIDE);
        let whole = window.filter();
        let filter = if sample == Sample::Whole { Some(whole) } else { private_part(&whole) };
        self.waiting.extend(filter.map(|filter| (filter, sample)));
    }
}
