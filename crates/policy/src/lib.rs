//! Rules for writing, retention, moderation and rate limits.
//!
//! ```text
//! configuration -> Rules      --+
//! contact lists -> Follows    --+--> Policy::judge(event) -> accepted, or the reason for its OK
//! NIP-86        -> Moderation --+
//! invitations   -> Guests     --+
//! ```
//!
//! The same [`Policy`] checks events from clients, from mirrors and, optionally, from imports.

#![forbid(unsafe_code)]

mod conversations;
mod decisions;
mod exemptions;
mod groups;
mod guests;
mod http_auth;
mod limits;
mod management;
mod member_attribution;
mod members;
mod moderation;
mod network;
mod rate_limits;
mod reposts;
mod retention;
mod roles;
mod rules;
mod settings;
pub mod user_data;

pub use conversations::Conversations;
pub use guests::{Guest, Guests};
pub use http_auth::read_http_auth;
pub use limits::HTTP_AUTH_AGE_S_MAX;
pub use management::{
    FollowUp, Method, check_param_count, check_params, encode_params, encode_requests, entry_field,
    manage, may_be_entry, methods, target_and_reason,
};
pub use member_attribution::{Protocol, has_own_key};
pub use members::Follows;
pub use moderation::{Decision, Moderation};
pub use network::Network;
pub use rate_limits::{
    RECONCILE_COST, TokenBucket, client_group, count_cost, query_cost, ranges_cost,
};
pub use reposts::REPOST_KINDS;
pub use retention::{KindRange, Retention, RetentionClass, RetentionRule};
pub use roles::{Role, Roles};
pub use settings::{FailMode, KindRule, Rules};

use std::sync::Arc;

use zeolite_proto::Timestamp;

/// A snapshot of the write rules and the moderation state. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Policy {
    pub rules: Arc<Rules>,
    pub moderation: Arc<Moderation>,
    pub follows: Arc<Follows>,
    /// The eviction watermark: events up to this `created_at` were evicted. Set only while the
    /// store is still nearly full.
    pub watermark: Option<Timestamp>,
}
