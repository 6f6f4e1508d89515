//! Query results that follow the changes of an event store. No IO, no threads and no clock:
//! `zeolite-db` adds those, and has the tests.
//!
//! ```text
//! Change -> Subscribers -> the feeds whose filters match -> rows -> Diff to the rows last seen
//!                                 ^ refill: a query, if a removal leaves a gap
//! ```
//!
//! A removed event matches the filters of every feed that holds it. So removals find their feeds
//! like new events do, and no table records which feed holds which event.

#![forbid(unsafe_code)]

mod change;
mod feeds;
mod subscribers;

pub use change::{Change, Diff, Edit};
pub use feeds::Feeds;
pub use subscribers::{SubscriberKey, Subscribers};
