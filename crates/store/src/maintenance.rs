//! Operator tasks: consistency checks, statistics, backups and recovery from corruption.

pub(crate) mod access;
pub(crate) mod check;
pub(crate) mod copy;
mod copy_read_ahead;
pub(crate) mod journal;
pub(crate) mod repair;
pub(crate) mod salvage;
pub(crate) mod stats;
pub(crate) mod swap;
