//! Tasks of an operator: check, statistics, copies, and saving a damaged store.

pub(crate) mod access;
pub(crate) mod check;
pub(crate) mod copy;
mod copy_ahead;
pub(crate) mod journal;
pub(crate) mod repair;
pub(crate) mod salvage;
pub(crate) mod stats;
