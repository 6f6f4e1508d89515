//! The router's state for one channel: subscriptions, pending responses and the receive queue.

use std::collections::HashSet;
use std::mem;

use zeolite_proto::{EventId, FromRelay};

use super::outbound::{Verb, with_channel_prefix};
use super::{ChannelId, DetachReason, ReceivedBatch, Sharing};
use crate::client::LIVE_SUB_PREFIX;
use crate::incoming::Incoming;

/// Subscription slots reserved per channel: one live subscription and one NIP-77 session.
pub(super) const SLOTS_PER_CHANNEL: usize = 2;

/// Reading from the socket pauses once a channel's receive queue holds this many bytes.
const RECEIVE_QUEUE_BYTES_MAX: usize = 32 << 10;

/// Estimated size of a queued message, excluding any event or NIP-77 payload.
const MESSAGE_OVERHEAD_BYTES: usize = 256;

/// Maximum unacknowledged event ids to track: four times a mirror's in-flight limit. The cap is
/// needed because some relays never acknowledge ephemeral events.
const UNACKED_IDS_MAX: usize = 8192;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SubscriptionType {
    Request,
    Live,
    Negentropy,
}

#[derive(Debug, PartialEq, Eq)]
enum Stage {
    /// The opening message is waiting for a free subscription slot.
    Queued(String),
    /// Awaiting the first response. Holds the subscription's socket-wide sequence number.
    Opening(u64),
    /// A NIP-77 session is awaiting the response to a `NEG-MSG`.
    AwaitingNegMsg,
    Answered,
}

#[derive(Debug)]
struct Subscription {
    /// The subscription id, without the channel prefix.
    sub: Box<str>,
    sub_type: SubscriptionType,
    stage: Stage,
}

impl Subscription {
    fn is_queued(&self) -> bool {
        matches!(self.stage, Stage::Queued(_))
    }
}

#[derive(Debug, Default)]
pub(super) struct ChannelState {
    pub id: ChannelId,
    pub sharing: Sharing,
    /// `None` while the channel is active.
    pub detached: Option<DetachReason>,
    /// Sequence number of this channel's newest subscription, for round-robin scheduling.
    pub last_sequence: u64,
    subscriptions: Vec<Subscription>,
    /// Ids of the sent events that still await an `OK`.
    unacked_ids: HashSet<EventId>,
    /// Whether the set of unacknowledged ids overflowed, so that any `OK` may be for this channel.
    has_unacked_overflow: bool,
    /// Whether the relay has sent anything, to any channel, since this channel's last request.
    has_relay_activity: bool,
    received: Vec<Incoming>,
    queued_bytes: usize,
}

impl ChannelState {
    pub(super) fn new(id: ChannelId, sharing: Sharing) -> Self {
        Self { id, sharing, has_relay_activity: true, ..Self::default() }
    }

    pub(super) fn is_active(&self) -> bool {
        self.detached.is_none()
    }

    pub(super) fn open_subscriptions(&self) -> usize {
        self.subscriptions.iter().filter(|it| !it.is_queued()).count()
    }

    /// How many slots this channel needs for live subscriptions and its NIP-77 session.
    pub(super) fn reserved_slots(&self) -> usize {
        let live =
            self.subscriptions.iter().filter(|it| it.sub_type == SubscriptionType::Live).count();
        SLOTS_PER_CHANNEL.max(live + 1)
    }

    pub(super) fn awaits_response(&self) -> bool {
        let is_due =
            |it: &Subscription| matches!(it.stage, Stage::Opening(_) | Stage::AwaitingNegMsg);
        !self.unacked_ids.is_empty() || self.subscriptions.iter().any(is_due)
    }

    pub(super) fn is_relay_unresponsive(&self) -> bool {
        self.awaits_response() && !self.has_relay_activity
    }

    pub(super) fn on_relay_activity(&mut self) {
        self.has_relay_activity = true;
    }

    /// Queues a `REQ` or `NEG-OPEN` until a subscription slot is free.
    pub(super) fn queue_request(&mut self, verb: Verb, sub: Box<str>, message: String) {
        let sub_type = match verb {
            Verb::NegOpen => SubscriptionType::Negentropy,
            _ if sub.starts_with(LIVE_SUB_PREFIX) => SubscriptionType::Live,
            _ => SubscriptionType::Request,
        };
        // A mirror has one NIP-77 session at a time, and abandons unanswered ones without closing.
        if sub_type == SubscriptionType::Negentropy {
            self.remove_neg_session();
        }
        self.remove_subscription(&sub);
        self.subscriptions.push(Subscription { sub, sub_type, stage: Stage::Queued(message) });
    }

    pub(super) fn has_queued_request(&self) -> bool {
        self.subscriptions.iter().any(Subscription::is_queued)
    }

    /// Returns the oldest queued request, and marks it as sent.
    pub(super) fn send_queued(&mut self, sequence: u64) -> Option<String> {
        let queued = self.subscriptions.iter_mut().find(|it| it.is_queued())?;
        self.last_sequence = sequence;
        self.has_relay_activity = false;
        match mem::replace(&mut queued.stage, Stage::Opening(sequence)) {
            Stage::Queued(message) => Some(message),
            _ => None,
        }
    }

    /// Removes a subscription. Returns true if it was still queued, and so needs no `CLOSE`.
    pub(super) fn remove_subscription(&mut self, sub: &str) -> bool {
        let at = self.subscriptions.iter().position(|it| *it.sub == *sub);
        at.is_some_and(|at| self.subscriptions.remove(at).is_queued())
    }

    /// Forgets all subscriptions, and returns the messages that close them.
    pub(super) fn close_all(&mut self) -> Vec<String> {
        let open = self.subscriptions.drain(..).filter(|it| !it.is_queued());
        let closes = open.map(|Subscription { sub, sub_type, .. }| {
            let verb = if sub_type == SubscriptionType::Negentropy { "NEG-CLOSE" } else { "CLOSE" };
            with_channel_prefix(self.id, format!(r#"["{verb}","{sub}"]"#))
        });
        closes.collect()
    }

    /// The sequence number of this channel's NIP-77 session, if it awaits its first response.
    pub(super) fn pending_neg_open(&self) -> Option<u64> {
        self.subscriptions.iter().find_map(|it| match (it.sub_type, &it.stage) {
            (SubscriptionType::Negentropy, Stage::Opening(sequence)) => Some(*sequence),
            _ => None,
        })
    }

    pub(super) fn remove_neg_session(&mut self) {
        self.subscriptions.retain(|it| it.sub_type != SubscriptionType::Negentropy);
    }

    pub(super) fn on_neg_msg_sent(&mut self, sub: &str) {
        self.has_relay_activity = false;
        self.set_stage(sub, Stage::AwaitingNegMsg);
    }

    fn set_stage(&mut self, sub: &str, stage: Stage) {
        let mut open = self.subscriptions.iter_mut().filter(|it| !it.is_queued());
        if let Some(subscription) = open.find(|it| *it.sub == *sub) {
            subscription.stage = stage;
        }
    }

    pub(super) fn on_event_sent(&mut self, id: EventId) {
        if self.unacked_ids.len() == UNACKED_IDS_MAX {
            self.unacked_ids.clear();
            self.has_unacked_overflow = true;
        }
        self.has_relay_activity = false;
        self.unacked_ids.insert(id);
    }

    pub(super) fn may_have_sent(&self, id: &EventId) -> bool {
        self.has_unacked_overflow
            || self.unacked_ids.contains(id)
            || (*id == FromRelay::NO_ID && !self.unacked_ids.is_empty())
    }

    /// Handles and queues a relay message whose channel prefix has been stripped.
    pub(super) fn receive(&mut self, message: FromRelay) {
        match &message {
            FromRelay::Event { event, .. } => self.queued_bytes += event.record_bytes(),
            FromRelay::Eose { sub, .. } => self.set_stage(sub, Stage::Answered),
            FromRelay::NegMsg { sub, hex } => {
                self.queued_bytes += hex.len();
                self.set_stage(sub, Stage::Answered);
            }
            FromRelay::Closed { sub, .. } | FromRelay::NegErr { sub, .. } => {
                _ = self.remove_subscription(sub)
            }
            FromRelay::Ok { id, .. } => {
                self.unacked_ids.remove(id);
                if self.unacked_ids.is_empty() {
                    self.unacked_ids.shrink_to_fit();
                }
            }
            FromRelay::Notice { .. } | FromRelay::Auth { .. } | FromRelay::Count { .. } => {}
        }
        self.push(Incoming::Received(message));
    }

    pub(super) fn push(&mut self, input: Incoming) {
        self.queued_bytes += MESSAGE_OVERHEAD_BYTES;
        self.received.push(input);
    }

    pub(super) fn is_full(&self) -> bool {
        self.queued_bytes >= RECEIVE_QUEUE_BYTES_MAX
    }

    pub(super) fn has_received(&self) -> bool {
        !self.received.is_empty() || !self.is_active()
    }

    pub(super) fn take_received(&mut self) -> ReceivedBatch {
        self.queued_bytes = 0;
        ReceivedBatch { batch: mem::take(&mut self.received), detached: self.detached }
    }
}
