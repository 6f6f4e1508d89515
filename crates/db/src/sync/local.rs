//! Implements `LocalStore`, so that mirrors can download into the database.

use std::cell::LazyCell;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::runtime::{Builder, Handle};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use zeolite_mirror::{LocalSet, LocalStore, Pool, ReconcileError, Records, stored_set};
use zeolite_proto::{Event, EventId, Filter, Outcome, Reason};

use crate::error::Error;
use crate::inbox::{Checked, WriterIn, send};
use crate::shared::Shared;
use crate::synced_rows::{self, Rows};

#[derive(Clone)]
pub(crate) struct Local(pub(super) Arc<Shared>);

impl Local {
    pub(crate) fn new(shared: &Arc<Shared>) -> Self {
        Self(Arc::clone(shared))
    }

    pub(crate) fn pool(&self) -> &Pool {
        &self.0.downloads.pool
    }

    /// Returns the runtime shared by all mirrors, starting it on first use.
    pub(crate) fn runtime(&self) -> Result<Handle, Error> {
        let mut slot = self.0.runtime.lock();
        self.0.committed.has_changed().map_err(|_| Error::Closed)?;
        if let Some(runtime) = &*slot {
            return Ok(runtime.handle().clone());
        }
        let mut builder = Builder::new_multi_thread();
        let runtime = builder.worker_threads(2).thread_name("zeolite-sync").enable_all().build();
        Ok(slot.insert(runtime.map_err(Error::Thread)?).handle().clone())
    }

    /// Verifies signatures on a blocking thread, since batches from many upstreams could starve the
    /// runtime's sockets and timers for seconds. `None` if the runtime is shutting down.
    async fn verify(&self, events: Vec<Event>) -> Option<Vec<Checked>> {
        let _permit = self.0.downloads.verifiers.acquire().await.ok()?;
        let local = self.clone();
        spawn_blocking(move || local.0.verify(local.reject_too_old(events))).await.ok()
    }

    /// Rejects events below the eviction watermark, to avoid an endless fetch-and-evict loop.
    fn reject_too_old(&self, events: Vec<Event>) -> Vec<Result<Event, Outcome>> {
        let Shared { options, evicted_before, .. } = &*self.0;
        let evicted_before = evicted_before.load(Ordering::Relaxed);
        let synced = LazyCell::new(|| synced_rows::of_all_syncs(&self.0));
        let is_exempt = |event: &Event| {
            let is_row = |(filter, rows): &(Filter, Rows)| {
                filter.matches(event.view()) && rows.would_include(event.created_at())
            };
            options.keep.iter().any(|filter| filter.matches(event.view()))
                || synced.iter().any(is_row)
        };
        let check = |event: Event| {
            if event.created_at().0 < evicted_before && !is_exempt(&event) {
                return Err(Outcome::Blocked(Reason::blocked("older than the database keeps")));
            }
            Ok(event)
        };
        events.into_iter().map(check).collect()
    }
}

impl LocalStore for Local {
    async fn submit(
        &self,
        events: Vec<Event>,
    ) -> impl Future<Output = Vec<Outcome>> + Send + 'static {
        let count = events.len();
        let batch = self.verify(events).await;
        let written =
            batch.map(|batch| send(&self.0.inbox, |reply| WriterIn::Insert(batch, reply)));
        async move {
            let outcomes = match written {
                Some(written) => written.await.ok(),
                None => None,
            };
            outcomes.unwrap_or_else(|| vec![Outcome::Failed; count])
        }
    }

    fn set(&self, filter: &Filter) -> Result<LocalSet, ReconcileError> {
        let clock = Arc::clone(&self.0.options.clock);
        stored_set(&self.0.store, filter, move || clock())
    }

    /// Only uploads call this and `follow`. No event leaves the database: it may hold decrypted messages.
    fn fetch(&self, ids: &[EventId], _: usize) -> Result<Vec<Option<Event>>, String> {
        Ok(vec![None; ids.len()])
    }

    fn follow(&self, _: Filter, _: mpsc::Sender<Vec<Event>>) {}

    fn records(&self) -> Option<Records> {
        let Shared { store, options, .. } = &*self.0;
        let keep: Vec<_> = options.keep.iter().map(Filter::to_string).collect();
        let rules = options.bytes_max.map(|bytes_max| format!("{bytes_max} {}", keep.join(" ")));
        Some(Records::new(store.clone(), rules.as_deref().unwrap_or_default(), rules.is_some()))
    }
}
