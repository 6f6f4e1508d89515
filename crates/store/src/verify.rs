//! Batch signature verification before a write, skipping events that are already stored.

use zeolite_proto::{Event, EventRef, Outcome, SignedId, Timestamp, Verified};

use crate::Store;

/// What [`Store::verify_new`] does with an event that is stored already.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Duplicates {
    /// Returns [`Outcome::Duplicate`] without checking the signature or involving the writer.
    Drop,
    /// Passes the event on to the writer, which knows about in-flight deletions. The signature is
    /// verified unless it equals the stored one.
    Keep,
}

impl Store {
    /// Verifies signatures for a [`Writer`](crate::Writer), skipping duplicates. Returns each
    /// verified event, or its final outcome, in input order. `verify_batch` reports which
    /// signatures are valid; see [`Verified::check_all`].
    pub fn verify_new(
        &self,
        events: Vec<Event>,
        now: Timestamp,
        duplicates: Duplicates,
        verify_batch: impl FnOnce(&[SignedId]) -> Vec<bool>,
    ) -> Vec<Result<Verified<Event>, Outcome>> {
        let needs_no_check = |event: &Event, stored: EventRef<'_>| match duplicates {
            Duplicates::Drop => true,
            Duplicates::Keep => stored.has_signature() && stored.sig() == event.view().sig(),
        };
        let found = self.find_duplicates(&events, Event::view, now, needs_no_check);
        let mut results = Vec::with_capacity(events.len());
        let mut unknown = Vec::with_capacity(events.len());
        for (event, found) in events.into_iter().zip(found) {
            results.push(match (found, duplicates) {
                (Some(true), Duplicates::Drop) => Some(Err(Outcome::Duplicate)),
                (Some(true), Duplicates::Keep) => Some(Ok(Verified::trusted(event))),
                _ => {
                    unknown.push(event);
                    None
                }
            });
        }
        let mut checked = Verified::check_all(unknown, verify_batch).into_iter();
        let mut next = || checked.next().and_then(Result::ok).ok_or(Outcome::BAD_SIGNATURE);
        results.into_iter().map(|result| result.unwrap_or_else(&mut next)).collect()
    }

    /// Returns `compare(item, stored_event)` for each item that is already stored, and `None` for
    /// the rest. This is the first step of [`Self::verify_new`], for callers that do their own
    /// batching.
    ///
    /// Expired events never count as duplicates, because they must be rejected (NIP-40). On a read
    /// error, nothing counts as a duplicate, and the error surfaces when the events are written.
    pub fn find_duplicates<I, T>(
        &self,
        items: &[I],
        view: impl Fn(&I) -> EventRef<'_>,
        now: Timestamp,
        compare: impl Fn(&I, EventRef<'_>) -> T,
    ) -> Vec<Option<T>> {
        let found = self.snapshot().and_then(|snapshot| {
            let stored = snapshot.find_each(items.iter().map(&view))?;
            let duplicate = |(item, stored): (&I, Option<EventRef<'_>>)| {
                // A published copy replaces an unpublished one.
                let stored =
                    stored.filter(|it| !it.is_unpublished() || view(item).is_unpublished())?;
                (!view(item).is_expired(now)).then(|| compare(item, stored))
            };
            Ok(items.iter().zip(stored).map(duplicate).collect())
        });
        found.unwrap_or_else(|_| items.iter().map(|_| None).collect())
    }
}
