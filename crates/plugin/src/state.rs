//! Write policy plugins: a child process accepts or rejects each event, using strfry's line
//! protocol.
//!
//! [`PluginState`] is a sans-IO state machine that schedules requests, interprets responses and
//! handles failures. The caller supplies the time and executes each [`PluginEffect`].
//!
//! ```text
//!           ask                        answer
//! Down ------------> Up  <---------------------------- pending, up to
//!  ^   start          |                                 `plugin_pending_max`; the others wait
//!  |                  | silent for too long, or broken: kill
//!  +--- backoff ------+ `FailMode` decides pending and waiting requests
//! ```
//!
//! Time spent queued behind other requests doesn't count: the child times out only if it stops
//! responding altogether. Lines that aren't responses are skipped, and don't reset the timeout.
//!
//! A child that exits with requests pending is either broken or has crashed on one event. Its
//! replacement first gets a known-good *probe*; if that kills it too, the plugin is broken.
//! Otherwise the requests are retried one by one, so that only the *fatal* event fails.

mod protocol;
#[cfg(test)]
mod tests;

pub use protocol::{PluginSource, push_question, push_stored_question};

use std::collections::VecDeque;
use std::time::Duration;

use zeolite_policy::{FailMode, Rules};
use zeolite_proto::{EventId, Reason};

use self::protocol::{parse_response, probe_id, probe_request};

/// How long a restarted plugin must run to count as healthy, if it exited with no request pending.
/// An interpreter exits sooner than this on a syntax error or a missing module.
const PLUGIN_PROBATION_AFTER_EXIT: Duration = Duration::from_secs(1);

/// How long a restarted plugin must run to count as healthy, if it failed to respond. We can't wait
/// for a response as proof, because a load balancer sends no events to an unhealthy relay.
const PLUGIN_PROBATION_AFTER_FAILURE: Duration = Duration::from_secs(10);

/// The delay before the first restart. It doubles after each failure, up to [`BACKOFF_MAX`].
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PluginVerdict {
    Accept,
    Reject(Reason),
    /// The event is dropped, but its sender gets `OK true`.
    ShadowReject,
}

/// An action for the caller to perform. Effects must be executed in order.
#[derive(Debug, PartialEq, Eq)]
pub enum PluginEffect {
    Start,
    /// Write these lines to the child. This may block, so no other thread may wait for it.
    Write(Vec<u8>),
    /// Kill the child, and ignore any further output from it.
    Kill,
    /// The verdict on the event that the caller submitted with this token.
    Decided {
        token: u64,
        verdict: PluginVerdict,
    },
    Fault(PluginFault),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PluginFault {
    /// The plugin timed out, or skipped a request.
    Late,
    /// The plugin exited, or could not be started.
    Died,
    /// The plugin wrote a line that is not a valid response.
    Garbage,
    /// The plugin responded about an event that is not pending. The response is ignored.
    Unasked,
}

struct Request {
    /// The caller's token, or `None` for the probe request.
    token: Option<u64>,
    id: EventId,
    line: Vec<u8>,
    /// Whether this must be the only request in flight, to isolate a crash.
    is_exclusive: bool,
    /// When the request was last written to the child.
    sent_at: Duration,
}

enum ChildState {
    /// Not running. The child may be started once `from` is reached.
    Down {
        from: Duration,
    },
    Up,
    /// Finishing its pending requests after a reload, before a new child replaces it.
    Draining,
}

pub struct PluginState {
    rules: Rules,
    child: ChildState,
    backoff: Duration,
    /// When the child was started or last responded.
    active_at: Duration,
    /// Set after a failure: how long an idle new child must run before it counts as healthy.
    probation: Option<Duration>,
    pending: VecDeque<Request>,
    waiting: VecDeque<Request>,
    /// Whether a child has responded since the last failure.
    has_responded: bool,
    /// Whether the child's last response was to the probe.
    just_passed_probe: bool,
    fatal_event: Option<EventId>,
    effects: VecDeque<PluginEffect>,
}

impl PluginState {
    /// The child starts lazily, on the first request or on [`Self::start_if_due`].
    pub fn new(rules: Rules) -> Self {
        Self {
            rules,
            child: ChildState::Down { from: Duration::ZERO },
            backoff: BACKOFF_MIN,
            active_at: Duration::ZERO,
            probation: None,
            pending: VecDeque::new(),
            waiting: VecDeque::new(),
            has_responded: false,
            just_passed_probe: false,
            fatal_event: None,
            effects: VecDeque::new(),
        }
    }

    /// Submits an event, with `line` as the encoded request. Each token gets exactly one verdict.
    /// The queue is unbounded, so the caller must limit the number of outstanding requests.
    pub fn ask(&mut self, now: Duration, token: u64, id: EventId, line: Vec<u8>) {
        let token = Some(token);
        self.start_if_due(now);
        if matches!(self.child, ChildState::Down { .. }) {
            return self.fail_request(token);
        }
        self.waiting.push_back(Request { token, id, line, is_exclusive: false, sent_at: now });
        self.send_waiting(now);
    }

    /// Starts the child if it isn't running and the restart backoff has elapsed.
    pub fn start_if_due(&mut self, now: Duration) {
        if matches!(self.child, ChildState::Down { from } if now >= from) {
            self.child = ChildState::Up;
            self.active_at = now;
            self.effects.push_back(PluginEffect::Start);
        }
    }

    /// Reports that [`PluginEffect::Start`] has completed, so that the time spent spawning the
    /// child doesn't count towards its timeout.
    pub fn started(&mut self, now: Duration) {
        self.active_at = now;
    }

    /// Whether the plugin has failed and not yet recovered. It recovers when a new child responds,
    /// or stays up for a while with no requests.
    pub fn is_failing(&self) -> bool {
        self.probation.is_some()
    }

    /// Whether the restart backoff is in effect, so that [`FailMode`] decides new requests.
    pub fn is_paused(&self, now: Duration) -> bool {
        matches!(self.child, ChildState::Down { from } if now < from)
    }

    pub fn answered(&mut self, now: Duration, line: &[u8]) {
        if matches!(self.child, ChildState::Down { .. }) {
            return;
        }
        let Some((id, verdict)) = parse_response(line) else {
            return self.effects.push_back(PluginEffect::Fault(PluginFault::Garbage));
        };
        // Linear search is fine, because most responses arrive in request order.
        let Some(at) = self.pending.iter().position(|request| request.id == id) else {
            return self.effects.push_back(PluginEffect::Fault(PluginFault::Unasked));
        };
        let Request { token, sent_at, .. } = self.pending.remove(at).expect("it was just found");
        self.backoff = BACKOFF_MIN;
        self.active_at = now;
        self.has_responded = true;
        self.just_passed_probe = token.is_none();
        if let Some(verdict) = verdict {
            self.probation = None;
            self.emit_verdict(token, verdict);
        } else {
            self.probation = Some(PLUGIN_PROBATION_AFTER_FAILURE);
            self.effects.push_back(PluginEffect::Fault(PluginFault::Garbage));
            self.fail_request(token);
        }
        self.fail_skipped_requests(sent_at);
        if self.pending.is_empty() && matches!(self.child, ChildState::Draining) {
            self.child = ChildState::Up;
            self.effects.extend([PluginEffect::Kill, PluginEffect::Start]);
        }
        self.send_waiting(now);
    }

    /// Reports that the child exited, cannot be written to, or could not be started.
    pub fn died(&mut self, now: Duration) {
        if matches!(self.child, ChildState::Down { .. }) {
            return;
        }
        let was_probed = std::mem::take(&mut self.just_passed_probe);
        if self.pending.front().is_none_or(|request| request.token.is_none()) {
            return self.fail(now, PluginFault::Died);
        }
        self.effects.retain(|effect| !matches!(effect, PluginEffect::Write(_)));
        self.effects.extend([PluginEffect::Fault(PluginFault::Died), PluginEffect::Kill]);
        self.child = ChildState::Down { from: now };
        self.start_if_due(now);
        if let Some(fatal) = self.pending.pop_front_if(|request| was_probed && request.is_exclusive)
        {
            self.fatal_event = Some(fatal.id);
            self.apply_fail_mode(
                fatal.token,
                Reason::blocked("the write policy plugin exits on this event"),
            );
        } else {
            self.retry_pending_after_probe(now);
        }
        self.send_waiting(now);
    }

    /// Takes the event that crashed an otherwise working plugin twice, if [`Self::died`] found one.
    pub(crate) fn take_fatal_event(&mut self) -> Option<EventId> {
        self.fatal_event.take()
    }

    /// Reports that the plugin has changed. The child is replaced once it has responded to all
    /// pending requests.
    pub fn reload(&mut self, now: Duration) {
        if self.is_failing() {
            self.probation = Some(PLUGIN_PROBATION_AFTER_EXIT);
        }
        match self.child {
            ChildState::Down { .. } => self.child = ChildState::Down { from: now },
            ChildState::Up | ChildState::Draining if self.pending.is_empty() => {
                self.child = ChildState::Down { from: now };
                self.effects.push_back(PluginEffect::Kill);
            }
            ChildState::Up | ChildState::Draining => self.child = ChildState::Draining,
        }
    }

    /// Must be called when [`Self::deadline`] is reached, and may be called at any time.
    pub fn tick(&mut self, now: Duration) {
        if self.deadline().is_some_and(|deadline| now >= deadline) {
            self.fail(now, PluginFault::Late);
        }
        let is_idle = matches!(self.child, ChildState::Up) && self.pending.is_empty();
        if is_idle && self.probation.is_some_and(|time| now >= self.active_at + time) {
            self.probation = None;
        }
    }

    /// Kills the child for good. [`FailMode`] decides the outstanding requests.
    pub fn stop(&mut self) {
        self.effects.push_back(PluginEffect::Kill);
        self.child = ChildState::Down { from: Duration::MAX };
        self.fail_all_requests();
    }

    /// When the child times out unless it responds. `None` if no request is pending.
    pub fn deadline(&self) -> Option<Duration> {
        // Requests are written in order, so the first is the oldest.
        let oldest = self.pending.front()?;
        Some(oldest.sent_at.max(self.active_at) + self.response_timeout())
    }

    pub fn poll(&mut self) -> Option<PluginEffect> {
        self.effects.pop_front()
    }

    fn response_timeout(&self) -> Duration {
        Duration::from_millis(self.rules.plugin_answer_ms_max)
    }

    /// Fails requests sent over a timeout before `sent_at`, the send time of the one just completed.
    /// The child has skipped them, and while it keeps responding they would block later events.
    fn fail_skipped_requests(&mut self, sent_at: Duration) {
        let response_timeout = self.response_timeout();
        while let Some(request) =
            self.pending.pop_front_if(|it| it.sent_at + response_timeout < sent_at)
        {
            self.effects.push_back(PluginEffect::Fault(PluginFault::Late));
            self.fail_request(request.token);
        }
    }

    fn retry_pending_after_probe(&mut self, now: Duration) {
        let line = probe_request(&self.pending[0].line);
        let probe = Request { token: None, id: probe_id(), line, is_exclusive: true, sent_at: now };
        for request in self.pending.drain(..).rev() {
            self.waiting.push_front(Request { is_exclusive: true, ..request });
        }
        self.waiting.push_front(probe);
    }

    fn send_waiting(&mut self, now: Duration) {
        if !matches!(self.child, ChildState::Up) {
            return;
        }
        // Exclusive requests are queued ahead of all others, so checking the front is enough.
        while self.pending.len() < self.rules.plugin_pending_max
            && self.pending.front().is_none_or(|request| !request.is_exclusive)
            && let Some(request) = self.waiting.pop_front()
        {
            match self.effects.back_mut() {
                Some(PluginEffect::Write(lines)) => lines.extend_from_slice(&request.line),
                _ => self.effects.push_back(PluginEffect::Write(request.line.clone())),
            }
            self.pending.push_back(Request { sent_at: now, ..request });
        }
    }

    /// Kills the child and starts the backoff. [`FailMode`] decides the outstanding requests.
    fn fail(&mut self, now: Duration, fault: PluginFault) {
        self.effects.extend([PluginEffect::Fault(fault), PluginEffect::Kill]);
        self.probation = Some(if self.pending.is_empty() {
            PLUGIN_PROBATION_AFTER_EXIT
        } else {
            PLUGIN_PROBATION_AFTER_FAILURE
        });
        // A plugin that only skips some events restarts without backoff, so later events don't
        // fail.
        let has_skipped = std::mem::take(&mut self.has_responded) && fault == PluginFault::Late;
        self.child = ChildState::Down { from: if has_skipped { now } else { now + self.backoff } };
        self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
        self.fail_all_requests();
    }

    fn fail_all_requests(&mut self) {
        while let Some(request) = self.pending.pop_front().or_else(|| self.waiting.pop_front()) {
            self.fail_request(request.token);
        }
    }

    fn fail_request(&mut self, token: Option<u64>) {
        self.apply_fail_mode(token, Reason::error("the write policy plugin did not respond"));
    }

    fn apply_fail_mode(&mut self, token: Option<u64>, refusal: Reason) {
        let verdict = match self.rules.plugin_fail {
            FailMode::Closed => PluginVerdict::Reject(refusal),
            FailMode::Open => PluginVerdict::Accept,
        };
        self.emit_verdict(token, verdict);
    }

    fn emit_verdict(&mut self, token: Option<u64>, verdict: PluginVerdict) {
        if let Some(token) = token {
            self.effects.push_back(PluginEffect::Decided { token, verdict });
        }
    }
}
