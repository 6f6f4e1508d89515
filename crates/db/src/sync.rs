//! Downloads from a relay: a mirror for each filter, with the database as its local side.

mod local;
mod newest;

use std::fmt::{self, Display};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};
use zeolite_mirror::{
    Connector, LocalStore, Mirror, Phase, Progress, RelayAddress, Settings, Target,
};
use zeolite_proto::{Filter, Timestamp};

pub(crate) use self::local::Local;
use self::newest::{Failure, newest};
use crate::db::{Db, supported};
use crate::error::Error;
use crate::limits::SYNC_RETRY_MAX;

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
    /// It verifies signatures, reconnects by itself and uploads nothing.
    ///
    /// All syncs of a database with one URL share a connection, as far as the relay's number of
    /// subscriptions allows: nine filters at a relay that allows 20. An event that several relays offer by
    /// NIP-77 is downloaded from one.
    ///
    /// A filter with a `limit` gets the relay's newest matches up to it, and no older ones. Its sync ends
    /// if the relay refuses every part of it for good. A filter with `authors` also gets their deletions and
    /// requests to vanish.
    pub fn sync(&self, url: &str, filters: impl AsRef<[Filter]>) -> Result<SyncHandle, Error> {
        let failed = |why: &dyn Display| Error::Sync { url: url.into(), reason: why.to_string() };
        let url = RelayAddress::parse(url).map_err(|error| failed(&error))?;
        let settings = Settings { url: url.clone(), vanish: true, ..Settings::default() };
        let upstream = Connector::new(url.clone(), None, Duration::from_secs(settings.timeout_s));
        let upstream = upstream.map_err(|error| failed(&error))?;
        let local = Local::new(&self.shared);
        let runtime = local.runtime()?;
        let stop = CancellationToken::new();
        let start = |filter: &Filter| {
            let (progress, seen) = watch::channel(Progress::default());
            if filter.matches_nothing() {
                progress.send_modify(|progress| progress.phase = Phase::Live);
                return seen;
            }
            let settings = Settings { filter: filter.clone(), ..settings.clone() };
            let (upstream, target) = (upstream.clone(), Target::Store(local.clone()));
            let mirror = Mirror { upstream, target, settings, signer: None, progress };
            runtime.spawn(local.clone().run(mirror, stop.clone()));
            seen
        };
        let progress = supported(&filters)?.iter().map(start).collect();
        Ok(SyncHandle { url, progress, _stop: stop.drop_guard(), _db: self.clone() })
    }
}

impl Local {
    async fn run(self, mut mirror: Mirror<Self>, stop: CancellationToken) {
        let Some(since) = stop.run_until_cancelled(self.since(&mirror)).await else { return };
        let since = match since {
            Ok(since) => since,
            Err(refusal) => {
                return mirror.progress.send_modify(|progress| {
                    progress.phase = Phase::Finished;
                    progress.trouble = Some(refusal);
                });
            }
        };
        mirror.settings.filter.since = since.max(mirror.settings.filter.since);
        let progress = mirror.progress.clone();
        let end = mirror.run_in(self.pool().clone(), stop).await.end;
        progress.send_modify(|progress| progress.trouble = Some(end.to_string()));
    }

    /// Turns the filter's limit into a time, since a mirror copies all matches. Tries until the relay
    /// answers, or refuses for good. `None` if all matches are wanted.
    async fn since(&self, mirror: &Mirror<Self>) -> Result<Option<Timestamp>, String> {
        let Some(limit) = mirror.settings.filter.limit else { return Ok(None) };
        let mut pause = Duration::from_secs(1);
        let events = loop {
            let patience = Duration::from_secs(mirror.settings.timeout_s);
            let connection = self.pool().connection(mirror.upstream.clone());
            match newest(connection, &mirror.settings.filter, patience).await {
                Ok(events) => break events,
                Err(Failure::Refused(text)) => return Err(text),
                Err(Failure::Temporary(trouble)) => {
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
        Ok(oldest.or((limit == 0).then(|| self.0.now())))
    }
}
