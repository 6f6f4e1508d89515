//! Background threads that maintain the store: the web of trust, the removal of banned events,
//! retention, and the non-member quota. `server` starts them.
//!
//! `docs/reference/retention.md` defines what is evicted, and the header of `upkeep/retention.rs`
//! shows the parts that implement it. `ingest/throttle/daily_quota/budget.rs` keeps floods out, and
//! `ingest/throttle/store_growth.rs` and `ingest/throttle/retention_brake.rs` keep publishers from
//! outrunning eviction.
//!
//! # Members and non-members
//!
//! 1. **Attribute** (`policy/member_attribution.rs`, `client/write_policy.rs`). The policy decides
//!    whether an event was sent by a member or on a member's behalf. That includes a response to a
//!    member's request (`policy/conversations.rs`); the admitter records such requests once their
//!    signatures have been verified.
//! 2. **Charge** (`ingest/checks/membership.rs`, `ingest/throttle/non_member_quota.rs`). The
//!    admitter charges every other event to the shared quota, or rejects it. A stored event doesn't record who
//!    sent it, so a separate file lists the events sent by non-members
//!    (`data_dir/non_member_file.rs`), and anything not in that file is treated as a member's. In a
//!    cluster, a node first asks the others whether any of them has attributed the event to a
//!    member (`cluster/member_attribution.rs`).
//! 3. **Release** (`upkeep/non_member_events.rs`). The retention thread frees the quota of events
//!    that are gone, and evicts the listed events first when the store exceeds its size limit.

pub(crate) mod members;
pub(crate) mod non_member_events;
pub(crate) mod removal;
pub(crate) mod retention;
