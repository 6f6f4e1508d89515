//! Invite codes, and who has joined and left (NIP-43). It does no IO.
//!
//! The ledger is a CRDT: each change only adds a fact or raises a timestamp. Nodes that apply the
//! same changes have the same members, regardless of order or duplicates.
//!
//! A key is an invited member (a `Guest`) if its last join is newer than its last leave, and used a
//! code that isn't revoked. A revocation thus also undoes concurrent joins on other nodes.
//!
//! A key that was removed can only join with a newer code. New codes and removals are dated after each
//! other, like Lamport timestamps, so that this holds even if a clock is wrong.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use zeolite_policy::Guest;
use zeolite_proto::PubKey;

/// A hash of an invite code. Looking codes up by hash prevents timing attacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct InviteId(u128);

impl InviteId {
    pub(crate) fn of(code: &str) -> Self {
        Self(u128::from_be_bytes(*Sha256::digest(code).first_chunk().expect("a hash is longer")))
    }
}

impl Serialize for InviteId {
    fn serialize<S: serde::Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(&format_args!("{:032x}", self.0))
    }
}

impl<'de> Deserialize<'de> for InviteId {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let hex = String::deserialize(from)?;
        u128::from_str_radix(&hex, 16).map(Self).map_err(serde::de::Error::custom)
    }
}

/// An invite code and the limits that it was created with. Times are Unix milliseconds.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct InviteTerms {
    pub(crate) at_ms: u64,
    pub(crate) code: String,
    /// The inviter, or `None` if the code was created on the command line.
    pub(crate) by: Option<PubKey>,
    pub(crate) expires_ms: Option<u64>,
    pub(crate) uses_max: Option<usize>,
    /// The code was generated for a `REQ`, and may be reused for the same inviter's later ones.
    pub(crate) is_requested: bool,
}

/// One ledger update, stored as a line of `members.jsonl`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Change {
    Claim(InviteTerms),
    Delete(InviteId),
    Revoke(InviteId),
    Join {
        key: PubKey,
        claim: InviteId,
        at_ms: u64,
    },
    Leave {
        key: PubKey,
        at_ms: u64,
        /// Otherwise the key was removed. Releases up to 0.3.0 did not record the difference.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_voluntary: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum InviteState {
    Open,
    Expired,
    /// The code has reached its maximum number of uses.
    Used,
    Deleted,
    Revoked,
    /// The code's creator has lost the right to invite.
    Orphaned,
}

#[derive(Debug, Default, PartialEq)]
pub(crate) struct Claim {
    /// `None` if other changes to this code were replicated before its creation.
    terms: Option<InviteTerms>,
    is_deleted: bool,
    is_revoked: bool,
    /// Every key that has ever joined with this code.
    users: BTreeSet<PubKey>,
}

impl Claim {
    pub(crate) fn uses(&self) -> usize {
        self.users.len()
    }

    pub(crate) fn state(&self, now_ms: u64, may_invite: impl Fn(&PubKey) -> bool) -> InviteState {
        match &self.terms {
            _ if self.is_revoked => InviteState::Revoked,
            Some(terms) if !self.is_deleted => {
                if terms.expires_ms.is_some_and(|expires_ms| expires_ms <= now_ms) {
                    InviteState::Expired
                } else if terms.uses_max.is_some_and(|max| self.uses() >= max) {
                    InviteState::Used
                } else if terms.by.is_some_and(|key| !may_invite(&key)) {
                    InviteState::Orphaned
                } else {
                    InviteState::Open
                }
            }
            _ => InviteState::Deleted,
        }
    }

    /// Whether the code is open, or will be once its terms arrive or its inviter is readmitted.
    fn may_admit(&self, now_ms: u64) -> bool {
        match self.terms {
            Some(_) => self.state(now_ms, |_| true) == InviteState::Open,
            None => !self.is_deleted && !self.is_revoked,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Membership {
    joined: Option<(u64, InviteId)>,
    left_ms: Option<u64>,
    /// The last leave that was not voluntary.
    removed_ms: Option<u64>,
}

#[derive(Debug, Default, PartialEq)]
pub(crate) struct Ledger {
    claims: HashMap<InviteId, Claim>,
    people: HashMap<PubKey, Membership>,
    /// The invite codes created by each key.
    codes_by_inviter: HashMap<PubKey, BTreeSet<InviteId>>,
    newest_claim_ms: u64,
    newest_removal_ms: u64,
}

impl Ledger {
    /// Whether applying `change` would modify the ledger.
    pub(super) fn is_new(&self, change: &Change) -> bool {
        let claim = |id: &InviteId| self.claims.get(id);
        match change {
            Change::Claim(terms) => {
                claim(&InviteId::of(&terms.code)).and_then(|it| it.terms.as_ref()) < Some(terms)
            }
            Change::Delete(id) => claim(id).is_none_or(|it| !it.is_deleted),
            Change::Revoke(id) => claim(id).is_none_or(|it| !it.is_revoked),
            Change::Join { key, claim: id, at_ms } => {
                self.membership_of(key).joined < Some((*at_ms, *id))
                    || claim(id).is_none_or(|it| !it.users.contains(key))
            }
            Change::Leave { key, at_ms, is_voluntary } => {
                let Membership { left_ms, removed_ms, .. } = self.membership_of(key);
                Some(*at_ms) > if *is_voluntary { left_ms } else { removed_ms }
            }
        }
    }

    /// Returns the keys for which [`Self::guest`] may have changed.
    pub(super) fn apply(&mut self, change: &Change) -> Vec<PubKey> {
        match change {
            Change::Claim(terms) => self.add_claim(terms),
            Change::Delete(id) => {
                self.claims.entry(*id).or_default().is_deleted = true;
                Vec::new()
            }
            Change::Revoke(id) => {
                let claim = self.claims.entry(*id).or_default();
                claim.is_revoked = true;
                claim.users.iter().copied().collect()
            }
            Change::Join { key, claim, at_ms } => {
                self.claims.entry(*claim).or_default().users.insert(*key);
                let person = self.people.entry(*key).or_default();
                person.joined = person.joined.max(Some((*at_ms, *claim)));
                vec![*key]
            }
            Change::Leave { key, at_ms, is_voluntary } => {
                let person = self.people.entry(*key).or_default();
                person.left_ms = person.left_ms.max(Some(*at_ms));
                if !is_voluntary {
                    person.removed_ms = person.removed_ms.max(Some(*at_ms));
                    self.newest_removal_ms = self.newest_removal_ms.max(*at_ms);
                }
                vec![*key]
            }
        }
    }

    /// Adds an invite code. If two nodes created the same code, the later one wins.
    fn add_claim(&mut self, terms: &InviteTerms) -> Vec<PubKey> {
        self.newest_claim_ms = self.newest_claim_ms.max(terms.at_ms);
        let id = InviteId::of(&terms.code);
        let claim = self.claims.entry(id).or_default();
        if claim.terms.as_ref() >= Some(terms) {
            return Vec::new();
        }
        if let Some(key) = claim.terms.replace(terms.clone()).and_then(|old| old.by)
            && let Some(ids) = self.codes_by_inviter.get_mut(&key)
            && ids.remove(&id)
            && ids.is_empty()
        {
            self.codes_by_inviter.remove(&key);
        }
        if let Some(key) = terms.by {
            self.codes_by_inviter.entry(key).or_default().insert(id);
        }
        claim.users.iter().copied().collect()
    }

    pub(super) fn guest(&self, key: &PubKey) -> Option<Guest> {
        let (joined_ms, id) = self.current_join(key)?;
        let terms = self.claims[&id].terms.as_ref();
        let code = terms.map_or_else(Arc::default, |terms| terms.code.as_str().into());
        Some(Guest::new(joined_ms, code, terms.and_then(|terms| terms.by)))
    }

    fn current_join(&self, key: &PubKey) -> Option<(u64, InviteId)> {
        let Membership { joined, left_ms, .. } = self.membership_of(key);
        joined.filter(|(at_ms, id)| Some(*at_ms) > left_ms && !self.claims[id].is_revoked)
    }

    /// Whether this key has ever joined or left.
    pub(crate) fn has_record_of(&self, key: &PubKey) -> bool {
        self.people.contains_key(key)
    }

    /// All keys that have ever joined or left.
    pub(crate) fn people(&self) -> impl Iterator<Item = PubKey> {
        self.people.keys().copied()
    }

    pub(crate) fn claim(&self, code: &str) -> Option<(&InviteTerms, &Claim)> {
        self.claims.get(&InviteId::of(code)).and_then(with_terms)
    }

    pub(crate) fn claims(&self) -> impl Iterator<Item = (&InviteTerms, &Claim)> {
        self.claims.values().filter_map(with_terms)
    }

    pub(crate) fn claims_of(&self, key: &PubKey) -> impl Iterator<Item = (&InviteTerms, &Claim)> {
        self.codes_by_inviter
            .get(key)
            .into_iter()
            .flatten()
            .filter_map(|id| with_terms(&self.claims[id]))
    }

    pub(crate) fn join(&self, key: PubKey, code: &str, now_ms: u64) -> Change {
        let at_ms = self.next_change_ms(&key, now_ms);
        Change::Join { key, claim: InviteId::of(code), at_ms }
    }

    pub(crate) fn leave(&self, key: PubKey, now_ms: u64) -> Change {
        Change::Leave { key, at_ms: self.next_change_ms(&key, now_ms), is_voluntary: true }
    }

    pub(crate) fn removal(&self, key: PubKey, now_ms: u64) -> Change {
        let at_ms = self.next_change_ms(&key, now_ms).max(self.newest_claim_ms);
        Change::Leave { key, at_ms, is_voluntary: false }
    }

    /// Whether the code existed when the key was last removed.
    pub(crate) fn predates_removal(&self, terms: &InviteTerms, key: &PubKey) -> bool {
        Some(terms.at_ms) <= self.membership_of(key).removed_ms
    }

    /// The earliest creation time of a code that every removed key can join with.
    pub(crate) fn after_removals_ms(&self) -> u64 {
        self.newest_removal_ms.saturating_add(1)
    }

    /// Each of `keys`, paired with each code that it has joined with and that may still admit
    /// someone.
    pub(crate) fn open_codes_used_by(
        &self,
        keys: &BTreeSet<PubKey>,
        now_ms: u64,
    ) -> Vec<(PubKey, InviteId)> {
        if keys.is_empty() {
            return Vec::new();
        }
        let open = self.claims.iter().filter(|(_, claim)| claim.may_admit(now_ms));
        open.flat_map(|(id, claim)| claim.users.intersection(keys).map(|key| (*key, *id))).collect()
    }

    /// The code with which a key that was removed at `removed_ms` has joined again, if it has.
    pub(crate) fn readmission(&self, key: &PubKey, removed_ms: u64) -> Option<InviteId> {
        let (at_ms, id) = self.membership_of(key).joined?;
        // The timestamps may come from different clocks, so a current membership also counts.
        (at_ms > removed_ms || self.current_join(key).is_some()).then_some(id)
    }

    /// Returns the changes that revoke a code and, transitively, the codes of everyone who joined
    /// with it, except for trusted keys. Also returns the members that this would remove.
    pub(crate) fn revocation(
        &self,
        code: &str,
        is_trusted: impl Fn(&PubKey) -> bool,
    ) -> (Vec<Change>, Vec<PubKey>) {
        let mut open = vec![InviteId::of(code)];
        let mut revoked = BTreeSet::new();
        let mut removed = Vec::new();
        while let Some(id) = open.pop() {
            let Some(claim) = self.claims.get(&id).filter(|_| revoked.insert(id)) else { continue };
            for key in claim.users.iter().filter(|key| !is_trusted(key)) {
                open.extend(self.codes_by_inviter.get(key).into_iter().flatten());
                if self.current_join(key).is_some_and(|(_, joined_by)| joined_by == id) {
                    removed.push(*key);
                }
            }
        }
        let changes = revoked.into_iter().map(Change::Revoke);
        (changes.filter(|change| self.is_new(change)).collect(), removed)
    }

    /// Returns a timestamp later than the key's last join or leave, even with clock skew.
    fn next_change_ms(&self, key: &PubKey, now_ms: u64) -> u64 {
        let Membership { joined, left_ms, .. } = self.membership_of(key);
        let newest_ms = joined.map(|(at_ms, _)| at_ms).max(left_ms);
        newest_ms.map_or(0, |at_ms| at_ms.saturating_add(1)).max(now_ms)
    }

    fn membership_of(&self, key: &PubKey) -> Membership {
        self.people.get(key).copied().unwrap_or_default()
    }
}

/// The changes that close the codes from [`Ledger::open_codes_used_by`].
pub(crate) fn closures(used: &[(PubKey, InviteId)]) -> Vec<Change> {
    let ids: BTreeSet<_> = used.iter().map(|(_, id)| *id).collect();
    ids.into_iter().map(Change::Delete).collect()
}

fn with_terms(claim: &Claim) -> Option<(&InviteTerms, &Claim)> {
    Some((claim.terms.as_ref()?, claim))
}
