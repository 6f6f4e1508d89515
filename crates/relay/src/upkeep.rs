//! Threads that look after the store in the background: the list of members, the removal of banned
//! events, retention, and the quota for non-members. `server` starts them.

pub mod members;
pub(crate) mod removal;
pub mod retention;
pub(crate) mod strangers;
