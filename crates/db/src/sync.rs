//! Downloads from a relay: a mirror for each filter, with the database as its local side.

mod filter_sync;
mod local;
mod newest;

use std::fmt::{self, Display};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};
use zeolite_mirror::{Cause, Connector, Finding, Phase, Progress, RelayAddress, Settings};
use zeolite_proto::Filter;

use self::filter_sync::FilterSync;
pub(crate) use self::local::Local;
use crate::db::{Db, check_supported};
use crate::error::Error;

/// A running sync. It ends when this is dropped.
#[must_use = "a sync ends when its handle is dropped"]
pub struct SyncHandle {
    url: RelayAddress,
    progress: Vec<watch::Receiver<Progress>>,
    /// The newest matches of these filters are exempt from eviction while the handle exists.
    _filters: Arc<[Filter]>,
    _stop: DropGuard,
    _db: Db,
}

impl SyncHandle {
    /// For each filter: the phase, the counts, the latest error, such as a failed connection, and
    /// what could not be copied.
    pub fn progress(&self) -> Vec<Progress> {
        self.progress.iter().map(|progress| progress.borrow().clone()).collect()
    }

    /// Whether the backfill is complete, and new events are being followed.
    pub fn is_live(&self) -> bool {
        self.progress.iter().all(|progress| {
            let progress = progress.borrow();
            let is_followed = !has_finding(&progress, Cause::NotLive);
            progress.phase == Phase::Live && is_followed && failure(&progress).is_none()
        })
    }

    /// Waits until the relay's stored events are here, for each filter. While the relay is unreachable
    /// the sync keeps trying, so give this a timeout.
    ///
    /// Fails if the relay rejects a whole filter or does not serve all of its matches, or if the
    /// sync has ended permanently. [`Self::progress`] reports smaller gaps, such as individual
    /// kinds that the relay refuses to serve.
    pub async fn wait_until_live(&self) -> Result<(), Error> {
        for mut progress in self.progress.clone() {
            let live = progress.wait_for(|now| now.phase == Phase::Live).await;
            let reason = match live.map(|now| failure(&now).map(|it| it.what.clone())) {
                Ok(None) => continue,
                Ok(Some(what)) => what,
                Err(_) => progress.borrow().trouble.clone().ok_or(Error::Closed)?,
            };
            return Err(Error::Sync { url: self.url.to_string(), reason });
        }
        Ok(())
    }
}

fn has_finding(progress: &Progress, cause: Cause) -> bool {
    progress.findings.iter().any(|finding| finding.cause == cause)
}

/// A sync never authenticates, so kinds that require authentication count as refused kinds.
fn failure(progress: &Progress) -> Option<&Finding> {
    let is_of_kinds = |it: &Finding| {
        it.cause == Cause::PrivateUnread
            || (it.cause == Cause::Login && has_finding(progress, Cause::RefusedKinds))
    };
    progress.findings.iter().find(|finding| finding.is_failure && !is_of_kinds(finding))
}

impl fmt::Debug for SyncHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SyncHandle").field("is_live", &self.is_live()).finish_non_exhaustive()
    }
}

impl Db {
    /// Downloads the matching events that the database lacks, with NIP-77 or pagination, and then
    /// follows new ones. It verifies signatures, reconnects automatically and uploads nothing.
    ///
    /// A database's syncs with the same URL share a connection, as far as the relay's subscription
    /// limit allows: nine filters at a relay that allows 20. An event that several relays offer
    /// through NIP-77 is downloaded only once.
    ///
    /// - A filter without a `limit` downloads the relay's entire matching history. With a `limit`,
    ///   the sync paginates until it has that many events, and fetches older ones when deletions
    ///   leave too few.
    /// - If the relay refuses to serve some kinds, the sync still fetches the others. If it rejects
    ///   a whole filter, for example with `blocked:` or `restricted:`, `wait_until_live` fails with
    ///   the reason and `is_live` is false. A sync with a `limit` then ends.
    /// - At a relay that ignores `limit` and has 100 or more matches, a backdated event can take up
    ///   to an hour to arrive, or longer if the relay lacks NIP-77, because the live subscription
    ///   has to use `since` instead. `trouble` in its progress says so.
    /// - Deletions and requests to vanish take effect if the filter has `authors`, or if its `kinds`
    ///   admit kind 5. Otherwise, deleted events stay in the database.
    ///
    /// [`Options::bytes_max`](crate::Options::bytes_max) does not evict the newest matches of a
    /// running sync: as many as its `limit`, or else 1,000. Together these may take half of
    /// `bytes_max`. If a filter needs more than its share, `trouble` in its progress says so.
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
            let sync =
                FilterSync { local: local.clone(), upstream: upstream.clone(), settings, progress };
            let stop = stop.clone();
            runtime.spawn(async move { sync.run(&stop).await });
            seen
        };
        let filters: Arc<[Filter]> = check_supported(&filters)?.into();
        self.shared.downloads.synced.lock().push(Arc::downgrade(&filters));
        let progress = filters.iter().map(start).collect();
        let (_stop, _db) = (stop.drop_guard(), self.clone());
        Ok(SyncHandle { url, progress, _filters: filters, _stop, _db })
    }
}
