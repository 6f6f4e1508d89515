//! The outline of an upstream's set: the fingerprints of its parts, as of a complete comparison.
//!
//! A collector's store holds more than any one upstream, so the two sets never become equal, and each
//! comparison would list the same differences again. An outline shows in one round trip whether the
//! upstream's set has changed, and in a second one from which time on.

use serde::{Deserialize, Serialize};
use zeolite_reconcile::{Body, Bound, Fingerprint, Ranges, Sum, Writer};

use super::record::base64_text;
use super::span::Span;

/// Known relays divide a set into 16 parts.
const PARTS_MAX: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Outline {
    /// A message of NIP-77 with a fingerprint for each part.
    #[serde(with = "base64_text")]
    pub message: Vec<u8>,
    pub span: Span,
    /// The times of day at which it was taken, and from which the set is compared whole again.
    pub taken_at: u64,
    pub expires_at: u64,
}

/// The question that a relay answers with the parts of its set, since no set has this fingerprint.
pub(super) fn question() -> Vec<u8> {
    let mut question = Writer::default();
    question.push(&Bound::INFINITY, &Body::Fingerprint(Fingerprint([0; 16])));
    question.finish()
}

/// The message of an outline, if the answer to [`question`] describes the whole set.
pub(super) fn from_answer(answer: &[u8]) -> Option<Vec<u8>> {
    let mut message = Writer::default();
    let mut end = Bound::ZERO;
    for (at, range) in Ranges::new(answer).ok()?.enumerate() {
        let fingerprint = match range.body {
            _ if at == PARTS_MAX => return None,
            Body::Skip => return None,
            Body::Fingerprint(fingerprint) => fingerprint,
            Body::Ids(ids) => Fingerprint::new(&ids.iter().fold(Sum::ZERO, Sum::with), ids.len()),
        };
        message.push(&range.upper, &Body::Fingerprint(fingerprint));
        end = range.upper;
    }
    end.is_infinity().then(|| message.finish())
}

/// Whether an answer to [`question`] says that the set is empty, as it also does while a relay fails.
pub(super) fn is_empty(answer: &[u8]) -> bool {
    Ranges::new(answer).is_ok_and(|mut ranges| ranges.all(|range| range.body == Body::Ids(&[])))
}

/// The time from which a set differs from its outline, by the relay's answer to the outline's message.
pub(super) fn first_change(answer: &[u8]) -> Option<u64> {
    let Ok(mut ranges) = Ranges::new(answer) else { return Some(0) };
    ranges.find(|range| range.body != Body::Skip).map(|range| range.lower.timestamp)
}

/// The same message with empty lists of ids. A relay answers a list with its own ids whatever the list
/// holds, so it need not learn which events are here.
pub(super) fn without_ids(message: Vec<u8>) -> Vec<u8> {
    let Ok(ranges) = Ranges::new(&message) else { return message };
    let mut bare = Writer::default();
    for range in ranges {
        let body = if matches!(range.body, Body::Ids(_)) { Body::Ids(&[]) } else { range.body };
        bare.push(&range.upper, &body);
    }
    bare.finish()
}

#[cfg(test)]
mod tests {
    use negentropy::{Id, Negentropy, NegentropyStorageVector};
    use rand::RngExt;
    use zeolite_testkit::run_seeds;

    use super::*;

    fn answer(items: &[(u64, [u8; 32])], question: &[u8]) -> Vec<u8> {
        let mut storage = NegentropyStorageVector::new();
        for (time, id) in items {
            storage.insert(*time, Id::from_byte_array(*id)).expect("an item");
        }
        storage.seal().expect("a set");
        Negentropy::owned(storage, 0).expect("a responder").reconcile(question).expect("an answer")
    }

    #[test]
    fn any_new_item_changes_the_outline_no_later_than_at_its_time() {
        run_seeds("any_new_item_changes_the_outline_no_later_than_at_its_time", 50, |rng| {
            let count = rng.random_range(0..200);
            let mut items: Vec<(u64, [u8; 32])> =
                (0..count).map(|_| (rng.random_range(1..100), rng.random())).collect();
            let outline = from_answer(&answer(&items, &question())).expect("an outline");
            assert_eq!(first_change(&answer(&items, &outline)), None);

            let time = rng.random_range(1..120);
            items.push((time, rng.random()));
            assert_ne!(from_answer(&answer(&items, &question())), Some(outline.clone()));
            assert!(first_change(&answer(&items, &outline)).is_some_and(|since| since <= time));
        });
    }

    #[test]
    fn answer_that_leaves_a_part_out_is_no_outline() {
        let mut half = Writer::default();
        half.push(&Bound::at_time(5), &Body::Fingerprint(Fingerprint([1; 16])));
        for answer in [half.finish(), vec![0x61], vec![], vec![0x61, 0xff]] {
            assert_eq!(from_answer(&answer), None, "{answer:?}");
        }
    }
}
