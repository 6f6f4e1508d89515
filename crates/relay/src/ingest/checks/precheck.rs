//! The checks before an event's signature is verified: the limits, then the operator's policy.

use std::sync::Arc;

use zeolite_policy::Policy;
use zeolite_proto::{EventRef, Filter, Outcome, Reason, Timestamp, Viewer};
use zeolite_session::{Publisher, check_event};
use zeolite_store::{Scan, ScanOptions, SliceBudget, Store};

use crate::config::Config;
use crate::system::clock;

/// Checks a batch of events from a mirror or a file against the same rules as clients' events.
///
/// A gate reads the clock once, on creation, so create one per batch. The caller must enforce the
/// event size limit.
pub struct EventGate<'a> {
    config: &'a Config,
    publisher: Publisher<'a>,
    policy: Option<(&'a Policy, &'a Store)>,
    /// The system time, for the limits on `created_at`.
    now: Timestamp,
    /// The time for policy checks, which ignores jumps of the system clock.
    steady: Timestamp,
}

impl<'a> EventGate<'a> {
    /// A gate that applies only the limits of the configuration.
    pub fn new(config: &'a Config, publisher: Publisher<'a>) -> Self {
        Self { config, publisher, policy: None, now: clock::now(), steady: clock::steady() }
    }

    /// Also applies `policy`. Authors without write access may still delete events in `store`.
    #[must_use]
    pub fn with_policy(self, policy: &'a Policy, store: &'a Store) -> Self {
        Self { policy: Some((policy, store)), ..self }
    }

    /// Checks one event. If it is rejected, the error is the outcome to report.
    pub fn check(&self, event: EventRef<'_>) -> Result<(), Outcome> {
        let limits = &self.config.limits;
        check_event(limits, event, self.now, self.publisher).map_err(Outcome::refused)?;
        let Some((policy, store)) = self.policy else { return Ok(()) };
        let anonymous = || Arc::new(Viewer::anonymous(self.config.private_kinds()));
        check_policy(policy, store, event, self.steady, anonymous).map_err(Outcome::refused)
    }
}

/// Checks only the policy, for an event that has already passed the limits.
///
/// Deletion targets are looked up as `viewer`, so the response to a forged deletion reveals nothing
/// about private events.
pub(crate) fn check_policy(
    policy: &Policy,
    store: &Store,
    event: EventRef<'_>,
    steady: Timestamp,
    viewer: impl FnOnce() -> Arc<Viewer>,
) -> Result<(), Reason> {
    let is_stored = |filters: &[Filter]| has_match(store, filters, &viewer());
    policy.judge(event, steady, &[], is_stored)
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
