//! The relay's main loop: passes each client message to the session, and applies the effects.
//!
//! The session (`zeolite_session`) is a sans-IO protocol state machine. `dispatch` feeds it, and
//! `apply` has one match arm for each effect that it can return.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use zeolite_policy::{Protocol, RECONCILE_COST, count_cost, query_cost, ranges_cost};
use zeolite_proto::{
    Blame, ClientMsg, EventParser, Filter, Kind, Prefix, PubKey, Reason, RelayMsg, SubId,
    Timestamp, UnhashedEvent,
};
use zeolite_reconcile::Ranges;
use zeolite_session::{Effect, Input, NegKey, SubKey};

use super::membership::requests_invitation;
use super::{ConnReader, StopReason};
use crate::conn::rejected_events::EventClaims;
use crate::ingest::{PolicyVersion, ReceivedEvent};
use crate::live::subscription::Subscription;
use crate::query::reconcile::ReconcileJob;
use crate::query::{InlineOutcome, Job, JobOwner};
use crate::system::clock;

impl ConnReader<'_> {
    /// Handles one client message.
    pub(super) async fn dispatch(&mut self, input: Input<'_>) -> Result<(), StopReason> {
        let now = clock::now();
        self.reap_closed_requests(now);
        if self.reject_if_rate_limited(input) {
            return Ok(());
        }
        if let Some((event, policy_version)) = self.read_unhashed(now, input) {
            self.conn.usage.events.fetch_add(1, Ordering::Relaxed);
            self.app.pacer.on_client_activity();
            self.ingest(ReceivedEvent::Unhashed(event), policy_version).await;
            return Ok(());
        }
        if let Some(held) = &mut self.held
            && let Some(text) = text_of(input).filter(|text| !is_event(text))
        {
            held.cancel_targeted_by(text);
        }
        self.session.handle(now, input);
        while let Some(effect) = self.session.poll() {
            if matches!(effect, Effect::Demand(_))
                && text_of(input).is_some_and(|text| self.hold_until_auth(text))
            {
                continue;
            }
            self.count_usage(&effect);
            self.apply(effect, input).await?;
        }
        Ok(())
    }

    /// Handles a request that was waiting for authentication.
    pub(super) async fn dispatch_held(&mut self, text: &str) -> Result<(), StopReason> {
        let now = clock::now();
        self.reap_closed_requests(now);
        self.session.handle(now, Input::Text(text));
        while let Some(effect) = self.session.poll() {
            self.count_usage(&effect);
            self.apply(effect, Input::Text(text)).await?;
        }
        Ok(())
    }

    /// Notifies the session of subscriptions and reconciliations that the relay has closed.
    fn reap_closed_requests(&mut self, now: Timestamp) {
        for key in self.conn.send_buffer.take_ended_subscriptions() {
            self.remove_subscription(key);
            self.session.handle(now, Input::SubEnded(key));
        }
        for ended in self.reconciliations.extract_if(.., |one| !one.is_active()) {
            self.session.handle(now, Input::NegEnded(ended.key));
        }
    }

    /// Charges for an `EVENT` before parsing it, and returns true if it was rejected. This keeps
    /// floods cheap for the relay, and charges malformed events like any other.
    fn reject_if_rate_limited(&mut self, input: Input<'_>) -> bool {
        self.state.is_event_charged = false;
        if !self.limiter().limits_events() {
            return false;
        }
        let Some(text) = text_of(input).filter(|text| is_event(text)) else { return false };
        self.state.is_event_charged = self.is_by_owner(text) || self.limiter().try_charge_event();
        if self.state.is_event_charged {
            return false;
        }
        let Blame::Event(id) = Blame::find(text) else { return false };
        self.conn.usage.events.fetch_add(1, Ordering::Relaxed);
        self.reject_event(&id, self.state.rejection(), input);
        true
    }

    /// Whether the event claims an owner as its author. Owners skip the event rate limit, so that
    /// they can upload their history, until their connection sends an invalid signature.
    fn is_by_owner(&self, text: &str) -> bool {
        let is_author = |(key, hex): &(PubKey, String)| {
            text.contains(hex)
                && author_and_kind(Input::Text(text)).is_some_and(|(author, _)| author == *key)
        };
        !self.conn.signatures.has_forged() && self.app.owners.iter().any(is_author)
    }

    /// Records a failed `AUTH` for lockout detection, once per key. Until someone succeeds, each of
    /// an owner's connections counts, since a personal relay has no other users.
    fn on_auth_failure(&self, cause: String, input: Input<'_>) {
        if !self.conn.record_auth_failure() {
            return;
        }
        let Some((key, _)) = author_and_kind(input) else { return };
        let streak = &self.app.lockouts.auth;
        let is_owner = self.app.owners.iter().any(|(owner, _)| *owner == key);
        let retry = (is_owner && !streak.has_succeeded()).then_some(self.conn.id);
        streak.on_failure((key, retry), self.conn.client.address, cause);
    }

    /// Parses an event, deferring its id check to the verifiers. `None` selects the normal path,
    /// which rejected events also take, because a wrong id must be reported before other errors.
    fn read_unhashed(
        &mut self,
        now: Timestamp,
        input: Input<'_>,
    ) -> Option<(UnhashedEvent, PolicyVersion)> {
        // Only a client that has published many events is likely to fill the SIMD hashing lanes.
        let is_for_lanes =
            UnhashedEvent::prefers_batches() && self.conn.signatures.has_valid_streak();
        if !is_for_lanes && !self.conn.duplicates.expects_duplicates() {
            return None;
        }
        let is_paid = self.state.is_event_charged || !self.limiter().limits_events();
        let event = self.session.read_unhashed(now, text_of(input)?)?;
        // Checking a signer or wallet message can consume quota, so its id must be checked first.
        if Protocol::of(event.view().kind()).is_some() {
            return None;
        }
        let policy_version = PolicyVersion::of(&self.app.policy.current());
        (is_paid && self.check_write_policy(event.view()).is_ok())
            .then_some((event, policy_version))
    }

    async fn ingest(&self, event: ReceivedEvent, policy_version: PolicyVersion) {
        if self
            .batch
            .push(self.app.ingest.accept(self.conn, event, policy_version, &self.app.store).await)
        {
            self.app.ingest.submit(self.batch);
        }
    }

    fn count_usage(&self, effect: &Effect) {
        let usage = &self.conn.usage;
        let counter = match effect {
            Effect::Ingest(_) | Effect::Refuse { .. } => &usage.events,
            Effect::Query { .. } | Effect::Count { .. } | Effect::Reconcile { .. } => {
                &usage.queries
            }
            _ => return,
        };
        counter.fetch_add(1, Ordering::Relaxed);
        self.app.pacer.on_client_activity();
    }

    pub(super) async fn apply(
        &mut self,
        effect: Effect,
        input: Input<'_>,
    ) -> Result<(), StopReason> {
        match effect {
            Effect::Reply(json) => {
                // The reply is always sent, but a client over its rate limit is paused afterwards.
                self.limiter().try_charge_query(1);
                if let Some(reason) = invalid_auth_reason(input, &json) {
                    self.on_auth_failure(format!("authentication fails with {reason:?}"), input);
                }
                self.conn.send_buffer.reply_json(&json);
            }
            Effect::Demand(reply) => {
                self.limiter().try_charge_query(1);
                self.conn.send_auth_required(&reply);
            }
            Effect::WrongLoginUrl { reply, url } => {
                self.limiter().try_charge_query(1);
                self.on_auth_failure(self.conn.describe_wrong_auth_url(&url), input);
                self.conn.send_buffer.reply_json(&reply);
            }
            Effect::CheckLogin(event) => self.verify_auth(event).await,
            Effect::LoggedIn(viewer) => {
                self.app.metrics.logins.increment(1);
                self.conn.auth.set_viewer(viewer, || self.app.store.last_seq());
                if !self.conn.auth.is_node() {
                    self.app.lockouts.auth.on_success();
                }
            }
            Effect::Refuse { id, reason } => self.reject_event(&id, reason, input),
            Effect::Ingest(event) => {
                let is_paid = self.state.is_event_charged || self.limiter().try_charge_event();
                if is_paid && event.kind().is_membership_request() {
                    // Boxed to keep this future small for all other messages.
                    Box::pin(self.handle_membership_request(event, input)).await;
                    return Ok(());
                }
                let policy_version = PolicyVersion::of(&self.app.policy.current());
                let judged = if is_paid {
                    self.check_write_policy(event.view())
                } else {
                    Err(self.state.rejection())
                };
                if let Err(reason) = judged {
                    self.reject_event(&event.view().id().to_string(), reason, input);
                } else {
                    self.ingest(ReceivedEvent::Hashed(event), policy_version).await;
                }
            }
            Effect::Query { key, sub, filters } => self.query(key, sub, filters).await,
            Effect::Count { sub, filters } => self.count(sub, filters).await,
            Effect::Unsubscribe(key) => self.unsubscribe(key).await,
            Effect::Reconcile { key, sub, filter, message } => {
                self.conn.challenge_if_useful(std::slice::from_ref(&*filter));
                let opened = self.app.reconciliations.open(self.conn, key, sub, *filter);
                self.reconciliations.push(opened);
                self.reconcile(key, message, RECONCILE_COST).await;
            }
            Effect::ReconcileMore { key, message } => self.reconcile(key, message, 0).await,
            Effect::ReconcileEnd(key) => self.end_reconciliation(key),
            Effect::Close { code, reason } => {
                self.conn.send_buffer.close(code, reason);
                return Err(StopReason::Closing);
            }
        }
        Ok(())
    }

    pub(super) fn reject_event(&self, id: &str, reason: Reason, input: Input<'_>) {
        self.conn.on_rejected(claims_in(id, input), &reason);
        self.app.metrics.record_early_rejection(reason.prefix);
        if reason.prefix == Prefix::AuthRequired {
            self.conn.challenge();
        }
        self.conn.send_buffer.reply(&RelayMsg::Ok(id, Err(reason)));
    }

    pub(super) fn subscribe(
        &mut self,
        key: SubKey,
        sub: SubId,
        filters: Arc<[Filter]>,
    ) -> Arc<Subscription> {
        let subscription =
            Subscription::new(Arc::clone(self.conn), key, sub, filters, &self.app.search_kinds);
        self.subscriptions.insert(key, Arc::clone(&subscription));
        self.app.metrics.subscriptions.increment(1.0);
        if self.conn.auth.requires_membership(&subscription.filters) {
            self.app.member_subscriptions.add(&subscription);
        }
        subscription
    }

    async fn query(&mut self, key: SubKey, sub: SubId, filters: Arc<[Filter]>) {
        let is_paid = self.limiter().try_charge_query(query_cost(&filters));
        let subscription = self.subscribe(key, sub, filters);
        if !is_paid {
            return subscription.end_with(self.state.rejection());
        }
        if self.admin.has_invitations()
            && subscription.filters.iter().any(requests_invitation)
            && let Err(reason) = Box::pin(self.send_invitation(&subscription)).await
        {
            return subscription.end_with(reason);
        }
        self.conn.challenge_if_useful(&subscription.filters);
        self.app.metrics.jobs.query.increment(1);
        let ephemeral_seq = self.app.ephemerals.get();
        self.start_job(Job::query(subscription, ephemeral_seq)).await;
    }

    async fn count(&mut self, sub: SubId, filters: Arc<[Filter]>) {
        if !self.limiter().try_charge_query(count_cost(&filters)) {
            return self
                .conn
                .send_buffer
                .reply(&RelayMsg::Closed(sub.as_str(), self.state.rejection()));
        }
        self.app.metrics.jobs.count.increment(1);
        self.start_job(Job::count(self.conn, sub, filters)).await;
    }

    async fn start_job(&self, job: Job) {
        let Self { app, conn, .. } = self;
        if conn.send_buffer.is_write_due() {
            tokio::task::yield_now().await;
        }
        conn.send_buffer.set_upcoming_work(self.upcoming);
        match app.inline_queries.run(&app.scheduler, conn, job, &app.metrics) {
            InlineOutcome::Ran(message) => {
                if let Some(message) =
                    message.and_then(|message| app.deferred_changes.try_defer(message))
                {
                    app.send_to_fanout(message).await;
                }
            }
            InlineOutcome::Declined(job) => app.scheduler.push_with_backpressure(conn, *job).await,
        }
    }

    async fn unsubscribe(&mut self, key: SubKey) {
        let Some(subscription) = self.remove_subscription(key) else { return };
        subscription.end();
        self.app.scheduler.cancel(self.conn.id, JobOwner::Subscription(key));
        if let Some(detach) = self.app.deferred_changes.detach(&subscription) {
            self.app.send_to_fanout(detach).await;
        }
    }

    /// Starts a job for a NIP-77 message, charging `cost` plus the cost of its ranges.
    async fn reconcile(&mut self, key: NegKey, message: Vec<u8>, cost: u64) {
        let ranges = Ranges::new(&message).map_or(0, Iterator::count);
        let is_paid = self.limiter().try_charge_query(cost + ranges_cost(ranges));
        let Some(open) = self.reconciliations.iter().find(|one| one.key == key) else { return };
        if !is_paid {
            return open.end_with(self.state.rejection(), None);
        }
        self.app.metrics.jobs.reconcile.increment(1);
        self.start_job(Job::Reconcile(ReconcileJob::new(Arc::clone(open), message))).await;
    }

    fn end_reconciliation(&mut self, key: NegKey) {
        let Some(at) = self.reconciliations.iter().position(|one| one.key == key) else { return };
        self.reconciliations.swap_remove(at).end();
        self.app.scheduler.cancel(self.conn.id, JobOwner::Reconciliation(key));
    }

    fn remove_subscription(&mut self, key: SubKey) -> Option<Arc<Subscription>> {
        let subscription = self.subscriptions.remove(&key)?;
        self.app.metrics.subscriptions.decrement(1.0);
        Some(subscription)
    }
}

fn text_of(input: Input<'_>) -> Option<&str> {
    match input {
        Input::Text(text) => Some(text),
        Input::Binary(bytes) => std::str::from_utf8(bytes).ok(),
        _ => None,
    }
}

/// What a rejected message says about its event. This searches the text instead of parsing it, so it
/// is cheap enough for a flood, and also works for a malformed event.
fn claims_in(id: &str, input: Input<'_>) -> EventClaims {
    let text = text_of(input).unwrap_or_default();
    // Quotes inside a string are escaped, so only a field's name can match.
    let value_of = |quoted_name: &str| {
        let mut rests = text.split(quoted_name).skip(1);
        let value = rests.find_map(|rest| rest.trim_start().strip_prefix(':'))?;
        value
            .trim_start()
            .trim_start_matches('"')
            .split(|c: char| !c.is_ascii_alphanumeric())
            .next()
    };
    EventClaims {
        id: id.parse().ok(),
        author: value_of("\"pubkey\"").and_then(|hex| hex.parse().ok()),
        kind: value_of("\"kind\"").and_then(|digits| digits.parse().ok()).map(Kind),
    }
}

/// Extracts an event's author and kind by parsing the message again. Too slow for hot paths.
fn author_and_kind(input: Input<'_>) -> Option<(PubKey, Kind)> {
    match ClientMsg::parse(text_of(input)?, &mut EventParser::new()) {
        Ok(ClientMsg::Event(event) | ClientMsg::Auth(event)) => {
            Some((event.view().pubkey(), event.view().kind()))
        }
        _ => None,
    }
}

/// The reason in `reply`, if it rejects an `AUTH` message as invalid.
fn invalid_auth_reason(input: Input<'_>, reply: &[u8]) -> Option<String> {
    if !has_message_type(text_of(input)?, "\"AUTH\"") {
        return None;
    }
    let (_, _, _, reason): (&str, &str, bool, String) = serde_json::from_slice(reply).ok()?;
    reason.starts_with("invalid:").then_some(reason)
}

fn is_event(text: &str) -> bool {
    has_message_type(text, "\"EVENT\"")
}

/// Whether the message's first array element is `quoted_type`.
fn has_message_type(text: &str, quoted_type: &str) -> bool {
    let elements = text.trim_start().strip_prefix('[');
    elements.is_some_and(|elements| elements.trim_start().starts_with(quoted_type))
}
