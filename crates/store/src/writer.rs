//! [`Writer`] changes a store, and returns when the change is complete and committed.
//!
//! ```text
//! events, removals --> Admitter + Backlog --batches--> Committer + GroupCommit --> observer
//!                         ^          |                                         --> outcomes
//!                         +-- rest --+
//! ```
//!
//! Both stages alternate on the caller's thread, except in [`Writer::load`], which pipelines them.

mod eviction;
mod load;
mod stages;

use zeolite_proto::{Event, Outcome, RemovalCause, Seq, Timestamp, Verified};

use self::stages::{AdmitStage, CommitStage};
use crate::Store;
use crate::error::WriterError;
use crate::write::admitter::Admitter;
use crate::write::backlog::Removal;
use crate::write::committer::Committer;

/// Stores and removes events. A call returns when all of its effects are committed, so its outcomes
/// are final.
///
/// Large deletions and requests to vanish take many commits. The writer runs them to completion,
/// including any that an earlier process left unfinished. It also enforces the optional [size
/// limit](Self::set_bytes_max).
///
/// A failed call may be partly committed. Retrying is safe, and succeeds once the disk works again,
/// unless the store [must be reopened](Store::must_reopen).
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
    admitting: AdmitStage,
    committing: CommitStage,
    bytes_max: Option<u64>,
}

/// Receives a [`Writer`]'s changes before the writing call returns. Callbacks may read the store.
pub trait WriteObserver: Send {
    /// Called after a batch is committed. Both lists are in seq order.
    fn committed(&mut self, stored: &[(Seq, Event)], removed: Vec<(Event, RemovalCause)>);

    /// Called if a batch was rolled back, or its changes could not be read. Readers may have seen
    /// those changes, so reload any state derived from the store.
    fn invalidated(&mut self) {}

    /// Called before the size limit evicts events with a `created_at` up to this one.
    fn evicting(&mut self, _newest: Timestamp) {}

    /// Returns the events to exempt from the next eviction. They still count toward the size limit.
    fn spared(&mut self) -> Vec<Seq> {
        Vec::new()
    }
}

impl Writer {
    /// Wraps the handles from [`open`](crate::open). There must be no uncommitted batches.
    pub fn new(admitter: Admitter, committer: Committer) -> Self {
        let store = Store(admitter.inner.clone());
        Self {
            admitting: AdmitStage::new(store.clone(), admitter),
            committing: CommitStage::new(committer),
            store,
            bytes_max: None,
        }
    }

    /// Limits the [size of the stored events](Store::stored_bytes), which is unlimited by default.
    /// Above the limit, inserting or expiring also evicts the oldest events until a sixteenth of it
    /// is free. [Exempt](crate::Options::exempt) events are neither counted nor evicted.
    pub fn set_bytes_max(&mut self, bytes_max: Option<u64>) {
        self.bytes_max = bytes_max;
    }

    /// Sets or replaces the observer. Having one costs a copy of each removed event.
    pub fn set_observer(&mut self, observer: impl WriteObserver + 'static) {
        self.admitting.is_observed = true;
        self.committing.observer = Some(Box::new(observer));
    }

    /// Stores events, and returns their outcomes. Expiration is evaluated at `now`, and ephemeral
    /// events are not stored. A full store yields [`Outcome::Full`] rather than an error.
    ///
    /// Events are processed in order, but a deletion that needs several commits finishes after the
    /// events that follow it. That can change their outcomes, but not the store's final contents.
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

    /// Removes the events that have expired at `now` (NIP-40). Queries always hide expired events,
    /// but they stay on disk until this is called.
    pub fn expire(&mut self, now: Timestamp) -> Result<(), WriterError> {
        let first = self.admitting.expire(now)?;
        self.committing.commit(vec![first])?;
        self.finish_removals()?;
        self.evict()
    }

    /// Compacts the index while idle, which speeds up later writes. Calls `poll` every few
    /// milliseconds, and returns its first message, or `None` once no work is left.
    pub fn merge_until<M>(&mut self, poll: impl FnMut() -> Option<M>) -> Option<M> {
        self.committing.group.merge_until(&mut self.committing.committer, poll)
    }

    /// Flushes the memtable, so that the next open is fast. Skipping this loses no events.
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
