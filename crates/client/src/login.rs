//! The login at a relay (NIP-42). Its challenge is answered at once, and what was refused for want of a
//! login is asked for again.

use std::time::Duration;

use zeolite_proto::EventId;

use crate::refusal::{Refusal, prefix};

/// How long a login may take, from the first refusal or the challenge on. Refusals until then are
/// temporary.
const LOGIN_MAX: Duration = Duration::from_secs(10);

/// Challenges of one connection that are answered. A relay has no reason to send more.
const CHALLENGES_MAX: u32 = 8;

/// The longest challenge that is signed. Those of relays have 8 to 64 bytes.
const CHALLENGE_BYTES_MAX: usize = 1024;

/// How long to wait for the challenge of a relay that has ended a connection before the login.
const CHALLENGE_MAX: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    NotAsked,
    /// The challenge came, and the relay has not decided yet.
    UnderWay,
    Accepted,
    Refused,
}

/// The login of one connection.
#[derive(Debug, Default)]
pub struct Login {
    has_key: bool,
    state: State,
    challenges: u32,
    /// A login was accepted, whatever has become of later ones.
    is_accepted: bool,
    /// The login that was sent and has no `OK`.
    sent: Option<EventId>,
    /// When the latest step was made: a first refusal, a challenge, its decision.
    since: Option<Duration>,
    /// Until when the first challenge is waited for.
    challenge_due: Option<Duration>,
}

impl Login {
    pub(crate) fn new(has_key: bool) -> Self {
        Self { has_key, ..Self::default() }
    }

    /// Begins anew on another connection.
    pub(crate) fn connect(&mut self, now: Duration) {
        let is_expected = self.challenge_due.is_some() || self.state == State::UnderWay;
        let challenge_due = is_expected.then_some(now + CHALLENGE_MAX);
        *self = Self { challenge_due, ..Self::new(self.has_key) };
    }

    /// Has later connections wait for the challenge, since this one has ended at its first request.
    pub fn note_hang_up(&mut self) {
        self.challenge_due.get_or_insert_default();
    }

    /// Takes a challenge. True if it is to be answered.
    pub fn begin(&mut self, challenge: &str, now: Duration) -> bool {
        let is_answered = self.has_key
            && self.challenges < CHALLENGES_MAX
            && challenge.len() <= CHALLENGE_BYTES_MAX;
        if is_answered {
            self.challenges += 1;
            self.since = Some(now);
            self.state = State::UnderWay;
        }
        is_answered
    }

    pub fn note_sent(&mut self, id: EventId) {
        self.sent = Some(id);
    }

    pub fn awaits(&self, id: &EventId) -> bool {
        self.sent == Some(*id)
    }

    /// Whether a login has no `OK`, however long ago it was sent.
    pub fn is_sent(&self) -> bool {
        self.sent.is_some()
    }

    /// Whether the first login was sent, and requests still wait for the relay's decision.
    pub fn is_unanswered(&self, now: Duration) -> bool {
        self.sent.is_some() && !self.is_accepted && self.deadline().is_some_and(|at| now < at)
    }

    /// Takes the relay's decision.
    pub fn finish(&mut self, accepted: bool, now: Duration) {
        self.sent = None;
        self.is_accepted |= accepted;
        self.since = Some(now);
        self.state = if accepted { State::Accepted } else { State::Refused };
    }

    /// Until when requests wait for the login, which may change their answers.
    pub fn deadline(&self) -> Option<Duration> {
        match self.state {
            State::NotAsked => self.challenge_due,
            State::UnderWay => self.since.map(|since| since + LOGIN_MAX),
            State::Accepted | State::Refused => None,
        }
    }

    pub fn is_accepted(&self) -> bool {
        self.is_accepted
    }

    /// Whether there is a key, and the relay has not asked for it.
    pub fn is_unasked(&self) -> bool {
        self.has_key && self.state == State::NotAsked
    }

    /// Whether a login may still come: a refusal for want of it is not final.
    pub(crate) fn is_missing(&self) -> bool {
        self.has_key && self.state != State::Accepted
    }

    /// Whether a login that is accepted after `sent_at` has come, or may come.
    pub(crate) fn may_come_after(&self, sent_at: Duration) -> bool {
        match self.state {
            State::NotAsked => self.has_key,
            State::UnderWay => true,
            State::Accepted => self.since.is_some_and(|since| sent_at < since),
            State::Refused => false,
        }
    }

    /// Whether the login may change the refusal of what was sent at `sent_at`.
    pub(crate) fn may_change(
        &mut self,
        refusal: Refusal,
        text: &str,
        sent_at: Duration,
        now: Duration,
    ) -> bool {
        let was_early = match self.state {
            State::UnderWay => self.deadline().is_some_and(|at| now < at),
            State::Accepted => self.since.is_some_and(|since| sent_at < since),
            State::NotAsked => false,
            State::Refused => return false,
        };
        let is_wanted = refusal == Refusal::Auth && prefix(text) == "auth-required";
        was_early || (self.has_key && is_wanted && now < *self.since.get_or_insert(now) + LOGIN_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WANTED: &str = "auth-required: who are you?";

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn refusals_are_temporary_while_a_login_may_change_them() {
        let may_change =
            |login: &mut Login, text, now| login.may_change(Refusal::Auth, text, at(now), at(now));
        assert!(!may_change(&mut Login::new(false), WANTED, 0));
        let mut login = Login::new(true);
        assert!(!may_change(&mut login, "restricted: members only", 0));
        assert!(may_change(&mut login, WANTED, 5));
        assert!(may_change(&mut login, WANTED, 14));
        assert!(!may_change(&mut login, WANTED, 15));
        assert!(login.begin("challenge", at(15)));
        assert!(may_change(&mut login, "restricted: members only", 24));
        login.finish(true, at(24));
        assert!(login.may_change(Refusal::Final, "blocked: who are you?", at(23), at(25)));
        assert!(may_change(&mut login, WANTED, 33));
        assert!(!may_change(&mut login, WANTED, 34));
        login.finish(false, at(40));
        assert!(!may_change(&mut login, WANTED, 40));
        login.connect(at(50));
        assert!(may_change(&mut login, WANTED, 50));
    }

    #[test]
    fn endless_challenges_are_not_answered() {
        let mut login = Login::new(true);
        let answered = (0..100).filter(|second| login.begin("challenge", at(*second))).count();
        assert_eq!(answered, CHALLENGES_MAX as usize);
        assert!(!Login::new(false).begin("challenge", at(0)));
    }
}
