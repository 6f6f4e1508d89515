//! What a client may do on a relay for members without being one: ask to join (NIP-43), and talk to a
//! remote signer (NIP-46). Also a member's requests to leave, and for an invitation.
//!
//! Requests are answered here and go nowhere else, so no code is stored, delivered, mirrored or shown to
//! the policy program.

use std::sync::Arc;

use serde_json::json;
use tokio::task::spawn_blocking;
use zeolite_policy::Policy;
use zeolite_proto::{Event, EventParser, EventRef, Filter, Kind, Outcome, Prefix, Reason};
use zeolite_session::Input;
use zeolite_websocket::push_text;

use super::ConnReader;
use crate::admin::{Admin, OkText};
use crate::limits::MEMBERSHIP_REQUEST_AGE_S_MAX;
use crate::live::subscription::Subscription;
use crate::metrics::activity::Receipt;
use crate::system::clock;

impl ConnReader<'_> {
    /// Answers a request to join or leave. The client's next message waits, so it finds the change made.
    pub(super) async fn answer_membership_request(&self, request: Event, input: Input<'_>) {
        let id = request.id().to_string();
        match self.decide_membership(&request).await {
            Ok(text) => {
                let receipt = Receipt { kind: request.kind(), at: None };
                self.app.metrics.events_received.increment(1);
                self.app.metrics.answered(receipt, &Outcome::Ephemeral, std::time::Instant::now());
                self.conn.outbox.reply_json(json!(["OK", id, true, text]).to_string().as_bytes());
            }
            Err(reason) => {
                if reason.prefix == Prefix::AuthRequired {
                    self.conn.challenge();
                }
                self.refuse(&id, reason, input);
            }
        }
    }

    async fn decide_membership(&self, request: &Event) -> OkText {
        let key = request.pubkey();
        if request.view().created_at().0.abs_diff(clock::now().0) > MEMBERSHIP_REQUEST_AGE_S_MAX {
            let text = "created_at is more than 5 minutes off; check your clock";
            return Err(Reason::new(Prefix::Restricted, text));
        }
        if !self.conn.login.is_signed(request) {
            return Err(Reason::invalid("the signature is wrong"));
        }
        if request.kind() == Kind::LEAVE_REQUEST {
            // It names no relay. Without a login, another relay could pass on one that it got.
            if self.admin.has_invitations() && !self.conn.login.viewer().is_logged_in_as(&key) {
                return Err(Reason::new(Prefix::AuthRequired, "log in with this key to leave"));
            }
            return self.blocking(move |admin| admin.leave(key)).await;
        }
        let claim = request.view().tag_value(b"claim").map(|code| code.to_bytes());
        let code = String::from_utf8_lossy(&claim.unwrap_or_default()).trim().to_owned();
        let address = self.conn.client.address;
        match self.admin.answer_join_at_once(&key, &code) {
            Some(answer) => answer,
            None => self.blocking(move |admin| admin.join(key, &code, address)).await,
        }
    }

    /// Sends an invitation to a subscription that asks for one. The error ends a subscription that asks
    /// for nothing else.
    pub(super) async fn send_invitation(&self, subscription: &Subscription) -> Result<(), Reason> {
        let viewer = self.conn.login.viewer();
        let Some(inviter) = self.admin.inviter_among(viewer.logins()) else {
            self.conn.challenge();
            let is_for_it = |filter: &Filter| filter.kinds.as_deref() == Some(&[Kind::INVITATION]);
            return if !subscription.filters.iter().all(is_for_it) {
                Ok(())
            } else if viewer.is_anonymous() {
                Err(Reason::new(Prefix::AuthRequired, "log in to get an invite code"))
            } else {
                Err(Reason::new(Prefix::Restricted, "you may not invite to this relay"))
            };
        };
        let json = self.blocking(move |admin| admin.invitation(inviter)).await?.to_string();
        let event = EventParser::new().parse(&json).expect("the relay has made it");
        let mut asking = subscription.filters.iter().filter(|filter| asks_for_invitation(filter));
        if asking.any(|filter| filter.matches(event.view())) {
            let mut frames = Vec::new();
            push_text(&mut frames, |out| {
                out.extend([&subscription.head, json.as_bytes(), b"]"].concat());
            });
            subscription.results(&mut frames);
        }
        Ok(())
    }

    /// Signers and their apps have keys of their own, which the relay cannot tell from a stranger's. So
    /// unknown keys get enough to pair and to sign, and too little to use the relay for more.
    pub(super) fn judge_signer_message(
        &self,
        policy: &Policy,
        message: EventRef<'_>,
    ) -> Result<(), Reason> {
        if message.tags_named(b"p").count() != 1 {
            return Err(Reason::invalid("a message of a remote signer has one p tag"));
        }
        let is_of_member = policy.judge_signer_message(message)?
            || self.conn.login.viewer().logins().iter().any(|key| policy.is_member(key));
        let limiter = &self.app.unknown_signer_messages;
        if is_of_member {
            Ok(())
        } else if !limiter.allows_any() || message.record().len() > policy.rules.stranger_bytes_max
        {
            Err(Reason::new(Prefix::Restricted, "only the signers of members may send this here"))
        } else if limiter.pay(self.conn.client.address) {
            Ok(())
        } else {
            let text = "too many messages between signers that are no members; slow down";
            Err(Reason::new(Prefix::RateLimited, text))
        }
    }

    /// Runs work that waits for the disk and for other nodes.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Admin) -> Result<T, Reason> + Send + 'static,
    ) -> Result<T, Reason> {
        let admin = Arc::clone(self.admin);
        let done = spawn_blocking(move || work(&admin)).await;
        done.unwrap_or_else(|_| Err(Reason::error("the request failed; try again")))
    }
}

/// Only a filter that names the kind does, so that no mirror gets a code.
pub(super) fn asks_for_invitation(filter: &Filter) -> bool {
    filter.limit != Some(0)
        && filter.kinds.as_deref().is_some_and(|kinds| kinds.contains(&Kind::INVITATION))
}
