//! Applies the stored requests to vanish (NIP-62) that name a URL which the store did not have when
//! they arrived, for example because a mirror had filled it without the relay's configuration.

use zeolite_proto::{Filter, Kind, Timestamp};

use super::admitter::Admitter;
use super::committer::Committer;
use crate::Store;
use crate::deletion::Tombstone;
use crate::error::{ReadError, WriterError};
use crate::options::SliceBudget;
use crate::scan::Scan;

/// Commits the tombstones of such requests, which hide the events at once. The admitter then
/// removes them incrementally, as for any request to vanish.
pub(crate) fn apply(
    store: &Store,
    admitter: &mut Admitter,
    committer: &mut Committer,
) -> Result<(), WriterError> {
    // Without URLs, only `ALL_RELAYS` names the store, and those requests were applied on arrival.
    if store.options().own_urls.is_empty() {
        return Ok(());
    }
    let mut tombstones = find_unapplied(store)?;
    if !tombstones.is_empty() {
        tracing::info!(requests = tombstones.len(), "applying stored requests to vanish");
    }
    while !tombstones.is_empty() {
        let admitted = admitter.add_tombstones(&mut tombstones, Timestamp(0))?;
        committer.commit(vec![admitted.pending])?;
    }
    Ok(())
}

fn find_unapplied(store: &Store) -> Result<Vec<Tombstone>, ReadError> {
    let mut requests = Vec::new();
    let mut scan = Scan::of_everything(store, &[Filter::new().kinds([Kind::VANISH.0])]);
    scan.slice(Timestamp(0), SliceBudget::UNLIMITED, &mut |_, request| {
        if !store.ignores_request(request) {
            requests.push((request.pubkey(), request.created_at()));
        }
        true
    })?;
    let snapshot = store.snapshot()?;
    let mut unapplied = Vec::new();
    for (author, until) in requests {
        if snapshot.vanished_until(&[author])? < Some(until) {
            unapplied.push(Tombstone::Vanish { author, until });
        }
    }
    Ok(unapplied)
}
