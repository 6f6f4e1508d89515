//! Live queries: results that stay up to date as an event store changes. This module has no IO,
//! threads or clock.
//!
//! ```text
//! Change -> Subscribers -> the feeds whose filters match -> rows -> Diff to the rows last seen
//!                                 ^ refill: a query, if a removal leaves a gap
//! ```
//!
//! One writer thread modifies the store, and passes the added and
//! removed events to [`Feeds`]. A removed event necessarily matches the filters of every feed that
//! contains it, so [`Subscribers`] uses the same lookup in both cases, and nothing has to record
//! which feed holds which event. A feed that loses a row is refilled with a query. The database
//! then wakes the readers, each of which computes its own [`Diff`].

mod change;
mod feeds;
mod subscribers;

pub use change::{Change, Diff, Edit};
pub(crate) use feeds::Feeds;
pub(crate) use subscribers::{SubscriberKey, Subscribers};
