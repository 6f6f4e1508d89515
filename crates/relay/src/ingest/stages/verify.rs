//! The verifier threads drop duplicates, check any deferred ids, and verify signatures in batches.
//!
//! In a store that is larger than half of the available memory, duplicates are recognised without
//! reading the stored event. The relay hashes the incoming event and looks up its id in the index,
//! which holds 112 bits of it. That is too many to match someone else's id; an author who finds two
//! colliding events of their own only loses the second.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use zeolite_proto::{Event, EventRef, Outcome, SignedId, Verified};
use zeolite_store::Store;

use super::admit::driver::VerifierOutput;
use super::preload::Preloader;
use super::queue::{Queue, ReceivedEvent, Submission, VerifyBatch};
use crate::config::SignatureVerifier;
use crate::ingest::origin::Origin;
use crate::system::clock;
use crate::system::signature::EventVerifier;

pub(crate) enum VerifyOutcome {
    Valid(Verified<Event>),
    /// A duplicate. `deletions` is the value of [`Verifiers::deletions`] before the lookup.
    Duplicate {
        deletions: u64,
    },
    Rejected(Outcome),
}

/// A verified batch, with its position in the admission order.
pub(crate) struct CheckedBatch {
    pub(crate) number: u64,
    pub(crate) events: Vec<(Origin, VerifyOutcome)>,
}

pub(crate) struct Verifiers {
    pub(crate) queue: Arc<Queue>,
    pub(crate) preloader: Arc<Preloader>,
    pub(crate) store: Store,
    pub(crate) verifier: EventVerifier,
    pub(crate) setting: SignatureVerifier,
    /// Incremented whenever events may have been removed, so that the admitter knows when to look a
    /// duplicate up again.
    pub(crate) deletions: AtomicU64,
}

impl Verifiers {
    /// Runs one verifier until the queue is closed and empty.
    pub(crate) fn run(&self, next: &VerifierOutput) {
        while let Some(batch) = self.queue.take() {
            if !next.send(self.check(batch), &self.queue) {
                return;
            }
        }
    }

    /// Looks for duplicates first, so that their signatures need not be verified.
    fn check(&self, batch: VerifyBatch) -> CheckedBatch {
        let deletions = self.deletions.load(Ordering::Acquire);
        let mut events = Vec::with_capacity(batch.submissions.len());
        let mut unknown = Vec::with_capacity(batch.submissions.len());
        let start = Instant::now();
        let matches = self.look_up(&batch.submissions);
        self.preloader.cache.on_lookups(matches.len(), start.elapsed(), &self.store);
        let mut indices = Vec::with_capacity(batch.submissions.len());
        let mut received = Vec::with_capacity(batch.submissions.len());
        for (Submission { mut origin, event, .. }, found) in
            batch.submissions.into_iter().zip(matches)
        {
            let found = found.unwrap_or(LookupResult::Nothing);
            origin.in_flight = Some(Arc::clone(&batch.in_flight));
            origin.on_looked_up(found != LookupResult::Nothing);
            if found == LookupResult::Duplicate {
                events.push((origin, VerifyOutcome::Duplicate { deletions }));
                continue;
            }
            indices.push((events.len(), found));
            received.push(event);
            events.push((origin, VerifyOutcome::Rejected(Outcome::Failed)));
        }
        for ((index, found), event) in indices.into_iter().zip(ReceivedEvent::check_ids(received)) {
            let (origin, checked) = &mut events[index];
            *checked = match event {
                Err(error) => VerifyOutcome::Rejected(Outcome::Invalid(error.into())),
                Ok(_) if found == LookupResult::SameId => VerifyOutcome::Duplicate { deletions },
                Ok(event) => match origin.preverified_result() {
                    Some(true) => VerifyOutcome::Valid(Verified::trusted(event)),
                    Some(false) => VerifyOutcome::Rejected(Outcome::BAD_SIGNATURE),
                    None => {
                        unknown.push((index, event));
                        VerifyOutcome::Rejected(Outcome::BAD_SIGNATURE)
                    }
                },
            };
        }
        verify(unknown, &mut events, |signed| self.verifier.verify(self.setting, signed));
        CheckedBatch { number: batch.number, events }
    }

    /// Comparing an event with its cached copy is cheaper than hashing it, which in turn is much
    /// cheaper than reading the copy from disk.
    fn look_up(&self, submissions: &[Submission]) -> Vec<Option<LookupResult>> {
        let now = clock::now();
        if self.preloader.cache.is_outgrown_by(&self.store)
            && let Ok(snapshot) = self.store.snapshot()
        {
            let by_id =
                |it: &Submission| it.is_indexed(&snapshot, now).then_some(LookupResult::SameId);
            return submissions.iter().map(by_id).collect();
        }
        self.store.find_duplicates(submissions, Submission::view, now, compare)
    }
}

/// The result of looking an event up. It is `Nothing` if the sender must not learn that the event
/// is stored.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LookupResult {
    Nothing,
    /// The claimed id is stored, so the event is a duplicate if that id is correct.
    SameId,
    Duplicate,
}

fn compare(submission: &Submission, stored: EventRef<'_>) -> LookupResult {
    let Submission { origin, event, .. } = submission;
    if !origin.may_reveal_duplicate() {
        return LookupResult::Nothing;
    }
    match event {
        ReceivedEvent::Unhashed(event) if !event.is_copy_of(stored) => LookupResult::SameId,
        _ => LookupResult::Duplicate,
    }
}

/// Verifies events, each paired with its index in `checked`. Senders with a record of valid
/// signatures get a separate batch, because one invalid signature makes a batch several times as
/// expensive.
fn verify(
    events: Vec<(usize, Event)>,
    checked: &mut [(Origin, VerifyOutcome)],
    verify_batch: impl Fn(&[SignedId]) -> Vec<bool>,
) {
    let is_proven = |(index, _): &(usize, Event)| checked[*index].0.signatures().has_valid_streak();
    let (proven, others): (Vec<_>, Vec<_>) = events.into_iter().partition(is_proven);
    for batch in [proven, others] {
        let (indices, batch): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
        for (index, verified) in indices.into_iter().zip(Verified::check_all(batch, &verify_batch))
        {
            let (origin, checked) = &mut checked[index];
            origin.signatures().add(verified.is_ok());
            if let Ok(event) = verified {
                *checked = VerifyOutcome::Valid(event);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use serde_json::Value;
    use zeolite_proto::{EventParser, Timestamp, UnhashedEvent};
    use zeolite_store::Options;
    use zeolite_testkit::Factory;

    use super::super::queue::tests::submissions;
    use super::*;
    use crate::conn::Conn;
    use crate::ingest::origin::Source;

    #[test]
    fn duplicate_detection_is_the_same_whether_or_not_store_fits_in_memory() {
        let dir = tempfile::tempdir().unwrap();
        let (store, mut admitter, _committer) =
            zeolite_store::open(dir.path(), Options::default()).unwrap();
        let mut factory = Factory::unsigned(1);
        let stored = factory.draft(0).at(1).build();
        let expired = factory.draft(0).at(2).tag(&["expiration", "10"]).build();
        let unknown = factory.draft(0).at(1).kind(7).build();
        let mut altered = stored.clone();
        altered["content"] = "other text under a stored id".into();
        let parse = |json: &Value| EventParser::new().parse(&json.to_string()).unwrap();
        let events = [&stored, &expired].map(|json| Verified::trusted(parse(json)));
        let _pending = admitter.admit(events.into(), Timestamp(5)).unwrap();

        for memory_bytes in [None, Some(0)] {
            let queue = Arc::new(Queue::new(1));
            let verifiers = Verifiers {
                preloader: Arc::new(Preloader::new(Arc::clone(&queue), &store, memory_bytes)),
                queue: Arc::clone(&queue),
                store: store.clone(),
                verifier: EventVerifier::default(),
                setting: SignatureVerifier::Builtin,
                deletions: AtomicU64::default(),
            };
            let is_known = |json: &Value, is_private: bool| {
                let mut source = Source::for_tests(&Conn::for_tests(1));
                if let Source::Client { is_hidden, .. } = &mut source {
                    *is_hidden = is_private;
                }
                let event = UnhashedEvent::from_json(&json.to_string(), &mut EventParser::new());
                let event = ReceivedEvent::Unhashed(event.unwrap());
                queue.push(vec![Submission::new(source, event, None, None, None)]);
                let checked = verifiers.check(queue.take().unwrap());
                queue.verified();
                matches!(checked.events[0].1, VerifyOutcome::Duplicate { .. })
            };
            assert!(is_known(&stored, false), "{memory_bytes:?}");
            assert!(!is_known(&stored, true), "{memory_bytes:?}");
            for json in [&expired, &unknown, &altered] {
                assert!(!is_known(json, false), "{memory_bytes:?}: {json}");
            }
        }
    }

    #[test]
    fn invalid_signature_isolates_sender_until_new_valid_streak() {
        let (honest, forger) = (Conn::for_tests(1), Conn::for_tests(2));
        let batches = |of_forger: usize, is_valid: bool| {
            let mut sent = submissions(&honest, 100, 0);
            sent.extend(submissions(&forger, of_forger, 0));
            let (events, mut checked): (Vec<_>, Vec<_>) = sent
                .into_iter()
                .enumerate()
                .map(|(index, Submission { origin, event, .. })| {
                    let ReceivedEvent::Hashed(event) = event else { panic!("it was hashed") };
                    ((index, event), (origin, VerifyOutcome::Rejected(Outcome::BAD_SIGNATURE)))
                })
                .unzip();
            let lens: RefCell<Vec<usize>> = RefCell::default();
            verify(events, &mut checked, |signed| {
                lens.borrow_mut().push(signed.len());
                vec![is_valid; signed.len()]
            });
            let valid =
                checked.iter().filter(|(_, checked)| matches!(checked, VerifyOutcome::Valid(_)));
            assert_eq!(valid.count(), if is_valid { checked.len() } else { 0 });
            lens.into_inner()
        };
        assert_eq!(batches(100, true), [0, 200], "no sender is proven at first");
        assert_eq!(batches(100, true), [200, 0]);
        forger.signatures.add(false);
        assert_eq!(batches(50, true), [100, 50]);
        assert_eq!(batches(50, true), [100, 50]);
        assert_eq!(batches(50, true), [150, 0]);
    }
}
