//! Policy programs: a child process is asked about each event, by the line protocol of strfry's
//! write policies.
//!
//! [`PluginState`] decides when to ask, what an answer means and what happens without one. It has
//! neither process nor clock; its caller carries out each [`PluginEffect`].
//!
//! ```text
//!           ask                        answer
//! Down ------------> Up  <---------------------------- pending, up to
//!  ^   start          |                                 `plugin_pending_max`; the others wait
//!  |                  | silent for too long, or broken: kill
//!  +---- pause -------+ what is pending and waiting: by `FailMode`
//! ```
//!
//! Time that a question waits behind others does not count: the child is late if it gives no answer
//! at all. Lines that are no answers are skipped, and do not extend its time.
//!
//! A child that ends with open questions may be broken, or may have met one event that it cannot read.
//! A new child gets a *probe* first: if it ends at that too, the program is broken. Otherwise it gets the
//! open questions again, one at a time. An event at which it then ends is *fatal*, and costs no other.

mod protocol;
#[cfg(test)]
mod tests;

pub use protocol::{PluginSource, push_question, push_stored_question, push_stream_question};

use std::collections::VecDeque;
use std::time::Duration;

use zeolite_proto::{EventId, Reason};

use self::protocol::{probe_id, probe_like, read_answer};
use crate::limits::{PLUGIN_SUSPECT_AFTER_END, PLUGIN_SUSPECT_AFTER_REFUSALS};
use crate::settings::{FailMode, Rules};

/// The pause before the first restart; it doubles up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ruling {
    Accept,
    Reject(Reason),
    /// It is dropped, and its sender gets `OK true`.
    ShadowReject,
}

/// A task for the caller, to be done in order.
#[derive(Debug, PartialEq, Eq)]
pub enum PluginEffect {
    Start,
    /// Write these lines to the child. This may block, so no other thread may wait for it.
    Write(Vec<u8>),
    /// End the child, and ignore what it still writes.
    Kill,
    /// The event that the caller asked about by this token is decided.
    Ruled {
        token: u64,
        ruling: Ruling,
    },
    Fault(PluginFault),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PluginFault {
    /// It gave no answer at all in time, or it passed over a question.
    Late,
    /// It ended, or could not be started.
    Died,
    /// It wrote a line that is not an answer. The line is skipped.
    Garbage,
    /// It answered a question that was not asked. The answer is ignored.
    Unasked,
}

struct Question {
    /// `None` for the probe.
    token: Option<u64>,
    id: EventId,
    line: Vec<u8>,
    /// Whether no other question may be open beside it.
    is_alone: bool,
    /// When it was last written.
    asked: Duration,
}

enum Child {
    /// May be started at this time.
    Down {
        from: Duration,
    },
    Up,
    /// Up until it has answered everything; then a new one replaces it.
    Leaving,
}

pub struct PluginState {
    rules: Rules,
    child: Child,
    pause: Duration,
    /// When the child was started, or gave its last answer.
    active_at: Duration,
    /// After a failure: for how long a new child must run to count as working without an answer.
    suspect_for: Option<Duration>,
    pending: VecDeque<Question>,
    waiting: VecDeque<Question>,
    /// Whether a child has answered since the last failure.
    has_answered: bool,
    /// Whether the child's last answer was about the probe.
    is_probed: bool,
    fatal_event: Option<EventId>,
    effects: VecDeque<PluginEffect>,
}

impl PluginState {
    /// The first question starts the child, unless [`Self::start_if_due`] does.
    pub fn new(rules: Rules) -> Self {
        Self {
            rules,
            child: Child::Down { from: Duration::ZERO },
            pause: PAUSE_MIN,
            active_at: Duration::ZERO,
            suspect_for: None,
            pending: VecDeque::new(),
            waiting: VecDeque::new(),
            has_answered: false,
            is_probed: false,
            fatal_event: None,
            effects: VecDeque::new(),
        }
    }

    /// Asks about an event; `line` is the whole question. Each token gets one ruling. The number of
    /// waiting questions has no bound here: the caller bounds it.
    pub fn ask(&mut self, now: Duration, token: u64, id: EventId, line: Vec<u8>) {
        let token = Some(token);
        self.start_if_due(now);
        if matches!(self.child, Child::Down { .. }) {
            return self.rule_without(token);
        }
        self.waiting.push_back(Question { token, id, line, is_alone: false, asked: now });
        self.write(now);
    }

    /// Starts a child without a question, if there is none and the pause is over.
    pub fn start_if_due(&mut self, now: Duration) {
        if matches!(self.child, Child::Down { from } if now >= from) {
            self.child = Child::Up;
            self.active_at = now;
            self.effects.push_back(PluginEffect::Start);
        }
    }

    /// The caller has carried out [`PluginEffect::Start`]. The time that it took to do so does not
    /// count against the child.
    pub fn started(&mut self, now: Duration) {
        self.active_at = now;
    }

    /// Whether the last child has failed, and no new one has proved to work: by an answer, or by
    /// running for a while if nothing is asked.
    pub fn is_failing(&self) -> bool {
        self.suspect_for.is_some()
    }

    /// Whether questions would be decided without the program, since it is not started again yet.
    pub fn is_paused(&self, now: Duration) -> bool {
        matches!(self.child, Child::Down { from } if now < from)
    }

    pub fn answered(&mut self, now: Duration, line: &[u8]) {
        if matches!(self.child, Child::Down { .. }) {
            return;
        }
        let Some((id, ruling)) = read_answer(line) else {
            return self.effects.push_back(PluginEffect::Fault(PluginFault::Garbage));
        };
        // Most answers come in the order of the questions.
        let Some(at) = self.pending.iter().position(|question| question.id == id) else {
            return self.effects.push_back(PluginEffect::Fault(PluginFault::Unasked));
        };
        let Question { token, asked, .. } = self.pending.remove(at).expect("it was just found");
        self.pause = PAUSE_MIN;
        self.active_at = now;
        self.has_answered = true;
        self.is_probed = token.is_none();
        if let Some(ruling) = ruling {
            self.suspect_for = None;
            self.rule(token, ruling);
        } else {
            self.suspect_for = Some(PLUGIN_SUSPECT_AFTER_REFUSALS);
            self.effects.push_back(PluginEffect::Fault(PluginFault::Garbage));
            self.rule_without(token);
        }
        self.rule_passed_over(asked);
        if self.pending.is_empty() && matches!(self.child, Child::Leaving) {
            self.child = Child::Up;
            self.effects.extend([PluginEffect::Kill, PluginEffect::Start]);
        }
        self.write(now);
    }

    /// The child ended, cannot be written to, or could not be started.
    pub fn died(&mut self, now: Duration) {
        if matches!(self.child, Child::Down { .. }) {
            return;
        }
        let was_probed = std::mem::take(&mut self.is_probed);
        if self.pending.front().is_none_or(|question| question.token.is_none()) {
            return self.fail(now, PluginFault::Died);
        }
        self.effects.retain(|effect| !matches!(effect, PluginEffect::Write(_)));
        self.effects.extend([PluginEffect::Fault(PluginFault::Died), PluginEffect::Kill]);
        self.child = Child::Down { from: now };
        self.start_if_due(now);
        if let Some(fatal) = self.pending.pop_front_if(|question| was_probed && question.is_alone) {
            self.fatal_event = Some(fatal.id);
            self.rule_by_mode(
                fatal.token,
                Reason::blocked("the write policy plugin exits on this event"),
            );
        } else {
            self.repeat_pending_after_probe(now);
        }
        self.write(now);
    }

    /// The event at which a program that works otherwise has ended twice, if [`Self::died`] has found one.
    pub fn take_fatal_event(&mut self) -> Option<EventId> {
        self.fatal_event.take()
    }

    /// The program has changed: a new child replaces this one when all pending questions are
    /// answered.
    pub fn reload(&mut self, now: Duration) {
        if self.is_failing() {
            self.suspect_for = Some(PLUGIN_SUSPECT_AFTER_END);
        }
        match self.child {
            Child::Down { .. } => self.child = Child::Down { from: now },
            Child::Up | Child::Leaving if self.pending.is_empty() => {
                self.child = Child::Down { from: now };
                self.effects.push_back(PluginEffect::Kill);
            }
            Child::Up | Child::Leaving => self.child = Child::Leaving,
        }
    }

    /// Must be called when [`Self::deadline`] is reached, and may be called at any time.
    pub fn tick(&mut self, now: Duration) {
        if self.deadline().is_some_and(|deadline| now >= deadline) {
            self.fail(now, PluginFault::Late);
        }
        let is_idle = matches!(self.child, Child::Up) && self.pending.is_empty();
        if is_idle && self.suspect_for.is_some_and(|time| now >= self.active_at + time) {
            self.suspect_for = None;
        }
    }

    /// Ends the child permanently. Open questions are decided by [`FailMode`].
    pub fn stop(&mut self) {
        self.effects.push_back(PluginEffect::Kill);
        self.child = Child::Down { from: Duration::MAX };
        self.rule_all_without();
    }

    /// The time at which the child is late if it gives no answer until then.
    pub fn deadline(&self) -> Option<Duration> {
        // Questions are written in order, so the first is the oldest.
        let oldest = self.pending.front()?;
        Some(oldest.asked.max(self.active_at) + self.answer_max())
    }

    pub fn poll(&mut self) -> Option<PluginEffect> {
        self.effects.pop_front()
    }

    fn answer_max(&self) -> Duration {
        Duration::from_millis(self.rules.plugin_answer_ms_max)
    }

    /// The child has answered a question of the time `asked`. It has passed over those that are much
    /// older. They would wait for as long as other answers come, and hold up the events behind them.
    fn rule_passed_over(&mut self, asked: Duration) {
        let answer_max = self.answer_max();
        while let Some(question) = self.pending.pop_front_if(|it| it.asked + answer_max < asked) {
            self.effects.push_back(PluginEffect::Fault(PluginFault::Late));
            self.rule_without(question.token);
        }
    }

    fn repeat_pending_after_probe(&mut self, now: Duration) {
        let line = probe_like(&self.pending[0].line);
        let probe = Question { token: None, id: probe_id(), line, is_alone: true, asked: now };
        for question in self.pending.drain(..).rev() {
            self.waiting.push_front(Question { is_alone: true, ..question });
        }
        self.waiting.push_front(probe);
    }

    fn write(&mut self, now: Duration) {
        if !matches!(self.child, Child::Up) {
            return;
        }
        // Questions that are to be alone wait before all others.
        while self.pending.len() < self.rules.plugin_pending_max
            && self.pending.front().is_none_or(|question| !question.is_alone)
            && let Some(question) = self.waiting.pop_front()
        {
            match self.effects.back_mut() {
                Some(PluginEffect::Write(lines)) => lines.extend_from_slice(&question.line),
                _ => self.effects.push_back(PluginEffect::Write(question.line.clone())),
            }
            self.pending.push_back(Question { asked: now, ..question });
        }
    }

    /// Ends the child until the pause is over. Open questions are decided by [`FailMode`].
    fn fail(&mut self, now: Duration, fault: PluginFault) {
        self.effects.extend([PluginEffect::Fault(fault), PluginEffect::Kill]);
        self.suspect_for = Some(if self.pending.is_empty() {
            PLUGIN_SUSPECT_AFTER_END
        } else {
            PLUGIN_SUSPECT_AFTER_REFUSALS
        });
        // A program that skips some events works otherwise, and the next events must not fail for them.
        let has_skipped = std::mem::take(&mut self.has_answered) && fault == PluginFault::Late;
        self.child = Child::Down { from: if has_skipped { now } else { now + self.pause } };
        self.pause = (self.pause * 2).min(PAUSE_MAX);
        self.rule_all_without();
    }

    fn rule_all_without(&mut self) {
        while let Some(question) = self.pending.pop_front().or_else(|| self.waiting.pop_front()) {
            self.rule_without(question.token);
        }
    }

    fn rule_without(&mut self, token: Option<u64>) {
        self.rule_by_mode(token, Reason::error("the write policy plugin did not respond"));
    }

    fn rule_by_mode(&mut self, token: Option<u64>, refusal: Reason) {
        let ruling = match self.rules.plugin_fail {
            FailMode::Closed => Ruling::Reject(refusal),
            FailMode::Open => Ruling::Accept,
        };
        self.rule(token, ruling);
    }

    fn rule(&mut self, token: Option<u64>, ruling: Ruling) {
        if let Some(token) = token {
            self.effects.push_back(PluginEffect::Ruled { token, ruling });
        }
    }
}
