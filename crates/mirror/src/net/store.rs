//! The [`LocalStore`] trait, and the worker that runs store operations in the background.

mod query;

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::mpsc::error::SendError;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use zeolite_client::RelayAddress;
use zeolite_proto::{Event, EventId, Filter, Kind, Outcome, Seq, Timestamp, Viewer};
use zeolite_reconcile::{FrameLimit, Initiator};
use zeolite_store::{BuildState, ReadError, ReconcileSet, SetOptions, SliceBudget, Store};

use super::anonymous_access::{AnonymousAccessCheck, Skipped};
use super::copy_counter::CopyRecorder;
use super::pool::Pool;
use super::records::Records;
use crate::machine::{
    Differences, Effect, Flow, Horizon, Input, Position, ReconcileError, ReconcileStep, SetStep,
};

/// Maximum items in an in-memory NIP-77 set: 41 bytes each, 41 MB. The mirror splits larger sets
/// into time windows.
const SET_ITEMS_MAX: usize = 1_000_000;
const SET_ITEM_BYTES: usize = 41;

/// The time slice for long scans. The store cannot reuse freed pages until a slice ends.
pub(crate) const READ_SLICE: SliceBudget =
    SliceBudget { time_max: Duration::from_millis(20), ..SliceBudget::UNLIMITED };

/// The local event store that a mirror downloads into and uploads from.
///
/// A mirror uploads whatever `set`, `fetch` and `follow` show it. Unless
/// [`Settings::sends_private`](crate::Settings::sends_private), they must leave out private events.
pub trait LocalStore: Send + Sync + 'static {
    /// Queues events for storage in order, waiting while the queue is full. The inner future
    /// resolves to one outcome per event, in order, once all are rejected or durably stored.
    fn submit(
        &self,
        events: Vec<Event>,
    ) -> impl Future<Output = impl Future<Output = Vec<Outcome>> + Send + 'static> + Send;

    /// Looks up events by id, in order. Stops once they total `bytes_max` bytes, so the result may
    /// be shorter than `ids`. Blocks.
    fn fetch(&self, ids: &[EventId], bytes_max: usize) -> Result<Vec<Option<Event>>, String>;

    /// Returns the NIP-77 set of the events that match the filter. Blocks.
    fn set(&self, filter: &Filter) -> Result<LocalSet, ReconcileError>;

    /// Sends new events that match the filter until the receiver is gone. Waits for a slow receiver,
    /// which misses nothing but ephemeral events.
    fn follow(&self, filter: Filter, events: mpsc::Sender<Vec<Event>>);

    /// Where a `live_only` mirror resumes. With `None`, it starts with the events that arrive after
    /// it has connected. Blocks.
    fn live_position(&self, _flow: Flow) -> Option<Position> {
        None
    }

    /// Saves the position for [`Self::live_position`]. Blocks.
    fn save_live_position(&self, _flow: Flow, _position: Position) {}

    /// Takes the place of [`Self::follow`] if the upload has a position. Sends the stored events
    /// after it to `stored`, and only the ephemeral ones to `ephemeral`.
    fn follow_from(
        &self,
        _after: Seq,
        filter: Filter,
        _stored: mpsc::Sender<LogBatch>,
        ephemeral: mpsc::Sender<Vec<Event>>,
    ) {
        self.follow(filter, ephemeral);
    }

    /// Where to persist sync state. With `None`, every start rereads everything from an upstream
    /// that does not support NIP-77. Called every second.
    fn records(&self) -> Option<Records> {
        None
    }

    /// Any string that changes with the write policy's inputs, such as the allowlist. If it differs
    /// from the previous run's or the previous day's, the mirror fetches rejected events again.
    fn policy_state(&self) -> String {
        String::new()
    }

    /// How far back the store accepts events. With `None`, the mirror keeps the previous value. If there
    /// never was one, it fetches even old events again every week. Called every second.
    fn horizon(&self) -> Option<Horizon> {
        None
    }

    /// The URLs of the relay that serves this store. A collector ignores them in relay lists.
    fn own_urls(&self) -> Vec<String> {
        Vec::new()
    }

    /// The only kinds that a mirror may download with its key, because the store serves all other kinds to
    /// anyone. The mirror downloads those without authenticating. `None` allows every kind.
    fn authenticated_kinds(&self) -> Option<BTreeSet<Kind>> {
        None
    }

    /// Whether only authenticated clients may read the store. A mirror then sends no event addresses
    /// to the upstream when it searches for deletion requests.
    fn is_members_only(&self) -> bool {
        false
    }

    /// Whether nothing records yet who may read the store. If an upstream serves its events only to the
    /// mirror's key, the mirror then calls [`Self::make_members_only`] before it submits them.
    fn is_unrestricted_backup(&self) -> bool {
        false
    }

    /// Durably records that the store holds members-only events from this upstream. Blocks.
    fn make_members_only(&self, _upstream_url: &str) {}

    /// The kinds that an [unrestricted backup](Self::is_unrestricted_backup) keeps private anyway.
    fn private_kinds(&self) -> BTreeSet<Kind> {
        Kind::all_that(Kind::is_private_by_default).collect()
    }

    /// Durably adds these kinds of application data to [`Self::private_kinds`]. Blocks.
    fn keep_app_data_private(&self, _kinds: &BTreeSet<Kind>) {}

    /// Called when a run has finished its catch-up, and every second while the mirror is live.
    fn on_caught_up(&self) {}

    /// Returns a handle for one upstream's events, if the store distinguishes sources. A store that
    /// skips signature verification must implement this: `is_trusted` is false for every relay
    /// discovered in a list.
    fn for_upstream(&self, _url: &RelayAddress, _is_trusted: bool) -> Option<Self>
    where
        Self: Sized,
    {
        None
    }
}

/// Events from a store's log, possibly none, and the position up to which the log has been read.
pub type LogBatch = (Vec<Event>, Seq);

/// Runs one reconciliation step over a local set, which may change between steps. Blocks.
pub type LocalSet = Box<dyn FnMut(SetStep<'_>) -> Result<Differences, ReconcileError> + Send>;

/// [`LocalStore::set`] for a [`Store`], without its unsigned events. `now` decides which events have expired.
pub fn stored_set(
    store: &Store,
    filter: &Filter,
    now: impl Fn() -> Timestamp + Send + 'static,
) -> Result<LocalSet, ReconcileError> {
    visible_set(store, filter, &Viewer::of_everything().remote().into(), now)
}

/// Like [`stored_set`], with only the events that `viewer` may read.
pub fn visible_set(
    store: &Store,
    filter: &Filter,
    viewer: &Arc<Viewer>,
    now: impl Fn() -> Timestamp + Send + 'static,
) -> Result<LocalSet, ReconcileError> {
    let failed = |error: ReadError| ReconcileError::Failed(error.to_string());
    let options = SetOptions { viewer, items_max: SET_ITEMS_MAX };
    match store.reconcile_set(filter, options) {
        ReconcileSet::Live(set) => Ok(Box::new(move |step| {
            let view = set.view(now()).map_err(failed)?;
            step.over(&view)
        })),
        ReconcileSet::Build(mut build) => loop {
            match build.slice(now(), READ_SLICE).map_err(failed)? {
                BuildState::More => {}
                BuildState::Done(set) => return Ok(Box::new(move |step| step.over(&set))),
                BuildState::TooMany => {
                    let text = format!("more than {SET_ITEMS_MAX} events here");
                    return Err(ReconcileError::TooLarge(text));
                }
            }
        },
    }
}

/// Executes the machine's store effects. The channels are unbounded, because the machine limits its
/// outstanding requests.
pub(super) struct StoreWorker<S> {
    pub store: Arc<S>,
    filter: Filter,
    results: mpsc::UnboundedSender<Input>,
    submissions: mpsc::UnboundedSender<Vec<Event>>,
    /// The sender for new local events, handed to the store on `Effect::FollowLocal`.
    followed: Option<mpsc::Sender<Vec<Event>>>,
    /// Where a `live_only` upload resumes, and the sender for the events from there on.
    pub resumed: Option<(Seq, mpsc::Sender<LogBatch>)>,
    /// The current NIP-77 reconciliation, once its set has been built.
    comparison: Arc<Mutex<Option<Comparison>>>,
    pool: Option<Pool>,
    copy_recorder: Option<CopyRecorder>,
}

struct Comparison {
    set: LocalSet,
    initiator: Initiator,
    /// Local events that the upstream is missing. Tracked only when counting copies.
    missing_upstream: HashSet<EventId>,
    _memory: Option<OwnedSemaphorePermit>,
}

impl<S: LocalStore> StoreWorker<S> {
    pub(super) fn new(
        store: Arc<S>,
        filter: Filter,
        results: mpsc::UnboundedSender<Input>,
        followed: mpsc::Sender<Vec<Event>>,
        access_check: Option<AnonymousAccessCheck>,
    ) -> Self {
        let (submissions, submitted) = mpsc::unbounded_channel();
        tokio::spawn(submit_in_order(Arc::clone(&store), submitted, results.clone(), access_check));
        Self {
            store,
            filter,
            results,
            submissions,
            followed: Some(followed),
            resumed: None,
            comparison: Arc::default(),
            pool: None,
            copy_recorder: None,
        }
    }

    /// Applies a pool's limits to store reads, and enables counting the upstream's copies.
    pub(super) fn in_pool(self, pool: Option<Pool>, copy_recorder: Option<CopyRecorder>) -> Self {
        Self { pool, copy_recorder, ..self }
    }

    pub(super) fn execute(&mut self, effect: Effect) {
        match effect {
            Effect::Ingest(events) => {
                if let Some(copy_recorder) = &self.copy_recorder {
                    copy_recorder.record_ids(&events.iter().map(Event::id).collect::<Vec<_>>());
                }
                // A runtime that shuts down may cancel the submitting task before this one.
                if let Err(SendError(events)) = self.submissions.send(events) {
                    let failed = events.iter().map(|event| (event.id(), Outcome::Failed));
                    _ = self.results.send(Input::Ingested(failed.collect()));
                }
            }
            Effect::FetchLocal { ids, bytes_max } => {
                self.spawn(0, move |store, _| {
                    let found = store.fetch(&ids, bytes_max).unwrap_or_else(|error| {
                        tracing::warn!(%error, "cannot read events to send up");
                        vec![None; ids.len()]
                    });
                    Input::LocalEvents { ids, found }
                });
            }
            Effect::QueryLocal { id, filter, purpose } => self.spawn(0, move |store, _| {
                Input::LocalMatches { id, result: query::run(store, &filter, purpose) }
            }),
            Effect::FollowLocal => {
                let Some(followed) = self.followed.take() else { return };
                let filter = self.filter.clone();
                match self.resumed.take() {
                    Some((after, stored)) => {
                        self.store.follow_from(after, filter, stored, followed)
                    }
                    None => self.store.follow(filter, followed),
                }
            }
            Effect::Reconcile { id, step } => {
                let mut set_bytes = 0;
                if let ReconcileStep::Start { filter, .. } = &step {
                    self.comparison = Arc::default();
                    set_bytes = self.set_bytes_max(filter);
                }
                let copy_recorder = self.copy_recorder.clone();
                let comparison = Arc::clone(&self.comparison);
                self.spawn(set_bytes, move |store, memory| {
                    let result =
                        reconcile(store, &comparison, step, memory, copy_recorder.as_ref());
                    Input::Reconciled { id, result }
                });
            }
            Effect::EndReconcile => self.comparison = Arc::default(),
            _ => debug_assert!(false, "not for the store: {effect:?}"),
        }
    }

    /// An upper bound on the memory for a broad filter's NIP-77 set. Zero for selective filters,
    /// and for plain time ranges, which need no in-memory set.
    fn set_bytes_max(&self, filter: &Filter) -> usize {
        let is_broad = filter.kinds.is_some() && filter.authors.is_none() && filter.tags.is_empty();
        let records = if is_broad && self.pool.is_some() { self.store.records() } else { None };
        let events = records.map_or(0, |records| records.store().last_seq().0);
        events.min(SET_ITEMS_MAX as u64) as usize * SET_ITEM_BYTES
    }

    /// Runs `work` on a blocking thread. In a pool, it first waits for `set_bytes` of memory and a
    /// reader permit.
    fn spawn(
        &self,
        set_bytes: usize,
        work: impl FnOnce(&S, Option<OwnedSemaphorePermit>) -> Input + Send + 'static,
    ) {
        let store = Arc::clone(&self.store);
        let results = self.results.clone();
        let Some(pool) = self.pool.clone() else {
            // Sending fails only if the worker has already ended.
            tokio::task::spawn_blocking(move || _ = results.send(work(&store, None)));
            return;
        };
        tokio::spawn(async move {
            let memory =
                if set_bytes > 0 { pool.reserve_set_memory(set_bytes).await } else { None };
            let permit = pool.reader().await;
            if !results.is_closed() {
                tokio::task::spawn_blocking(move || {
                    _ = results.send(work(&store, memory));
                    drop(permit);
                });
            }
        });
    }
}

fn reconcile<S: LocalStore>(
    store: &S,
    comparison: &Mutex<Option<Comparison>>,
    step: ReconcileStep,
    memory: Option<OwnedSemaphorePermit>,
    copy_recorder: Option<&CopyRecorder>,
) -> Result<Differences, ReconcileError> {
    match step {
        ReconcileStep::Start { filter, frame_bytes_max } => {
            let frame = FrameLimit::new(frame_bytes_max);
            let frame = frame.map_err(|error| ReconcileError::Unsupported(error.to_string()))?;
            let mut set = store.set(&filter)?;
            let mut initiator = Initiator::new(frame);
            let first = set(SetStep::Start(&mut initiator))?;
            *comparison.lock() = Some(Comparison {
                set,
                initiator,
                missing_upstream: HashSet::new(),
                _memory: memory,
            });
            Ok(first)
        }
        ReconcileStep::Answer(message) => match &mut *comparison.lock() {
            Some(comparison) => comparison.answer(&message, copy_recorder),
            None => Err(ReconcileError::Failed("the comparison is over".to_owned())),
        },
        ReconcileStep::List { filter, items } => store.set(&filter)?(SetStep::List(&items)),
    }
}

impl Comparison {
    fn answer(
        &mut self,
        message: &[u8],
        copy_recorder: Option<&CopyRecorder>,
    ) -> Result<Differences, ReconcileError> {
        let found = (self.set)(SetStep::Answer(&mut self.initiator, message))?;
        if let Some(copy_recorder) = copy_recorder {
            copy_recorder.record_ids(&found.need);
            self.missing_upstream.extend(&found.have);
            if found.next.is_none() {
                copy_recorder.record_common((self.set)(SetStep::List(&[])), &self.missing_upstream);
            }
        }
        Ok(found)
    }
}

/// Submits batches sequentially to preserve event order, but awaits their outcomes concurrently.
async fn submit_in_order<S: LocalStore>(
    store: Arc<S>,
    mut submitted: mpsc::UnboundedReceiver<Vec<Event>>,
    results: mpsc::UnboundedSender<Input>,
    mut access_check: Option<AnonymousAccessCheck>,
) {
    while let Some(mut events) = submitted.recv().await {
        let mut skipped = Skipped::new();
        if let Some(check) = &mut access_check {
            skipped = Box::pin(check.run(&store, &events)).await;
        }
        let ids: Vec<_> = events.iter().map(|event| event.view().id()).collect();
        if !skipped.is_empty() {
            events.retain(|event| !skipped.contains_key(&event.id()));
        }
        let outcomes = store.submit(events).await;
        let results = results.clone();
        tokio::spawn(async move {
            let mut outcomes = outcomes.await.into_iter();
            let with_outcome =
                |id| Some((id, skipped.get(&id).cloned().or_else(|| outcomes.next())?));
            _ = results.send(Input::Ingested(ids.into_iter().map_while(with_outcome).collect()));
        });
    }
}

#[cfg(test)]
mod tests {
    use zeolite_proto::EventParser;
    use zeolite_testkit::Factory;

    use super::*;

    struct AcceptAllStore;

    impl LocalStore for AcceptAllStore {
        async fn submit(
            &self,
            events: Vec<Event>,
        ) -> impl Future<Output = Vec<Outcome>> + Send + 'static {
            std::future::ready(vec![Outcome::Stored; events.len()])
        }

        fn fetch(&self, _: &[EventId], _: usize) -> Result<Vec<Option<Event>>, String> {
            unreachable!("nothing is uploaded")
        }

        fn set(&self, _: &Filter) -> Result<LocalSet, ReconcileError> {
            unreachable!("nothing is compared")
        }

        fn follow(&self, _: Filter, _: mpsc::Sender<Vec<Event>>) {}
    }

    #[test]
    fn events_that_arrive_during_a_shutdown_fail_without_a_panic() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let (results, mut result_receiver) = mpsc::unbounded_channel();
        let mut worker = runtime.block_on(async {
            StoreWorker::new(
                Arc::new(AcceptAllStore),
                Filter::default(),
                results,
                mpsc::channel(1).0,
                None,
            )
        });
        drop(runtime);
        let event = EventParser::new().parse(&Factory::unsigned(1).draft(0).json()).unwrap();
        let id = event.id();
        worker.execute(Effect::Ingest(vec![event]));
        let Ok(Input::Ingested(outcomes)) = result_receiver.try_recv() else {
            panic!("no outcome")
        };
        assert_eq!(outcomes, [(id, Outcome::Failed)]);
    }
}
