//! Selects the events that go when a store exceeds its size bound.

use std::collections::HashSet;

use zeolite_proto::{Seq, Timestamp};

use crate::Store;
use crate::error::ReadError;
use crate::limits::EVICTED_FRACTION;
use crate::options::SliceBudget;
use crate::scan::unfiltered::OldestFirst;
use crate::tables::stored_bytes::event_bytes;

pub(super) struct Evicted {
    /// The oldest event is last, since a removal begins at the end. If the newest went first, a reader
    /// that replaces removed events would take those that go next.
    pub(super) seqs: Vec<Seq>,
    /// The latest `created_at` among them.
    pub(super) newest: Timestamp,
}

/// `None` if the events that are not exempt fit.
pub(super) fn select(
    store: &Store,
    stored_bytes: u64,
    bytes_max: u64,
    spared: impl FnOnce() -> Vec<Seq>,
) -> Result<Option<Evicted>, ReadError> {
    if stored_bytes <= bytes_max {
        return Ok(None);
    }
    let exempt = store.options().exempt.as_ref();
    let exempt_bytes = exempt.map_or(Ok(0), |exempt| store.exempt_bytes(exempt))?;
    let mut bytes = stored_bytes.saturating_sub(exempt_bytes);
    if bytes <= bytes_max {
        return Ok(None);
    }
    let bytes_wanted = bytes_max - bytes_max / EVICTED_FRACTION;
    let spared: HashSet<Seq> = spared().into_iter().collect();
    let mut seqs = Vec::new();
    let mut newest = None;
    OldestFirst::new(store, Timestamp(0)).slice(SliceBudget::UNLIMITED, &mut |seq, event| {
        if !spared.contains(&seq) && !exempt.is_some_and(|exempt| (exempt.contains)(event)) {
            seqs.push(seq);
            newest = Some(event.created_at());
            bytes = bytes.saturating_sub(event_bytes(event));
        }
        bytes > bytes_wanted
    })?;
    seqs.reverse();
    Ok(newest.map(|newest| Evicted { seqs, newest }))
}
