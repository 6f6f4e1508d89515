//! Sans-IO multiplexer for a shared socket. Each mirror that uses the socket is a channel.
//!
//! | from the relay | goes to |
//! |---|---|
//! | `EVENT`, `EOSE`, `CLOSED`, `NEG-MSG`, `NEG-ERR` | the channel in the subscription id's prefix
//! |
//! | `OK` | the channels that sent the event; without an id, the only channel awaiting an `OK` |
//! | `NOTICE` | the channels awaiting a response; "NIP-77 unsupported" only to one that tried it |
//! | `AUTH` and the auth event's `OK` | every channel, including those that join later |
//!
//! The channels share the relay's subscription limit, and excess requests are queued. Each channel
//! reserves slots for its long-lived subscriptions: one NIP-77 session and at least one live
//! subscription. A socket accepts channels as long as one slot remains for other requests, so a
//! limit of 20 allows nine channels.

mod auth;
mod channel;
mod outbound;
#[cfg(test)]
mod tests;

use std::mem;

use zeolite_proto::{EventId, FromRelay, Timestamp};

use self::auth::SharedAuth;
use self::channel::{ChannelState, SLOTS_PER_CHANNEL};
use self::outbound::{Outbound, Verb, split_channel_prefix, with_channel_prefix};
use crate::incoming::Incoming;
use crate::learned_limits::DEFAULT_SUBSCRIPTIONS_MAX;
use crate::limits::RelayLimits;
use crate::refusal::{denies_negentropy, is_subscription_limit_error};

/// Identifies a channel. Rejoining assigns a new id, so that stale responses are dropped.
pub(super) type ChannelId = u64;

/// Whether a channel is willing to share its socket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Sharing {
    #[default]
    Shared,
    Exclusive,
}

/// Why the router has detached a channel from the socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DetachReason {
    /// The subscription limit is too low. The channel moves to another socket transparently.
    SocketFull,
    /// The channel has too many live subscriptions to share, or its `OK`s lack an event id.
    NeedsOwnSocket,
    /// The reason is in the `Incoming::Disconnected` at the end of the channel's queue.
    Disconnected,
}

/// The drained contents of a channel's receive queue.
#[derive(Debug, Default)]
pub(super) struct ReceivedBatch {
    pub batch: Vec<Incoming>,
    /// Set if the channel has been detached, and will receive nothing more.
    pub detached: Option<DetachReason>,
}

#[derive(Debug, Default)]
pub(super) struct Router {
    /// `None` until the socket has connected.
    limits: Option<RelayLimits>,
    /// The relay's advertised subscription limit, lowered if it rejects subscriptions sooner.
    subscriptions_max: usize,
    /// The channels, in the order in which they joined.
    channels: Vec<ChannelState>,
    next_id: ChannelId,
    /// How many subscriptions have been opened. Provides their sequence numbers.
    subscriptions_opened: u64,
    auth: SharedAuth,
    pending_writes: Vec<String>,
}

/// Adding and removing channels.
impl Router {
    /// Adds a channel. Returns `None` if the socket is full, closing, or cannot be shared.
    pub(super) fn join(&mut self, sharing: Sharing, wall: Timestamp) -> Option<ChannelId> {
        let is_first = self.next_id == 0;
        let is_open = sharing == Sharing::Shared
            && self.active_channels().all(|channel| channel.sharing == Sharing::Shared);
        if !is_first && (self.is_abandoned() || !is_open || !self.can_reserve(SLOTS_PER_CHANNEL)) {
            return None;
        }
        let id = self.next_id;
        self.next_id += 1;
        let mut channel = ChannelState::new(id, sharing);
        if let Some(limits) = self.limits {
            channel.push(Incoming::Connected { wall, limits });
            if let Some(challenge) = self.auth.challenge() {
                channel.push(Incoming::Received(FromRelay::Auth { challenge: challenge.into() }));
            }
        }
        self.channels.push(channel);
        Some(id)
    }

    /// Removes a channel and closes its subscriptions.
    pub(super) fn leave(&mut self, id: ChannelId) {
        let Some(at) = self.channels.iter().position(|channel| channel.id == id) else { return };
        let closes = self.channels.remove(at).close_all();
        // After the last channel the socket closes, so no `CLOSE` is needed.
        if !self.is_abandoned() {
            self.pending_writes.extend(closes);
            self.send_queued();
        }
    }

    /// Whether no active channel is left, in which case the socket closes.
    pub(super) fn is_abandoned(&self) -> bool {
        self.active_channels().next().is_none()
    }

    /// Whether this channel needs a new socket: either the relay has been completely silent since
    /// the channel's last request, or authentication failed and requires a new challenge.
    pub(super) fn needs_new_socket(&self, id: ChannelId) -> bool {
        self.auth.has_failed()
            || self
                .active_channels()
                .any(|channel| channel.id == id && channel.is_relay_unresponsive())
    }

    pub(super) fn has_received(&self, id: ChannelId) -> bool {
        self.channels.iter().any(|channel| channel.id == id && channel.has_received())
    }

    pub(super) fn take_received(&mut self, id: ChannelId) -> ReceivedBatch {
        self.channels
            .iter_mut()
            .find(|channel| channel.id == id)
            .map(ChannelState::take_received)
            .unwrap_or_default()
    }

    /// Drains the messages that are ready to be sent to the relay.
    pub(super) fn take_writes(&mut self) -> Vec<String> {
        mem::take(&mut self.pending_writes)
    }

    /// Whether any receive queue is full, so that reading from the socket must pause.
    pub(super) fn is_congested(&self) -> bool {
        self.active_channels().any(ChannelState::is_full)
    }

    /// Disconnects channels whose receive queue is full, to prevent head-of-line blocking. Does
    /// nothing if all queues are full.
    pub(super) fn detach_slow_channels(&mut self) {
        if self.active_channels().all(ChannelState::is_full) {
            return;
        }
        while let Some(at) =
            self.channels.iter().position(|channel| channel.is_active() && channel.is_full())
        {
            let reason = "the local side is too slow for a connection that other mirrors share";
            self.detach(at, DetachReason::Disconnected, reason);
        }
        self.send_queued();
    }

    fn active_channels(&self) -> impl Iterator<Item = &ChannelState> {
        self.channels.iter().filter(|channel| channel.is_active())
    }

    fn active_channels_mut(&mut self) -> impl Iterator<Item = &mut ChannelState> {
        self.channels.iter_mut().filter(|channel| channel.is_active())
    }

    pub(super) fn is_shared(&self) -> bool {
        self.active_channels().nth(1).is_some()
    }

    /// Whether reserving `more` subscription slots still leaves one for short-lived requests.
    fn can_reserve(&self, more: usize) -> bool {
        let reserved_slots: usize = self.active_channels().map(ChannelState::reserved_slots).sum();
        self.limits.is_none() || reserved_slots + more < self.subscriptions_max
    }

    fn detach(&mut self, at: usize, detached: DetachReason, reason: &str) {
        let channel = &mut self.channels[at];
        self.pending_writes.extend(channel.close_all());
        if detached != DetachReason::SocketFull {
            channel.push(Incoming::Disconnected { reason: reason.to_owned() });
        }
        channel.detached = Some(detached);
    }

    /// Detaches the newest channels until the rest fit within the subscription limit.
    fn detach_excess_channels(&mut self, detached: DetachReason) {
        while self.is_shared()
            && !self.can_reserve(0)
            && let Some(at) = self.channels.iter().rposition(ChannelState::is_active)
        {
            self.detach(at, detached, "the relay allows too few subscriptions for one connection");
        }
    }
}

/// Outbound routing, from the channels to the relay.
impl Router {
    pub(super) fn send(&mut self, id: ChannelId, text: String) {
        let at = self.channels.iter().position(|channel| channel.id == id && channel.is_active());
        let (Some(at), Some(_)) = (at, self.limits) else { return };
        let channel = &mut self.channels[at];
        match Outbound::parse(&text) {
            Outbound::Subscription { verb: verb @ (Verb::Req | Verb::NegOpen), sub } => {
                channel.queue_request(verb, sub.into(), with_channel_prefix(id, text));
                if self.is_shared() && !self.can_reserve(0) {
                    let reason = "the live subscriptions need a connection of their own";
                    self.detach(at, DetachReason::NeedsOwnSocket, reason);
                }
                self.send_queued();
            }
            Outbound::Subscription { verb: Verb::NegMsg, sub } => {
                channel.on_neg_msg_sent(sub);
                self.pending_writes.push(with_channel_prefix(id, text));
            }
            Outbound::Subscription { verb: Verb::Close, sub } => {
                if !channel.remove_subscription(sub) {
                    self.pending_writes.push(with_channel_prefix(id, text));
                }
                self.send_queued();
            }
            Outbound::Event(event) => {
                channel.on_event_sent(event);
                self.pending_writes.push(text);
            }
            Outbound::Auth { id: event, challenge } => {
                if self.auth.submit(id, event, &challenge) {
                    self.pending_writes.push(text);
                }
                self.deliver_auth_results();
            }
            Outbound::Other => self.pending_writes.push(text),
        }
    }

    fn open_subscriptions(&self) -> usize {
        self.active_channels().map(ChannelState::open_subscriptions).sum()
    }

    /// Sends queued requests round-robin while subscription slots are free. A sole channel is not
    /// limited here, because it enforces the limit itself.
    fn send_queued(&mut self) {
        while !self.is_shared() || self.open_subscriptions() < self.subscriptions_max {
            let holding = self.channels.iter_mut().filter(|channel| channel.has_queued_request());
            let Some(channel) = holding.min_by_key(|channel| channel.last_sequence) else { return };
            self.subscriptions_opened += 1;
            self.pending_writes.extend(channel.send_queued(self.subscriptions_opened));
        }
    }

    fn deliver_auth_results(&mut self) {
        for (id, answer) in self.auth.take_results() {
            self.deliver(id, answer);
        }
    }
}

/// Inbound routing, from the relay to the channels.
impl Router {
    pub(super) fn connect(&mut self, wall: Timestamp, limits: RelayLimits) {
        self.limits = Some(limits);
        let stated = limits.subscriptions_max.map(|max| max.try_into().unwrap_or(usize::MAX));
        self.subscriptions_max = stated.unwrap_or(DEFAULT_SUBSCRIPTIONS_MAX);
        self.detach_excess_channels(DetachReason::SocketFull);
        self.active_channels_mut()
            .for_each(|channel| channel.push(Incoming::Connected { wall, limits }));
    }

    /// Detaches every channel after the socket has closed or failed to connect.
    pub(super) fn disconnect(&mut self, reason: &str) {
        while let Some(at) = self.channels.iter().position(ChannelState::is_active) {
            self.detach(at, DetachReason::Disconnected, reason);
        }
        self.pending_writes.clear();
    }

    pub(super) fn receive(&mut self, batch: Vec<Incoming>) {
        self.active_channels_mut().for_each(ChannelState::on_relay_activity);
        for input in batch {
            match input {
                Incoming::Received(message) => self.route(message),
                Incoming::AuthHint(sub) => self.route_to_subscriber(sub, Incoming::AuthHint),
                Incoming::InvalidEvent(sub, event) => {
                    self.route_to_subscriber(sub, |sub| Incoming::InvalidEvent(sub, event));
                }
                // Give an unparsable message to one channel only, so that it is counted once.
                unreadable => {
                    if let Some(channel) =
                        self.active_channels_mut().min_by_key(|channel| !channel.awaits_response())
                    {
                        channel.push(unreadable);
                    }
                }
            }
        }
        self.send_queued();
    }

    fn route_to_subscriber(&mut self, mut sub: Box<str>, input: impl FnOnce(Box<str>) -> Incoming) {
        let id = self.strip_channel_prefix(&mut sub);
        if let Some(channel) = self.active_channels_mut().find(|it| it.id == id) {
            channel.push(input(sub));
        }
    }

    fn route(&mut self, mut message: FromRelay) {
        let sub = match &mut message {
            FromRelay::Ok { id, accepted, text } => return self.route_ok(*id, *accepted, text),
            FromRelay::Notice { text } => return self.route_notice(text),
            FromRelay::Auth { challenge } => return self.route_challenge(challenge),
            FromRelay::Event { sub, .. }
            | FromRelay::Eose { sub, .. }
            | FromRelay::Closed { sub, .. }
            | FromRelay::Count { sub, .. }
            | FromRelay::NegMsg { sub, .. }
            | FromRelay::NegErr { sub, .. } => sub,
        };
        let id = self.strip_channel_prefix(sub);
        let is_over_limit =
            matches!(&message, FromRelay::Closed { text, .. } if is_subscription_limit_error(text));
        let open_before = if is_over_limit { self.open_subscriptions() } else { 0 };
        self.deliver(id, message);
        if is_over_limit && self.open_subscriptions() < open_before {
            self.lower_subscription_limit(self.open_subscriptions());
        }
    }

    /// Restores a subscription id to what its channel sent, and returns that channel.
    fn strip_channel_prefix(&self, sub: &mut Box<str>) -> ChannelId {
        match split_channel_prefix(sub) {
            Some((id, original)) if id < self.next_id => {
                *sub = original.into();
                id
            }
            _ => 0,
        }
    }

    /// Queues a message for a channel, or drops it if the channel has left.
    fn deliver(&mut self, id: ChannelId, message: FromRelay) {
        if let Some(channel) = self.active_channels_mut().find(|channel| channel.id == id) {
            channel.receive(message);
        }
    }

    fn route_ok(&mut self, id: EventId, accepted: bool, text: &str) {
        if self.auth.handle_ok(id, accepted, text) {
            return self.deliver_auth_results();
        }
        let is_sender = |channel: &ChannelState| channel.is_active() && channel.may_have_sent(&id);
        if id == FromRelay::NO_ID
            && self.channels.iter().filter(|channel| is_sender(channel)).count() > 1
        {
            while let Some(at) = self.channels.iter().position(is_sender) {
                self.detach(
                    at,
                    DetachReason::NeedsOwnSocket,
                    "the relay does not say whose event it refuses",
                );
            }
        }
        for channel in self.active_channels_mut().filter(|channel| channel.may_have_sent(&id)) {
            channel.receive(FromRelay::Ok { id, accepted, text: text.into() });
        }
    }

    fn route_challenge(&mut self, challenge: &str) {
        // Some relays repeat the challenge with each rejection, but a client signs only a few.
        if self.is_shared() && self.auth.is_in_progress(challenge) {
            return;
        }
        self.auth.on_challenge(challenge);
        for channel in self.active_channels_mut() {
            channel.receive(FromRelay::Auth { challenge: challenge.into() });
        }
    }

    fn route_notice(&mut self, text: &str) {
        let notice = || FromRelay::Notice { text: text.into() };
        // Send "NIP-77 unsupported" only to the oldest pending `NEG-OPEN`. Other channels would
        // mistake it for a rejection of their own requests.
        let opening = self
            .active_channels_mut()
            .filter_map(|channel| Some((channel.pending_neg_open()?, channel)));
        if let Some((_, channel)) = opening.min_by_key(|(opened_at, _)| *opened_at)
            && denies_negentropy(text)
        {
            channel.remove_neg_session();
            return channel.receive(notice());
        }
        let is_for_all = !self.active_channels().any(ChannelState::awaits_response);
        for channel in
            self.active_channels_mut().filter(|channel| is_for_all || channel.awaits_response())
        {
            channel.receive(notice());
        }
        if !is_for_all && is_subscription_limit_error(text) {
            self.lower_subscription_limit(self.open_subscriptions().saturating_sub(1));
        }
    }

    /// Lowers the subscription limit after the relay rejected one while `open` others were open.
    fn lower_subscription_limit(&mut self, open: usize) {
        self.subscriptions_max = self.subscriptions_max.min(open);
        self.detach_excess_channels(DetachReason::Disconnected);
    }
}
