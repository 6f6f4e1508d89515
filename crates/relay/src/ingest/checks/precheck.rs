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
    policy: Option<(&'a Policy, Option<&'a Store>)>,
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
        Self { policy: Some((policy, Some(store))), ..self }
    }

    /// Like [`Self::with_policy`], for events that go on to the admitter, which looks up the targets.
    #[must_use]
    pub(crate) fn before_admitter(self, policy: &'a Policy) -> Self {
        Self { policy: Some((policy, None)), ..self }
    }

    /// Checks one event. If it is rejected, the error is the outcome to report.
    pub fn check(&self, event: EventRef<'_>) -> Result<(), Outcome> {
        let limits = &self.config.limits;
        check_event(limits, event, self.now, self.publisher).map_err(Outcome::refused)?;
        let Some((policy, store)) = self.policy else { return Ok(()) };
        let Some(store) = store else {
            return check_policy(policy, event, self.steady).map_err(Outcome::refused);
        };
        let anonymous = || Arc::new(Viewer::anonymous(self.config.private_kinds()));
        let is_stored = |filters: &[Filter]| has_match(store, filters, &anonymous());
        policy.judge(event, self.steady, &[], is_stored).map_err(Outcome::refused)
    }
}

/// Checks only the policy, for an event that has already passed the limits.
///
/// A deletion request is assumed to have a stored target. The admitter checks that, once the signature
/// is verified and the events ahead of the request have arrived.
pub(crate) fn check_policy(
    policy: &Policy,
    event: EventRef<'_>,
    steady: Timestamp,
) -> Result<(), Reason> {
    policy.judge(event, steady, &[], |_| true)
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
