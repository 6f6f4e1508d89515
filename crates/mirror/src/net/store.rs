//! The local store: what a mirror needs of it, and the tasks and threads that wait for it.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::mpsc;
use zeolite_proto::{Event, EventId, Filter, Outcome, Timestamp, Viewer};
use zeolite_reconcile::{FrameLimit, Initiator};
use zeolite_store::{BuildState, ReadError, ReconcileSet, SetOptions, SliceBudget, Store};

use super::records::Records;
use crate::address::RelayAddress;
use crate::machine::{Differences, Effect, Input, ReconcileError, ReconcileStep, SetStep};

/// Items of a set that must be built: 41 bytes each, 41 MB. The mirror splits larger ones into windows
/// of time.
const SET_ITEMS_MAX: usize = 1_000_000;

/// A store that events go into and come from.
pub trait LocalStore: Send + Sync + 'static {
    /// Hands events over, in order, and waits while there is no room for them. The future that it
    /// returns ends when all of them are decided and durable: one outcome for each event, in order.
    fn submit(
        &self,
        events: Vec<Event>,
    ) -> impl Future<Output = impl Future<Output = Vec<Outcome>> + Send + 'static> + Send;

    /// Looks for the events with these ids, in order, until the records found have `bytes_max` bytes:
    /// the result is shorter than `ids` then. Blocks.
    fn fetch(&self, ids: &[EventId], bytes_max: usize) -> Result<Vec<Option<Event>>, String>;

    /// The set of what this filter matches. Blocks.
    fn set(&self, filter: &Filter) -> Result<LocalSet, ReconcileError>;

    /// Sends new events that match the filter until the receiver is gone. Waits for a slow receiver,
    /// which misses nothing but ephemeral events.
    fn follow(&self, filter: Filter, events: mpsc::Sender<Vec<Event>>);

    /// Where mirrors keep what they have read. Without a place each start reads everything from an
    /// upstream that has no NIP-77. It is called every second.
    fn records(&self) -> Option<Records> {
        None
    }

    /// The same store for the events of one of several upstreams, if it tells sources apart. A store
    /// that skips the check of signatures must implement this: `is_trusted` is false for every relay
    /// that was found in a list.
    fn for_upstream(&self, _url: &RelayAddress, _is_trusted: bool) -> Option<Self>
    where
        Self: Sized,
    {
        None
    }
}

/// Does a step of a comparison over a set. Each step may see a later state of it. Blocks.
pub type LocalSet = Box<dyn FnMut(SetStep<'_>) -> Result<Differences, ReconcileError> + Send>;

/// [`LocalStore::set`] for a [`Store`]. `now` decides which events have expired.
pub fn stored_set(
    store: &Store,
    filter: &Filter,
    now: impl Fn() -> Timestamp + Send + 'static,
) -> Result<LocalSet, ReconcileError> {
    let failed = |error: ReadError| ReconcileError::Failed(error.to_string());
    let viewer = Viewer::of_everything().into();
    let options = SetOptions { viewer: &viewer, items_max: SET_ITEMS_MAX };
    match store.reconcile_set(filter, options) {
        ReconcileSet::Live(set) => Ok(Box::new(move |step| {
            let view = set.view(now()).map_err(failed)?;
            step.over(&view)
        })),
        ReconcileSet::Build(mut build) => loop {
            match build.slice(now(), SliceBudget::UNLIMITED).map_err(failed)? {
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

/// Carries out effects that concern the store. The answers have no other bound: the machine bounds what
/// it asks for.
pub(super) struct StoreWorker<S> {
    store: Arc<S>,
    filter: Filter,
    answers: mpsc::UnboundedSender<Input>,
    submissions: mpsc::UnboundedSender<Vec<Event>>,
    /// Taken when the machine wants to follow the store.
    followed: Option<mpsc::Sender<Vec<Event>>>,
    /// The latest comparison by NIP-77, once its set is there.
    comparison: Arc<Mutex<Option<(LocalSet, Initiator)>>>,
}

impl<S: LocalStore> StoreWorker<S> {
    pub(super) fn new(
        store: S,
        filter: Filter,
        answers: mpsc::UnboundedSender<Input>,
        followed: mpsc::Sender<Vec<Event>>,
    ) -> Self {
        let store = Arc::new(store);
        let (submissions, submitted) = mpsc::unbounded_channel();
        tokio::spawn(submit_in_order(Arc::clone(&store), submitted, answers.clone()));
        let (followed, comparison) = (Some(followed), Arc::default());
        Self { store, filter, answers, submissions, followed, comparison }
    }

    pub(super) fn records(&self) -> Option<Records> {
        self.store.records()
    }

    pub(super) fn carry_out(&mut self, effect: Effect) {
        match effect {
            Effect::Ingest(events) => {
                self.submissions.send(events).expect("its task ends with the worker");
            }
            Effect::FetchLocal { ids, bytes_max } => {
                self.spawn(move |store| {
                    let found = store.fetch(&ids, bytes_max).unwrap_or_else(|error| {
                        tracing::warn!(%error, "cannot read events to send up");
                        vec![None; ids.len()]
                    });
                    Input::LocalEvents { ids, found }
                });
            }
            Effect::FollowLocal => {
                if let Some(followed) = self.followed.take() {
                    self.store.follow(self.filter.clone(), followed);
                }
            }
            Effect::Reconcile { id, step } => {
                if let ReconcileStep::Start { .. } = step {
                    self.comparison = Arc::default();
                }
                let comparison = Arc::clone(&self.comparison);
                self.spawn(move |store| {
                    let result = reconcile(store, &comparison, step);
                    Input::Reconciled { id, result }
                });
            }
            Effect::EndReconcile => self.comparison = Arc::default(),
            _ => debug_assert!(false, "not for the store: {effect:?}"),
        }
    }

    /// Works on a thread that may wait for the disk.
    fn spawn(&self, work: impl FnOnce(&S) -> Input + Send + 'static) {
        let (store, answers) = (Arc::clone(&self.store), self.answers.clone());
        // A worker that has ended wants no answer.
        tokio::task::spawn_blocking(move || _ = answers.send(work(&store)));
    }
}

fn reconcile<S: LocalStore>(
    store: &S,
    comparison: &Mutex<Option<(LocalSet, Initiator)>>,
    step: ReconcileStep,
) -> Result<Differences, ReconcileError> {
    match step {
        ReconcileStep::Start { filter, frame_bytes_max } => {
            let frame = FrameLimit::new(frame_bytes_max);
            let frame = frame.map_err(|error| ReconcileError::Unsupported(error.to_string()))?;
            let (mut set, mut initiator) = (store.set(&filter)?, Initiator::new(frame));
            let first = set(SetStep::Start(&mut initiator))?;
            *comparison.lock() = Some((set, initiator));
            Ok(first)
        }
        ReconcileStep::Answer(message) => match &mut *comparison.lock() {
            Some((set, initiator)) => set(SetStep::Answer(initiator, &message)),
            None => Err(ReconcileError::Failed("the comparison is over".to_owned())),
        },
        ReconcileStep::List { filter, items } => store.set(&filter)?(SetStep::List(&items)),
    }
}

/// Submits one batch after the other, so that events are admitted in the order they came, and waits for
/// the outcomes of several at the same time.
async fn submit_in_order<S: LocalStore>(
    store: Arc<S>,
    mut submitted: mpsc::UnboundedReceiver<Vec<Event>>,
    answers: mpsc::UnboundedSender<Input>,
) {
    while let Some(events) = submitted.recv().await {
        let ids: Vec<_> = events.iter().map(|event| event.view().id()).collect();
        let outcomes = store.submit(events).await;
        let answers = answers.clone();
        tokio::spawn(async move {
            let outcomes = ids.into_iter().zip(outcomes.await).collect();
            _ = answers.send(Input::Ingested(outcomes));
        });
    }
}
