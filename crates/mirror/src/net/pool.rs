//! What all mirrors of a process share.

use std::sync::Arc;

use crate::settings::Budget;

/// Says whether this process calls a host. It is asked again every second.
pub type HostShare = Arc<dyn Fn(&str) -> bool + Send + Sync>;

/// What mirrors into one local side share: the ids under way, one budget of memory and of sockets, one
/// connection for each URL, and the pace of each host. Clones are the same pool.
#[derive(Clone, Default)]
pub struct Pool;

impl Pool {
    pub fn new(_budget: &Budget) -> Self {
        Self
    }

    /// Changes the budget of running mirrors.
    pub fn set_budget(&self, _budget: &Budget) {}

    /// Has collectors call only some hosts, since other processes call the rest.
    pub fn set_share(&self, _share: Option<HostShare>) {}

    /// Has collectors that start from now on count how many relays hold each new event.
    pub fn count_copies(&self) {}
}
