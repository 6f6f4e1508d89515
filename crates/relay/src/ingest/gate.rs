//! The checks before an event's signature is verified: the limits, then the operator's policy.

use std::sync::Arc;

use zeolite_policy::Policy;
use zeolite_proto::{EventRef, Filter, Outcome, Reason, Timestamp, Viewer};
use zeolite_session::{Publisher, check_event};
use zeolite_store::{Scan, ScanOptions, SliceBudget, Store};

use crate::config::Config;
use crate::system::clock;

/// Applies the rules for clients to events that come in batches, from a mirror or a file.
///
/// It reads the clock when it is made, so make one for each batch. The length of an event is left to
/// whoever reads it.
pub struct EventGate<'a> {
    config: &'a Config,
    publisher: Publisher<'a>,
    policy: Option<(&'a Policy, &'a Store)>,
    /// The limits on `created_at` follow the system clock.
    now: Timestamp,
    /// The policy does not follow its jumps.
    steady: Timestamp,
}

impl<'a> EventGate<'a> {
    /// A gate that applies only the limits of the configuration.
    pub fn new(config: &'a Config, publisher: Publisher<'a>) -> Self {
        Self { config, publisher, policy: None, now: clock::now(), steady: clock::steady() }
    }

    /// Also applies a policy. `store` has the events that an author who may not write can delete.
    #[must_use]
    pub fn with_policy(self, policy: &'a Policy, store: &'a Store) -> Self {
        Self { policy: Some((policy, store)), ..self }
    }

    /// The error is the outcome of an event that is refused.
    pub fn check(&self, event: EventRef<'_>) -> Result<(), Outcome> {
        let limits = &self.config.limits;
        check_event(limits, event, self.now, self.publisher).map_err(Outcome::refused)?;
        let Some((policy, store)) = self.policy else { return Ok(()) };
        let anonymous = || Arc::new(Viewer::anonymous(self.config.private_kinds()));
        check_policy(policy, store, event, self.steady, anonymous).map_err(Outcome::refused)
    }
}

/// The second step alone, for a client: its session has applied the limits.
///
/// The look-up of a deletion's targets sees only what `viewer` may read, so the answer to a forged
/// deletion tells nothing of private events.
pub(crate) fn check_policy(
    policy: &Policy,
    store: &Store,
    event: EventRef<'_>,
    steady: Timestamp,
    viewer: impl FnOnce() -> Arc<Viewer>,
) -> Result<(), Reason> {
    let is_stored = |filters: &[Filter]| has_match(store, filters, &viewer());
    policy.judge_with_store(event, steady, is_stored)
}

/// Whether the viewer may read a stored event that matches. It runs on the caller's thread, so the
/// filters must name their events by id or address.
fn has_match(store: &Store, filters: &[Filter], viewer: &Arc<Viewer>) -> bool {
    let mut is_found = false;
    let mut scan = Scan::new(store, filters, ScanOptions::default(), viewer);
    let scanned = scan.slice(clock::now(), SliceBudget::UNLIMITED, &mut |_, _| {
        is_found = true;
        false
    });
    if let Err(error) = scanned {
        tracing::error!(%error, "query failed");
    }
    is_found
}
