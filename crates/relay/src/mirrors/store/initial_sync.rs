//! Records a mirror's initial sync as an import, so that eviction does not take it for a flood.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use sha2::{Digest, Sha256};
use zeolite_mirror::Settings;

use crate::mirrors::describe;
use crate::upkeep::retention::{Import, Journal};

pub(super) struct InitialSync {
    /// A hash, since a URL may hold a secret.
    mirror: String,
    is_over: AtomicBool,
}

impl InitialSync {
    pub(super) fn new(settings: &Settings) -> Self {
        let mirror = faster_hex::hex_string(&Sha256::digest(describe(settings))[..16]);
        Self { mirror, is_over: AtomicBool::new(false) }
    }

    /// There is no journal during a reload. The next batch then records the end.
    pub(super) fn end(&self, journal: Option<&Journal>) {
        self.is_over.store(true, Ordering::Relaxed);
        if let Some(journal) = journal {
            journal.note_synced(&self.mirror);
        }
    }

    /// Keep the result until the batch is stored.
    pub(super) fn begin_batch(&self, journal: &Arc<Journal>) -> Option<Import> {
        if self.is_over.load(Ordering::Relaxed) {
            journal.note_synced(&self.mirror);
        }
        (!journal.is_synced(&self.mirror)).then(|| journal.begin_import())
    }
}
