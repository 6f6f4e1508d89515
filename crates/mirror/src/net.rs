//! Runs a mirror: passes what happens to the machine, and carries out what it wants.
//!
//! ```text
//!              +--> writer task ----> upstream ----> reader task, which parses
//!              |                                          | batches, bounded
//!   machine <--+-- worker <-------------------------------+
//!              |     ^  ^---- new events of the store, bounded
//!              |     +------- answers of the store
//!              +--> store: a task that submits events, and blocking threads
//! ```

mod connection;
mod connector;
mod hosts;
mod pool;
mod records;
mod store;
mod up_policy;

pub use connection::Connection;
pub use connector::{ConnectionError, Connector};
pub use pool::{HostShare, Pool};
pub use records::{Records, RecordsCopy, note_removal};
pub use store::{LocalSet, LocalStore, stored_set};

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};
use tokio_util::sync::CancellationToken;
use zeolite_proto::{EventId, Filter};

use records::RecordKeeper;
use store::StoreWorker;
use up_policy::{UpPolicy, Verdict};

use crate::machine::{Effect, Input, Machine, Progress, Side, Summary};
use crate::settings::Settings;

/// Batches of new local events that wait for the worker. When it is full, the store's side waits.
const FOLLOWED_BATCHES_MAX: usize = 4;

/// Answers that are handled before effects are carried out, which are fewer and larger then.
const ANSWERS_AT_ONCE: usize = 64;

/// Signs a login (NIP-42) for the relay of this URL that answers this challenge. Returns the id of the
/// event, and the event as JSON.
pub type LoginSigner = Arc<dyn Fn(&str, &str) -> (EventId, String) + Send + Sync>;

/// The side that is kept equal to the upstream.
pub enum Target<S> {
    Store(S),
    Relay(Connector),
}

pub struct Mirror<S> {
    pub upstream: Connector,
    pub target: Target<S>,
    pub settings: Settings,
    /// Needed if the settings name a key.
    pub signer: Option<LoginSigner>,
    pub progress: watch::Sender<Progress>,
}

struct Worker<S> {
    machine: Machine,
    start: Instant,
    upstream: Connection,
    /// One of these is the target.
    relay: Option<Connection>,
    store: Option<StoreWorker<S>>,
    keeper: Option<RecordKeeper>,
    up_policy: Option<UpPolicy>,
    signer: Option<LoginSigner>,
    progress: watch::Sender<Progress>,
    summary: Option<Summary>,
}

impl<S: LocalStore> Mirror<S> {
    /// Runs as one of the mirrors of a pool.
    pub async fn run_in(self, _pool: Pool, stop: CancellationToken) -> Summary {
        self.run(stop).await
    }

    /// Runs until the mirror ends by itself or `stop` is cancelled.
    pub async fn run(self, stop: CancellationToken) -> Summary {
        let (answers, mut answered) = mpsc::unbounded_channel();
        let (follow, mut followed) = mpsc::channel(FOLLOWED_BATCHES_MAX);
        // Many mirrors must not come back at the same moment.
        let seed = RandomState::new().hash_one(()) as u32;
        let up_policy = UpPolicy::new(&self.settings);
        let (machine, relay, store) = match self.target {
            Target::Store(store) => {
                // The machine checks each event against a list of filters.
                let filter = match self.settings.all_filters() {
                    [filter] => filter.clone(),
                    _ => Filter::default(),
                };
                let store = StoreWorker::new(store, filter, answers, follow);
                (Machine::new(self.settings, seed), None, Some(store))
            }
            Target::Relay(connector) => {
                let relay = Connection::new(connector, true);
                (Machine::between_relays(self.settings, seed), Some(relay), None)
            }
        };
        let mut worker = Worker {
            machine,
            start: Instant::now(),
            upstream: Connection::new(self.upstream, true),
            relay,
            store,
            keeper: None,
            up_policy,
            signer: self.signer,
            progress: self.progress,
            summary: None,
        };
        worker.load_record().await;
        let mut is_stopping = false;
        let mut every_second = interval(Duration::from_secs(1));
        every_second.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            worker.carry_out_all();
            if let Some(summary) = worker.summary.take() {
                worker.close().await;
                return summary;
            }
            let wants_messages = worker.machine.wants_messages(Side::From);
            tokio::select! {
                biased;
                () = stop.cancelled(), if !is_stopping => {
                    is_stopping = true;
                    worker.handle(Side::From, Input::Stop);
                }
                Some(answer) = answered.recv() => {
                    worker.handle(Side::From, answer);
                    for _ in 1..ANSWERS_AT_ONCE {
                        let Ok(answer) = answered.try_recv() else { break };
                        worker.handle(Side::From, answer);
                    }
                }
                () = until(worker.machine.deadline().map(|at| worker.start + at)) => {
                    worker.handle(Side::From, Input::DeadlineReached);
                }
                _ = every_second.tick() => {
                    worker.keep_record().await;
                    worker.publish_progress(true);
                }
                verdicts = next_verdicts(&mut worker.up_policy) => {
                    verdicts.into_iter().for_each(|verdict| worker.obey(verdict));
                }
                Some(events) = followed.recv(), if worker.machine.wants_local_events() => {
                    let inputs = events.into_iter().map(Input::LocalLive);
                    inputs.for_each(|input| worker.handle(Side::From, input));
                }
                inputs = next(&mut worker.relay) => {
                    inputs.into_iter().for_each(|input| worker.handle(Side::Into, input));
                }
                inputs = worker.upstream.next(wants_messages) => {
                    inputs.into_iter().for_each(|input| worker.handle(Side::From, input));
                }
            }
        }
    }
}

/// The public key of the logins, in hex. A login for no relay tells it, and is never sent.
fn login_key(signer: &LoginSigner) -> String {
    let login: serde_json::Value = serde_json::from_str(&signer("", "").1).unwrap_or_default();
    login["pubkey"].as_str().unwrap_or_default().to_owned()
}

async fn next(relay: &mut Option<Connection>) -> Vec<Input> {
    match relay {
        Some(relay) => relay.next(true).await,
        None => std::future::pending().await,
    }
}

async fn next_verdicts(up_policy: &mut Option<UpPolicy>) -> Vec<Verdict> {
    match up_policy {
        Some(up_policy) => up_policy.next().await,
        None => std::future::pending().await,
    }
}

async fn until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

impl<S: LocalStore> Worker<S> {
    async fn load_record(&mut self) {
        let records = self.store.as_ref().and_then(StoreWorker::records);
        let Some(records) = records.filter(|_| !self.machine.settings().dry_run) else { return };
        let login = self.signer.as_ref().map(login_key).unwrap_or_default();
        self.keeper = RecordKeeper::load(records, &login, &mut self.machine).await;
    }

    async fn keep_record(&mut self) {
        let records = self.store.as_ref().and_then(StoreWorker::records);
        if let (Some(keeper), Some(records)) = (&mut self.keeper, records) {
            keeper.keep(records, &mut self.machine).await;
        }
    }

    fn handle(&mut self, side: Side, input: Input) {
        if let (Side::From, Input::Disconnected { .. }, Some(up_policy)) =
            (side, &input, &mut self.up_policy)
        {
            up_policy.forget_events();
        }
        self.machine.handle(self.start.elapsed(), side, input);
    }

    fn obey(&mut self, verdict: Verdict) {
        match verdict {
            Verdict::Pass(message) => self.upstream.send(message),
            Verdict::Refuse(input) => self.handle(Side::From, input),
        }
    }

    /// Returns the effect, unless it sends an event that the policy program must see first.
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

    fn carry_out_all(&mut self) {
        while let Some((side, effect)) = self.machine.poll() {
            if let Some(effect) = self.apply_up_policy(side, effect) {
                self.carry_out(side, effect);
            }
        }
        self.publish_progress(false);
    }

    fn carry_out(&mut self, side: Side, effect: Effect) {
        let connection = match (side, &mut self.relay) {
            (Side::Into, Some(relay)) => relay,
            _ => &mut self.upstream,
        };
        match effect {
            Effect::Send(text) => connection.send(text),
            Effect::SignLogin { challenge } => {
                if let Some(signer) = &self.signer {
                    let (id, event) = signer(connection.connector.address.url(), &challenge);
                    self.handle(side, Input::LoginSigned { id, event });
                }
            }
            Effect::Reconnect { after } => connection.reconnect(after),
            Effect::Finished(summary) => self.summary = Some(*summary),
            effect => {
                if let Some(store) = &mut self.store {
                    store.carry_out(effect);
                }
            }
        }
    }

    /// Publishes each new phase, and everything else from time to time.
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
        let relay = async {
            if let Some(relay) = &mut self.relay {
                relay.close().await;
            }
        };
        let record = async {
            if let Some(keeper) = self.keeper {
                keeper.close(&self.machine).await;
            }
        };
        tokio::join!(self.upstream.close(), relay, record);
    }
}
