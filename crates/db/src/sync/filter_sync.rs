//! The sync of one filter. A mirror copies all matches, so a limit is turned into a time: that of the last
//! row. When deletions or invalid events leave fewer rows, the time moves back and a new mirror takes over.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use zeolite_mirror::{Connector, LocalStore, Mirror, Phase, Progress, Settings, Target};
use zeolite_proto::{Filter, Timestamp};

use super::local::Local;
use super::newest::{Failure, newest};
use crate::limits::{SYNC_REFILL_PERIOD, SYNC_RETRY_MAX};
use crate::synced_rows::Rows;

const NO_ROOM: &str = "Options::bytes_max leaves no room for the older matches of this filter";

pub(super) struct FilterSync {
    pub(super) local: Local,
    pub(super) upstream: Connector,
    pub(super) settings: Settings,
    pub(super) progress: watch::Sender<Progress>,
}

/// Why a mirror is replaced.
enum Refill {
    /// There are too few rows since its start time.
    Older,
    /// A row is gone, and the matches that would move up may have been evicted.
    Anew,
}

impl FilterSync {
    pub(super) async fn run(&self, stop: &CancellationToken) {
        let mut wanted = self.settings.filter.clone();
        while let Some(since) = stop.run_until_cancelled(self.since(&wanted)).await {
            let since = match since {
                Ok(since) => since.filter(|since| Some(*since) > self.settings.filter.since),
                Err(refusal) => return self.end(refusal),
            };
            match self.mirror(since, stop).await {
                Ok(Refill::Older) => {
                    wanted.until = since.map(|since| since.saturating_sub(1));
                    wanted.limit = wanted.limit.map(|limit| limit.saturating_mul(2));
                }
                Ok(Refill::Anew) => wanted = self.settings.filter.clone(),
                Err(end) => return self.end(end),
            }
        }
    }

    fn end(&self, trouble: String) {
        self.progress.send_modify(|progress| {
            progress.phase = Phase::Finished;
            progress.trouble = Some(trouble);
        });
    }

    /// The time of the last of the relay's newest matches. Tries until the relay answers, or refuses for good.
    /// `None` if all matches are wanted, also since there are too few.
    async fn since(&self, filter: &Filter) -> Result<Option<Timestamp>, String> {
        let Some(limit) = filter.limit else { return Ok(None) };
        let now = self.local.0.now();
        let mut pause = Duration::from_secs(1);
        let events = loop {
            let patience = Duration::from_secs(self.settings.timeout_s);
            let connection = self.local.pool().connection(self.upstream.clone());
            match newest(connection, filter, patience).await {
                Ok(events) => break events,
                Err(Failure::Refused(text)) => return Err(text),
                Err(Failure::Temporary(trouble)) => {
                    self.progress.send_modify(|progress| progress.trouble = Some(trouble))
                }
            }
            sleep(pause).await;
            pause = SYNC_RETRY_MAX.min(2 * pause);
        };
        let oldest = events.last().map_or(now, |event| event.created_at().min(now));
        let has_enough = events.len() as u64 >= limit;
        // The mirror gets events again that could not be written.
        self.local.submit(events).await.await;
        Ok(Some(oldest).filter(|oldest| has_enough && oldest.0 > 0))
    }

    /// Mirrors the matches from `since` on, until there are too few rows. The error says why the mirror has ended.
    async fn mirror(
        &self,
        since: Option<Timestamp>,
        stop: &CancellationToken,
    ) -> Result<Refill, String> {
        let mut settings = self.settings.clone();
        settings.filter.since = since.max(settings.filter.since);
        // The record of an earlier sync may cover events that have been evicted since.
        settings.full = self.local.0.options.bytes_max.is_some() && self.rows(None).are_few();
        let had_limit = self.rows(since).has_limit;
        let (progress, seen) = watch::channel(Progress::default());
        let (upstream, target) = (self.upstream.clone(), Target::Store(self.local.clone()));
        let mirror = Mirror { upstream, target, settings, signer: None, progress };
        let stop = stop.child_token();
        let watching = async {
            let refill = self.pass_progress(seen, since, had_limit).await;
            stop.cancel();
            refill
        };
        let running = mirror.run_in(self.local.pool().clone(), stop.clone());
        let (summary, refill) = tokio::join!(running, watching);
        refill.ok_or_else(|| summary.end.to_string())
    }

    /// Returns as soon as the mirror is live with too few rows, and `None` when it has ended.
    async fn pass_progress(
        &self,
        mut seen: watch::Receiver<Progress>,
        since: Option<Timestamp>,
        mut had_limit: bool,
    ) -> Option<Refill> {
        while !matches!(timeout(SYNC_REFILL_PERIOD, seen.changed()).await, Ok(Err(_))) {
            let mut progress = seen.borrow_and_update().clone();
            let evicted_before = Timestamp(self.local.0.evicted_before.load(Ordering::Relaxed));
            let has_evicted = evicted_before > since.unwrap_or_default();
            let is_settled = progress.phase == Phase::Live && !progress.is_incomplete();
            let mut refill = None;
            if is_settled && (since.is_some() || has_evicted) {
                let rows = self.rows(since);
                had_limit |= rows.has_limit;
                if rows.are_few() && has_evicted && had_limit {
                    refill = Some(Refill::Anew);
                } else if rows.are_few() && since.is_some() {
                    refill = Some(Refill::Older);
                } else if rows.is_cut && has_evicted {
                    progress.trouble = Some(NO_ROOM.to_owned());
                }
            }
            if refill.is_some() {
                progress.phase = Phase::CatchUp;
            }
            self.progress.send_if_modified(|shown| std::mem::replace(shown, progress) != *shown);
            if refill.is_some() {
                return refill;
            }
        }
        None
    }

    fn rows(&self, since: Option<Timestamp>) -> Rows {
        let filter = &self.settings.filter;
        Rows::of(&self.local.0, &Filter { since: since.max(filter.since), ..filter.clone() })
    }
}
