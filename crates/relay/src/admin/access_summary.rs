//! Who may read and write, and how many are members or invited: for `status` and the metrics.

use serde::{Deserialize, Serialize};

use super::Admin;
use crate::config::Config;
use crate::data_dir::invitations::ledger::InviteState;
use crate::system::clock;

/// The group of clients that is allowed to read or to write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Audience {
    Everyone,
    /// Any authenticated client (NIP-42).
    LoggedIn,
    Members,
}

impl Audience {
    /// Every variant, with its metric label.
    pub(crate) const ALL: [(Self, &str); 3] =
        [(Self::Everyone, "everyone"), (Self::LoggedIn, "logged_in"), (Self::Members, "members")];

    pub(super) fn of_readers(config: &Config) -> Self {
        if config.auth.members_only {
            Self::Members
        } else if config.auth.required {
            Self::LoggedIn
        } else {
            Self::Everyone
        }
    }
}

/// Who may read, write and join.
#[derive(Debug, Serialize, Deserialize)]
pub struct AccessSummary {
    pub read: Audience,
    pub write: Audience,
    pub members: usize,
    /// `None` if invitations are off.
    pub open_invitations: Option<usize>,
}

impl Admin {
    /// Summarises who may read and write. Blocks while the invitation ledger is being written.
    pub(crate) fn access(&self) -> AccessSummary {
        let policy = self.app.policy.current();
        let count_open = || {
            let now_ms = clock::now_ms();
            let guard = self.app.policy.invitations().lock();
            let states = guard
                .ledger
                .claims()
                .map(|(_, claim)| claim.state(now_ms, |key| self.invites.may_invite(&policy, key)));
            states.filter(|state| *state == InviteState::Open).count()
        };
        AccessSummary {
            read: self.readers,
            write: if policy.rules.authors_only { Audience::Members } else { self.readers },
            members: policy.member_count(),
            open_invitations: self.has_invitations().then(count_open),
        }
    }
}
