//! Threads that look after the store in the background: the list of members, and retention.

pub mod members;
pub mod retention;
