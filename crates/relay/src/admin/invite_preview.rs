//! Lets the web UI show an invite code's state before its holder signs anything.

use std::net::IpAddr;

use serde_json::{Value, json};
use zeolite_proto::{Filter, PubKey, profile_name};
use zeolite_store::{Scan, SliceBudget};

use super::Admin;
use crate::data_dir::invitations::ledger::InviteState;
use crate::system::clock;

impl Admin {
    /// Returns the code's `state`: `open`, `expired`, `used`, `invalid`, or `unknown` if
    /// rate-limited or catching up. For an open code it adds the `inviter` and their `name`, if
    /// known. May block.
    ///
    /// Invalid codes count towards the same rate limit as join requests.
    pub(crate) fn preview_invitation(&self, code: &str, address: IpAddr) -> Value {
        let guard = self.app.policy.invitations().lock();
        if !self.app.wrong_codes.has_room(address) {
            return json!({ "state": "unknown" });
        }
        let Some((terms, claim)) = guard.ledger.claim(code) else {
            self.app.wrong_codes.pay(address);
            let is_certain = self.check_up_to_date().is_ok();
            return json!({ "state": if is_certain { "invalid" } else { "unknown" } });
        };
        let policy = self.app.policy.current();
        let state = claim.state(clock::now_ms(), |key| self.invites.may_invite(&policy, key));
        let inviter = terms.by.or(self.invites.operator);
        drop(guard);
        match state {
            InviteState::Open => {
                let name = inviter.and_then(|key| self.profile_name_of(key));
                json!({ "state": state, "inviter": inviter, "name": name })
            }
            InviteState::Expired | InviteState::Used => json!({ "state": state }),
            InviteState::Deleted | InviteState::Revoked | InviteState::Orphaned => {
                json!({ "state": "invalid" })
            }
        }
    }

    fn profile_name_of(&self, key: PubKey) -> Option<String> {
        let mut name = None;
        let mut scan = Scan::of_everything(&self.store, &[Filter::new().authors([key]).kinds([0])]);
        let scanned = scan.slice(clock::now(), SliceBudget::UNLIMITED, &mut |_, profile| {
            name = profile_name(&profile.content()).filter(|_| !profile.is_restricted());
            false
        });
        scanned.ok().and(name)
    }
}
