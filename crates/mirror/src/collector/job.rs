//! One kind of work at one relay: when it is due, its visit, and how the latest one has ended.

use std::time::Duration;

use super::notes::listed_wait_s;
use super::wants::{Want, Wants};
use crate::machine::{Cause, End, Finding, Progress, UpstreamState};

/// The jobs of one relay have a machine each, and share a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Task {
    /// Asks a named upstream for lists. It must not wait behind a long download.
    Lookup,
    Collect,
    /// Asks only for the people's own events, where collecting has failed. The relay may have refused no more
    /// than a filter for mentions.
    Authors,
    /// Fetches what collected events refer to. It has no wants.
    Context,
    /// Reads all deletions and replaceable events of the named people before a restore, without a record: one
    /// may have reached the relay long after its date.
    Deletions,
    /// Reads the named people's events without a login, to learn which of them are public.
    Confirm,
    Restore,
}

impl Task {
    /// Whether the verdict on the people depends on it.
    pub(super) fn collects(self) -> bool {
        matches!(self, Self::Lookup | Self::Collect | Self::Authors)
    }

    /// Whether it may find a deletion or a newer version that a restore must know.
    pub(super) fn precedes_restore(self) -> bool {
        self.collects() || matches!(self, Self::Deletions | Self::Confirm)
    }
}

/// Whether a relay has served something completely.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reading<'a> {
    Done,
    Waiting,
    Failed(&'a str),
}

/// The result of a catch-up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct JobResult {
    pub state: UpstreamState,
    pub reason: Option<String>,
    pub findings: Vec<Finding>,
}

impl JobResult {
    pub(super) fn of_end(end: &End, findings: Vec<Finding>) -> Self {
        let state = end.state(&findings);
        let reason = match end {
            End::Converged | End::DryRun => None,
            End::Incomplete(why) | End::Unreachable(why) => Some(why.clone()),
            end => Some(end.to_string()),
        };
        Self { state, reason, findings }
    }

    /// The result of a live visit that has caught up.
    pub(super) fn of_progress(progress: &Progress) -> Self {
        let findings = progress.findings.clone();
        let (state, reason) = match findings.iter().find(|finding| finding.is_failure) {
            None => (UpstreamState::Complete, None),
            Some(it) => (it.state(), Some(it.what.clone())),
        };
        Self { state, reason, findings }
    }

    fn is_complete(&self) -> bool {
        self.state == UpstreamState::Complete
    }
}

/// What a visit is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Turn {
    /// It catches up with all wants, and then stays.
    Live,
    /// It catches up with the added wants, and ends.
    Added,
    /// It catches up with all wants, and ends.
    Whole,
}

#[derive(Clone, Debug)]
pub(super) struct Running {
    pub turn: Turn,
    /// The number of its latest selection, and whether it has caught up with that.
    pub version: u64,
    pub has_caught_up: bool,
    pub is_stopping: bool,
    /// The added wants that it has been given and has not read yet.
    pub pending: Wants,
    pub progress: Progress,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Job {
    /// Empty in a collector without people.
    pub wants: Wants,
    /// The wants that no visit has been given yet.
    pub added: Wants,
    /// Whether it is chosen to stay connected, and for which wants.
    pub live: Option<Wants>,
    /// The wants or the choice have changed since its live visit was told.
    pub has_news: bool,
    pub visit: Option<Running>,
    pub result: Option<JobResult>,
    /// When the next whole turn is due. Times are since 1970.
    pub due_at: Duration,
    /// The relay refuses live subscriptions, and is not chosen until then.
    pub unfit_until: Duration,
    /// Incomplete turns in a row.
    failures: u32,
}

impl Job {
    pub(super) fn set_wants(&mut self, wants: Wants) {
        if wants != self.wants {
            self.added.extend(wants.difference(&self.wants));
            self.added.retain(|want| wants.contains(want));
            self.wants = wants;
            self.has_news = true;
        }
    }

    pub(super) fn set_live(&mut self, live: Option<Wants>) {
        self.has_news |= self.live != live;
        self.live = live;
    }

    pub(super) fn has_failed(&self) -> bool {
        self.result.as_ref().is_some_and(|result| !result.is_complete())
    }

    /// How its latest turn has ended.
    pub(super) fn reading(&self) -> Reading<'_> {
        match &self.result {
            None => Reading::Waiting,
            Some(result) if result.is_complete() => Reading::Done,
            Some(result) => Reading::Failed(result.reason.as_deref().unwrap_or_default()),
        }
    }

    /// The reading of one want, which may be younger than that turn. `None` if the job does not have it.
    pub(super) fn reading_of(&self, want: &Want) -> Option<Reading<'_>> {
        if !self.wants.contains(want) {
            return None;
        }
        Some(match self.reading() {
            Reading::Done if self.is_open(want) => Reading::Waiting,
            reading => reading,
        })
    }

    /// Whether a want waits for a visit, or for the end of one.
    pub(super) fn is_open(&self, want: &Want) -> bool {
        self.added.contains(want) || self.visit.iter().any(|visit| visit.pending.contains(want))
    }

    /// Has a whole turn begin now, if the job has any of these wants.
    pub(super) fn repeat(&mut self, wants: &Wants, now: Duration) {
        if !wants.is_disjoint(&self.wants) {
            self.added.extend(wants.intersection(&self.wants));
            self.due_at = self.due_at.min(now);
        }
    }

    /// Why its latest turn may have missed an event or a deletion.
    pub(super) fn why_unread(&self) -> Option<&str> {
        let Some(result) = &self.result else { return Some("it has not had its turn") };
        let refusal = result.findings.iter().find(|finding| finding.cause == Cause::NoDeletions);
        result.reason.as_deref().or(refusal.map(|finding| finding.what.as_str()))
    }

    /// The visit that should begin now, if the relay may be called.
    pub(super) fn due_turn(&self, now: Duration) -> Option<Turn> {
        let is_due = now >= self.due_at;
        if self.visit.is_some() {
            None
        } else if self.live.is_some() && (is_due || !self.has_failed()) {
            Some(Turn::Live)
        } else if is_due {
            Some(Turn::Whole)
        } else {
            (!self.added.is_empty()).then_some(Turn::Added)
        }
    }

    /// Whether a want, or the job itself, still waits for its first reading.
    pub(super) fn is_owed(&self) -> bool {
        let is_pending = self.visit.as_ref().is_some_and(|visit| !visit.pending.is_empty());
        self.result.is_none() || !self.added.is_empty() || is_pending
    }

    /// Whether its visit waits for a rate limit, which may take days.
    pub(super) fn is_throttled(&self) -> bool {
        self.visit.as_ref().is_some_and(|visit| visit.progress.is_throttled())
    }

    pub(super) fn begin(&mut self, turn: Turn) {
        self.has_news = false;
        self.visit = Some(Running {
            turn,
            version: 0,
            has_caught_up: false,
            is_stopping: false,
            pending: std::mem::take(&mut self.added),
            progress: Progress::default(),
        });
    }

    /// Notes the result of a turn. `next` is the time between complete ones; `None` if there is only one.
    pub(super) fn note_result(
        &mut self,
        turn: Turn,
        result: JobResult,
        now: Duration,
        next: Option<Duration>,
    ) {
        if result.is_complete() && turn == Turn::Added {
            // It says nothing about the other wants, so it only adds its notes.
            if let Some(JobResult { findings, .. }) = &mut self.result {
                for note in result.findings {
                    if findings.iter().all(|earlier| earlier.cause != note.cause) {
                        findings.push(note);
                    }
                }
            }
            return;
        }
        self.failures = if result.is_complete() { 0 } else { self.failures + 1 };
        let retry = Duration::from_secs(listed_wait_s(self.failures));
        let wait = next.map(|next| match result.state {
            UpstreamState::Complete => next,
            UpstreamState::Refused => retry,
            _ => retry.min(next),
        });
        self.due_at = wait.map_or(Duration::MAX, |wait| now + wait);
        self.result = Some(result);
    }

    /// Its state, and why if that is not good.
    pub(super) fn state(&self) -> (UpstreamState, Option<&str>) {
        match (&self.visit, &self.result) {
            (Some(visit), _) if visit.turn == Turn::Live && visit.has_caught_up => {
                match visit.progress.state() {
                    // It is connecting again.
                    (UpstreamState::Dead, reason) => (UpstreamState::Behind, reason),
                    state => state,
                }
            }
            (_, Some(result)) if !result.is_complete() => (result.state, result.reason.as_deref()),
            (Some(visit), _) if self.is_owed() || visit.turn == Turn::Live => {
                (UpstreamState::Behind, Some("catching up"))
            }
            (None, _) if self.is_owed() => (UpstreamState::Behind, Some("waiting for a socket")),
            _ => (UpstreamState::Complete, None),
        }
    }

    pub(super) fn findings(&self) -> &[Finding] {
        match (&self.visit, &self.result) {
            (Some(visit), _) if visit.turn == Turn::Live && visit.has_caught_up => {
                &visit.progress.findings
            }
            (_, Some(result)) => &result.findings,
            _ => &[],
        }
    }
}
