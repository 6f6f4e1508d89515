//! Warns if the initial syncs of a relay's mirrors, taken together, do not fit in its store.

use std::sync::Arc;

use bytesize::ByteSize;
use parking_lot::Mutex;
use zeolite_store::Store;

use super::intake::Intake;
use super::size_limit::{SizeUsage, fitting_limit};
use crate::data_dir::policy::PolicyState;
use crate::metrics::Metrics;
use crate::metrics::problems::Condition;

/// What initial syncs have downloaded since the last start or reload.
pub(crate) struct InitialSyncs {
    store: Store,
    policy: Arc<PolicyState>,
    metrics: Arc<Metrics>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The store's size before the first batch.
    before: Option<SizeUsage>,
    intake: Intake,
    warning: Option<String>,
}

impl InitialSyncs {
    pub(crate) fn new(store: &Store, policy: &Arc<PolicyState>, metrics: &Arc<Metrics>) -> Self {
        Self {
            store: store.clone(),
            policy: Arc::clone(policy),
            metrics: Arc::clone(metrics),
            state: Mutex::default(),
        }
    }

    /// Call this before a batch is stored.
    pub(crate) fn begin_batch(&self) {
        let mut state = self.state.lock();
        state.before = state.before.or_else(|| self.usage());
    }

    /// Counts a batch that has been stored, and raises or updates the warning.
    pub(crate) fn end_batch(&self, batch: Intake) {
        let mut state = self.state.lock();
        state.intake.merge(batch);
        let Some((before, after)) = state.before.zip(self.usage()) else { return };
        if let Some(needed_bytes) = state.intake.needed_bytes(&before, &after) {
            state.warning = Some(format!(
                "a mirror's initial sync does not fit in store.events_bytes_max ({}), so events \
                 are evicted; {} would fit what has arrived so far",
                ByteSize(after.bytes_max),
                fitting_limit(needed_bytes),
            ));
            self.metrics.problems.set(Condition::SizeLimitTooLow, state.warning.clone());
        }
    }

    pub(crate) fn warning(&self) -> Option<String> {
        self.state.lock().warning.clone()
    }

    fn usage(&self) -> Option<SizeUsage> {
        SizeUsage::current(&self.store, &self.policy, &self.metrics)
    }
}
