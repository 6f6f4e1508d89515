//! Runs the machine's queries on a [`LocalStore`].

use zeolite_proto::{Event, EventRef, Filter, Timestamp};
use zeolite_store::{Scan, ScanState, Store};

use super::{LocalStore, READ_SLICE};
use crate::machine::{QUERY_BYTES_MAX, QueryPurpose, QueryResult, ReconcileError, SetStep};

/// Blocks.
pub(super) fn run(local: &impl LocalStore, filter: &Filter, purpose: QueryPurpose) -> QueryResult {
    match (purpose, local.records()) {
        // `fetch` hides the events that must not be uploaded, but their deletions must still arrive.
        (QueryPurpose::Targets, Some(records)) => scan(records.store(), filter, |_| true),
        (QueryPurpose::Copy, Some(records)) => {
            let (store, is_members_only) = (records.store(), local.is_members_only());
            scan(store, filter, |event| {
                // An event address would tell the upstream the author and the name of a private event.
                let is_private =
                    is_members_only || store.options().private_kinds.contains(&event.kind());
                !event.is_restricted() && (!is_private || event.address().is_none())
            })
        }
        _ => list_and_fetch(local, filter),
    }
}

fn scan(store: &Store, filter: &Filter, is_wanted: impl Fn(EventRef<'_>) -> bool) -> QueryResult {
    let (mut events, mut bytes) = (Vec::new(), 0);
    let mut scan = Scan::of_everything(store, std::slice::from_ref(filter));
    loop {
        // At time 0 no event has expired, which is harmless here.
        let state = scan.slice(Timestamp(0), READ_SLICE, &mut |_, event| {
            if is_wanted(event) {
                bytes += event.record().len();
                events.push(Event::from_stored(event));
            }
            bytes <= QUERY_BYTES_MAX
        });
        match state.map_err(|error| ReconcileError::Failed(error.to_string()))? {
            _ if bytes > QUERY_BYTES_MAX => return Err(ReconcileError::too_many_matches()),
            ScanState::More => {}
            _ => return Ok(events),
        }
    }
}

fn list_and_fetch(local: &impl LocalStore, filter: &Filter) -> QueryResult {
    let mut ids = local.set(&Filter { limit: None, ..filter.clone() })?(SetStep::List(&[]))?.have;
    ids.reverse();
    ids.truncate(filter.limit.map_or(usize::MAX, |limit| limit as usize));
    let found = local.fetch(&ids, QUERY_BYTES_MAX).map_err(ReconcileError::Failed)?;
    if found.len() < ids.len() {
        return Err(ReconcileError::too_many_matches());
    }
    Ok(found.into_iter().flatten().collect())
}
