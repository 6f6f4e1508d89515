//! Republishes the people's events to a relay. The session sees only the events that may be sent,
//! so the relay never learns even the id of a withheld event.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::slice;
use std::sync::Arc;

use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use zeolite_client::RelayAddress;
use zeolite_proto::{Event, EventId, Filter, Kind, KindClass, Outcome, PubKey, Timestamp};
use zeolite_store::ReadError;

use super::confirm_public;
use super::own_events::{OwnEvents, WithholdReason};
use super::urls::parse_entry;
use crate::machine::{Delivery, End, ReconcileError, SharedDelivery};
use crate::net::{LocalSet, LocalStore, Records, WorkerResult, WorkerSetup};
use crate::settings::{RestoreAnyway, Settings};

/// Uploads the events that the relay is missing. A dry run only finds their ids.
pub(super) async fn run_session<S: LocalStore>(
    run: WorkerSetup<S>,
    own: Arc<OwnEvents>,
    delivery: SharedDelivery,
    stop: CancellationToken,
) -> WorkerResult {
    let settings = run.settings.clone();
    let SendableEvents { all, compared, uncompared } =
        match own.spawn_read(move |own| SendableEvents::find(own, &settings)).await {
            Ok(sendable) => sendable,
            Err(failure) => return WorkerResult::without_connecting(failure.into()),
        };
    *delivery.lock() = Delivery::new(all.into_iter().map(|(id, kind, _)| (id, kind)));
    let ended =
        run.with_store(|store| RestoreStoreView { store, own, ids: compared }).run(stop).await;
    if ended.summary.end == End::DryRun {
        uncompared.into_iter().for_each(|id| delivery.lock().record_absent(id));
    }
    ended
}

/// Reads the people's deletions, and the newer versions of the replaceable events that would be restored.
pub(super) async fn reread_deletions<S: LocalStore>(
    mut run: WorkerSetup<S>,
    own: Arc<OwnEvents>,
    confirms: bool,
    stop: CancellationToken,
) -> WorkerResult {
    if let Some(receiver) = run.session.as_mut().and_then(|session| session.selection.as_mut()) {
        let (version, mut selection) = receiver.borrow().clone();
        // A filter without `kinds` already covers replaceable events.
        let of_deletions = selection.exact.iter().filter(|filter| filter.kinds.is_some());
        let people = Filter::new().authors(of_deletions.flat_map(|it| it.authors.iter().flatten()));
        let anyway = run.settings.restore_anyway;
        match own.spawn_read(move |own| newer_versions_filter(own, people, anyway)).await {
            Ok(versions) => selection.exact.extend(versions),
            Err(failure) => return WorkerResult::without_connecting(failure.into()),
        }
        *receiver = watch::channel((version, selection)).1;
    }
    if confirms { confirm_public::collect(run, own, stop).await } else { run.run(stop).await }
}

/// A filter for newer versions of the people's restorable replaceable events, if there are any.
fn newer_versions_filter(
    own: &OwnEvents,
    people: Filter,
    anyway: RestoreAnyway,
) -> Result<Option<Filter>, ReadError> {
    let mut kinds = BTreeSet::new();
    let mut since = Timestamp(u64::MAX);
    own.scan(slice::from_ref(&people), |event| {
        // Include unconfirmed events, which may still be confirmed in this round.
        let is_ruled_out = || {
            matches!(
                own.withhold_reason(event, anyway),
                Some(WithholdReason::Private | WithholdReason::UncheckedVersion)
            )
        };
        if event.address().is_some() && !is_ruled_out() {
            kinds.insert(event.kind().0);
            since = since.min(event.created_at());
        }
    })?;
    Ok((!kinds.is_empty()).then(|| people.kinds(kinds).since(since)))
}

/// The events that may go to one relay.
#[derive(Default)]
struct SendableEvents {
    /// Sorted in upload order.
    all: Vec<(EventId, Kind, Timestamp)>,
    compared: HashSet<EventId>,
    /// Unconfirmed events in a dry run, whose ids must not be revealed to the relay.
    uncompared: Vec<EventId>,
}

impl SendableEvents {
    fn find(own: &OwnEvents, settings: &Settings) -> Result<Self, ReadError> {
        let filters = settings.all_filters();
        let vanished = vanished_until(own, filters, &settings.url)?;
        let withdrawn = own.withdrawn(settings.restore_anyway)?;
        let mut sendable = Self::default();
        own.scan(filters, |event| {
            let until = vanished.get(&event.pubkey());
            let has_vanished = event.kind() != Kind::VANISH
                && until.is_some_and(|until| event.created_at() <= *until);
            if has_vanished
                || withdrawn.contains(&event.id())
                || own.withhold_reason(event, settings.restore_anyway).is_some()
            {
                return;
            }
            sendable.all.push((event.id(), event.kind(), event.created_at()));
            if settings.dry_run && own.needs_confirmation(event) {
                sendable.uncompared.push(event.id());
            } else {
                sendable.compared.insert(event.id());
            }
        })?;
        sendable
            .all
            .sort_by_key(|(_, kind, created_at)| (upload_priority(*kind), Reverse(*created_at)));
        Ok(sendable)
    }
}

/// Lower values upload first. A relay may accept only a few events, and clients need the profile
/// and lists to find the rest.
fn upload_priority(kind: Kind) -> u8 {
    match kind.0 {
        0 | 3 | 10_002 => 0,
        _ if kind.class() == KindClass::Replaceable => 1,
        // Sets (NIP-51).
        30_000..=30_015 | 30_030 => 2,
        5 | 62 => 3,
        _ => 4,
    }
}

/// The time of each author's latest request to vanish from this relay (NIP-62). The store has obeyed
/// only the requests that are addressed to itself.
fn vanished_until(
    own: &OwnEvents,
    filters: &[Filter],
    relay: &RelayAddress,
) -> Result<HashMap<PubKey, Timestamp>, ReadError> {
    let authors = filters.iter().flat_map(|filter| filter.authors.iter().flatten());
    let requests = Filter::new().authors(authors).kinds([Kind::VANISH.0]);
    let is_relay = |name: &str| parse_entry(name, true).contains(relay);
    let mut vanished = HashMap::new();
    own.scan(&[requests], |request| {
        if Event::from_stored(request).tag_values("relay").any(is_relay) {
            let until = vanished.entry(request.pubkey()).or_insert(request.created_at());
            *until = request.created_at().max(*until);
        }
    })?;
    Ok(vanished)
}

/// A view of the store that exposes only the events in `ids`.
struct RestoreStoreView<S> {
    store: Arc<S>,
    own: Arc<OwnEvents>,
    ids: HashSet<EventId>,
}

impl<S: LocalStore> LocalStore for RestoreStoreView<S> {
    /// Fails every event, because a restore never downloads.
    async fn submit(
        &self,
        events: Vec<Event>,
    ) -> impl Future<Output = Vec<Outcome>> + Send + 'static {
        std::future::ready(vec![Outcome::Failed; events.len()])
    }

    fn fetch(&self, ids: &[EventId], bytes_max: usize) -> Result<Vec<Option<Event>>, String> {
        let found = self.store.fetch(ids, bytes_max)?.into_iter();
        Ok(found.map(|event| event.filter(|event| self.ids.contains(&event.id()))).collect())
    }

    fn set(&self, filter: &Filter) -> Result<LocalSet, ReconcileError> {
        self.own.reconcile_set(filter, |event| self.ids.contains(&event.id()))
    }

    /// Does nothing, because a restore has no live phase.
    fn follow(&self, _: Filter, _: mpsc::Sender<Vec<Event>>) {}

    fn records(&self) -> Option<Records> {
        self.store.records()
    }
}
