//! Connects one run of a mirror to the store's loads, which change on each reload.

use std::sync::atomic::{AtomicBool, Ordering};

use sha2::{Digest, Sha256};
use zeolite_mirror::{RelayAddress, Settings};
use zeolite_proto::Timestamp;

use crate::ingest::{LoadSource, Loads};
use crate::mirrors::describe;
use crate::server::AppState;

pub(super) struct MirrorRun {
    /// Identifies the mirror by a hash of its settings, since its URL may contain a secret.
    key: String,
    name: String,
    since: Timestamp,
    is_full: bool,
    has_begun: AtomicBool,
    has_caught_up: AtomicBool,
}

impl MirrorRun {
    pub(super) fn new(settings: &Settings) -> Self {
        let since = settings.all_filters().iter().map(|filter| filter.since).min();
        Self {
            key: faster_hex::hex_string(&Sha256::digest(describe(settings))[..16]),
            name: settings.name.clone(),
            since: since.flatten().unwrap_or_default(),
            is_full: settings.full,
            has_begun: AtomicBool::new(false),
            has_caught_up: AtomicBool::new(false),
        }
    }

    pub(super) fn source(&self, upstream: &RelayAddress) -> LoadSource {
        LoadSource { key: self.key.clone(), mirror: Some((self.name.clone(), upstream.shown())) }
    }

    /// Call this before queueing events. Returns `None` if the store has no size limit.
    pub(super) fn prepare<'a>(&self, app: &'a AppState, source: &LoadSource) -> Option<&'a Loads> {
        if !self.has_begun.swap(true, Ordering::Relaxed) {
            let Some(loads) = &app.loads else {
                Loads::forget(&app.store);
                return None;
            };
            loads.begin_run(source, self.since, self.is_full);
        }
        app.prepare_load(source)
    }

    pub(super) fn on_caught_up(&self, app: &AppState, source: &LoadSource) {
        let Some(loads) = self.prepare(app, source) else { return };
        loads.on_caught_up(source, !self.has_caught_up.swap(true, Ordering::Relaxed));
        loads.save_if_due();
    }
}
