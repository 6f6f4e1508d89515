//! The IO loop of one mirror: feeds inputs to the state machine and executes its effects.
//!
//! ```text
//!              +--> writer task ----> upstream ----> reader task, which parses
//!              |                                          | batches, bounded
//!   machine <--+-- worker <-------------------------------+
//!              |     ^  ^---- new events of the store, bounded
//!              |     +------- results from the store
//!              +--> store: a task that submits events, and blocking threads
//! ```

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};
use tokio_util::sync::CancellationToken;
use zeolite_client::{Connection, Connector, Incoming, clock_origin};
use zeolite_proto::{Event, EventId, Filter};

use super::anonymous_access::AnonymousAccessCheck;
use super::copy_counter::CopyRecorder;
use super::live_positions::LivePositions;
use super::pool::Pool;
use super::records::SyncStatePersister;
use super::store::{LocalStore, LogBatch, StoreWorker};
use super::up_policy::{UpPolicy, Verdict};
use crate::machine::{
    Claims, Counts, Effect, End, Flow, Input, KeyUse, Machine, Phase, Progress, RecentIds,
    Selection, SharedDelivery, Side, Summary, SyncSubject, may_authenticate,
};
use crate::settings::Settings;

/// Channel capacity for batches of new local events. A full channel applies backpressure.
const LIVE_BATCHES_MAX: usize = 4;

/// Store results handled per iteration. Batching them yields fewer, larger effects.
const RESULT_BATCH_MAX: usize = 64;

/// Signs a NIP-42 authentication event, given the relay URL and the challenge. Returns the event's
/// id and JSON.
pub type LoginSigner = Arc<dyn Fn(&str, &str) -> (EventId, String) + Send + Sync>;

/// The local side of a mirror, which is kept in sync with the upstream.
#[derive(Clone)]
pub enum Target<S> {
    /// A store that implements [`LocalStore`].
    Store(S),
    /// A second relay.
    Relay(Connector),
}

impl<S> Target<S> {
    pub(crate) fn store(&self) -> Option<&S> {
        if let Self::Store(store) = self { Some(store) } else { None }
    }

    pub(crate) fn map_store<T>(self, map: impl FnOnce(S) -> T) -> Target<T> {
        match self {
            Self::Store(store) => Target::Store(map(store)),
            Self::Relay(connector) => Target::Relay(connector),
        }
    }
}

/// Everything needed to start a worker.
pub(crate) struct WorkerSetup<S> {
    pub upstream: Connector,
    pub target: Target<Arc<S>>,
    pub settings: Settings,
    pub signer: Option<LoginSigner>,
    pub progress: watch::Sender<Progress>,
    pub pool: Option<Pool>,
    pub session: Option<SessionOptions>,
}

/// Options for a worker that runs as one of a collector's sync sessions.
#[derive(Clone)]
pub(crate) struct SessionOptions {
    /// Whether the upstream was discovered in a relay list, rather than configured.
    pub is_listed: bool,
    /// Whether this is a one-shot run, and the relay is configured or a configured person's.
    pub is_essential: bool,
    /// Overrides the configured filters. The number is a version that increases with each change.
    pub selection: Option<watch::Receiver<(u64, Selection)>>,
    /// Identifies the sync state file, which is otherwise keyed by the filters.
    pub sync_state_name: Option<String>,
    /// Whether to persist sync state. False if no later session would use it.
    pub saves_sync_state: bool,
    pub copy_recorder: Option<CopyRecorder>,
    /// Tracks upload results. Set only for a restore.
    pub delivery: Option<SharedDelivery>,
    /// Overrides the pool's deduplication table, if other sessions' downloads must not count.
    pub claims: Option<Arc<Claims>>,
    /// Called whenever a live session finishes a catch-up.
    pub on_caught_up: Arc<dyn Fn(CaughtUp) + Send + Sync>,
}

/// Options for a worker that runs one lane of an authenticated mirror.
#[derive(Default)]
pub(super) struct LaneOptions {
    /// Filters for private kinds, which override the configured filters.
    pub private: Option<Selection>,
    pub key_use: Option<KeyUse>,
    /// The events that any of the run's workers has downloaded, which are not uploaded again.
    pub downloaded: Option<Arc<Mutex<RecentIds>>>,
}

/// Notification that a live session has finished a catch-up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CaughtUp {
    /// The version of the filter selection that was synced.
    pub version: u64,
    pub has_answered: bool,
    pub is_live_refused: bool,
}

pub(crate) struct WorkerResult {
    pub summary: Summary,
    /// Whether the upstream responded to any message.
    pub has_answered: bool,
}

impl WorkerResult {
    /// The result of a session that ended before connecting.
    pub(crate) fn without_connecting(end: End) -> Self {
        let summary = Summary { end, counts: Counts::default() };
        Self { summary, has_answered: false }
    }
}

struct Worker<S> {
    machine: Machine,
    start: Instant,
    upstream: Connection,
    /// Exactly one of `relay` and `store` is set, depending on the target.
    relay: Option<Connection>,
    store: Option<StoreWorker<S>>,
    persister: Option<SyncStatePersister>,
    positions: Option<LivePositions<S>>,
    up_policy: Option<UpPolicy>,
    signer: Option<LoginSigner>,
    progress: watch::Sender<Progress>,
    summary: Option<Summary>,
    session: Option<SessionOptions>,
    lane: LaneOptions,
    /// The version of the current filter selection.
    version: u64,
    last_notified: Option<CaughtUp>,
}

impl<S: LocalStore> WorkerSetup<S> {
    /// Wraps the target store in an adapter.
    pub(crate) fn with_store<V>(self, view: impl FnOnce(Arc<S>) -> V) -> WorkerSetup<V> {
        let Self { upstream, target, settings, signer, progress, pool, session } = self;
        let target = target.map_store(|store| Arc::new(view(store)));
        WorkerSetup { upstream, target, settings, signer, progress, pool, session }
    }

    fn into_worker(
        self,
        lane: LaneOptions,
        results: mpsc::UnboundedSender<Input>,
        follow: mpsc::Sender<Vec<Event>>,
    ) -> Worker<S> {
        // Seeds the jitter, so that mirrors do not reconnect in lockstep.
        let seed = RandomState::new().hash_one(()) as u32;
        let up_policy = UpPolicy::new(&self.settings);
        let is_store = matches!(self.target, Target::Store(_));
        let signer_at = |side| {
            self.signer.as_ref().filter(|_| is_store || may_authenticate(&self.settings, side))
        };
        let (upstream_signer, relay_signer) = (signer_at(Side::From), signer_at(Side::Into));
        let connect = |connector, signer: Option<&LoginSigner>| match &self.pool {
            Some(pool) => {
                let login = signer.map(signer_pubkey).unwrap_or_default();
                pool.connections().join(connector, &login)
            }
            None => Connection::new(connector, true),
        };
        let (mut machine, relay, store) = match self.target {
            Target::Store(store) => {
                // With several filters, follow all local events and let the machine filter them.
                let filter = match self.settings.all_filters() {
                    [filter] if !Machine::uploads_removals(&self.settings) => filter.clone(),
                    _ => Filter::default(),
                };
                let copy_recorder =
                    self.session.as_ref().and_then(|session| session.copy_recorder.clone());
                let access_check = upstream_signer.map(|_| {
                    AnonymousAccessCheck::new(
                        self.upstream.clone(),
                        Duration::from_secs(self.settings.timeout_s),
                        self.session.as_ref().is_some_and(|session| session.is_listed),
                    )
                });
                let store = StoreWorker::new(store, filter, results, follow, access_check);
                let store = store.in_pool(self.pool.clone(), copy_recorder);
                (Machine::new(self.settings, seed), None, Some(store))
            }
            Target::Relay(connector) => {
                let relay = connect(connector, relay_signer);
                (Machine::between_relays(self.settings, seed), Some(relay), None)
            }
        };
        if machine.settings().dir.is_up() {
            machine.share_upload_throttle(Side::From, &self.upstream.address);
        }
        if let Some(relay) = &relay {
            machine.share_upload_throttle(Side::Into, &relay.connector().address);
        }
        if let Some(pool) = &self.pool {
            let own = self.session.as_ref().and_then(|session| session.claims.clone());
            machine.join_claim_table(own.unwrap_or_else(|| pool.claims()));
        }
        if let Some(session) = &self.session {
            let subject = if session.selection.is_some() {
                SyncSubject::People
            } else {
                SyncSubject::Filters
            };
            machine.use_collector_strategy(subject, session.is_listed, session.is_essential);
            machine.set_delivery(session.delivery.clone());
        }
        if let Some(key_use) = lane.key_use {
            machine.restrict_key(key_use);
        }
        if let Some(selection) = &lane.private {
            machine.set_filters(selection);
        }
        Worker {
            machine,
            start: clock_origin(),
            upstream: connect(self.upstream, upstream_signer),
            relay,
            store,
            persister: None,
            positions: None,
            up_policy,
            signer: self.signer,
            progress: self.progress,
            summary: None,
            session: self.session,
            lane,
            version: 0,
            last_notified: None,
        }
    }

    /// Runs until the machine ends by itself or `stop` is cancelled.
    pub(super) async fn run_worker(
        self,
        lane: LaneOptions,
        stop: CancellationToken,
    ) -> WorkerResult {
        let (results, mut result_receiver) = mpsc::unbounded_channel();
        let (follow, mut followed) = mpsc::channel(LIVE_BATCHES_MAX);
        let mut worker = self.into_worker(lane, results, follow);
        worker.apply_selection();
        worker.persister = worker.load_sync_state().await;
        if worker.persister.is_none() {
            worker.machine.disable_digests();
        }
        let (log_sender, mut log) = mpsc::channel(LIVE_BATCHES_MAX);
        worker.positions = worker.load_positions(log_sender).await;
        worker.update_horizon();
        if let Some(hints) = worker.machine.connection_hints() {
            worker.upstream.connector().use_hints(hints);
        }
        let mut is_stopping = false;
        let mut every_second = interval(Duration::from_secs(1));
        every_second.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            worker.execute_effects();
            if let Some(summary) = worker.summary.take() {
                let has_answered = worker.machine.has_answered();
                worker.close().await;
                return WorkerResult { summary, has_answered };
            }
            let wants_messages = worker.machine.wants_messages(Side::From);
            let deadline = worker.machine.deadline();
            tokio::select! {
                biased;
                () = stop.cancelled(), if !is_stopping => {
                    is_stopping = true;
                    worker.handle(Side::From, Input::Stop);
                }
                Some(answer) = result_receiver.recv() => {
                    worker.handle(Side::From, answer);
                    for _ in 1..RESULT_BATCH_MAX {
                        let Ok(answer) = result_receiver.try_recv() else { break };
                        worker.handle(Side::From, answer);
                    }
                }
                () = sleep_until(worker.start + deadline.unwrap_or_default()), if deadline.is_some() => {
                    worker.handle(Side::From, Input::DeadlineReached);
                }
                _ = every_second.tick() => {
                    worker.persist_sync_state().await;
                    worker.save_positions();
                    worker.update_horizon();
                    worker.publish_progress(true);
                }
                () = next_selection(&mut worker.session) => worker.apply_selection(),
                Some(verdicts) = async { Some(worker.up_policy.as_mut()?.next().await) } => {
                    verdicts.into_iter().for_each(|verdict| worker.apply_verdict(verdict));
                }
                Some(events) = followed.recv(), if worker.machine.wants_local_events() => {
                    worker.handle_local_events(events);
                }
                Some((events, seq)) = log.recv(), if worker.machine.wants_local_events() => {
                    worker.handle_local_events(events);
                    worker.handle(Side::From, Input::LogRead(seq));
                }
                Some(batch) = async { Some(worker.relay.as_mut()?.next(true).await) } => {
                    worker.handle_batch(Side::Into, batch);
                }
                batch = worker.upstream.next(wants_messages) => {
                    worker.handle_batch(Side::From, batch);
                }
            }
        }
    }
}

/// Returns the signer's hex pubkey, by signing a dummy event that is never sent.
pub(crate) fn signer_pubkey(signer: &LoginSigner) -> String {
    let login: serde_json::Value = serde_json::from_str(&signer("", "").1).unwrap_or_default();
    login["pubkey"].as_str().unwrap_or_default().to_owned()
}

pub(super) async fn next_selection(session: &mut Option<SessionOptions>) {
    if let Some(SessionOptions { selection: Some(selection), .. }) = session
        && selection.changed().await.is_ok()
    {
        return;
    }
    std::future::pending().await
}

impl<S: LocalStore> Worker<S> {
    async fn load_sync_state(&mut self) -> Option<SyncStatePersister> {
        if self.session.as_ref().is_some_and(|session| !session.saves_sync_state) {
            return None;
        }
        let store = &self.store.as_ref()?.store;
        let records = store.records().filter(|_| !self.machine.settings().dry_run)?;
        let mut login = self.signer.as_ref().map(signer_pubkey).unwrap_or_default();
        if self.lane.private.is_some() {
            // The private lane covers only part of the filters, so it needs its own sync state.
            login += " private";
        }
        let name = self.session.as_ref().and_then(|session| session.sync_state_name.clone());
        SyncStatePersister::load(records, &store.policy_state(), &login, name, &mut self.machine)
            .await
    }

    async fn persist_sync_state(&mut self) {
        if let (Some(persister), Some(worker)) = (&mut self.persister, &self.store)
            && let Some(records) = worker.store.records()
        {
            persister.check_policy_state(|| worker.store.policy_state(), &mut self.machine);
            persister.save_if_due(records, &mut self.machine).await;
        }
    }

    async fn load_positions(&mut self, log: mpsc::Sender<LogBatch>) -> Option<LivePositions<S>> {
        let worker = self.store.as_mut().filter(|_| self.machine.settings().live_only)?;
        let download =
            if self.lane.private.is_some() { Flow::PrivateDownload } else { Flow::Download };
        let positions =
            LivePositions::load(Arc::clone(&worker.store), download, &mut self.machine).await;
        worker.resumed = positions.uploaded().map(|after| (after, log));
        Some(positions)
    }

    fn save_positions(&mut self) {
        if let Some(positions) = &mut self.positions {
            // A download's position also advances while the upstream is quiet.
            self.machine.handle(self.start.elapsed(), Side::From, Input::DeadlineReached);
            positions.save(&self.machine);
        }
    }

    fn handle_local_events(&mut self, mut events: Vec<Event>) {
        if let Some(downloaded) = &self.lane.downloaded {
            events.retain(|event| !downloaded.lock().contains(&event.id()));
        }
        events.into_iter().for_each(|event| self.handle(Side::From, Input::LocalLive(event)));
    }

    fn update_horizon(&mut self) {
        if let Some(horizon) = self.store.as_ref().and_then(|worker| worker.store.horizon()) {
            self.machine.set_horizon(horizon);
        }
    }

    fn handle_batch(&mut self, side: Side, batch: Vec<Incoming>) {
        batch.into_iter().for_each(|incoming| self.handle(side, incoming.into()));
    }

    fn handle(&mut self, side: Side, input: Input) {
        if let (Side::From, Input::Disconnected { .. }, Some(up_policy)) =
            (side, &input, &mut self.up_policy)
        {
            up_policy.forget_events();
        }
        let now = self.start.elapsed();
        if let Input::Disconnected { reason } = &input
            && let connector = self.connection_for(side).connector()
            && let Some(failure) = connector.last_failure()
        {
            let is_transient = connector.is_failure_transient();
            return self.machine.handle_failed_dial(now, side, reason, &failure, is_transient);
        }
        self.machine.handle(now, side, input);
    }

    fn connection_for(&mut self, side: Side) -> &mut Connection {
        match (side, &mut self.relay) {
            (Side::Into, Some(relay)) => relay,
            _ => &mut self.upstream,
        }
    }

    /// Gives the machine the collector's latest selection.
    fn apply_selection(&mut self) {
        if let Some(SessionOptions { selection: Some(selection), .. }) = &mut self.session {
            let (version, selection) = selection.borrow_and_update().clone();
            self.version = version;
            self.machine.set_filters(&selection);
        }
    }

    fn notify_caught_up(&mut self) {
        let Some(session) = &self.session else { return };
        let caught_up = (self.machine.progress().phase == Phase::Live).then(|| CaughtUp {
            version: self.version,
            has_answered: self.machine.has_answered(),
            is_live_refused: self.machine.is_live_refused(),
        });
        if std::mem::replace(&mut self.last_notified, caught_up) != caught_up
            && let Some(caught_up) = caught_up
        {
            self.publish_progress(true);
            (session.on_caught_up)(caught_up);
        }
    }

    fn apply_verdict(&mut self, verdict: Verdict) {
        match verdict {
            Verdict::Pass(message) => self.upstream.send(message),
            Verdict::Refuse(input) => self.handle(Side::From, input),
        }
    }

    /// Returns the effect, unless it sends an event that the write policy plugin must see first.
    fn apply_up_policy(&mut self, side: Side, effect: Effect) -> Option<Effect> {
        let (Side::From, Some(up_policy)) = (side, &mut self.up_policy) else {
            return Some(effect);
        };
        match effect {
            Effect::Send(message) => up_policy.intercept(message).map(Effect::Send),
            Effect::Reconnect { .. } => {
                up_policy.forget_events();
                Some(effect)
            }
            effect => Some(effect),
        }
    }

    fn execute_effects(&mut self) {
        while let Some((side, effect)) = self.machine.poll() {
            if let Some(effect) = self.apply_up_policy(side, effect) {
                self.execute(side, effect);
            }
        }
        self.publish_progress(false);
        self.notify_caught_up();
    }

    fn execute(&mut self, side: Side, effect: Effect) {
        if let (Effect::Ingest(events), Some(downloaded)) = (&effect, &self.lane.downloaded) {
            events.iter().for_each(|event| downloaded.lock().insert(&event.id(), 0));
        }
        let connection = self.connection_for(side);
        match effect {
            Effect::Send(text) => connection.send(text),
            Effect::SignLogin { challenge } => {
                let address = connection.connector().address.clone();
                if let Some(signer) = &self.signer {
                    let (id, event) = signer(address.url(), &challenge);
                    self.handle(side, Input::LoginSigned { id, event });
                }
            }
            Effect::Reconnect { after } => connection.reconnect(after),
            Effect::Finished(summary) => self.summary = Some(*summary),
            effect => {
                if let Some(store) = &mut self.store {
                    store.execute(effect);
                }
            }
        }
    }

    /// Publishes phase changes immediately, and other progress only if `is_due`.
    fn publish_progress(&self, is_due: bool) {
        let progress = self.machine.progress();
        self.progress.send_if_modified(|published| {
            let is_new = published.phase != progress.phase || (is_due && published != progress);
            if is_new {
                published.clone_from(progress);
            }
            is_new
        });
    }

    async fn close(mut self) {
        // Cache NIP-11 limits only for a plain mirror. Collectors share their connectors.
        if self.session.is_none() {
            self.machine.save_connection_hints(self.upstream.connector().hints());
        }
        let relay = async {
            if let Some(relay) = &mut self.relay {
                relay.close().await;
            }
        };
        let record = async {
            if let Some(positions) = self.positions {
                positions.close(&self.machine).await;
            }
            if let Some(persister) = self.persister {
                persister.close(&self.machine).await;
            }
        };
        tokio::join!(self.upstream.close(), relay, record);
    }
}
