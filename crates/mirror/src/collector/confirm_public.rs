//! Confirms that the people's events are public by downloading them without authentication.
//!
//! Normal collection confirms the events that it downloads, but not those that were already stored,
//! or that arrived on an authenticated or live session. A separate session requests those again.

use std::sync::Arc;

use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;
use zeolite_client::Connector;
use zeolite_client::guard::Network;
use zeolite_proto::{Event, EventId, Filter, Outcome};

use super::own_events::OwnEvents;
use crate::machine::{End, Horizon, ReconcileError};
use crate::net::{LocalSet, LocalStore, Records, WorkerResult, WorkerSetup};

/// Runs a normal sync session, and marks the people's downloaded events as public.
pub(super) async fn collect<S: LocalStore>(
    run: WorkerSetup<S>,
    own: Arc<OwnEvents>,
    stop: CancellationToken,
) -> WorkerResult {
    run_anonymously(run, own, LocalView::AllEvents, stop).await
}

/// Downloads the people's events that are missing or not yet confirmed as public. Does not connect
/// if every stored event that matches `unless_confirmed` is already confirmed.
pub(super) async fn run_session<S: LocalStore>(
    run: WorkerSetup<S>,
    own: Arc<OwnEvents>,
    unless_confirmed: Option<Vec<Filter>>,
    stop: CancellationToken,
) -> WorkerResult {
    if let Some(filters) = unless_confirmed {
        let checking = own.spawn_read(move |own| {
            let mut is_needed = false;
            own.scan(&filters, |event| is_needed |= own.needs_confirmation(event))?;
            Ok(is_needed)
        });
        match checking.await {
            Ok(true) => {}
            Ok(false) => return WorkerResult::without_connecting(End::Converged),
            Err(failure) => return WorkerResult::without_connecting(failure.into()),
        }
    }
    run_anonymously(run, own, LocalView::WithoutUnconfirmed, stop).await
}

async fn run_anonymously<S: LocalStore>(
    run: WorkerSetup<S>,
    own: Arc<OwnEvents>,
    view: LocalView,
    stop: CancellationToken,
) -> WorkerResult {
    // Without a signer, the pool never puts this session on an authenticated connection.
    assert!(run.signer.is_none(), "a visit with a login confirms nothing");
    let connector = run.upstream.clone();
    let network_max = if run.settings.allow_private { Network::Loopback } else { Network::Public };
    run.with_store(|store| ConfirmingStore { store, own, view, connector, network_max })
        .run(stop)
        .await
}

/// Which stored events count as present in a comparison.
#[derive(Clone, Copy)]
enum LocalView {
    AllEvents,
    WithoutUnconfirmed,
}

struct ConfirmingStore<S> {
    store: Arc<S>,
    own: Arc<OwnEvents>,
    view: LocalView,
    connector: Connector,
    /// The most private network whose relays can confirm an event. Network access may substitute
    /// for authentication, so only public IPs count, plus loopback for local testing.
    network_max: Network,
}

impl<S: LocalStore> LocalStore for ConfirmingStore<S> {
    /// Resolves only once the public ids are on disk, so the sync state never gets ahead of them.
    async fn submit(
        &self,
        events: Vec<Event>,
    ) -> impl Future<Output = Vec<Outcome>> + Send + 'static {
        let own = Arc::clone(&self.own);
        let is_public = self.connector.network() <= self.network_max;
        let unconfirmed: Vec<(usize, EventId)> = events
            .iter()
            .enumerate()
            .filter(|(_, event)| is_public && own.needs_confirmation(event.view()))
            .map(|(at, event)| (at, event.id()))
            .collect();
        let outcomes = self.store.submit(events).await;
        async move {
            let outcomes = outcomes.await;
            let is_here =
                |at| matches!(outcomes.get(at), Some(Outcome::Stored | Outcome::Duplicate));
            let confirmed: Vec<EventId> =
                unconfirmed.into_iter().filter(|(at, _)| is_here(*at)).map(|(_, id)| id).collect();
            if !confirmed.is_empty() {
                let _fails_if_the_runtime_ends =
                    spawn_blocking(move || own.public_ids.add(confirmed)).await;
            }
            outcomes
        }
    }

    fn fetch(&self, _: &[EventId], _: usize) -> Result<Vec<Option<Event>>, String> {
        Err("this visit only downloads".to_owned())
    }

    fn set(&self, filter: &Filter) -> Result<LocalSet, ReconcileError> {
        match self.view {
            LocalView::AllEvents => self.store.set(filter),
            LocalView::WithoutUnconfirmed => {
                self.own.reconcile_set(filter, |event| !self.own.needs_confirmation(event))
            }
        }
    }

    fn follow(&self, _: Filter, _: mpsc::Sender<Vec<Event>>) {}

    fn records(&self) -> Option<Records> {
        self.store.records()
    }

    fn policy_state(&self) -> String {
        self.store.policy_state()
    }

    fn horizon(&self) -> Option<Horizon> {
        self.store.horizon()
    }
}
