//! Admin methods for invite codes, which NIP-43 calls claims. The parameters are secrets, so error
//! messages never quote them.

use std::cmp::Reverse;
use std::sync::Arc;

use serde_json::{Value, json};
use zeolite_proto::PubKey;
use zeolite_settings::read;
use zeolite_settings::secrets::{SECRET_KEY, has_secret};

use super::{Admin, Reply, invite_links};
use crate::data_dir::invitations::LedgerGuard;
use crate::data_dir::invitations::ledger::{
    Change, Claim, InviteId, InviteState, InviteTerms, Ledger,
};
use crate::limits::{CUSTOM_INVITE_CODE_CHARS, LISTED_INVITE_CODES_MAX};
use crate::system::clock;

pub(super) const METHODS: [&str; 5] =
    ["createclaim", "listclaims", "deleteclaim", "revokeclaim", "listinvitations"];

const UNKNOWN_CODE: &str = "there is no such invite code; listinvitations shows the existing ones";

impl Admin {
    /// `method` is one of [`METHODS`]. `admin` is `None` for the control socket.
    pub(super) fn manage_claims(
        &self,
        admin: Option<PubKey>,
        method: &str,
        params: &[Value],
    ) -> Result<Reply, String> {
        let guard = self.app.policy.invitations().lock();
        match method {
            "createclaim" => self.create_claim(guard, admin, params),
            "deleteclaim" => {
                let code = known_code(&guard.ledger, params)?;
                let state = guard.ledger.claim(&code).map(|(_, claim)| claim.state(0, |_| true));
                self.save(guard, &[Change::Delete(InviteId::of(&code))])?;
                let message = match state {
                    Some(InviteState::Deleted | InviteState::Revoked) => {
                        "nothing changed: the code had ended already"
                    }
                    _ => {
                        "nobody else can join with this code; people who already joined remain members"
                    }
                };
                Ok(Reply::done(message.to_owned()))
            }
            "revokeclaim" => self.revoke_claim(guard, params),
            "listclaims" => {
                let open = self.newest_claims(&guard.ledger).filter(|it| it.2 == InviteState::Open);
                Ok(Reply::without_message(open.map(|(terms, ..)| json!(terms.code)).collect()))
            }
            _ => {
                let only = string_param(params, 0).map(|text| resolve_code(&guard.ledger, text));
                let claims = self.newest_claims(&guard.ledger);
                let claims =
                    claims.filter(|it| only.as_ref().is_none_or(|code| *code == it.0.code));
                let entry = |(terms, claim, state)| self.claim_entry(terms, claim, state);
                Ok(Reply::without_message(
                    claims.take(LISTED_INVITE_CODES_MAX).map(entry).collect(),
                ))
            }
        }
    }

    fn revoke_claim(&self, guard: LedgerGuard<'_>, params: &[Value]) -> Result<Reply, String> {
        let (changes, members) = self.revocation(&guard.ledger, params)?;
        let is_member = |key: &&PubKey| self.app.policy.current().is_member(key);
        let admins: Vec<_> = self.protected.admins.iter().filter(is_member).collect();
        self.save(guard, &changes)?;
        let claims = changes.iter().filter(|change| matches!(change, Change::Revoke(_))).count();
        let mut message = match claims {
            0 => "nothing changed: the code was revoked already".to_owned(),
            _ => format!("codes revoked: {claims}; members removed: {members}; their events stay"),
        };
        for admin in admins.into_iter().filter(|key| !is_member(key)) {
            message += &format!(
                "; the administrator {admin} had joined by it, and needs allowpubkey to write again"
            );
        }
        Ok(Reply::with_message(json!({ "claims": claims, "members": members }), Some(message)))
    }

    /// The changes that `revokeclaim` makes, and the number of members that it removes.
    pub(super) fn revocation(
        &self,
        ledger: &Ledger,
        params: &[Value],
    ) -> Result<(Vec<Change>, usize), String> {
        let policy = Arc::clone(&self.app.policy.current());
        let is_trusted = |key: &PubKey| self.invites.is_trusted(&policy, key);
        let (mut changes, guests) = ledger.revocation(&known_code(ledger, params)?, is_trusted);
        changes.extend(guests.iter().map(|key| ledger.removal(*key, clock::now_ms())));
        let is_removed = |key: &&PubKey| policy.is_member(key) && !policy.follows.contains(key);
        Ok((changes, guests.iter().filter(is_removed).count()))
    }

    /// Handles `createclaim`. The result is the generated code, or `true` if the caller chose one.
    fn create_claim(
        &self,
        guard: LedgerGuard<'_>,
        admin: Option<PubKey>,
        params: &[Value],
    ) -> Result<Reply, String> {
        if !self.has_invitations() {
            return Err("invitations are off; set invites.enabled = true and reload".to_owned());
        }
        let now_ms = clock::now_ms();
        let mut terms = self.invites.new_claim(&guard.ledger, admin, now_ms);
        let mut result = json!(terms.code);
        if let Some(code) = string_param(params, 0).map(|text| resolve_code(&guard.ledger, text)) {
            validate_custom_code(&code)?;
            if guard.ledger.claim(&code).is_some() {
                return Err("this code exists or has existed; choose another".to_owned());
            }
            terms.code = code;
            result = true.into();
        }
        if let Some(lifetime) = string_param(params, 1) {
            terms.expires_ms = read_lifetime_s(&lifetime)?.map(|age_s| now_ms + age_s * 1_000);
        }
        if let Some(uses) = string_param(params, 2) {
            let expected = "createclaim: parameter 3 must be the number of uses, 1 or more";
            terms.uses_max = Some(uses.parse().ok().filter(|uses| *uses > 0).ok_or(expected)?);
        }
        self.save(guard, &[Change::Claim(terms)])?;
        let message = "the code is created; listinvitations shows its link";
        Ok(Reply::with_message(result, Some(message.into())))
    }

    fn save(&self, guard: LedgerGuard<'_>, changes: &[Change]) -> Result<(), String> {
        self.commit(guard, changes).map_err(|error| format!("cannot save the change: {error}"))
    }

    fn newest_claims<'a>(
        &self,
        ledger: &'a Ledger,
    ) -> impl Iterator<Item = (&'a InviteTerms, &'a Claim, InviteState)> {
        let policy = Arc::clone(&self.app.policy.current());
        let now_ms = clock::now_ms();
        let mut claims: Vec<_> = ledger.claims().collect();
        claims.sort_unstable_by_key(|(terms, _)| Reverse(*terms));
        claims.into_iter().map(move |(terms, claim)| {
            (terms, claim, claim.state(now_ms, |key| self.invites.may_invite(&policy, key)))
        })
    }

    fn claim_entry(&self, terms: &InviteTerms, claim: &Claim, state: InviteState) -> Value {
        let mut entry = json!({
            "claim": terms.code,
            "link": invite_links::link(&self.invites.url, &terms.code),
            "state": state,
            "created_at": terms.at_ms / 1_000,
            "uses": claim.uses(),
        });
        for (name, value) in [
            ("expires_at", json!(terms.expires_ms.map(|ms| ms / 1_000))),
            ("uses_max", json!(terms.uses_max)),
            ("by", json!(terms.by)),
        ] {
            if !value.is_null() {
                entry[name] = value;
            }
        }
        entry
    }
}

/// Returns a parameter as a string, or `None` if it is missing, null or empty.
fn string_param(params: &[Value], at: usize) -> Option<String> {
    let text = match params.get(at)? {
        Value::Null => return None,
        Value::String(text) => text.trim().to_owned(),
        other => other.to_string(),
    };
    Some(text).filter(|text| !text.is_empty())
}

/// Extracts the code from an invite link. Existing codes and non-links are returned unchanged.
pub(super) fn resolve_code(ledger: &Ledger, text: String) -> String {
    if ledger.claim(&text).is_some() {
        text
    } else {
        invite_links::code_from_link(&text).unwrap_or(text)
    }
}

fn known_code(ledger: &Ledger, params: &[Value]) -> Result<String, String> {
    let code = resolve_code(
        ledger,
        string_param(params, 0).ok_or("parameter 1 must be an invite code or its link")?,
    );
    ledger.claim(&code).ok_or(UNKNOWN_CODE)?;
    Ok(code)
}

fn validate_custom_code(code: &str) -> Result<(), String> {
    if has_secret(code) {
        return Err(format!("parameter 1 is refused: {SECRET_KEY}"));
    }
    if CUSTOM_INVITE_CODE_CHARS.contains(&code.chars().count()) && !code.contains(char::is_control)
    {
        return Ok(());
    }
    Err(format!(
        "createclaim: a code needs {} to {} characters, so that it cannot be guessed; leave it out \
         or empty, and the relay makes one",
        CUSTOM_INVITE_CODE_CHARS.start(),
        CUSTOM_INVITE_CODE_CHARS.end()
    ))
}

/// `None` for a code that never expires.
fn read_lifetime_s(text: &str) -> Result<Option<u64>, String> {
    if text == "any" {
        return Ok(None);
    }
    let age_s = read::age(text).ok().filter(|age_s| (1..=u32::MAX.into()).contains(age_s));
    let expected =
        "createclaim: parameter 2 must be the code's lifetime, such as 30min, 12h, 7d or any";
    age_s.map(Some).ok_or_else(|| expected.to_owned())
}
