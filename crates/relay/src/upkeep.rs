//! Threads that look after the store in the background: the list of members, the removal of banned
//! events, and retention. `server` starts them.

pub mod members;
pub(crate) mod removal;
pub mod retention;
