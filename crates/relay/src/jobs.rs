//! Background work: the cluster, members, mirrors, removal of banned events, and retention.

pub(crate) mod cluster;
pub mod members;
pub mod mirrors;
pub(crate) mod removal;
pub mod retention;
