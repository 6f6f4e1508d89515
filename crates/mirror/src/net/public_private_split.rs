//! Splits an authenticated mirror into lanes, to keep members-only events out of a public store.
//!
//! An upstream does not mark the events that it serves only because of the key. As in a restore, an event
//! counts as public only if it arrives without authentication. So each [`Lane`] gets a worker of its own, and
//! they report as one. A pool never shares a connection between workers with and without a key.

mod filters;
mod report;

use std::collections::BTreeMap;
use std::panic::resume_unwind;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use zeolite_proto::PubKey;

use self::filters::{FilterSplitter, Lane};
use self::report::{LaneState, MergedReport};
use super::store::LocalStore;
use super::worker::{
    CaughtUp, LaneOptions, SessionOptions, WorkerResult, WorkerSetup, next_selection, signer_pubkey,
};
use crate::machine::{KeyUse, Progress, RecentIds, Selection};
use crate::settings::Direction;

/// Downloaded ids that the upload lane skips. A forgotten id costs one redundant upload.
const DOWNLOADED_IDS_MAX: usize = 256 * 1024;

impl<S: LocalStore> WorkerSetup<S> {
    /// Runs until the work ends by itself or `stop` is cancelled.
    pub(crate) async fn run(self, stop: CancellationToken) -> WorkerResult {
        match self.splitter() {
            Some(splitter) => Box::pin(self.run_lanes(splitter, stop)).await,
            None => self.run_worker(LaneOptions::default(), stop).await,
        }
    }

    /// Returns `None` if the store would not publish any authenticated download.
    fn splitter(&self) -> Option<FilterSplitter> {
        let store = self.target.store()?;
        let signer = self.signer.as_ref()?;
        let key = PubKey::from_hex(&signer_pubkey(signer)).ok();
        let splitter = FilterSplitter { private_kinds: store.authenticated_kinds()?, key };
        let has_people = self.session.as_ref().is_some_and(|session| session.selection.is_some());
        let filters = self.settings.all_filters();
        let has_public = has_people || splitter.split_filters(filters).contains_key(&Lane::Public);
        (self.settings.dir.is_down() && has_public).then_some(splitter)
    }

    /// The version of the current selection, and each lane's part of it.
    fn plan(&mut self, splitter: &FilterSplitter) -> (u64, BTreeMap<Lane, Selection>) {
        if let Some(SessionOptions { selection: Some(receiver), .. }) = &mut self.session {
            let (version, selection) = receiver.borrow_and_update().clone();
            return (version, splitter.split_people(&selection));
        }
        let mut parts = splitter.split_filters(self.settings.all_filters());
        if self.settings.dir.is_up() {
            parts.insert(Lane::Upload, Selection::default());
        }
        (0, parts)
    }

    async fn run_lanes(
        mut self,
        splitter: FilterSplitter,
        stop: CancellationToken,
    ) -> WorkerResult {
        let stop = stop.child_token();
        let (sender, mut updates) = mpsc::unbounded_channel();
        let downloaded = Arc::new(Mutex::new(RecentIds::new(DOWNLOADED_IDS_MAX)));
        let downloaded = self.settings.dir.is_up().then_some(downloaded);
        let mut workers = JoinSet::new();
        let mut selections = BTreeMap::new();
        let mut report = MergedReport::default();
        let (version, parts) = self.plan(&splitter);
        let has_private_lane = parts.contains_key(&Lane::Private);
        for (lane, part) in parts {
            let private = (lane == Lane::Private).then(|| part.clone());
            let key_use = match lane {
                Lane::Public => Some(KeyUse::PublicLane { has_private_lane }),
                Lane::Private => Some(KeyUse::PrivateLane),
                Lane::Upload => None,
            };
            let terms = LaneOptions { private, key_use, downloaded: downloaded.clone() };
            let (selection, selected) = watch::channel((version, part));
            let run = self.for_lane(lane, selected, sender.clone());
            report.lanes.insert(lane, LaneState::new(run.progress.subscribe()));
            selections.insert(lane, selection);
            workers.spawn(run_lane(lane, run, terms, sender.clone(), stop.clone()));
        }
        while !workers.is_empty() {
            let mut has_caught_up = false;
            tokio::select! {
                Some(update) = updates.recv() => {
                    if let Update::CaughtUp(lane, caught_up) = update {
                        report.lane(lane).caught_up = Some(caught_up);
                        has_caught_up = true;
                    }
                }
                Some(joined) = workers.join_next() => match joined {
                    Ok((lane, ended)) => report.lane(lane).ended = Some(ended),
                    Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
                    Err(_runtime_has_ended) => break,
                },
                () = next_selection(&mut self.session) => {
                    let (version, parts) = self.plan(&splitter);
                    if parts.keys().eq(selections.keys()) {
                        for (lane, part) in parts {
                            selections[&lane].send_replace((version, part));
                        }
                    } else {
                        // The lanes have changed, so the collector must start a new session.
                        stop.cancel();
                    }
                }
            }
            self.progress.send_replace(report.progress());
            if let (Some(session), Some(caught_up)) = (&self.session, report.caught_up()) {
                if report.has_ended_lane() {
                    // The other lanes have caught up, and the collector schedules the retry.
                    stop.cancel();
                } else if has_caught_up {
                    (session.on_caught_up)(caught_up);
                }
            }
        }
        report.ended(&self.settings)
    }

    fn for_lane(
        &self,
        lane: Lane,
        selected: watch::Receiver<(u64, Selection)>,
        updates: mpsc::UnboundedSender<Update>,
    ) -> Self {
        let mut settings = self.settings.clone();
        settings.dir = if lane == Lane::Upload { Direction::Up } else { Direction::Down };
        settings.up_plugin.take_if(|_| lane != Lane::Upload);
        settings.auth_key_file.take_if(|_| lane == Lane::Public);
        if lane == Lane::Public && self.session.as_ref().is_none_or(|it| it.selection.is_none()) {
            settings.filters.clone_from(&selected.borrow().1.stored);
        }
        let session = self.session.as_ref().map(|session| SessionOptions {
            selection: session.selection.is_some().then_some(selected),
            on_caught_up: Arc::new(move |news| _ = updates.send(Update::CaughtUp(lane, news))),
            ..session.clone()
        });
        Self {
            upstream: self.upstream.clone(),
            target: self.target.clone(),
            settings,
            signer: self.signer.clone().filter(|_| lane != Lane::Public),
            progress: watch::Sender::new(Progress::default()),
            pool: self.pool.clone(),
            session,
        }
    }
}

enum Update {
    Progress,
    CaughtUp(Lane, CaughtUp),
}

async fn run_lane<S: LocalStore>(
    lane: Lane,
    run: WorkerSetup<S>,
    terms: LaneOptions,
    updates: mpsc::UnboundedSender<Update>,
    stop: CancellationToken,
) -> (Lane, WorkerResult) {
    let mut progress = run.progress.subscribe();
    let notify = async move {
        while progress.changed().await.is_ok() {
            _ = updates.send(Update::Progress);
        }
    };
    let (ended, ()) = tokio::join!(Box::pin(run.run_worker(terms, stop)), notify);
    (lane, ended)
}
