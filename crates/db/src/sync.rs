//! Downloads from a relay: a mirror for each filter, with the database as its local side.

mod newest;

use std::fmt::{self, Display};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::runtime::{Builder, Handle};
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};
use zeolite_mirror::{
    Connector, LocalSet, LocalStore, Mirror, Phase, Progress, ReconcileError, Records,
    RelayAddress, Settings, Target, stored_set,
};
use zeolite_proto::{Event, EventId, Filter, Outcome, Reason, Timestamp};

use self::newest::newest;
use crate::db::{Db, supported};
use crate::error::Error;
use crate::inbox::{WriterIn, send};
use crate::limits::SYNC_RETRY_MAX;
use crate::shared::Shared;

/// A running sync. It ends when this is dropped.
#[must_use = "a sync ends when its handle is dropped"]
pub struct SyncHandle {
    url: RelayAddress,
    progress: Vec<watch::Receiver<Progress>>,
    _stop: DropGuard,
    _db: Db,
}

impl SyncHandle {
    /// For each filter: the phase, counts, the latest trouble, such as a failed connection, and what
    /// the relay has not let be copied.
    pub fn progress(&self) -> Vec<Progress> {
        self.progress.iter().map(|progress| progress.borrow().clone()).collect()
    }

    /// Whether the relay's stored events are here, and new ones are being followed.
    pub fn is_live(&self) -> bool {
        self.progress.iter().all(|progress| progress.borrow().phase == Phase::Live)
    }

    /// Waits until the relay's stored events are here, for each filter. While the relay is unreachable
    /// the sync keeps trying, so give this a timeout. Fails if the sync has ended for good.
    /// [`Self::progress`] tells what the relay has not let be copied.
    pub async fn wait_until_live(&self) -> Result<(), Error> {
        for mut progress in self.progress.clone() {
            let has_ended = progress.wait_for(|now| now.phase == Phase::Live).await.is_err();
            if has_ended {
                let reason = progress.borrow().trouble.clone().ok_or(Error::Closed)?;
                return Err(Error::Sync { url: self.url.to_string(), reason });
            }
        }
        Ok(())
    }
}

impl fmt::Debug for SyncHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SyncHandle").field("is_live", &self.is_live()).finish_non_exhaustive()
    }
}

impl Db {
    /// Downloads the missing events that match, by NIP-77 or page by page, and then follows new ones.
    /// It verifies signatures, reconnects by itself and uploads nothing. Each filter has a connection.
    ///
    /// A filter with a `limit` gets the relay's newest matches up to it, and no older ones. A filter with
    /// `authors` also gets their deletions and requests to vanish.
    pub fn sync(&self, url: &str, filters: impl AsRef<[Filter]>) -> Result<SyncHandle, Error> {
        let failed = |why: &dyn Display| Error::Sync { url: url.into(), reason: why.to_string() };
        let url = RelayAddress::parse(url).map_err(|error| failed(&error))?;
        let settings = Settings { url: url.clone(), vanish: true, ..Settings::default() };
        let upstream = Connector::new(url.clone(), None, Duration::from_secs(settings.timeout_s));
        let upstream = upstream.map_err(|error| failed(&error))?;
        let (runtime, stop) = (self.runtime()?, CancellationToken::new());
        let start = |filter: &Filter| {
            let (progress, seen) = watch::channel(Progress::default());
            if filter.matches_nothing() {
                progress.send_modify(|progress| progress.phase = Phase::Live);
                return seen;
            }
            let local = Local(Arc::clone(&self.shared));
            let settings = Settings { filter: filter.clone(), ..settings.clone() };
            let (upstream, target) = (upstream.clone(), Target::Store(local.clone()));
            let mirror = Mirror { upstream, target, settings, signer: None, progress };
            runtime.spawn(local.run(mirror, stop.clone()));
            seen
        };
        let progress = supported(&filters)?.iter().map(start).collect();
        Ok(SyncHandle { url, progress, _stop: stop.drop_guard(), _db: self.clone() })
    }

    fn runtime(&self) -> Result<Handle, Error> {
        let mut slot = self.shared.runtime.lock();
        self.shared.committed.has_changed().map_err(|_| Error::Closed)?;
        if let Some(runtime) = &*slot {
            return Ok(runtime.handle().clone());
        }
        let mut builder = Builder::new_multi_thread();
        let runtime = builder.worker_threads(2).thread_name("zeolite-sync").enable_all().build();
        Ok(slot.insert(runtime.map_err(Error::Thread)?).handle().clone())
    }
}

#[derive(Clone)]
struct Local(Arc<Shared>);

impl Local {
    async fn run(self, mut mirror: Mirror<Self>, stop: CancellationToken) {
        let Some(since) = stop.run_until_cancelled(self.since(&mirror)).await else { return };
        mirror.settings.filter.since = since.max(mirror.settings.filter.since);
        let progress = mirror.progress.clone();
        let end = mirror.run(stop).await.end;
        progress.send_modify(|progress| progress.trouble = Some(end.to_string()));
    }

    /// Turns the filter's limit into a time, since a mirror copies all matches. Tries until the relay
    /// answers. `None` if all matches are wanted.
    async fn since(&self, mirror: &Mirror<Self>) -> Option<Timestamp> {
        let limit = mirror.settings.filter.limit?;
        let mut pause = Duration::from_secs(1);
        let events = loop {
            let patience = Duration::from_secs(mirror.settings.timeout_s);
            match newest(&mirror.upstream, &mirror.settings.filter, patience).await {
                Ok(events) => break events,
                Err(trouble) => {
                    mirror.progress.send_modify(|progress| progress.trouble = Some(trouble))
                }
            }
            sleep(pause).await;
            pause = SYNC_RETRY_MAX.min(2 * pause);
        };
        let oldest = events.last().map(|event| event.created_at().min(self.0.now()));
        // The mirror gets events again that could not be written.
        self.submit(events).await.await;
        // Fewer events than the limit may mean that the relay has a lower one, so only an empty answer
        // proves that there is no long history.
        oldest.or((limit == 0).then(|| self.0.now()))
    }

    /// Refuses what the size bound would evict again: the mirror would fetch it for ever.
    fn check_age(&self, event: Event) -> Result<Event, Outcome> {
        let Shared { options, evicted_before, .. } = &*self.0;
        let is_old = event.created_at().0 < evicted_before.load(Ordering::Relaxed)
            && !options.keep.iter().any(|filter| filter.matches(event.view()));
        match is_old {
            true => Err(Outcome::Blocked(Reason::blocked("older than the database keeps"))),
            false => Ok(event),
        }
    }
}

impl LocalStore for Local {
    async fn submit(
        &self,
        events: Vec<Event>,
    ) -> impl Future<Output = Vec<Outcome>> + Send + 'static {
        let count = events.len();
        let batch = self.0.verify(events.into_iter().map(|event| self.check_age(event)).collect());
        let written = send(&self.0.inbox, |reply| WriterIn::Insert(batch, reply));
        async move { written.await.unwrap_or_else(|_| vec![Outcome::Failed; count]) }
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
        let rules = options.bytes_max.map(|bytes_max| format!("{bytes_max} {:?}", options.keep));
        Some(Records::new(store.clone(), rules.as_deref().unwrap_or_default(), rules.is_some()))
    }
}
