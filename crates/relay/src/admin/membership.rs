//! Handles clients' join, leave and invite requests (NIP-43), and decides who may invite.
//!
//! A change is persisted here and on every reachable node before the client gets a response. Invite
//! codes never appear in logs or error messages.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use serde_json::{Value, json};
use zeolite_policy::Policy;
use zeolite_proto::{Kind, Prefix, PubKey, Reason};

use super::Admin;
use super::action::Action;
use super::invite_codes::resolve_code;
use crate::config::{Config, InvitesConfig};
use crate::data_dir::invitations::LedgerGuard;
use crate::data_dir::invitations::ledger::{Change, InviteState, InviteTerms, Ledger, closures};
use crate::limits::{INVITE_CODE_CHARS, INVITED_MEMBERS_MAX};
use crate::system::{clock, random_bytes};

const INVALID_CODE: &str = "that is an invalid invite code";

/// The settings that say who may invite.
pub(super) struct InviteRules {
    pub(super) settings: InvitesConfig,
    admins: BTreeSet<PubKey>,
    /// The inviter that the web UI shows for codes created on the command line.
    pub(super) operator: Option<PubKey>,
    /// The relay URL used in welcome messages and invite links.
    pub(super) url: String,
}

impl InviteRules {
    pub(super) fn new(config: &Config, url: String) -> Self {
        let admins = config.admin.pubkeys.clone();
        let only_admin = if admins.len() == 1 { admins.first().copied() } else { None };
        let operator = config.relay.pubkey.or(only_admin);
        Self { settings: config.invites.clone(), admins, operator, url }
    }

    pub(super) fn may_invite(&self, policy: &Policy, key: &PubKey) -> bool {
        self.admins.contains(key)
            || (self.settings.inviters.contains(key) && !policy.is_denied(key))
            || (self.settings.by_members && policy.is_member(key))
    }

    /// Whether the key is an administrator, or is allowlisted independently of any invitation.
    pub(super) fn is_trusted(&self, policy: &Policy, key: &PubKey) -> bool {
        self.admins.contains(key) || is_configured(policy, key) || policy.moderation.is_allowed(key)
    }

    /// Generates a random invite code with the default lifetime and unlimited uses.
    pub(super) fn new_claim(
        &self,
        ledger: &Ledger,
        by: Option<PubKey>,
        now_ms: u64,
    ) -> InviteTerms {
        // Crockford's base32 alphabet, which omits easily confused letters.
        const ALPHABET: &[u8; 32] = b"0123456789abcdefghjkmnpqrstvwxyz";
        let sign = |byte: u8| char::from(ALPHABET[usize::from(byte) % ALPHABET.len()]);
        InviteTerms {
            at_ms: now_ms.max(ledger.after_removals_ms()),
            code: random_bytes::<INVITE_CODE_CHARS>().into_iter().map(sign).collect(),
            by,
            expires_ms: self.settings.age_s_max.map(|age_s| now_ms + age_s * 1_000),
            uses_max: None,
            is_requested: false,
        }
    }
}

/// The text of an `OK true`, or the reason of an `OK false`.
pub(crate) type OkResult = Result<String, Reason>;

impl Admin {
    pub(crate) fn has_invitations(&self) -> bool {
        self.invites.settings.enabled
    }

    /// Responds to a join request if that needs no ledger lookup. Clients send an empty code to
    /// check their membership. Flotilla recognises a rejection by the words "invite code".
    pub(crate) fn precheck_join(&self, key: &PubKey, code: &str) -> Option<OkResult> {
        let policy = self.app.policy.current();
        Some(if policy.is_denied(key) {
            Err(restricted("this key is banned here"))
        } else if policy.is_member(key) {
            Ok("duplicate: you are already a member of this relay".to_owned())
        } else if !policy.rules.authors_only && code.is_empty() {
            Ok("info: this relay is open to all".to_owned())
        } else if !self.has_invitations() {
            Err(restricted("this relay does not accept invite codes"))
        } else if code.is_empty() {
            Err(restricted("you need an invite code to join"))
        } else {
            return None;
        })
    }

    pub(crate) fn join(&self, key: PubKey, code: &str, address: IpAddr) -> OkResult {
        let guard = self.app.policy.invitations().lock();
        let code = &resolve_code(&guard.ledger, code.to_owned());
        // Check again, because the key may have joined while we waited for the lock.
        if let Some(answer) = self.precheck_join(&key, code) {
            return answer;
        }
        // Reject even valid codes here, or the rate limit would not slow down guessing.
        if !self.app.wrong_codes.has_room(address) {
            let text = "too many wrong codes from your address; try again in a minute";
            return Err(Reason::rate_limited(text, self.app.wrong_codes.wait(address)));
        }
        let policy = Arc::clone(&self.app.policy.current());
        let now_ms = clock::now_ms();
        let may_invite = |key: &PubKey| self.invites.may_invite(&policy, key);
        let claim = guard.ledger.claim(code);
        let inviter = claim.and_then(|(terms, _)| terms.by);
        let is_outdated =
            claim.is_some_and(|(terms, _)| guard.ledger.predates_removal(terms, &key));
        let refusal = match claim.map(|(_, claim)| claim.state(now_ms, may_invite)) {
            Some(InviteState::Open) if is_outdated => {
                Some("that invite code is from before your membership ended; ask for a new one")
            }
            Some(InviteState::Open) => None,
            Some(InviteState::Expired) => Some("that invite code is expired"),
            Some(InviteState::Used) => Some("that invite code is used up"),
            None => {
                self.check_up_to_date().inspect_err(|_| _ = self.app.wrong_codes.pay(address))?;
                Some(INVALID_CODE)
            }
            Some(_) => Some(INVALID_CODE),
        };
        if let Some(text) = refusal {
            self.app.wrong_codes.pay(address);
            return Err(restricted(text));
        }
        if policy.moderation.guests().count() >= INVITED_MEMBERS_MAX {
            return Err(restricted("this relay has reached its member limit"));
        }
        let change = guard.ledger.join(key, code, now_ms);
        self.commit(guard, &[change]).map_err(save_error)?;
        tracing::info!(%key, inviter = inviter.map(display), "a member has joined");
        Ok(format!("info: welcome to {}", self.invites.url))
    }

    pub(crate) fn leave(&self, key: PubKey) -> OkResult {
        let policy = Arc::clone(&self.app.policy.current());
        if !policy.is_member(&key) {
            self.check_up_to_date()?;
            return Ok("duplicate: you are not a member of this relay".to_owned());
        }
        if !self.has_invitations() || is_configured(&policy, &key) || policy.follows.contains(&key)
        {
            return Err(restricted("only the operator of this relay can end your membership"));
        }
        let guard = self.app.policy.invitations().lock();
        let change = guard.ledger.leave(key, clock::now_ms());
        self.commit(guard, &[change]).map_err(save_error)?;
        if policy.moderation.is_allowed(&key) {
            let request = json!({ "method": "unallowpubkey", "params": [key] });
            self.apply_and_replicate(request.to_string().as_bytes()).map_err(save_error)?;
        }
        tracing::info!(%key, "a member has left");
        Ok("info: you have left this relay".to_owned())
    }

    /// Fails while this node is catching up, when a missing code or member may exist elsewhere.
    pub(super) fn check_up_to_date(&self) -> Result<(), Reason> {
        if self.node.as_ref().is_some_and(|node| node.is_catching_up()) {
            return Err(Reason::error("this node is catching up with the others; try again"));
        }
        Ok(())
    }

    /// The first of these keys that may invite.
    pub(crate) fn inviter_among(&self, keys: &[PubKey]) -> Option<PubKey> {
        let policy = self.app.policy.current();
        keys.iter().copied().find(|key| self.invites.may_invite(&policy, key))
    }

    /// Returns a signed event with an invite code for `inviter`. Clients request one every time
    /// they open a dialog, so a code is reused during the first half of its lifetime, unless someone
    /// has been removed since, whom it could not bring back.
    pub(crate) fn invitation(&self, inviter: PubKey) -> Result<Value, Reason> {
        let key = self.announcer.key.get_or_create().map_err(save_error)?;
        let now_ms = clock::now_ms();
        let is_reusable = |terms: &InviteTerms| match terms.expires_ms {
            Some(expires_ms) => now_ms < terms.at_ms.midpoint(expires_ms),
            None => self.invites.settings.age_s_max.is_none(),
        };
        let guard = self.app.policy.invitations().lock();
        let known = guard.ledger.claims_of(&inviter).find(|(terms, claim)| {
            terms.is_requested
                && is_reusable(terms)
                && terms.at_ms >= guard.ledger.after_removals_ms()
                && claim.state(now_ms, |_| true) == InviteState::Open
        });
        let terms = match known.map(|(terms, _)| terms.clone()) {
            Some(terms) => terms,
            None => {
                let terms = self.invites.new_claim(&guard.ledger, Some(inviter), now_ms);
                let terms = InviteTerms { is_requested: true, ..terms };
                self.commit(guard, &[Change::Claim(terms.clone())]).map_err(save_error)?;
                tracing::info!(%inviter, "made an invitation");
                terms
            }
        };
        let mut tags = vec![json!(["-"]), json!(["claim", terms.code])];
        tags.extend(terms.expires_ms.map(|ms| json!(["expiration", (ms / 1_000).to_string()])));
        Ok(key.sign(Kind::INVITATION, &tags.into(), clock::now()).1)
    }

    /// Ends invited memberships before admin requests ban or unallow the keys, so that a
    /// membership doesn't come back if the ban is lifted or lost. Also closes the codes that the
    /// keys joined with, and returns their number for each key.
    pub(super) fn end_invitations_for(
        &self,
        actions: &[Action<'_>],
    ) -> io::Result<BTreeMap<PubKey, usize>> {
        let policy = Arc::clone(&self.app.policy.current());
        let moderation = &policy.moderation;
        let ended_member = |action: &Action<'_>| {
            let key = action.member()?;
            let is_invited = moderation.guests().get(&key).is_some();
            let is_ended = match action {
                // Record a leave anyway: the key may hold a role, or have joined on another node.
                Action::UnallowKey(_) => is_invited || self.has_invitations(),
                Action::BanKey(_) => {
                    is_invited || (self.has_invitations() && policy.is_member(&key))
                }
                // A banned key can still be invited after a file edit, an older release or a race.
                Action::UnbanKey(_) => is_invited && moderation.banned_pubkeys.contains_key(&key),
                _ => false,
            };
            is_ended.then_some(key)
        };
        let removed = actions.iter().filter_map(removed_key).collect();
        let now_ms = clock::now_ms();
        let guard = self.app.policy.invitations().lock();
        let used = guard.ledger.open_codes_used_by(&removed, now_ms);
        // Close the codes first, so that no node sees the leave while they are still open.
        let mut changes = closures(&used);
        let ended = actions.iter().filter_map(ended_member);
        changes.extend(ended.map(|key| guard.ledger.removal(key, now_ms)));
        if !changes.is_empty() {
            self.commit(guard, &changes)?;
        }
        let mut closed = BTreeMap::new();
        for (key, _) in used {
            *closed.entry(key).or_default() += 1;
        }
        Ok(closed)
    }

    /// How many invite codes these actions would close.
    pub(super) fn count_closures(&self, actions: &[Action<'_>]) -> usize {
        let removed = actions.iter().filter_map(removed_key).collect();
        let guard = self.app.policy.invitations().lock();
        closures(&guard.ledger.open_codes_used_by(&removed, clock::now_ms())).len()
    }

    pub(super) fn commit(&self, guard: LedgerGuard<'_>, changes: &[Change]) -> io::Result<()> {
        self.app.policy.commit_invitations(guard, changes)?;
        if let Some(node) = &self.node {
            node.replicate_invitations(changes);
        }
        Ok(())
    }
}

/// The pubkey that this action removes or bans.
pub(super) fn removed_key(action: &Action<'_>) -> Option<PubKey> {
    match action {
        Action::BanKey(key) | Action::UnallowKey(key) => Some(*key),
        _ => None,
    }
}

fn is_configured(policy: &Policy, key: &PubKey) -> bool {
    policy.rules.authors.contains(key) || policy.rules.follows_of.contains(key)
}

fn restricted(text: &'static str) -> Reason {
    Reason::new(Prefix::Restricted, text)
}

fn save_error(error: impl std::fmt::Display) -> Reason {
    tracing::error!("cannot save a membership change: {error:#}");
    Reason::error("the relay could not save that; try again later")
}
