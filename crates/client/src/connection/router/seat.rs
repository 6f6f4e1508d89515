//! What a router knows about one member: its subscriptions, the answers that it waits for, and its mail.

use std::collections::HashSet;
use std::mem;

use zeolite_proto::{EventId, FromRelay};

use super::outbound::{Verb, with_prefix};
use super::{Dismissal, Mail, MemberId, Reservation};
use crate::client::LIVE_LETTER;
use crate::incoming::Incoming;

/// The subscriptions that every member may keep open: a live one and a NIP-77 session.
pub(super) const SUBSCRIPTIONS_EACH: usize = 2;

/// Bytes of mail at which the socket is not read: half a batch.
const MAIL_BYTES_MAX: usize = 32 << 10;

/// What an input takes beside an event or a NIP-77 message, with a text of usual length.
const INPUT_BYTES: usize = 256;

/// Events without an `OK` that are remembered, four times what a machine has in flight. Some relays do
/// not answer ephemeral events.
const SENT_IDS_MAX: usize = 8192;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    Request,
    Live,
    Session,
}

#[derive(Debug, PartialEq, Eq)]
enum Stage {
    /// This message waits for a free subscription.
    Held(String),
    /// The first answer is due. The number orders the subscriptions of all members.
    Opening(u64),
    /// A later answer of a session is due.
    Asking,
    Answered,
}

#[derive(Debug)]
struct Subscription {
    /// The member's own id, without the prefix.
    sub: Box<str>,
    purpose: Purpose,
    stage: Stage,
}

impl Subscription {
    fn is_held(&self) -> bool {
        matches!(self.stage, Stage::Held(_))
    }
}

#[derive(Debug)]
pub(super) struct Seat {
    pub id: MemberId,
    pub claim: Reservation,
    /// `None` while it is active.
    pub dismissal: Option<Dismissal>,
    /// The number of its latest subscription among those of all members.
    pub served_at: u64,
    subscriptions: Vec<Subscription>,
    /// The events that it has sent and that have no `OK`.
    sent: HashSet<EventId>,
    /// `sent` has overflowed, so that any `OK` may be for this member.
    has_lost_count: bool,
    /// The relay has sent something, to any member, since this member's latest question.
    has_sign_of_life: bool,
    inputs: Vec<Incoming>,
    input_bytes: usize,
}

impl Seat {
    pub(super) fn new(id: MemberId, claim: Reservation) -> Self {
        Self {
            id,
            claim,
            dismissal: None,
            served_at: 0,
            subscriptions: Vec::new(),
            sent: HashSet::new(),
            has_lost_count: false,
            has_sign_of_life: true,
            inputs: Vec::new(),
            input_bytes: 0,
        }
    }

    pub(super) fn is_active(&self) -> bool {
        self.dismissal.is_none()
    }

    /// The subscriptions that it has open at the relay.
    pub(super) fn open(&self) -> usize {
        self.subscriptions.iter().filter(|own| !own.is_held()).count()
    }

    /// The subscriptions that it may keep open for long.
    pub(super) fn lasting(&self) -> usize {
        let live = self.subscriptions.iter().filter(|own| own.purpose == Purpose::Live).count();
        SUBSCRIPTIONS_EACH.max(live + 1)
    }

    /// Whether the relay owes it an answer.
    pub(super) fn is_asking(&self) -> bool {
        let is_due = |it: &Subscription| matches!(it.stage, Stage::Opening(_) | Stage::Asking);
        !self.sent.is_empty() || self.subscriptions.iter().any(is_due)
    }

    pub(super) fn is_ignored(&self) -> bool {
        self.is_asking() && !self.has_sign_of_life
    }

    pub(super) fn note_sign_of_life(&mut self) {
        self.has_sign_of_life = true;
    }

    /// Takes the message that opens a subscription, until it is released.
    pub(super) fn hold(&mut self, verb: Verb, sub: Box<str>, message: String) {
        let purpose = match verb {
            Verb::NegOpen => Purpose::Session,
            _ if sub.starts_with(LIVE_LETTER) => Purpose::Live,
            _ => Purpose::Request,
        };
        // A machine has one session. It does not close one that the relay has never answered.
        if purpose == Purpose::Session {
            self.forget_session();
        }
        self.withdraw(&sub);
        self.subscriptions.push(Subscription { sub, purpose, stage: Stage::Held(message) });
    }

    pub(super) fn is_holding(&self) -> bool {
        self.subscriptions.iter().any(Subscription::is_held)
    }

    /// The oldest held message, which counts as sent from here on.
    pub(super) fn release(&mut self, number: u64) -> Option<String> {
        let held = self.subscriptions.iter_mut().find(|own| own.is_held())?;
        self.served_at = number;
        self.has_sign_of_life = false;
        match mem::replace(&mut held.stage, Stage::Opening(number)) {
            Stage::Held(message) => Some(message),
            _ => None,
        }
    }

    /// Forgets a subscription. True if it was held, so that the relay does not know it.
    pub(super) fn withdraw(&mut self, sub: &str) -> bool {
        let at = self.subscriptions.iter().position(|own| *own.sub == *sub);
        at.is_some_and(|at| self.subscriptions.remove(at).is_held())
    }

    /// Forgets all subscriptions, and returns the messages that close them.
    pub(super) fn close_all(&mut self) -> Vec<String> {
        let open = self.subscriptions.drain(..).filter(|own| !own.is_held());
        let closes = open.map(|Subscription { sub, purpose, .. }| {
            let verb = if purpose == Purpose::Session { "NEG-CLOSE" } else { "CLOSE" };
            with_prefix(self.id, format!(r#"["{verb}","{sub}"]"#))
        });
        closes.collect()
    }

    /// The number of its session, if the first answer of that is due.
    pub(super) fn opening_session(&self) -> Option<u64> {
        self.subscriptions.iter().find_map(|own| match (own.purpose, &own.stage) {
            (Purpose::Session, Stage::Opening(number)) => Some(*number),
            _ => None,
        })
    }

    pub(super) fn forget_session(&mut self) {
        self.subscriptions.retain(|own| own.purpose != Purpose::Session);
    }

    pub(super) fn note_question(&mut self, sub: &str) {
        self.has_sign_of_life = false;
        self.advance(sub, Stage::Asking);
    }

    fn advance(&mut self, sub: &str, stage: Stage) {
        let mut open = self.subscriptions.iter_mut().filter(|own| !own.is_held());
        if let Some(subscription) = open.find(|own| *own.sub == *sub) {
            subscription.stage = stage;
        }
    }

    pub(super) fn note_event(&mut self, id: EventId) {
        if self.sent.len() == SENT_IDS_MAX {
            self.sent.clear();
            self.has_lost_count = true;
        }
        self.has_sign_of_life = false;
        self.sent.insert(id);
    }

    pub(super) fn may_have_sent(&self, id: &EventId) -> bool {
        self.has_lost_count
            || self.sent.contains(id)
            || (*id == FromRelay::NO_ID && !self.sent.is_empty())
    }

    /// Takes a message of the relay, whose subscription id has no prefix any more.
    pub(super) fn receive(&mut self, message: FromRelay) {
        match &message {
            FromRelay::Event { event, .. } => self.input_bytes += event.record_bytes(),
            FromRelay::Eose { sub, .. } => self.advance(sub, Stage::Answered),
            FromRelay::NegMsg { sub, hex } => {
                self.input_bytes += hex.len();
                self.advance(sub, Stage::Answered);
            }
            FromRelay::Closed { sub, .. } | FromRelay::NegErr { sub, .. } => _ = self.withdraw(sub),
            FromRelay::Ok { id, .. } => {
                self.sent.remove(id);
                if self.sent.is_empty() {
                    self.sent.shrink_to_fit();
                }
            }
            FromRelay::Notice { .. } | FromRelay::Auth { .. } | FromRelay::Count { .. } => {}
        }
        self.push(Incoming::Received(message));
    }

    pub(super) fn push(&mut self, input: Incoming) {
        self.input_bytes += INPUT_BYTES;
        self.inputs.push(input);
    }

    pub(super) fn is_full(&self) -> bool {
        self.input_bytes >= MAIL_BYTES_MAX
    }

    pub(super) fn has_mail(&self) -> bool {
        !self.inputs.is_empty() || !self.is_active()
    }

    pub(super) fn take_mail(&mut self) -> Mail {
        self.input_bytes = 0;
        Mail { inputs: mem::take(&mut self.inputs), dismissal: self.dismissal }
    }
}
