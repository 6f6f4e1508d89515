//! What to sync and how thoroughly: filters, their chunks and time windows, and the strategy.

pub(super) mod filter_people;
pub(super) mod horizon;
pub(super) mod removals;
pub(super) mod scope;
pub(super) mod span;
pub(super) mod strategy;
pub(super) mod window;
