//! Background work: members, mirrors and retention.

pub mod members;
pub mod mirrors;
pub mod retention;
