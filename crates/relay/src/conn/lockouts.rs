//! Notices mistakes in the proxy or in `relay.urls` from the clients that run into them.
//!
//! One stray client proves nothing, so a mistake is reported once several clients in a row have met
//! it. The next client that gets through clears it.

use std::hash::{BuildHasher, Hash};
use std::net::IpAddr;
use std::time::Instant;

use parking_lot::Mutex;
use rustc_hash::FxBuildHasher;

use super::rejections::Rejections;

#[derive(Default)]
pub(crate) struct Lockouts {
    pub(crate) upgrade: Streak,
    pub(crate) login_url: Streak,
    pub(crate) missing_url: Streak,
    pub(crate) untrusted_proxy: Streak,
}

/// The recent failures since the last success.
#[derive(Default)]
pub(crate) struct Streak(Mutex<State>);

#[derive(Default)]
struct State {
    failures: Option<(Rejections, String)>,
    has_succeeded: bool,
}

impl Streak {
    /// Failures with the same `client` count once.
    pub(crate) fn on_failure(&self, client: impl Hash, address: IpAddr, cause: String) {
        let mut state = self.0.lock();
        let (clients, latest) = state.failures.get_or_insert_default();
        clients.record(FxBuildHasher.hash_one(client), address, true);
        *latest = cause;
    }

    pub(crate) fn on_success(&self) {
        *self.0.lock() = State { failures: None, has_succeeded: true };
    }

    /// Until a client has got through, the operator may be the only one who tries.
    pub(crate) fn has_succeeded(&self) -> bool {
        self.0.lock().has_succeeded
    }

    /// The latest cause, if enough clients have failed. To be called every second.
    pub(crate) fn tick(&self, now: Instant) -> Option<String> {
        let mut state = self.0.lock();
        let (clients, cause) = state.failures.as_mut()?;
        clients.tick(now).map(|_| cause.clone())
    }
}
