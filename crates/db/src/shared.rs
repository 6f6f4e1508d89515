//! The shared state of an open database.

use std::collections::HashSet;
use std::slice;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, mpsc};

use bip340_batch::Verifier;
use parking_lot::Mutex;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use zeolite_proto::{Event, EventRef, Filter, Outcome, Seq, Timestamp};
use zeolite_store::{Duplicates, ReadError, Scan, SliceBudget, Store};

use crate::deleted_ids::DeletedIds;
use crate::inbox::{Checked, WriterIn};
use crate::options::Options;
use crate::subscriptions::Subscriptions;

/// The state that handles, the writer and syncs share.
pub(crate) struct Shared {
    pub(crate) store: Store,
    pub(crate) options: Options,
    pub(crate) subscriptions: Arc<Subscriptions>,
    /// The log is committed up to here.
    pub(crate) committed: watch::Receiver<Seq>,
    /// The names of open consumers.
    pub(crate) consumers: Mutex<HashSet<String>>,
    /// Events before this `created_at` were evicted for the size bound.
    pub(crate) evicted_before: AtomicU64,
    /// Stored events that were deleted lately.
    pub(crate) deleted: Mutex<DeletedIds>,
    /// Started by the first sync, and stopped by the writer.
    pub(crate) runtime: Mutex<Option<Runtime>>,
    #[cfg(feature = "sync")]
    pub(crate) downloads: crate::downloads::Downloads,
    pub(crate) verifier: Verifier,
    /// The writer's channel. It needs no bound, since senders wait for their replies.
    pub(crate) inbox: mpsc::Sender<WriterIn>,
    /// The last field, so that `Db::close` learns of the drop after the store is closed.
    pub(crate) _in_use: crossbeam_channel::Sender<()>,
}

impl Shared {
    pub(crate) fn now(&self) -> Timestamp {
        (self.options.clock)()
    }

    /// Passes the matches in one snapshot to `sink`, until it returns false.
    pub(crate) fn scan(
        &self,
        filters: &[Filter],
        mut sink: impl FnMut(Seq, EventRef<'_>) -> bool,
    ) -> Result<(), ReadError> {
        let mut scan = Scan::of_everything(&self.store, filters);
        scan.slice(self.now(), SliceBudget::UNLIMITED, &mut sink).map(drop)
    }

    pub(crate) fn query(&self, filters: &[Filter]) -> Result<Vec<Event>, ReadError> {
        let mut events = Vec::new();
        self.scan(filters, |_, event| {
            events.push(Event::from_stored(event));
            true
        })?;
        Ok(events)
    }

    /// Verifies the signatures of the `Ok` events, and passes earlier rejections through.
    pub(crate) fn verify(&self, events: Vec<Result<Event, Outcome>>) -> Vec<Checked> {
        let unchecked = events.iter().flatten().cloned().collect();
        let verify_batch = |signed: &[_]| self.verifier.verify_batch(signed);
        let checked = self.store.verify_new(unchecked, self.now(), Duplicates::Keep, verify_batch);
        let mut checked = checked.into_iter();
        let mut next = |_| checked.next().expect("each event has a result");
        events.into_iter().map(|event| event.and_then(&mut next)).collect()
    }

    /// The newest matches of a filter, up to its limit.
    pub(crate) fn matches(&self, filter: &Filter) -> Result<Vec<Event>, ReadError> {
        self.query(slice::from_ref(filter))
    }
}
