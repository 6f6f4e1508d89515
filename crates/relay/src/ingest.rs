//! The write path: how an event gets from a client or a mirror to the disk.
//!
//! `stages` holds the pipeline, `checks` the rules that it applies, and `throttle` the quotas and
//! rate limits for writers.
//!
//! - **Read** (`client/read.rs`). Decodes all the messages returned by one socket read.
//! - **Rate limit** (`client/rate_limiter.rs`, `conn/rate_limits.rs`). Rejects events over the
//!   client's limit without parsing them, and briefly stops reading from the connection.
//! - **Dispatch** (`client/dispatch.rs`). Passes each message to the session, and carries out the
//!   effects that it returns.
//! - **Parse** (`session`, `proto`). Parses the event into its binary record, recomputes the id and
//!   checks the limits. Events in the usual JSON layout take the fast path in
//!   `crates/proto/src/compact.rs`; all others go through serde_json. The id check is deferred to
//!   the verifier if the client mostly sends duplicates (`conn/duplicates.rs`), or if the CPU has
//!   no SHA instructions and the client's last 64 signatures were valid.
//! - **Rules** (`client/write_policy.rs`, `ingest/checks/precheck.rs`, `policy/rules.rs`). Applies
//!   the operator's rules and the administrators' bans.
//! - **Intake** (`ingest/stages/intake.rs`). Limits the events in flight. At the limit, the
//!   connection isn't read.
//! - **Preload** (`ingest/stages/preload.rs`, `store/snapshot/preload.rs`). Only if the store isn't
//!   in memory: reads the pages that the later steps will need.
//! - **Queue** (`ingest/stages/queue.rs`, `ingest/stages/queue/round_robin.rs`). Gives connections
//!   and mirrors equal shares, weighted by the cost of their events.
//! - **Verify** (`ingest/stages/verify.rs`, `store/verify.rs`). Drops duplicates, checks any
//!   deferred ids together (`proto/id_check.rs`), and batch-verifies the signatures of the
//!   remaining events.
//! - **Plugin** (`ingest/stages/plugin.rs`, `plugin/state.rs`). Consults the write policy plugin,
//!   if there is one. Senders are again served round-robin (`ingest/stages/plugin/scheduler.rs`),
//!   so order is preserved only within each sender.
//! - **Admit** (`ingest/stages/admit.rs`, `store/write/admitter.rs`). Restores queue order,
//!   rechecks the event if the policy has changed (`ingest/checks/recheck.rs`), and either assigns
//!   a `Seq` or rejects it. From this point on, queries can see the event.
//! - **Deliver** (`live/fanout.rs`). Finds the matching subscriptions, and copies the event's JSON
//!   into their send buffers.
//! - **Send** (`live/fanout/coalesce.rs`, `live/sender_threads.rs`). The fan-out writes to
//!   the first four sockets itself. The rest are written by the sender threads or, if the event has
//!   at most 16 recipients, by each connection's own task.
//! - **Commit** (`ingest/stages/commit.rs`, `store/write/committer.rs`). Writes all pending events
//!   at once (group commit), and fsyncs: a few to the journal, and more in an LMDB transaction.
//! - **Acknowledge** (`ingest/stages/commit.rs`). Sends `OK`. Duplicates also wait for the commit,
//!   because the first copy may not be on disk yet. The committer writes a few `OK`s to their
//!   sockets itself, unless another commit is waiting.
//!
//! A verifier takes whatever is queued as one batch. Batches are numbered and admitted in that
//! order, so a connection's events are admitted in the order in which they arrived.
//!
//! The admitter, the fan-out and the committer each have a thread, but a small batch with nothing queued
//! ahead of it runs through them on the verifier's (`ingest/stages/admit/driver.rs`, `live/driver.rs`).
//!
//! # Rejections
//!
//! Apart from rate limiting, an event can be rejected at the following points, in this order:
//!
//! | where | checks |
//! |---|---|
//! | `session/event_rules.rs` | size, number of tags, `created_at`, protected events (NIP-70) |
//! | `policy/rules.rs` | author, kind, proof of work, bans, and whether retention would remove the event |
//! | `ingest/stages/verify.rs` | duplicates, a deferred id check, and the signature |
//! | `ingest/stages/plugin.rs` | whatever the write policy plugin checks |
//! | `ingest/stages/admit.rs`, `ingest/checks/recheck.rs` | bans again, and the rules again if they have changed while the event was queued |
//! | `ingest/checks/membership.rs` | the non-member quota, on a relay with members |
//! | `ingest/throttle/daily_quota.rs` | the daily storage quota of the client's IP address, and the store's write budget |
//! | `ingest/throttle/loads.rs` | how much history an import or a mirror may displace |
//! | `store/write/decision.rs` | duplicates, newer versions, deletions, requests to vanish, expiration |
//!
//! Events from mirrors go through the same checks, except for the daily quota and the budget. A mirror's `trust`
//! setting skips signature verification and admits protected events, and `all_authors` lifts the
//! membership requirement. Events from other cluster nodes skip the limits, the plugin, and all
//! rules except retention, but are charged to the write budget and the non-member quota.
//!
//! # Ephemeral events
//!
//! Ephemeral events are delivered but not stored. The relay remembers their ids for a minute or
//! two, so that it can drop copies that arrive from other relays. With `live.ephemeral_keep_s`, the
//! events themselves are buffered in memory (`live/ephemeral_cache.rs`). A query merges in those
//! that arrived before its `REQ` (`query/ephemeral_merge.rs`), and the fan-out delivers later ones.

mod checks;
mod origin;
mod replaced_version;
mod stages;
mod throttle;

pub(crate) use checks::membership::MembershipCheck;
pub use checks::precheck::EventGate;
pub(crate) use checks::precheck::check_policy;
pub(crate) use checks::recheck::PolicyVersion;
pub(crate) use origin::{BatchOutcomes, Upstream, Verification};
pub(crate) use stages::admit::driver::{VerifierOutput, run as run_admitter};
pub(crate) use stages::admit::file_growth::FileGrowth;
pub(crate) use stages::admit::{AdmitterInput, AdmitterStage, Removals, ReorderBuffer};
pub(crate) use stages::commit::{CommitterInput, CommitterStage, run as run_committer};
pub(crate) use stages::intake::Ingest;
pub(crate) use stages::plugin;
pub(crate) use stages::preload::{Pool, Preloader};
pub(crate) use stages::queue::{Queue, ReceivedEvent, SubmissionBatch};
pub(crate) use stages::replicate::{Replication, ResponseTicket};
pub(crate) use stages::verify::Verifiers;
pub(crate) use throttle::collector_pacer::CollectorPacer;
pub(crate) use throttle::daily_quota::{
    BudgetSetup, DailyQuota, Established, StoreBudget, recipient,
};
pub(crate) use throttle::loads::{Charged, History, LoadSource, Loads, Overflow};
pub use throttle::loads::{LEFT_OUT, Ticket};
pub(crate) use throttle::non_member_quota::{Charge, NonMemberQuota, Permanence};
pub(crate) use throttle::retention_brake::{RetentionBrake, ThrottleScope};
pub(crate) use throttle::store_growth::{GrowthNotifier, growth_step_bytes};
