//! Quotas and rate limits that slow down or reject writers.

pub(super) mod collector_pacer;
pub(super) mod daily_quota;
pub(super) mod loads;
pub(super) mod non_member_quota;
pub(super) mod retention_brake;
pub(super) mod store_growth;
mod usual_traffic;

use zeolite_policy::Policy;
use zeolite_proto::{EventRef, Timestamp};

use super::origin::Origin;

/// A verified event that the quotas decide on.
#[derive(Clone, Copy)]
pub(crate) struct Offer<'a> {
    pub(super) origin: &'a Origin,
    pub(super) event: EventRef<'a>,
    pub(super) policy: &'a Policy,
    pub(super) now: Timestamp,
    /// Whether the event is a request that removes enough to be stored beyond a limit. It reads the
    /// store, so call it only before a rejection.
    pub(super) removes_events: &'a dyn Fn() -> bool,
}
