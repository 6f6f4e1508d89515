//! Records a mirror's initial sync as an import, so that the write budget doesn't ration it, and
//! so that the operator learns if it does not fit.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use sha2::{Digest, Sha256};
use zeolite_mirror::Settings;
use zeolite_policy::Policy;
use zeolite_proto::{Event, Outcome};

use crate::ingest::{BackfillGuard, Upstream};
use crate::mirrors::describe;
use crate::server::AppState;
use crate::system::clock;
use crate::upkeep::retention::intake::Intake;
use crate::upkeep::retention::{ImportGuard, InitialSyncs, Journal};

pub(super) struct InitialSync {
    /// Identifies the mirror by a hash of its settings, since its URL may contain a secret.
    mirror: String,
    is_done: AtomicBool,
}

/// A batch of an initial sync that is being stored.
pub(super) struct InitialBatch {
    _import: ImportGuard,
    _backfill: BackfillGuard,
    syncs: Arc<InitialSyncs>,
    /// One entry per event.
    intakes: Vec<Intake>,
}

impl InitialBatch {
    /// `outcomes` has one entry per event.
    pub(super) fn end(self, outcomes: &[Outcome]) {
        let mut total = Intake::default();
        for (intake, outcome) in self.intakes.into_iter().zip(outcomes) {
            total.record(intake, outcome);
        }
        self.syncs.end_batch(total);
    }
}

impl InitialSync {
    pub(super) fn new(settings: &Settings) -> Self {
        let mirror = faster_hex::hex_string(&Sha256::digest(describe(settings))[..16]);
        Self { mirror, is_done: AtomicBool::new(false) }
    }

    /// Marks the initial sync as done. During a reload there is no journal, so the next batch does.
    pub(super) fn end(&self, journal: Option<&Journal>) {
        self.is_done.store(true, Ordering::Relaxed);
        if let Some(journal) = journal {
            journal.mark_synced(&self.mirror);
        }
    }

    pub(super) fn is_running(&self, app: &AppState) -> bool {
        !self.is_done.load(Ordering::Relaxed)
            && app.journal.as_ref().is_some_and(|journal| !journal.is_synced(&self.mirror))
    }

    /// During the initial sync, returns a batch to end once the events are stored. `rejections` has
    /// one entry per event.
    pub(super) fn begin_batch(
        &self,
        app: &AppState,
        upstream: &Upstream,
        policy: &Policy,
        events: &[Event],
        rejections: &[Option<Outcome>],
    ) -> Option<InitialBatch> {
        let journal = app.journal.as_ref()?;
        if self.is_done.load(Ordering::Relaxed) {
            journal.mark_synced(&self.mirror);
        }
        if journal.is_synced(&self.mirror) {
            return None;
        }
        app.initial_syncs.begin_batch();
        let now = clock::steady();
        let describe = |(event, rejection): (&Event, &Option<Outcome>)| match rejection {
            None => Intake::of(event.view(), &policy.rules.retention, now),
            Some(outcome) => Intake::of_rejected(event.view(), outcome, policy, now),
        };
        Some(InitialBatch {
            _import: journal.begin_import(),
            _backfill: upstream.begin_backfill(),
            syncs: Arc::clone(&app.initial_syncs),
            intakes: events.iter().zip(rejections).map(describe).collect(),
        })
    }
}
