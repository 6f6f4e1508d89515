//! Finds the replaceable events that their author may have withdrawn, which a restore holds back.
//!
//! An author can edit an article and delete the new version by id between two runs. An order can be
//! replaced by a cancellation that expires. Either way the store never sees the newer version, so
//! nothing removes the old one. An event is therefore in [`Doubt`] if there is a sign of such a version,
//! and is then restored only while some relay still serves it.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;
use zeolite_proto::{
    Event, EventId, EventRef, Filter, Kind, KindClass, Outcome, PubKey, Seq, TagStr, Timestamp,
};
use zeolite_reconcile::SortedSet;
use zeolite_store::ReadError;

use super::OwnEvents;
use crate::machine::{ReconcileError, Selection};
use crate::net::{LocalSet, LocalStore, WorkerResult, WorkerSetup};

/// Profiles, contact lists and relay lists, without which clients find none of a person's events.
const ALWAYS_RESTORED: [Kind; 3] = [Kind(0), Kind(3), Kind(10_002)];

/// Why a stored version may not be the last one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Doubt {
    /// The stored version has an expiration, so a newer version may have expired.
    Expiration,
    /// Its author later deleted an unknown event of this kind.
    DeletionOfKind,
    /// Its author later deleted unknown events without naming their kind, and no relay has been seen
    /// to serve it since. Such requests count only if one `is_newer_arrival` than this version.
    DeletionsOfAnyKind { requests: u64, is_newer_arrival: bool },
}

/// One author's deletion requests for events that the store has never held.
#[derive(Default)]
struct UnknownDeletions {
    /// The time of the newest request for each kind in a `k` tag.
    by_kind: HashMap<Kind, Timestamp>,
    /// The arrival order and the time of each request without a `k` tag.
    without_kind: Vec<(Seq, Timestamp)>,
}

impl UnknownDeletions {
    fn add(&mut self, seq: Seq, request: EventRef<'_>) {
        let time = request.created_at();
        let request = Event::from_stored(request);
        let kinds: Vec<_> = request.tag_values("k").filter_map(|it| it.parse().ok()).collect();
        if kinds.is_empty() {
            self.without_kind.push((seq, time));
        }
        for kind in kinds {
            let newest = self.by_kind.entry(Kind(kind)).or_default();
            *newest = time.max(*newest);
        }
    }

    fn has_kind_of(&self, event: EventRef<'_>) -> bool {
        self.by_kind.get(&event.kind()).is_some_and(|time| *time >= event.created_at())
    }

    /// The arrival order of the requests without a `k` tag that may be for a newer version.
    fn without_kind_after(&self, time: Timestamp) -> impl Iterator<Item = Seq> {
        self.without_kind.iter().filter(move |request| request.1 >= time).map(|request| request.0)
    }
}

/// The events in doubt that each relay served when it was last asked, by URL.
#[derive(Default)]
pub(super) struct StillServed(Mutex<HashMap<String, HashSet<EventId>>>);

/// The events in doubt that no relay serves. Blocks.
pub(super) fn find(own: &OwnEvents) -> Result<HashSet<EventId>, ReadError> {
    let mut doubts = find_doubts(own)?;
    let served = own.still_served.0.lock();
    doubts.retain(|(event, doubt)| {
        !matches!(doubt, Doubt::DeletionsOfAnyKind { is_newer_arrival: false, .. })
            && !served.values().any(|ids| ids.contains(&event.id()))
    });
    Ok(doubts.into_iter().map(|(event, _)| event.id()).collect())
}

fn find_doubts(own: &OwnEvents) -> Result<Vec<(Event, Doubt)>, ReadError> {
    let people = Filter::new().authors(&own.people);
    let is_unknown = |tag: (u8, TagStr<'_>)| match tag {
        (b'e', TagStr::Hex(id)) => {
            let id = EventId(*id);
            !own.public_ids.contains(&id) && !own.store.contains(&id).unwrap_or(false)
        }
        _ => false,
    };
    let mut deletions = HashMap::<PubKey, UnknownDeletions>::new();
    own.scan_with_seqs(&[people.clone().kinds([Kind::DELETION.0])], |seq, request| {
        if request.letter_tags().any(is_unknown) {
            deletions.entry(request.pubkey()).or_default().add(seq, request);
        }
    })?;
    let mut doubts = Vec::new();
    own.scan_with_seqs(&[people], |seq, event| {
        let doubt = doubt(own, seq, event, deletions.get(&event.pubkey()));
        doubts.extend(doubt.map(|doubt| (Event::from_stored(event), doubt)));
    })?;
    Ok(doubts)
}

fn doubt(
    own: &OwnEvents,
    seq: Seq,
    event: EventRef<'_>,
    deletions: Option<&UnknownDeletions>,
) -> Option<Doubt> {
    if event.address().is_none() || ALWAYS_RESTORED.contains(&event.kind()) {
        return None;
    }
    if event.expiration().is_some() {
        return Some(Doubt::Expiration);
    }
    let deletions = deletions?;
    if deletions.has_kind_of(event) {
        return Some(Doubt::DeletionOfKind);
    }
    let outlived = own.public_ids.outlived_deletions(&event.id())?;
    let arrivals: Vec<_> = deletions.without_kind_after(event.created_at()).collect();
    let requests = arrivals.len() as u64;
    let is_newer_arrival = outlived > 0 || arrivals.iter().any(|arrival| *arrival > seq);
    (event.kind().class() == KindClass::Addressable && requests > outlived)
        .then_some(Doubt::DeletionsOfAnyKind { requests, is_newer_arrival })
}

/// Runs `session`, and if it succeeds, asks the same relay for the events in doubt with `check`.
///
/// Without `is_restore`, it asks only about [`Doubt::DeletionsOfAnyKind`], which the answer clears for
/// good. Otherwise, deleting a note would keep all articles from being restored after a wipe.
pub(in crate::collector) async fn check_after<S: LocalStore>(
    session: impl Future<Output = WorkerResult>,
    check: WorkerSetup<S>,
    own: Arc<OwnEvents>,
    is_restore: bool,
    stop: CancellationToken,
) -> WorkerResult {
    let ended = session.await;
    let url = check.settings.url.url().to_owned();
    if !ended.summary.end.is_success() {
        own.still_served.0.lock().remove(&url);
        return ended;
    }
    let mut doubts = match own.spawn_read(find_doubts).await {
        Ok(doubts) => doubts,
        Err(failure) => return WorkerResult::without_connecting(failure.into()),
    };
    // The relay must not learn even the id of an event that may be private.
    doubts.retain(|(event, doubt)| {
        own.public_ids.contains(&event.id())
            && (is_restore || matches!(doubt, Doubt::DeletionsOfAnyKind { .. }))
    });
    let served = fetch_ids(check, &doubts, stop).await;
    let mut outlived = Vec::new();
    for (event, doubt) in doubts {
        if let Doubt::DeletionsOfAnyKind { requests, .. } = doubt
            && served.contains(&event.id())
        {
            outlived.push((event.id(), requests));
        }
    }
    own.still_served.0.lock().insert(url, served);
    let _fails_if_the_runtime_ends =
        spawn_blocking(move || own.public_ids.set_outlived_deletions(&outlived)).await;
    ended
}

/// Returns the ids of those events that the relay serves. Does not connect if there are none.
async fn fetch_ids<S: LocalStore>(
    mut run: WorkerSetup<S>,
    doubts: &[(Event, Doubt)],
    stop: CancellationToken,
) -> HashSet<EventId> {
    if doubts.is_empty() {
        return HashSet::new();
    }
    let events = || doubts.iter().map(|(event, _)| event);
    // Some relays reject a filter without authors or kinds.
    let filter = Filter::new()
        .ids(events().map(Event::id))
        .authors(events().map(Event::pubkey))
        .kinds(events().map(|event| event.kind().0));
    let selection = Selection { exact: vec![filter], ..Selection::default() };
    let (_sender, selection) = tokio::sync::watch::channel((0, selection));
    if let Some(session) = &mut run.session {
        session.selection = Some(selection);
    }
    let served = Arc::new(Mutex::new(HashSet::new()));
    run.with_store(|_| IdRecorder(Arc::clone(&served))).run(stop).await;
    std::mem::take(&mut *served.lock())
}

/// A store that seems empty, and only records the ids of the events that it is given.
struct IdRecorder(Arc<Mutex<HashSet<EventId>>>);

impl LocalStore for IdRecorder {
    async fn submit(
        &self,
        events: Vec<Event>,
    ) -> impl Future<Output = Vec<Outcome>> + Send + 'static {
        self.0.lock().extend(events.iter().map(Event::id));
        std::future::ready(vec![Outcome::Duplicate; events.len()])
    }

    fn fetch(&self, ids: &[EventId], _: usize) -> Result<Vec<Option<Event>>, String> {
        Ok(vec![None; ids.len()])
    }

    fn set(&self, _: &Filter) -> Result<LocalSet, ReconcileError> {
        Ok(Box::new(|step| step.over(&SortedSet::new(Vec::new()))))
    }

    fn follow(&self, _: Filter, _: mpsc::Sender<Vec<Event>>) {}
}
