//! Digests: a set's range fingerprints, saved once all of its differences are accounted for.
//!
//! Two relays' sets rarely become equal, since each has its own users and rules, and some list
//! events that they do not serve. Plain NIP-77 would list those differences on every run. A
//! [`ChangeDetector`] instead finds the parts (ranges) that changed, and only those are compared.
//!
//! ```text
//!   Top --same 16 parts as before--> nothing has changed
//!    +--> Measure (how deep is the tree?) --> Refine (256 or 4,096 parts) --> Locate (replay the old parts)
//! ```
//!
//! Fingerprints are expensive for the upstream, so later runs refine only as far as the permanent
//! differences warrant. With very few, a run stops after `Top` and compares the whole set.
//!
//! The new digest is computed before the old one is replayed and before anything is compared. An
//! event that arrives later is therefore detected as a change in the next run.
//!
//! A catch-up saves no new digest if an upload failed with an error or required authentication, or
//! if an event had a wrong signature or a timestamp in the near future. The next one then compares
//! the same parts again.
//!
//! After uploads, the changed parts are compared once more, to see which of them the upstream
//! lists.

use std::mem::{replace, take};

use serde::{Deserialize, Serialize};
use zeolite_reconcile::{Body, Bound, Fingerprint, Range, Ranges, Sum, Writer};

use super::base64_text;
use crate::machine::limits::RANGE_SPLIT_DEPTH_MAX;
use crate::machine::plan::span::{Span, Spans};

/// Relays split a range into 16 parts, so two refinements give 4,096 parts, or about 90 kB.
const PARTS_MAX: usize = 4096;

/// Target unresolvable differences per range. Relisting one costs 50-100 fingerprints.
const PART_DIFFERENCES_MAX: u64 = 4;

/// The longest encoding of a bound with a fingerprint.
const PART_BYTES_MAX: usize = 60;

/// No set has this fingerprint, so the other side responds by splitting or listing the range.
pub(in crate::machine) const MISMATCH: Body<'_> = Body::Fingerprint(Fingerprint([0; 16]));

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::machine) struct Digest {
    #[serde(flatten)]
    pub upstream: RangeFingerprints,
    /// The local set's fingerprints after the transfers. A digest without them is not used.
    pub local: Option<RangeFingerprints>,
    pub span: Span,
    /// The peak number of differing ids that are not transferred in this sync direction.
    #[serde(default)]
    pub ignored_ids: u64,
    /// The timestamp of the upstream's oldest event, where the next set check starts its search.
    pub oldest: Option<u64>,
}

/// How many levels of range splitting pay off for this many permanent differences.
pub(in crate::machine) fn levels_for(differences: u64) -> u32 {
    (differences / PART_DIFFERENCES_MAX).checked_ilog(16).map_or(0, |log| log + 1)
}

/// The fingerprints of one set, as NIP-77 messages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::machine) struct RangeFingerprints {
    #[serde(with = "base64_text")]
    message: Vec<u8>,
    /// Fingerprints of finer ranges. Empty unless the set is large.
    #[serde(default, with = "base64_text")]
    detail: Vec<u8>,
    /// The level between `message` and `detail`, if the ranges were split twice. The first run
    /// cannot know how many differences will remain, so the next one may need only this level.
    #[serde(default, with = "base64_text", skip_serializing_if = "Vec::is_empty")]
    middle: Vec<u8>,
}

impl RangeFingerprints {
    fn new(message: Vec<u8>) -> Self {
        Self { message, detail: Vec::new(), middle: Vec::new() }
    }

    /// Extracts the fingerprints from the local side's response to a [`mismatch`].
    pub(in crate::machine) fn of_local(response: &[u8]) -> Option<Self> {
        fingerprints(ranges(response)).map(Self::new)
    }

    pub(in crate::machine) fn finest_message(&self) -> &[u8] {
        if self.detail.is_empty() { &self.message } else { &self.detail }
    }

    pub(in crate::machine) fn finest(&self) -> impl Iterator<Item = Range<'_>> {
        ranges(self.finest_message())
    }

    fn refinements(&self) -> u32 {
        self.finest().count().max(16).ilog(16) - 1
    }

    /// Drops the levels that were split more than `refinements_max` times.
    fn coarsen(&mut self, refinements_max: u32) {
        match refinements_max {
            0 => *self = Self::new(take(&mut self.message)),
            1 if !self.middle.is_empty() => self.detail = take(&mut self.middle),
            _ => {}
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
enum Stage {
    #[default]
    Top,
    Replay,
    Measure {
        depth: u32,
    },
    Refine {
        wanted: u32,
    },
    Locate {
        up_to: Bound,
    },
}

/// Finds the changed parts of one set, starting from the response to a [`mismatch`] of the full range.
#[derive(Debug, Default)]
pub(in crate::machine) struct ChangeDetector {
    earlier: Option<RangeFingerprints>,
    refinements_max: u32,
    /// Any change counts as a change of the whole set, which saves the round trip of `Locate`.
    pub stops_at_top: bool,
    request_parts_max: usize,
    stage: Stage,
    /// The new fingerprints. `None` for an empty set, which a failing relay may also report.
    pub computed: Option<RangeFingerprints>,
    /// The response that `computed` came from. It can be reused to start a comparison of the whole set.
    pub whole_response: Vec<u8>,
    pub changed: Spans,
}

impl ChangeDetector {
    pub(in crate::machine) fn new(
        mut earlier: Option<RangeFingerprints>,
        refinements_max: u32,
        frame_bytes: usize,
    ) -> Self {
        if let Some(earlier) = &mut earlier {
            earlier.coarsen(refinements_max);
        }
        let request_parts_max = frame_bytes / PART_BYTES_MAX - 1;
        Self { earlier, refinements_max, request_parts_max, ..Self::default() }
    }

    /// A detector that only checks the local set against `earlier`, and computes no new digest.
    pub(in crate::machine) fn replay(earlier: RangeFingerprints) -> Self {
        Self { stage: Stage::Replay, ..Self::new(Some(earlier), RANGE_SPLIT_DEPTH_MAX, usize::MAX) }
    }

    /// How many times the new digest's top-level parts were split.
    pub(in crate::machine) fn refinements(&self) -> u32 {
        self.computed.as_ref().map_or(0, RangeFingerprints::refinements)
    }

    /// Handles a response. Returns the next message to send, or `None` once finished.
    pub(in crate::machine) fn handle_response(&mut self, response: &[u8]) -> Option<Vec<u8>> {
        match self.stage {
            Stage::Top => {
                let message = summarize(response);
                self.whole_response = response.to_vec();
                self.computed = self.earlier.take_if(|it| Some(&it.message) == message.as_ref());
                if self.computed.is_some() {
                    return None;
                }
                self.computed = message.map(RangeFingerprints::new);
                self.earlier.take_if(|_| self.stops_at_top);
                match self.earlier.as_ref().map_or(0, RangeFingerprints::refinements) {
                    0 => self.measure_depth(response, 0),
                    known => self.refine(known.min(self.refinements_max)),
                }
            }
            Stage::Replay => self.locate_changes(Bound::ZERO),
            Stage::Measure { depth } => self.measure_depth(response, depth),
            Stage::Refine { wanted } => {
                let computed = self.computed.as_mut()?;
                let is_truncated = ranges(response).last().map(|part| part.lower)
                    < computed.finest().last().map(|part| part.lower);
                let Some(detail) = summarize(response).filter(|_| !is_truncated) else {
                    return self.locate_changes(Bound::ZERO);
                };
                computed.middle = replace(&mut computed.detail, detail);
                self.whole_response = response.to_vec();
                self.refine(wanted - 1)
            }
            Stage::Locate { .. } if Ranges::new(response).is_err() => self.mark_all_changed(),
            Stage::Locate { up_to } => {
                for part in ranges(response).filter(|part| part.body != Body::Skip) {
                    let until = part.upper.min(up_to).timestamp.min(Span::ALL.until);
                    self.changed.extend(Span::new(part.lower.timestamp, until));
                }
                if up_to.is_infinity() { None } else { self.locate_changes(up_to) }
            }
        }
    }

    /// Estimates the set's size by splitting its oldest range, aiming for 32-511 ids per range.
    fn measure_depth(&mut self, response: &[u8], depth: u32) -> Option<Vec<u8>> {
        match ranges(response).next() {
            Some(Range { upper, body: Body::Fingerprint(_), .. }) => {
                if self.refinements_max == 0 || depth > self.refinements_max {
                    return self.refine(self.refinements_max);
                }
                self.stage = Stage::Measure { depth: depth + 1 };
                // An `Initiator` only processes ranges that its last message covered.
                Some(mismatch([upper, Bound::INFINITY]))
            }
            _ if depth == 0 => self.mark_all_changed(),
            _ => self.refine(depth.saturating_sub(2)),
        }
    }

    fn refine(&mut self, wanted: u32) -> Option<Vec<u8>> {
        let Some(computed) = &self.computed else { return self.mark_all_changed() };
        if wanted == 0 || computed.finest().count() > self.request_parts_max {
            return self.locate_changes(Bound::ZERO);
        }
        self.stage = Stage::Refine { wanted };
        Some(mismatch(computed.finest().map(|part| part.upper)))
    }

    /// Sends the saved fingerprints, starting at `from`. The response shows which ranges changed.
    fn locate_changes(&mut self, from: Bound) -> Option<Vec<u8>> {
        let mut request = Writer::default();
        if from > Bound::ZERO {
            request.push(&from, &Body::Skip);
        }
        let mut up_to = from;
        let parts = self
            .earlier
            .iter()
            .flat_map(RangeFingerprints::finest)
            .filter(|part| part.upper > from);
        for part in parts.take(self.request_parts_max) {
            request.push(&part.upper, &part.body);
            up_to = part.upper;
        }
        self.stage = Stage::Locate { up_to };
        if up_to > from { Some(request.finish()) } else { self.mark_all_changed() }
    }

    fn mark_all_changed(&mut self) -> Option<Vec<u8>> {
        self.changed.insert(Span::ALL);
        None
    }
}

/// A message that makes the other side split the ranges that end at these bounds.
pub(in crate::machine) fn mismatch(bounds: impl IntoIterator<Item = Bound>) -> Vec<u8> {
    let mut request = Writer::default();
    bounds.into_iter().for_each(|bound| request.push(&bound, &MISMATCH));
    request.finish()
}

/// Synthesizes the upstream's first response, so that only these spans are compared.
pub(in crate::machine) fn mismatch_in_spans(spans: &Spans) -> Vec<u8> {
    let mut response = Writer::default();
    for Span { since, until } in spans.iter() {
        if since > 0 {
            response.push(&Bound::at_time(since), &Body::Skip);
        }
        let end = if until < Span::ALL.until { Bound::at_time(until + 1) } else { Bound::INFINITY };
        response.push(&end, &MISMATCH);
    }
    response.finish()
}

pub(in crate::machine) fn fingerprint(ids: &[[u8; 32]]) -> Body<'static> {
    Body::Fingerprint(Fingerprint::new(&ids.iter().fold(Sum::ZERO, Sum::with), ids.len()))
}

fn ranges(message: &[u8]) -> impl Iterator<Item = Range<'_>> {
    Ranges::new(message).into_iter().flatten()
}

/// The fingerprints of a response. `None` unless it describes a whole, non-empty set.
fn summarize(response: &[u8]) -> Option<Vec<u8>> {
    let is_empty = ranges(response).all(|range| range.body == Body::Ids(&[]));
    fingerprints(ranges(response).take(PARTS_MAX)).filter(|_| !is_empty)
}

/// Replaces id lists with fingerprints. `None` unless the ranges describe a whole set.
fn fingerprints<'m>(ranges: impl Iterator<Item = Range<'m>>) -> Option<Vec<u8>> {
    let mut message = Writer::default();
    let mut end = Bound::ZERO;
    for range in ranges {
        let body = match range.body {
            Body::Skip => return None,
            Body::Ids(ids) => fingerprint(ids),
            body => body,
        };
        message.push(&range.upper, &body);
        end = range.upper;
    }
    end.is_infinity().then(|| message.finish())
}

#[cfg(test)]
mod tests {
    use negentropy::{Id, Negentropy, NegentropyStorageVector};
    use rand::RngExt;
    use zeolite_testkit::for_seeds;

    use super::*;

    fn detect(
        items: &[(u64, [u8; 32])],
        earlier: Option<RangeFingerprints>,
        frame_bytes: u64,
    ) -> ChangeDetector {
        let mut storage = NegentropyStorageVector::new();
        for (time, id) in items {
            storage.insert(*time, Id::from_byte_array(*id)).expect("an item");
        }
        storage.seal().expect("a set");
        let mut relay = Negentropy::owned(storage, frame_bytes).expect("a responder");
        let mut detect = ChangeDetector::new(earlier, RANGE_SPLIT_DEPTH_MAX, 60_000);
        let mut request = Some(mismatch([Bound::INFINITY]));
        while let Some(message) = request {
            request = detect.handle_response(&relay.reconcile(&message).expect("an answer"));
        }
        detect
    }

    #[test]
    fn added_and_removed_items_are_located_within_small_ranges() {
        for_seeds(50, |rng| {
            let count = (1 << rng.random_range(0..18)) + rng.random_range(0..200);
            let frame_bytes = if rng.random_ratio(1, 4) { 4096 } else { 500_000 };
            let mut item = || (rng.random_range(0..count), rng.random());
            let mut items: Vec<(u64, [u8; 32])> = (0..count).map(|_| item()).collect();
            let parts = detect(&items, None, frame_bytes).computed;
            assert!(detect(&items, parts.clone(), frame_bytes).changed.is_empty());

            let removed = replace(&mut items[0], item());
            let changed = detect(&items, parts, frame_bytes).changed;
            let is_changed = |item: &&(u64, _)| changed.covers(Span::second(item.0));
            assert!(is_changed(&&removed) && is_changed(&&items[0]));
            assert!(frame_bytes == 4096 || items.iter().filter(is_changed).count() < 1100);
        });
    }

    #[test]
    fn incomplete_response_yields_no_digest() {
        for response in [mismatch([Bound::at_time(5)]), vec![0x61], vec![], vec![0x61, 0xff]] {
            assert_eq!(summarize(&response), None, "{response:?}");
        }
    }
}
