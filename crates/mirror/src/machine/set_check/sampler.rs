//! The samples of a set check: the newest events of its window, by `REQ`.

use zeolite_client::Refused;
use zeolite_proto::Filter;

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
        Self { waiting, events, wide_events: None, refusal: None }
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
