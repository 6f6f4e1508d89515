//! Which events only one upstream has. Sets and pages show that, also for events that came from another.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use parking_lot::Mutex;
use zeolite_proto::{EventId, Seq};
use zeolite_store::{SliceBudget, Store};

use crate::machine::{Differences, ReconcileError};

/// Events that are counted: 13 bytes each in a table of 2 Mi slots, 27 MB.
const IDS_MAX: usize = 1_800_000;

/// Stands for several upstreams.
const MANY: u32 = u32::MAX;

/// The holder of each event, by the first bytes of its id. `None` once there are too many.
#[derive(Clone)]
pub(crate) struct Census(Arc<Mutex<Option<HashMap<[u8; 8], u32>>>>);

impl Default for Census {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(Some(HashMap::new()))))
    }
}

impl Census {
    /// Counts for the upstream with this number.
    pub(crate) fn tally(&self, upstream: u32) -> Tally {
        Tally { census: self.clone(), upstream }
    }

    /// For each upstream, the stored events above `after` that only it has. Blocks.
    pub(crate) fn single_copies(&self, store: &Store, after: Seq) -> Option<HashMap<u32, u64>> {
        let holders = self.0.lock().take()?;
        let mut singles = HashMap::new();
        let read = store.read_log(after, Seq(u64::MAX), SliceBudget::UNLIMITED, &mut |_, event| {
            if let Some(holder) = holders.get(&beginning(&event.id())).filter(|it| **it != MANY) {
                *singles.entry(*holder).or_default() += 1;
            }
            true
        });
        read.is_ok().then_some(singles)
    }
}

fn beginning(id: &EventId) -> [u8; 8] {
    *id.0.first_chunk().expect("an id has 32 bytes")
}

#[derive(Clone)]
pub(crate) struct Tally {
    census: Census,
    upstream: u32,
}

impl Tally {
    /// Notes that the upstream has these events.
    pub(super) fn note<'a>(&self, ids: impl IntoIterator<Item = &'a EventId>) {
        let mut census = self.census.0.lock();
        let Some(holders) = &mut *census else { return };
        for id in ids {
            let holder = holders.entry(beginning(id)).or_insert(self.upstream);
            if *holder != self.upstream {
                *holder = MANY;
            }
        }
        if holders.len() > IDS_MAX {
            *census = None;
        }
    }

    /// Notes that the upstream has the events of a local set, except those that it `lacks`.
    pub(super) fn note_common(
        &self,
        local: Result<Differences, ReconcileError>,
        lacks: &HashSet<EventId>,
    ) {
        match local {
            Ok(local) => self.note(local.have.iter().filter(|id| !lacks.contains(id))),
            Err(_) => *self.census.0.lock() = None,
        }
    }
}
