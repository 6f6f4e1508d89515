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

impl FilterSync {
    pub(super) async fn run(&self, stop: &CancellationToken) {
        let mut wanted = self.settings.filter.clone();
        while let Some(since) = stop.run_until_cancelled(self.since(&wanted)).await {
            let since = match since {
                Ok(since) => since.filter(|since| Some(*since) > self.settings.filter.since),
                Err(refusal) => return self.end(refusal),
            };
            if let Some(end) = self.mirror(since, stop).await {
                return self.end(end);
            }
            wanted.until = since.map(|since| since.saturating_sub(1));
            wanted.limit = wanted.limit.map(|limit| limit.saturating_mul(2));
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

    /// Mirrors the matches from `since` on. Returns why that has ended, or `None` if older ones are needed.
    async fn mirror(&self, since: Option<Timestamp>, stop: &CancellationToken) -> Option<String> {
        let mut settings = self.settings.clone();
        settings.filter.since = since.max(settings.filter.since);
        // The record of an earlier sync may cover events that have been evicted since.
        settings.full = self.local.0.options.bytes_max.is_some() && self.rows(None).are_few();
        let (progress, seen) = watch::channel(Progress::default());
        let (upstream, target) = (self.upstream.clone(), Target::Store(self.local.clone()));
        let mirror = Mirror { upstream, target, settings, signer: None, progress };
        let stop = stop.child_token();
        let watching = async {
            let needs_older = self.pass_progress(seen, since).await;
            stop.cancel();
            needs_older
        };
        let running = mirror.run_in(self.local.pool().clone(), stop.clone());
        let (summary, needs_older) = tokio::join!(running, watching);
        (!needs_older).then(|| summary.end.to_string())
    }

    /// True as soon as the mirror is live with too few rows, and false when it has ended.
    async fn pass_progress(
        &self,
        mut seen: watch::Receiver<Progress>,
        since: Option<Timestamp>,
    ) -> bool {
        while !matches!(timeout(SYNC_REFILL_PERIOD, seen.changed()).await, Ok(Err(_))) {
            let mut progress = seen.borrow_and_update().clone();
            let evicted_before = Timestamp(self.local.0.evicted_before.load(Ordering::Relaxed));
            let has_evicted = evicted_before > since.unwrap_or_default();
            let is_settled = progress.phase == Phase::Live && !progress.is_incomplete();
            let rows = (is_settled && (since.is_some() || has_evicted)).then(|| self.rows(since));
            let needs_older = since.is_some() && rows.as_ref().is_some_and(Rows::are_few);
            if needs_older {
                progress.phase = Phase::CatchUp;
            } else if has_evicted && rows.is_some_and(|rows| rows.is_cut) {
                progress.trouble = Some(NO_ROOM.to_owned());
            }
            self.progress.send_if_modified(|shown| std::mem::replace(shown, progress) != *shown);
            if needs_older {
                return true;
            }
        }
        false
    }

    fn rows(&self, since: Option<Timestamp>) -> Rows {
        let filter = &self.settings.filter;
        Rows::of(&self.local.0, &Filter { since: since.max(filter.since), ..filter.clone() })
    }
}
