//! The one login of a shared socket (NIP-42). Every member signs the challenge with the same key; the
//! first login goes to the relay, and its answer stands for all.

use std::mem;

use zeolite_proto::{EventId, FromRelay};

use super::MemberId;

#[derive(Debug, Default)]
enum State {
    #[default]
    NotSent,
    Sent(EventId),
    Answered {
        accepted: bool,
        text: Box<str>,
    },
}

#[derive(Debug, Default)]
pub(super) struct Login {
    /// The relay's latest challenge.
    challenge: Option<Box<str>>,
    state: State,
    /// The members that wait for the answer, each with the id of its own login.
    waiting: Vec<(MemberId, EventId)>,
}

impl Login {
    pub(super) fn challenge(&self) -> Option<&str> {
        self.challenge.as_deref()
    }

    /// Whether the members have this challenge, and the relay has not decided about their login.
    pub(super) fn is_answering(&self, challenge: &str) -> bool {
        self.challenge() == Some(challenge) && !matches!(self.state, State::Answered { .. })
    }

    pub(super) fn begin(&mut self, challenge: &str) {
        *self = Self { challenge: Some(challenge.into()), ..Self::default() };
    }

    /// Takes a member's login. True if it is to be sent.
    pub(super) fn offer(&mut self, member: MemberId, id: EventId, challenge: &str) -> bool {
        // The member will find a later challenge in its mail.
        if self.challenge() != Some(challenge) {
            return false;
        }
        self.waiting.push((member, id));
        let is_first = matches!(self.state, State::NotSent);
        if is_first {
            self.state = State::Sent(id);
        }
        is_first
    }

    /// Takes an `OK`. False if it is not that of the login.
    pub(super) fn take_answer(&mut self, id: EventId, accepted: bool, text: &str) -> bool {
        let is_awaited = matches!(self.state, State::Sent(sent) if sent == id);
        if is_awaited {
            self.state = State::Answered { accepted, text: text.into() };
        }
        is_awaited
    }

    /// The `OK` for each member that waits, once the relay has answered.
    pub(super) fn take_answers(&mut self) -> Vec<(MemberId, FromRelay)> {
        let State::Answered { accepted, text } = &self.state else { return Vec::new() };
        let answer = |id| FromRelay::Ok { id, accepted: *accepted, text: text.clone() };
        mem::take(&mut self.waiting).into_iter().map(|(member, id)| (member, answer(id))).collect()
    }

    /// Whether the login was refused, or has no answer.
    pub(super) fn has_failed(&self) -> bool {
        matches!(self.state, State::Sent(_) | State::Answered { accepted: false, .. })
    }
}
