//! Checks a client's event against the write policy, using the connection's authenticated keys and
//! IP address.
//!
//! `zeolite_policy` decides who acts on a member's behalf. The signature is still unverified here,
//! so recording signer and wallet conversations is left to `ingest/checks/membership.rs`.

use zeolite_policy::{Policy, Protocol, has_own_key};
use zeolite_proto::{EventRef, Prefix, PubKey, Reason};

use super::ConnReader;
use crate::admin::is_relay_only_kind;
use crate::ingest::check_policy;
use crate::system::clock;

impl ConnReader<'_> {
    pub(super) fn check_write_policy(&self, event: EventRef<'_>) -> Result<(), Reason> {
        let policy = self.app.policy.current();
        if has_own_key(event.kind()) {
            return self.check_by_sender(&policy, event);
        }
        if is_relay_only_kind(event.kind()) && self.admin.has_invitations() {
            return Err(Reason::new(
                Prefix::Restricted,
                "only the relay signs events of this kind",
            ));
        }
        let store = &self.app.store;
        // A relay without URLs stores the request, which may turn out to be meant for it.
        if store.ignores_request(event) && !store.options().own_urls.is_empty() {
            let text = "this request to vanish names neither this relay nor ALL_RELAYS";
            return Err(Reason::blocked(text));
        }
        policy.judge_group_request(event)?;
        check_policy(&policy, event, clock::steady())
    }

    /// Checks an event whose signing key does not identify its sender, such as a gift wrap.
    fn check_by_sender(&self, policy: &Policy, event: EventRef<'_>) -> Result<(), Reason> {
        let viewer = self.conn.auth.viewer();
        let logins = viewer.logins();
        policy.judge_logins(event, logins)?;
        let protocol = Protocol::of(event.kind());
        // These messages need no `AUTH`, so they must not get the mention and open-kind exemptions.
        let login = &self.conn.auth;
        let needs_no_auth = |protocol: &Protocol| match protocol {
            Protocol::Signer => login.carries_signers(),
            Protocol::Wallet => {
                login.is_members_only() && policy.member_behind(event, logins).is_none()
            }
        };
        if let Some(protocol) = protocol.filter(needs_no_auth) {
            return self.check_signer_or_wallet_message(policy, protocol, event, logins);
        }
        let refusal = match policy.judge(event, clock::steady(), logins, |_| false) {
            Err(refusal) if refusal.prefix == Prefix::Restricted => refusal,
            judged => return judged,
        };
        if let Some(protocol) = protocol {
            return self.check_signer_or_wallet_message(policy, protocol, event, logins);
        }
        // Gift wrap senders want to stay anonymous, so request `AUTH` only for wraps to a member.
        let is_for_others = event.kind().is_gift_wrap() && !policy.is_addressed_to_member(event);
        if viewer.is_anonymous() && !is_for_others {
            return Err(Reason::new(Prefix::AuthRequired, "log in as a member to send this"));
        }
        Err(refusal)
    }

    /// Checks a remote signer or wallet message. Their keys look like any non-member's, so unknown
    /// keys get an allowance that is enough to pair and send requests, but too small to abuse.
    fn check_signer_or_wallet_message(
        &self,
        policy: &Policy,
        protocol: Protocol,
        message: EventRef<'_>,
        logins: &[PubKey],
    ) -> Result<(), Reason> {
        // Some wallet responses reference only the request, and have no `p` tag.
        let recipients = message.tags_named(b"p").count();
        if recipients > 1 || (recipients == 0 && protocol == Protocol::Signer) {
            return Err(Reason::invalid("a remote signer or wallet message must have one p tag"));
        }
        let is_by_or_to_member = policy.judge_signer_message(message)?;
        if policy.member_behind(message, logins).is_some() {
            return Ok(());
        }
        // A wallet's info event would be stored, so only members may send it.
        if !message.kind().is_ephemeral() {
            return Err(members_only_rejection(protocol));
        }
        if self.app.conversations.lock().expects(message, policy, clock::steady()) {
            return Ok(());
        }
        let may_be_unknown =
            protocol == Protocol::Signer && self.conn.auth.allows_unknown_signers();
        let is_short = message.record().len() <= policy.rules.stranger_bytes_max;
        if !is_short || !(is_by_or_to_member || may_be_unknown) {
            return Err(members_only_rejection(protocol));
        }
        let (limiter, client) = (&self.app.unknown_signer_messages, self.conn.rate_limit_key());
        if !limiter.pay(client) {
            let text = "too many messages between signers that are not members; slow down";
            return Err(Reason::rate_limited(text, limiter.wait(client)));
        }
        Ok(())
    }
}

fn members_only_rejection(protocol: Protocol) -> Reason {
    let text = match protocol {
        Protocol::Wallet => {
            "only the wallets of members may use this relay; make the wallet's key a member"
        }
        Protocol::Signer => "only the signers of members may send this here",
    };
    Reason::new(Prefix::Restricted, text)
}
