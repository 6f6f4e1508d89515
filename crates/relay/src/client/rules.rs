//! Applies the operator's rules to an event of a client, with what only its connection knows: the logins
//! and the address.
//!
//! `zeolite_policy` says who acts for a member. The signature is not verified yet, so nothing is noted here:
//! `ingest/screen.rs` does that.

use zeolite_policy::{Policy, Protocol, has_own_key};
use zeolite_proto::{EventRef, Prefix, PubKey, Reason};

use super::ConnReader;
use crate::admin::is_signed_by_relay;
use crate::ingest::check_policy;
use crate::system::clock;

impl ConnReader<'_> {
    pub(super) fn judge(&self, event: EventRef<'_>) -> Result<(), Reason> {
        let policy = self.app.policy.current();
        if has_own_key(event.kind()) {
            return self.judge_by_sender(&policy, event);
        }
        if is_signed_by_relay(event.kind()) && self.admin.has_invitations() {
            return Err(Reason::new(
                Prefix::Restricted,
                "only the relay signs events of this kind",
            ));
        }
        policy.judge_group_request(event)?;
        check_policy(&policy, &self.app.store, event, clock::steady(), || self.conn.login.viewer())
    }

    /// For an event whose key does not tell who is behind it.
    fn judge_by_sender(&self, policy: &Policy, event: EventRef<'_>) -> Result<(), Reason> {
        let viewer = self.conn.login.viewer();
        let logins = viewer.logins();
        policy.judge_logins(event, logins)?;
        let protocol = Protocol::of(event.kind());
        // The exemptions for mentions and open kinds do not hold for those who need no login.
        let login = &self.conn.login;
        match protocol {
            Some(Protocol::Signer) if login.carries_signers() => {
                return self.judge_message(policy, Protocol::Signer, event, logins);
            }
            Some(Protocol::Wallet)
                if login.is_members_only() && policy.member_behind(event, logins).is_none() =>
            {
                return self.judge_message(policy, Protocol::Wallet, event, logins);
            }
            _ => {}
        }
        let refusal = match policy.judge_with_logins(event, clock::steady(), logins) {
            Err(refusal) if refusal.prefix == Prefix::Restricted => refusal,
            judged => return judged,
        };
        if let Some(protocol) = protocol {
            return self.judge_message(policy, protocol, event, logins);
        }
        // Senders of gift wraps want to stay unknown, so only a wrap that is meant for this relay asks.
        let is_for_others = event.kind().is_gift_wrap() && !policy.is_addressed_to_member(event);
        if viewer.is_anonymous() && !is_for_others {
            return Err(Reason::new(Prefix::AuthRequired, "log in as a member to send this"));
        }
        Err(refusal)
    }

    /// Signers, wallets and their apps have keys that the relay cannot tell from a stranger's. So unknown keys
    /// get enough to pair and to ask, and too little to use the relay for more.
    fn judge_message(
        &self,
        policy: &Policy,
        protocol: Protocol,
        message: EventRef<'_>,
        logins: &[PubKey],
    ) -> Result<(), Reason> {
        // Some wallets name only the request in their response, and no recipient.
        let recipients = message.tags_named(b"p").count();
        if recipients > 1 || (recipients == 0 && protocol == Protocol::Signer) {
            return Err(Reason::invalid("a remote signer or wallet message must have one p tag"));
        }
        let is_by_or_to_member = policy.judge_signer_message(message)?;
        if policy.member_behind(message, logins).is_some() {
            return Ok(());
        }
        // A wallet's information is stored.
        if !message.kind().is_ephemeral() {
            return Err(only_for_members(protocol));
        }
        if self.app.conversations.lock().expects(message, policy, clock::steady()) {
            return Ok(());
        }
        let may_be_unknown =
            protocol == Protocol::Signer && self.conn.login.carries_unknown_signers();
        let is_short = message.record().len() <= policy.rules.stranger_bytes_max;
        if !is_short || !(is_by_or_to_member || may_be_unknown) {
            return Err(only_for_members(protocol));
        }
        if !self.app.unknown_signer_messages.pay(self.conn.limited_address()) {
            let text = "too many messages between signers that are not members; slow down";
            return Err(Reason::new(Prefix::RateLimited, text));
        }
        Ok(())
    }
}

fn only_for_members(protocol: Protocol) -> Reason {
    let text = match protocol {
        Protocol::Wallet => {
            "only the wallets of members may use this relay; make the wallet's key a member"
        }
        _ => "only the signers of members may send this here",
    };
    Reason::new(Prefix::Restricted, text)
}
