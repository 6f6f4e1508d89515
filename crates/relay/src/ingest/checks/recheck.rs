//! Rechecks an event against policy changes made since it was first checked.
//!
//! An event can wait for minutes between that check and its admission, mostly for the write policy plugin.

use std::sync::{Arc, Weak};

use zeolite_policy::{Policy, Protocol, has_own_key};
use zeolite_proto::{EventRef, Reason};

use super::precheck::check_policy;
use crate::conn::Conn;
use crate::data_dir::removals::Arrival;
use crate::ingest::origin::{Origin, Source};
use crate::system::clock;

/// Identifies the policy that an event has passed, so that only a change of policy costs a second
/// check. The default matches no policy.
#[derive(Default)]
pub(crate) struct PolicyVersion(Weak<Policy>);

impl PolicyVersion {
    /// Call before checking the event, so that a concurrent policy change triggers a recheck.
    pub(crate) fn of(policy: &Arc<Policy>) -> Self {
        Self(Arc::downgrade(policy))
    }

    fn matches(&self, policy: &Policy) -> bool {
        std::ptr::eq(self.0.as_ptr(), policy)
    }
}

/// Fails if `policy` rejects an event that an earlier policy has accepted, or if the event is
/// another node's old copy of one that the operator has removed.
pub(crate) fn recheck(origin: &Origin, event: EventRef<'_>, policy: &Policy) -> Result<(), Reason> {
    recheck_policy(origin, event, policy)?;
    let Some(removals) = &origin.removals else { return Ok(()) };
    let arrival = match origin.admitted_at() {
        Some(admitted_at) => Arrival::Streamed(admitted_at),
        None if origin.is_from_node() => Arrival::Copied,
        None => Arrival::Published,
    };
    if removals.admit(event, arrival, clock::now_ms) {
        Ok(())
    } else {
        Err(Reason::blocked("removed by the operator"))
    }
}

fn recheck_policy(origin: &Origin, event: EventRef<'_>, policy: &Policy) -> Result<(), Reason> {
    let Some(policy_version) = &origin.policy_version else { return Ok(()) };
    let is_current = policy_version.matches(policy);
    match &origin.source {
        // A connection is still read for a moment after its address is blocked.
        Source::Client { conn, .. } if is_current && !conn.send_buffer.is_closing() => Ok(()),
        Source::Client { conn, .. } => recheck_client(conn, event, policy),
        Source::Mirror(batch, _) => {
            let is_open = batch.upstream.admits_all_authors() && policy.rules.authors_only;
            let open = is_open.then(|| policy.without_authors_only());
            check_policy(open.as_ref().unwrap_or(policy), event, clock::steady())
        }
    }
}

/// Repeats those session and `client/write_policy.rs` checks whose result an administrator can change.
fn recheck_client(conn: &Conn, event: EventRef<'_>, policy: &Policy) -> Result<(), Reason> {
    if policy.moderation.is_address_blocked(conn.client.address) {
        return Err(Reason::blocked("your IP address is blocked"));
    }
    let viewer = conn.auth.viewer();
    let kind = event.kind();
    policy.judge_logins(event, viewer.logins())?;
    if Protocol::of(kind).is_some() && kind.is_ephemeral() {
        return policy.judge_signer_message(event).map(drop);
    }
    if has_own_key(kind) {
        return policy.judge(event, clock::steady(), viewer.logins(), |_| false);
    }
    if conn.auth.is_members_only() && !viewer.is_logged_in_as(&event.pubkey()) {
        conn.auth.check_reader()?;
    }
    check_policy(policy, event, clock::steady())
}
