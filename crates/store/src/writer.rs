//! [`Writer`] changes a store, and returns when the change is complete and committed.
//!
//! ```text
//! events, removals --> Admitter + Backlog --batches--> Committer + GroupCommit --> observer
//!                         ^          |                                         --> outcomes
//!                         +-- rest --+
//! ```
//!
//! The two halves take turns on the caller's thread, or work at the same time in [`Writer::load`].

mod eviction;
mod halves;
mod load;

use zeolite_proto::{Event, Outcome, RemovalCause, Seq, Timestamp, Verified};

use self::halves::{Admitting, Committing};
use crate::Store;
use crate::error::WriterError;
use crate::write::admitter::Admitter;
use crate::write::backlog::Removal;
use crate::write::committer::Committer;

/// Stores and removes events. A call returns when all of its effects are committed, so its outcomes
/// are final.
///
/// Large deletions and requests to vanish take many commits. The writer makes all of them, and also
/// finishes those that an earlier process has left. It keeps the store within a
/// [size bound](Self::set_bytes_max), if there is one.
///
/// After an error a part of the call may be committed. Repeating the call does no harm, and succeeds
/// once the disk works again, unless the store [must be reopened](Store::must_reopen).
///
/// ```
/// use zeolite_proto::{EventParser, Outcome, Timestamp, Verified};
/// use zeolite_store::{Options, Removal, Writer};
///
/// # let temporary = tempfile::tempdir()?;
/// # let dir = temporary.path();
/// # let json = zeolite_testkit::Factory::unsigned(1).draft(0).json();
/// let (store, admitter, committer) = zeolite_store::open(dir, Options::default())?;
/// let mut writer = Writer::new(admitter, committer);
///
/// // `Store::verify_new` checks the signatures of events from others.
/// let event = Verified::trusted(EventParser::new().parse(&json)?);
/// let now = Timestamp(1_700_000_000);
/// let outcomes = writer.insert(vec![event.clone(), event.clone()], now)?;
/// assert_eq!(outcomes, [Outcome::Stored, Outcome::Duplicate]);
///
/// writer.remove(Removal::Events(vec![store.last_seq()]))?;
/// assert!(!store.contains(&event.id())?);
/// writer.flush()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Writer {
    store: Store,
    admitting: Admitting,
    committing: Committing,
    bytes_max: Option<u64>,
}

/// Is told of the changes that a [`Writer`] makes, before the call that makes them returns. It may
/// read the store.
pub trait WriteObserver: Send {
    /// A batch is committed. Both lists are in the order of the log.
    fn committed(&mut self, stored: &[(Seq, Event)], removed: Vec<(Event, RemovalCause)>);

    /// A batch was not committed, or its changes could not be read. Readers may have seen them, so
    /// whatever was derived from the store must be read again.
    fn invalidated(&mut self) {}

    /// Events up to this `created_at` are about to be evicted for the size bound.
    fn evicting(&mut self, _newest: Timestamp) {}

    /// The events that the next eviction must spare. They count toward the size bound.
    fn spared(&mut self) -> Vec<Seq> {
        Vec::new()
    }
}

impl Writer {
    /// Takes the two that [`open`](crate::open) has returned. All batches that the admitter has made
    /// must be committed.
    pub fn new(admitter: Admitter, committer: Committer) -> Self {
        let store = Store(admitter.inner.clone());
        Self {
            admitting: Admitting::new(store.clone(), admitter),
            committing: Committing::new(committer),
            store,
            bytes_max: None,
        }
    }

    /// Bounds the [bytes of stored events](Store::stored_bytes). Above the bound, calls that store or
    /// expire events also evict the oldest ones until a sixteenth is free.
    /// [Exempt](crate::Options::exempt) events neither count nor go. There is no bound by default.
    pub fn set_bytes_max(&mut self, bytes_max: Option<u64>) {
        self.bytes_max = bytes_max;
    }

    /// Replaces the observer. With one, each removed event is copied out of the store.
    pub fn set_observer(&mut self, observer: impl WriteObserver + 'static) {
        self.admitting.is_observed = true;
        self.committing.observer = Some(Box::new(observer));
    }

    /// Stores events, and returns the outcome of each. `now` decides which have expired. Ephemeral
    /// events are not stored. A full store answers [`Outcome::Full`], which is no error.
    ///
    /// Events are decided in the order given, except that a deletion which takes several commits ends
    /// after the events behind it. That can change their outcomes, but not what is stored in the end.
    pub fn insert(
        &mut self,
        events: Vec<Verified<Event>>,
        now: Timestamp,
    ) -> Result<Vec<Outcome>, WriterError> {
        let mut commit = |batch| self.committing.commit(vec![batch]);
        let (last, outcomes) = self.admitting.insert(events, now, &mut commit)?;
        commit(last)?;
        self.evict()?;
        Ok(outcomes)
    }

    /// Carries out a removal, in as many commits as it needs.
    pub fn remove(&mut self, removal: Removal) -> Result<(), WriterError> {
        self.admitting.push_removal(removal);
        self.finish_removals()
    }

    /// Removes the events that have expired at `now` (NIP-40). Queries hide them in any case, and
    /// none is removed before the first call.
    pub fn expire(&mut self, now: Timestamp) -> Result<(), WriterError> {
        let first = self.admitting.expire(now)?;
        self.committing.commit(vec![first])?;
        self.finish_removals()?;
        self.evict()
    }

    /// Uses idle time to merge the index, so that later writes are quick. Between slices of a few
    /// milliseconds it calls `poll`, and returns its first message. `None` means that there is
    /// nothing to do until the next write.
    pub fn merge_until<M>(&mut self, poll: impl FnMut() -> Option<M>) -> Option<M> {
        self.committing.merge_until(poll)
    }

    /// Writes the index keys that wait in memory, so that the next opening is quick. No event is lost
    /// without it.
    pub fn flush(&mut self) -> Result<(), WriterError> {
        Ok(self.committing.committer.flush_all()?)
    }

    fn finish_removals(&mut self) -> Result<(), WriterError> {
        self.admitting.finish(&mut |batch| self.committing.commit(vec![batch]))
    }

    fn evict(&mut self) -> Result<(), WriterError> {
        let Some(bytes_max) = self.bytes_max else { return Ok(()) };
        let stored_bytes = self.committing.committer.stored_bytes();
        let observer = self.committing.observer.as_mut();
        let spared = || observer.map(|observer| observer.spared()).unwrap_or_default();
        let Some(evicted) = eviction::select(&self.store, stored_bytes, bytes_max, spared)? else {
            return Ok(());
        };
        if let Some(observer) = &mut self.committing.observer {
            observer.evicting(evicted.newest);
        }
        self.remove(Removal::Events(evicted.seqs))
    }
}
