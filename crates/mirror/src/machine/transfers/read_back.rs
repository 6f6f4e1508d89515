//! Checks that a relay serves the events that it has accepted. A write policy may respond `OK true` and drop the
//! event, as `shadowReject` does.
//!
//! Only events that no NIP-77 set has confirmed are checked. A sample of them is requested by id, and the rest only
//! if a sampled event is missing. A missing replaceable event counts only if the relay has no newer version of it.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use zeolite_proto::{Event, EventId, Filter, Kind, KindClass};

use crate::machine::peer::{DownloadEvent, Peer, ProbeResult};
use crate::machine::recent_ids::RecentIds;

/// The rejection reason reported for a silently dropped event.
pub(in crate::machine) const DROPPED: &str = "accepted, and then not served";

const SAMPLE_EVENTS: usize = 64;

/// How many replaceable uploads can be sampled (about 2 MB of filters), and for how many missing
/// ones a newer version is requested, at one round trip each.
const REPLACEABLE_EVENTS_MAX: usize = 4096;
const VERSION_PROBES_MAX: usize = 8;

/// Maximum number of events checked in one catch-up: 8 MiB of ids.
const UNCONFIRMED_MAX: usize = 256 * 1024;

/// Why a healthy relay may not serve an event that it has accepted.
#[derive(Clone, Copy)]
enum Exemption {
    Hidden,
    /// Some relays accept an outdated profile or list, or obey a deletion request, without storing it.
    Obsolete,
}

#[derive(Clone, Copy, Debug, Default)]
enum Step {
    #[default]
    Start,
    Sample,
    Rest,
}

#[derive(Debug, Default)]
pub(in crate::machine) struct ReadBack {
    exemptions: RecentIds,
    /// Accepted uploads still to be verified. Ids are hashes, so the lowest are a random sample.
    unconfirmed: BTreeSet<EventId>,
    /// For each replaceable upload, a filter for the versions that make it obsolete.
    newer_versions: BTreeMap<EventId, Filter>,
    /// The missing event whose newer versions have been requested.
    probed: Option<EventId>,
    step: Step,
    to_request: Vec<EventId>,
    missing: Vec<EventId>,
}

impl ReadBack {
    pub(in crate::machine) fn new(exemptions_max: usize) -> Self {
        Self { exemptions: RecentIds::new(exemptions_max), ..Self::default() }
    }

    /// Records whether a relay may legitimately not serve this event. Call it before uploading.
    pub(in crate::machine) fn classify(&mut self, event: &Event) {
        let kind = event.kind();
        if kind.may_be_private() || kind.is_ephemeral() {
            self.mark_hidden(&event.id());
        } else if let Some(filter) = newer_versions_filter(event) {
            self.exemptions.insert(&event.id(), Exemption::Obsolete as u8);
            self.newer_versions.insert(event.id(), filter);
            if self.newer_versions.len() > REPLACEABLE_EVENTS_MAX {
                self.newer_versions.pop_last();
            }
        } else if [Kind::DELETION, Kind::VANISH].contains(&kind) {
            self.exemptions.insert(&event.id(), Exemption::Obsolete as u8);
        } else {
            self.exemptions.remove(&event.id());
        }
    }

    pub(in crate::machine) fn mark_hidden(&mut self, id: &EventId) {
        self.exemptions.insert(id, Exemption::Hidden as u8);
    }

    pub(in crate::machine) fn is_hidden(&self, id: &EventId) -> bool {
        self.exemptions.get(id) == Some(Exemption::Hidden as u8)
    }

    pub(in crate::machine) fn add(&mut self, id: EventId) {
        if !self.is_hidden(&id) && self.unconfirmed.len() < UNCONFIRMED_MAX {
            self.unconfirmed.insert(id);
        }
    }

    pub(in crate::machine) fn confirm(&mut self, id: &EventId) {
        self.unconfirmed.remove(id);
    }

    /// Starts the check over, after its requests were cancelled.
    pub(in crate::machine) fn rewind(&mut self) {
        self.step = Step::Start;
        self.probed = None;
        self.to_request = Vec::new();
        self.missing = Vec::new();
    }

    pub(in crate::machine) fn clear(&mut self) {
        self.unconfirmed.clear();
        self.newer_versions.clear();
        self.rewind();
    }

    pub(in crate::machine) fn handle_lookup(&mut self, event: DownloadEvent) {
        match event {
            DownloadEvent::Received(event) => self.confirm(&event.id()),
            DownloadEvent::Withheld(id) => self.missing.extend(self.unconfirmed.get(&id)),
            // A rejected request proves nothing, so the relay's `OK` stands.
            DownloadEvent::Unserved(..) => self.clear(),
            DownloadEvent::Settled { .. } => {}
        }
    }

    /// Lifts the probed event's exemption if the relay has no newer version.
    pub(in crate::machine) fn handle_probe(&mut self, probed: ProbeResult) {
        if let Some((id, filter)) =
            self.probed.take().and_then(|id| self.newer_versions.remove_entry(&id))
            && probed.is_ok_and(|events| !events.iter().any(|event| filter.matches(event.view())))
        {
            self.exemptions.remove(&id);
        }
    }

    /// Queues the next requests. Once the check is finished, returns the events that the relay has dropped.
    pub(in crate::machine) fn pump(&mut self, peer: &mut Peer) -> Option<Vec<EventId>> {
        loop {
            while self.to_request.pop_if(|id| peer.lookup.push(*id)).is_some() {}
            if !peer.lookup.is_idle() || !peer.probe.is_idle() {
                return None;
            }
            // Exempt events count as dropped only if a non-exempt event is missing too.
            let drops_events = self.missing.iter().any(|id| !self.exemptions.contains(id));
            let mut candidates = self.missing.iter().take(VERSION_PROBES_MAX);
            if !drops_events
                && let Some((id, filter)) =
                    candidates.find_map(|id| self.newer_versions.get_key_value(id))
            {
                self.probed = Some(*id);
                peer.probe(filter.clone());
                return None;
            }
            let missing = take(&mut self.missing);
            match self.step {
                Step::Start if !peer.rejects_ids_only => {
                    let unexcused =
                        self.unconfirmed.iter().filter(|id| !self.exemptions.contains(id));
                    self.to_request.extend(unexcused.take(SAMPLE_EVENTS));
                    let replaceable =
                        self.newer_versions.keys().filter(|id| self.unconfirmed.contains(id));
                    self.to_request.extend(replaceable.take(SAMPLE_EVENTS));
                    self.step = Step::Sample;
                }
                Step::Sample if drops_events => {
                    // Wait first: a relay may store events after sending `OK`, or cache responses.
                    peer.client.pause();
                    self.to_request.extend(&self.unconfirmed);
                    self.step = Step::Rest;
                }
                _ => {
                    self.clear();
                    return Some(if drops_events { missing } else { Vec::new() });
                }
            }
        }
    }
}

/// A filter for a replaceable or addressable event and its newer versions. `None` for other kinds.
fn newer_versions_filter(event: &Event) -> Option<Filter> {
    let filter = match event.kind().class() {
        KindClass::Regular | KindClass::Ephemeral => return None,
        KindClass::Replaceable => Filter::new(),
        // Relays disagree on whether an empty `#d` matches, so it is left out.
        KindClass::Addressable => match event.tag_values("d").next() {
            None | Some("") => Filter::new(),
            Some(identifier) => Filter::new().tag('d', [identifier]),
        },
    };
    Some(
        filter.authors([event.pubkey()]).kinds([event.kind().0]).since(event.created_at()).limit(1),
    )
}
