//! Decides what the members of one socket send and receive, without IO.
//!
//! | from the relay | goes to |
//! |---|---|
//! | `EVENT`, `EOSE`, `CLOSED`, `NEG-MSG`, `NEG-ERR` | the member whose number precedes the subscription id |
//! | `OK` | the members that have sent this id; without an id, the one that has sent any |
//! | `NOTICE` | the members that wait for an answer; a denial of NIP-77 only to the one that tried it |
//! | `AUTH` and the login's `OK` | every member, also one that comes later |
//!
//! Together the members stay within the relay's number of subscriptions; requests beyond it are held.
//! Live subscriptions and NIP-77 sessions may stay open for long, so each member counts for one session
//! and its live subscriptions, at least one. Members fit on a socket while that leaves one subscription
//! for the held requests: nine at a relay that allows 20.

mod login;
mod outbound;
mod seat;
#[cfg(test)]
mod tests;

use std::mem;

use zeolite_proto::{EventId, FromRelay, Timestamp};

use self::login::Login;
use self::outbound::{Outbound, Verb, split_sub, with_prefix};
use self::seat::{SUBSCRIPTIONS_EACH, Seat};
use crate::incoming::Incoming;
use crate::knowledge::SUBSCRIPTIONS_UNSTATED;
use crate::limits::RelayLimits;
use crate::refusal::{denies_negentropy, reports_crowd};

/// Names a member. One that comes back gets another number, so that late answers do not reach it.
pub(super) type MemberId = u64;

/// How much of a socket a member wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reservation {
    Part,
    Whole,
}

/// Why a member is not served any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dismissal {
    /// The relay's limit leaves no room for the member, which was told nothing and needs another socket.
    NoRoom,
    /// The member has too many live subscriptions to share this socket, or its `OK`s have no id.
    Outgrown,
    /// The member's last input tells why.
    Disconnected,
}

/// What waits for a member.
#[derive(Debug, Default)]
pub(super) struct Mail {
    pub inputs: Vec<Incoming>,
    /// Nothing follows if this is set.
    pub dismissal: Option<Dismissal>,
}

#[derive(Debug, Default)]
pub(super) struct Router {
    /// `None` while the relay is dialled.
    limits: Option<RelayLimits>,
    /// The stated number of subscriptions, or a lower one that the relay has shown.
    subscriptions_max: usize,
    /// The members, in the order of their arrival.
    seats: Vec<Seat>,
    next_id: MemberId,
    /// Counts the subscriptions that were opened, which orders them.
    opened: u64,
    login: Login,
    writes: Vec<String>,
}

/// The members.
impl Router {
    /// Adds a member, if it fits and the socket has not been given up.
    pub(super) fn join(&mut self, claim: Reservation, wall: Timestamp) -> Option<MemberId> {
        let is_first = self.next_id == 0;
        let is_open =
            claim == Reservation::Part && self.active().all(|seat| seat.claim == Reservation::Part);
        if !is_first && (self.is_over() || !is_open || !self.fits(SUBSCRIPTIONS_EACH)) {
            return None;
        }
        let id = self.next_id;
        self.next_id += 1;
        let mut seat = Seat::new(id, claim);
        if let Some(limits) = self.limits {
            seat.push(Incoming::Connected { wall, limits });
            if let Some(challenge) = self.login.challenge() {
                seat.push(Incoming::Received(FromRelay::Auth { challenge: challenge.into() }));
            }
        }
        self.seats.push(seat);
        Some(id)
    }

    /// Removes a member, and closes what it has open.
    pub(super) fn leave(&mut self, id: MemberId) {
        let Some(at) = self.seats.iter().position(|seat| seat.id == id) else { return };
        let closes = self.seats.remove(at).close_all();
        // The end of the socket closes everything.
        if !self.is_over() {
            self.writes.extend(closes);
            self.release();
        }
    }

    /// Whether no member is served any more. None can join then.
    pub(super) fn is_over(&self) -> bool {
        self.active().next().is_none()
    }

    /// Whether only a new socket can help this member: the relay has said nothing to anybody since the
    /// member's question, or the login has failed, which takes a new challenge.
    pub(super) fn is_useless_for(&self, id: MemberId) -> bool {
        self.login.has_failed() || self.active().any(|seat| seat.id == id && seat.is_ignored())
    }

    pub(super) fn has_mail(&self, id: MemberId) -> bool {
        self.seats.iter().any(|seat| seat.id == id && seat.has_mail())
    }

    pub(super) fn take_mail(&mut self, id: MemberId) -> Mail {
        self.seats.iter_mut().find(|seat| seat.id == id).map(Seat::take_mail).unwrap_or_default()
    }

    /// The messages for the relay.
    pub(super) fn take_writes(&mut self) -> Vec<String> {
        mem::take(&mut self.writes)
    }

    /// Whether the socket must not be read until a member has taken its mail.
    pub(super) fn is_congested(&self) -> bool {
        self.active().any(Seat::is_full)
    }

    /// Disconnects the members that do not take their mail, if that keeps another one waiting.
    pub(super) fn dismiss_slow(&mut self) {
        if self.active().all(Seat::is_full) {
            return;
        }
        while let Some(at) = self.seats.iter().position(|seat| seat.is_active() && seat.is_full()) {
            let reason = "the local side is too slow for a connection that other mirrors share";
            self.dismiss(at, Dismissal::Disconnected, reason);
        }
        self.release();
    }

    fn active(&self) -> impl Iterator<Item = &Seat> {
        self.seats.iter().filter(|seat| seat.is_active())
    }

    fn active_mut(&mut self) -> impl Iterator<Item = &mut Seat> {
        self.seats.iter_mut().filter(|seat| seat.is_active())
    }

    pub(super) fn is_shared(&self) -> bool {
        self.active().nth(1).is_some()
    }

    /// Whether a subscription is left for requests if the members keep so many more open.
    fn fits(&self, more: usize) -> bool {
        let lasting: usize = self.active().map(Seat::lasting).sum();
        self.limits.is_none() || lasting + more < self.subscriptions_max
    }

    fn dismiss(&mut self, at: usize, dismissal: Dismissal, reason: &str) {
        let seat = &mut self.seats[at];
        self.writes.extend(seat.close_all());
        if dismissal != Dismissal::NoRoom {
            seat.push(Incoming::Disconnected { reason: reason.to_owned() });
        }
        seat.dismissal = Some(dismissal);
    }

    /// Dismisses the latest members until the others fit.
    fn make_fit(&mut self, dismissal: Dismissal) {
        while self.is_shared()
            && !self.fits(0)
            && let Some(at) = self.seats.iter().rposition(Seat::is_active)
        {
            self.dismiss(
                at,
                dismissal,
                "the relay allows too few subscriptions for one connection",
            );
        }
    }
}

/// From the members to the relay.
impl Router {
    pub(super) fn send(&mut self, id: MemberId, text: String) {
        let at = self.seats.iter().position(|seat| seat.id == id && seat.is_active());
        let (Some(at), Some(_)) = (at, self.limits) else { return };
        let seat = &mut self.seats[at];
        match Outbound::read(&text) {
            Outbound::Subscription { verb: verb @ (Verb::Req | Verb::NegOpen), sub } => {
                seat.hold(verb, sub.into(), with_prefix(id, text));
                if self.is_shared() && !self.fits(0) {
                    let reason = "the live subscriptions need a connection of their own";
                    self.dismiss(at, Dismissal::Outgrown, reason);
                }
                self.release();
            }
            Outbound::Subscription { verb: Verb::NegMsg, sub } => {
                seat.note_question(sub);
                self.writes.push(with_prefix(id, text));
            }
            Outbound::Subscription { verb: Verb::Close, sub } => {
                if !seat.withdraw(sub) {
                    self.writes.push(with_prefix(id, text));
                }
                self.release();
            }
            Outbound::Event(event) => {
                seat.note_event(event);
                self.writes.push(text);
            }
            Outbound::Login { id: event, challenge } => {
                if self.login.offer(id, event, &challenge) {
                    self.writes.push(text);
                }
                self.answer_logins();
            }
            Outbound::Other => self.writes.push(text),
        }
    }

    fn open(&self) -> usize {
        self.active().map(Seat::open).sum()
    }

    /// Sends held requests while there is room, taking the members in turns. A member that is alone keeps
    /// to the limit by itself.
    fn release(&mut self) {
        while !self.is_shared() || self.open() < self.subscriptions_max {
            let holding = self.seats.iter_mut().filter(|seat| seat.is_holding());
            let Some(seat) = holding.min_by_key(|seat| seat.served_at) else { return };
            self.opened += 1;
            self.writes.extend(seat.release(self.opened));
        }
    }

    fn answer_logins(&mut self) {
        for (id, answer) in self.login.take_answers() {
            self.deliver(id, answer);
        }
    }
}

/// From the relay to the members.
impl Router {
    pub(super) fn connect(&mut self, wall: Timestamp, limits: RelayLimits) {
        self.limits = Some(limits);
        let stated = limits.subscriptions_max.map(|max| max.try_into().unwrap_or(usize::MAX));
        self.subscriptions_max = stated.unwrap_or(SUBSCRIPTIONS_UNSTATED);
        self.make_fit(Dismissal::NoRoom);
        self.active_mut().for_each(|seat| seat.push(Incoming::Connected { wall, limits }));
    }

    /// The socket is gone, or the attempt to open it has failed.
    pub(super) fn disconnect(&mut self, reason: &str) {
        while let Some(at) = self.seats.iter().position(Seat::is_active) {
            self.dismiss(at, Dismissal::Disconnected, reason);
        }
        self.writes.clear();
    }

    pub(super) fn receive(&mut self, batch: Vec<Incoming>) {
        self.active_mut().for_each(Seat::note_sign_of_life);
        for input in batch {
            match input {
                Incoming::Received(message) => self.route(message),
                // One member counts it, so that sums are right.
                unreadable => {
                    if let Some(seat) = self.active_mut().min_by_key(|seat| !seat.is_asking()) {
                        seat.push(unreadable);
                    }
                }
            }
        }
        self.release();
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
        let id = match split_sub(sub) {
            Some((id, own)) if id < self.next_id => {
                *sub = own.into();
                id
            }
            _ => 0,
        };
        let is_crowded = matches!(&message, FromRelay::Closed { text, .. } if reports_crowd(text));
        let open_before = if is_crowded { self.open() } else { 0 };
        self.deliver(id, message);
        if is_crowded && self.open() < open_before {
            self.lower_limit(self.open());
        }
    }

    /// What comes for a member that has left is dropped.
    fn deliver(&mut self, id: MemberId, message: FromRelay) {
        if let Some(seat) = self.active_mut().find(|seat| seat.id == id) {
            seat.receive(message);
        }
    }

    fn route_ok(&mut self, id: EventId, accepted: bool, text: &str) {
        if self.login.take_answer(id, accepted, text) {
            return self.answer_logins();
        }
        let is_sender = |seat: &Seat| seat.is_active() && seat.may_have_sent(&id);
        if id == FromRelay::NO_ID && self.seats.iter().filter(|seat| is_sender(seat)).count() > 1 {
            while let Some(at) = self.seats.iter().position(is_sender) {
                self.dismiss(
                    at,
                    Dismissal::Outgrown,
                    "the relay does not say whose event it refuses",
                );
            }
        }
        for seat in self.active_mut().filter(|seat| seat.may_have_sent(&id)) {
            seat.receive(FromRelay::Ok { id, accepted, text: text.into() });
        }
    }

    fn route_challenge(&mut self, challenge: &str) {
        // Some relays repeat it with each refusal, and a machine answers only a few.
        if self.is_shared() && self.login.is_answering(challenge) {
            return;
        }
        self.login.begin(challenge);
        for seat in self.active_mut() {
            seat.receive(FromRelay::Auth { challenge: challenge.into() });
        }
    }

    fn route_notice(&mut self, text: &str) {
        let notice = || FromRelay::Notice { text: text.into() };
        // Each NEG-OPEN gets such a notice, which other members would take for a refusal of their requests.
        let opening = self.active_mut().filter_map(|seat| Some((seat.opening_session()?, seat)));
        if let Some((_, seat)) = opening.min_by_key(|(opened_at, _)| *opened_at)
            && denies_negentropy(text)
        {
            seat.forget_session();
            return seat.receive(notice());
        }
        let is_for_all = !self.active().any(Seat::is_asking);
        for seat in self.active_mut().filter(|seat| is_for_all || seat.is_asking()) {
            seat.receive(notice());
        }
        if !is_for_all && reports_crowd(text) {
            self.lower_limit(self.open().saturating_sub(1));
        }
    }

    /// The relay has refused a subscription beside so many, whatever it states.
    fn lower_limit(&mut self, open: usize) {
        self.subscriptions_max = self.subscriptions_max.min(open);
        self.make_fit(Dismissal::Disconnected);
    }
}
