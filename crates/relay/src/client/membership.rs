//! Handles join, leave and invite requests (NIP-43).
//!
//! These requests never enter the ingest pipeline, so invite codes are not stored, delivered,
//! mirrored or shown to the write policy plugin.

use std::sync::Arc;

use serde_json::json;
use tokio::task::spawn_blocking;
use zeolite_proto::{Event, EventParser, Filter, Kind, Outcome, Prefix, Reason};
use zeolite_session::Input;

use super::ConnReader;
use crate::admin::{Admin, OkResult};
use crate::limits::MEMBERSHIP_REQUEST_AGE_S_MAX;
use crate::live::subscription::Subscription;
use crate::metrics::activity::EventArrival;
use crate::system::clock;
use crate::system::signature::has_valid_signature;

impl ConnReader<'_> {
    /// Handles a join or leave request. The change takes effect before the client's next message.
    pub(super) async fn handle_membership_request(&self, request: Event, input: Input<'_>) {
        let id = request.id().to_string();
        match self.decide_membership(&request).await {
            Ok(text) => {
                let receipt = EventArrival { kind: request.kind(), at: None };
                self.app.metrics.events_received.increment(1);
                self.app.metrics.record_outcome(
                    receipt,
                    &Outcome::Ephemeral,
                    std::time::Instant::now(),
                );
                self.conn
                    .send_buffer
                    .reply_json(json!(["OK", id, true, text]).to_string().as_bytes());
            }
            Err(reason) => self.reject_event(&id, reason, input),
        }
    }

    async fn decide_membership(&self, request: &Event) -> OkResult {
        let key = request.pubkey();
        if request.view().created_at().0.abs_diff(clock::now().0) > MEMBERSHIP_REQUEST_AGE_S_MAX {
            let text = "created_at is more than 5 minutes off; check your clock";
            return Err(Reason::new(Prefix::Restricted, text));
        }
        if !has_valid_signature(request) {
            return Err(Reason::invalid("the signature is wrong"));
        }
        if request.kind() == Kind::LEAVE_REQUEST {
            // A leave request names no relay, so without `AUTH` another relay could replay it here.
            if self.admin.has_invitations() && !self.conn.auth.viewer().is_logged_in_as(&key) {
                return Err(Reason::new(Prefix::AuthRequired, "log in with this key to leave"));
            }
            return self.run_blocking(move |admin| admin.leave(key)).await;
        }
        let claim = request.view().tag_value(b"claim").map(|code| code.to_bytes());
        let code = String::from_utf8_lossy(&claim.unwrap_or_default()).trim().to_owned();
        let address = self.conn.client.address;
        match self.admin.precheck_join(&key, &code) {
            Some(answer) => answer,
            None => self.run_blocking(move |admin| admin.join(key, &code, address)).await,
        }
    }

    /// Sends an invitation event to a subscription that requests one. If the client may not invite,
    /// this fails only if the subscription requests nothing else.
    pub(super) async fn send_invitation(&self, subscription: &Subscription) -> Result<(), Reason> {
        let viewer = self.conn.auth.viewer();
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
        let json = self.run_blocking(move |admin| admin.invitation(inviter)).await?.to_string();
        let event = EventParser::new().parse(&json).expect("the relay has made it");
        let mut asking = subscription.filters.iter().filter(|filter| requests_invitation(filter));
        if asking.any(|filter| filter.matches(event.view())) {
            // Queue it as a reply, so that unread invitations apply backpressure to the client.
            self.conn
                .send_buffer
                .reply_json(&[&subscription.prefix, json.as_bytes(), b"]"].concat());
        }
        Ok(())
    }

    /// Runs an admin operation on a blocking thread, since it waits for the disk and other nodes.
    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Admin) -> Result<T, Reason> + Send + 'static,
    ) -> Result<T, Reason> {
        let admin = Arc::clone(self.admin);
        let done = spawn_blocking(move || work(&admin)).await;
        done.unwrap_or_else(|_| Err(Reason::error("the request failed; try again")))
    }
}

/// The filter must list the invitation kind explicitly, so that mirrors never receive a code.
pub(super) fn requests_invitation(filter: &Filter) -> bool {
    filter.limit != Some(0)
        && filter.kinds.as_deref().is_some_and(|kinds| kinds.contains(&Kind::INVITATION))
}
