//! Verifies and rate-limits `AUTH` events (NIP-42), and applies them to earlier requests.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use zeolite_policy::query_cost;
use zeolite_proto::{Event, RelayMsg, Viewer};
use zeolite_session::Input;

use super::{ConnReader, StopReason};
use crate::conn::rate_limits::Resource;
use crate::limits::AUTHS_PER_EVENT_TOKEN;
use crate::query::Job;
use crate::query::auth_backfill::BackfillJob;
use crate::system::clock;
use crate::system::signature::has_valid_signature;

impl ConnReader<'_> {
    /// Verifies an `AUTH` event. It is charged like an `EVENT`, since verifying takes 0.1 ms on
    /// this task. Additional keys, up to `auth.keys_max`, cost less, and are delayed rather than
    /// rejected because clients don't retry them.
    pub(super) async fn verify_auth(&mut self, event: Event) {
        let (id, key) = (event.view().id(), event.view().pubkey());
        let login = &self.conn.auth;
        let is_additional_key = login.is_additional_key(&key);
        if !is_additional_key && !self.limiter().try_charge_event() {
            return self
                .conn
                .send_buffer
                .reply(&RelayMsg::Ok(&id.to_string(), Err(self.state.rejection())));
        }
        let is_signed = has_valid_signature(&event);
        if is_additional_key
            && (!is_signed || login.key_count().is_multiple_of(AUTHS_PER_EVENT_TOKEN))
            && let Some(wait) = self.limiter().charge(Resource::Events, 1)
        {
            self.pause(wait).await;
        }
        self.session.handle(clock::now(), Input::LoginChecked { id, key, is_signed });
    }

    /// Holds a request that needs authentication, and sends the challenge. Returns false if it
    /// cannot be held, in which case the caller must send the rejection.
    pub(super) fn hold_until_auth(&mut self, text: &str) -> bool {
        let hold_max = self.conn.auth.hold_max();
        let deadline = Instant::now() + hold_max;
        if hold_max.is_zero() || !self.held.get_or_insert_default().push(self.conn, text, deadline)
        {
            return false;
        }
        self.limiter().try_charge_query(1);
        self.conn.challenge();
        true
    }

    pub(super) fn held_until(&self) -> Option<Instant> {
        self.held.as_ref()?.deadline()
    }

    /// Applies new `AUTH`s to earlier requests. Call once per read, so that they apply together.
    pub(super) async fn apply_new_auths(&mut self) -> Result<(), StopReason> {
        if self.held.is_none() && self.applied_auth_keys == self.conn.auth.key_count() {
            return Ok(());
        }
        // Boxed to keep this future small in the common case.
        Box::pin(self.resume_requests_after_auth()).await
    }

    async fn resume_requests_after_auth(&mut self) -> Result<(), StopReason> {
        let viewer = self.conn.auth.viewer();
        let wait = self.start_backfills(&viewer);
        let held = self.held.as_mut();
        let ready = held.map(|held| held.take_ready(&viewer, Instant::now())).unwrap_or_default();
        self.held.take_if(|held| held.deadline().is_none());
        for text in ready {
            self.dispatch_held(&text).await?;
        }
        if let Some(wait) = wait {
            self.pause(wait).await;
        }
        Ok(())
    }

    /// Starts sending stored private events to each subscription that the new keys unlock. Each is
    /// charged like its `REQ`. Returns the resulting rate-limit delay.
    fn start_backfills(&mut self, viewer: &Viewer) -> Option<Duration> {
        let keys = viewer.logins().len();
        let applied = std::mem::replace(&mut self.applied_auth_keys, keys);
        if applied == keys {
            return None;
        }
        let mut cost = 0;
        for subscription in self.subscriptions.values().filter(|one| one.is_active()) {
            let earlier = applied.max(subscription.backfill.requested_keys());
            if !subscription.filters.iter().any(|filter| viewer.has_gained(filter, earlier)) {
                continue;
            }
            cost += query_cost(&subscription.filters);
            if subscription.backfill.request_keys(keys) {
                let job = BackfillJob::new(Arc::clone(subscription));
                self.app.scheduler.push(self.conn, Job::Backfill(Box::new(job)));
            }
        }
        self.limiter().charge(Resource::Queries, cost)
    }
}
