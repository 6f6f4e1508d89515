//! Live delivery: the fan-out sends each new event to the matching subscriptions.

pub(crate) mod auth_backfill;
pub(crate) mod deferred_attach;
pub(crate) mod driver;
pub(crate) mod ephemeral_cache;
pub(crate) mod fanout;
mod fanout_inbox;
pub(crate) mod member_subscriptions;
pub(crate) mod recent_events;
pub(crate) mod sender_threads;
pub(crate) mod subscription;
