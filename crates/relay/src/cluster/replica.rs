//! The `LocalStore` used when mirroring a peer. A rejected event means that the two stores differ,
//! so the rejection is recorded, and any tombstone behind it is shared with the other nodes.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;
use zeolite_mirror::{LocalSet, LocalStore, ReconcileError};
use zeolite_proto::{Event, EventId, Filter, Outcome};
use zeolite_store::{ReadError, Store, Tombstone};

use super::Node;
use super::download_filter::MissingIds;
use crate::data_dir::policy::PolicyState;
use crate::data_dir::tombstones::{TombstoneLog, is_loggable};
use crate::mirrors::MirroredStore;
use crate::server::Core;
use crate::system::clock;

/// Maximum number of recorded rejections. The lowest ids are kept, so successive syncs overlap.
const REJECTIONS_MAX: usize = 1_000;

pub(super) type Rejections = BTreeMap<EventId, Outcome>;

#[derive(Clone)]
pub(super) struct Replica {
    mirrored: MirroredStore,
    store: Store,
    tombstones: Arc<TombstoneLog>,
    rejections: Arc<Mutex<Rejections>>,
    policy: Arc<PolicyState>,
    /// Channel to the task that selects which missing events to fetch. `None` fetches them all.
    selector: Option<mpsc::Sender<MissingIds>>,
    node: Weak<Node>,
}

impl Replica {
    pub(super) fn new(mirrored: MirroredStore, core: &Core, tombstones: Arc<TombstoneLog>) -> Self {
        let (store, policy) = (core.store().clone(), Arc::clone(&core.app().policy));
        Self {
            mirrored,
            store,
            tombstones,
            rejections: Arc::default(),
            policy,
            selector: None,
            node: Weak::new(),
        }
    }

    pub(super) fn for_mirror(&self, node: &Node, selector: mpsc::Sender<MissingIds>) -> Self {
        Self { selector: Some(selector), node: node.this.clone(), ..self.clone() }
    }

    /// Whether retention rejects the event. Retention is per node, so that isn't divergence.
    fn is_too_old(&self, event: &Event) -> bool {
        self.policy.current().judge_age(event.view(), clock::steady()).is_err()
    }

    pub(super) fn has_rejections(&self) -> bool {
        !self.rejections.lock().is_empty()
    }

    pub(super) fn take_rejections(&self) -> Rejections {
        std::mem::take(&mut self.rejections.lock())
    }

    /// Records rejected events, and logs the tombstones that caused any of them. Blocks on the
    /// disk.
    fn record_rejections(&self, rejected: Vec<(Event, Outcome)>) -> Result<(), ReadError> {
        let mut deleted = Vec::new();
        let mut rejections = self.rejections.lock();
        for (event, outcome) in rejected {
            if matches!(outcome, Outcome::Deleted | Outcome::Vanished) {
                deleted.push(event.clone());
            }
            rejections.insert(event.id(), outcome);
            if rejections.len() > REJECTIONS_MAX {
                rejections.pop_last();
            }
        }
        drop(rejections);
        let snapshot = self.store.snapshot()?;
        let mut tombstones = Vec::new();
        for event in deleted.iter().map(Event::view) {
            match snapshot.tombstone_against(event)? {
                Some(tombstone) if is_loggable(&tombstone) => tombstones.push(tombstone),
                Some(_) => {
                    tombstones.push(Tombstone::Event { id: event.id(), deleter: event.pubkey() });
                }
                None => {}
            }
        }
        self.tombstones.add(&tombstones);
        Ok(())
    }
}

/// Whether the outcome means that the nodes disagree about the event. Store errors don't count, as
/// the mirror reports them itself. Nor does eviction, which is per node.
fn indicates_divergence(outcome: &Outcome) -> bool {
    match outcome {
        Outcome::Stored | Outcome::Ephemeral | Outcome::Duplicate => false,
        Outcome::Full | Outcome::Failed => false,
        Outcome::Blocked(reason) => *reason != MirroredStore::EVICTED,
        _ => true,
    }
}

impl LocalStore for Replica {
    async fn submit(
        &self,
        events: Vec<Event>,
    ) -> impl Future<Output = Vec<Outcome>> + Send + 'static {
        if let Some(node) = self.node.upgrade() {
            node.fetch_member_attribution(&events).await;
        }
        let outcomes = self.mirrored.submit_at(events.clone(), None).await;
        let replica = self.clone();
        async move {
            let outcomes = outcomes.await;
            let answered = events.into_iter().zip(outcomes.iter().cloned());
            let rejected: Vec<_> = answered
                .filter(|(event, outcome)| {
                    indicates_divergence(outcome) && !replica.is_too_old(event)
                })
                .collect();
            if !rejected.is_empty()
                && let Ok(Err(error)) =
                    spawn_blocking(move || replica.record_rejections(rejected)).await
            {
                tracing::error!(%error, "cannot read tombstones for replication");
            }
            outcomes
        }
    }

    fn fetch(&self, ids: &[EventId], bytes_max: usize) -> Result<Vec<Option<Event>>, String> {
        self.mirrored.fetch(ids, bytes_max)
    }

    fn set(&self, filter: &Filter) -> Result<LocalSet, ReconcileError> {
        let mut set = self.mirrored.set(filter)?;
        let Some(selector) = self.selector.clone() else { return Ok(set) };
        Ok(Box::new(move |step| {
            let mut differences = set(step)?;
            let (response, wanted) = oneshot::channel();
            if !differences.need.is_empty()
                && selector.blocking_send((differences.need.clone(), response)).is_ok()
                && let Ok(wanted) = wanted.blocking_recv()
            {
                differences.need = wanted;
            }
            Ok(differences)
        }))
    }

    fn follow(&self, filter: Filter, events: mpsc::Sender<Vec<Event>>) {
        self.mirrored.follow(filter, events);
    }
}
