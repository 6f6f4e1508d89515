//! A job is one task at one relay, with its schedule, running session and latest result.

use std::time::Duration;

use super::filter_builder::{Want, Wants};
use super::saved_state::listed_backoff_s;
use crate::machine::{Cause, End, Finding, Progress, UpstreamState};

/// The type of a job. A relay's jobs each run their own state machine, but share a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Task {
    /// Fetches lists from a configured upstream. A separate job, so long downloads cannot delay it.
    Lookup,
    Collect,
    /// Fallback after `Collect` fails: requests only events authored by the people, in case the
    /// relay rejected just the mention filters.
    Authors,
    /// Fetches the notes and profiles that collected events refer to. Does not use `Job::wants`.
    Context,
    /// Rereads the configured people's deletions and replaceable events before a restore. Ignores
    /// the sync state, because an event may reach the relay long after its `created_at`.
    Deletions,
    /// Reads the configured people's events without authentication, to learn which are public.
    Confirm,
    Restore,
}

impl Task {
    /// The name that identifies the task's sync state on disk. Changing it would orphan that state.
    pub(super) fn saved_name(self) -> &'static str {
        match self {
            Self::Lookup => "Lookup",
            Self::Collect => "Collect",
            Self::Authors => "Authors",
            Self::Context => "Context",
            Self::Deletions => "Deletions",
            Self::Confirm => "Confirm",
            Self::Restore => "Restore",
        }
    }

    /// Whether the task downloads the people's lists or events, as opposed to follow-up work.
    pub(super) fn is_collection(self) -> bool {
        matches!(self, Self::Lookup | Self::Collect | Self::Authors)
    }

    /// Whether a restore must wait for the task, which may find a deletion or a newer version.
    pub(super) fn precedes_restore(self) -> bool {
        self.is_collection() || matches!(self, Self::Deletions | Self::Confirm)
    }
}

/// Whether the requested events have been fully read from a relay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadStatus<'a> {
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
    pub(super) fn from_end(end: &End, findings: Vec<Finding>) -> Self {
        let state = end.state(&findings);
        let reason = match end {
            End::Converged | End::DryRun => None,
            End::Incomplete(why) | End::Unreachable(why) => Some(why.clone()),
            end => Some(end.to_string()),
        };
        Self { state, reason, findings }
    }

    /// The result of a live session that has caught up.
    pub(super) fn from_progress(progress: &Progress) -> Self {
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

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SessionKind {
    /// Syncs all of the job's `wants`, then stays subscribed.
    Live,
    /// Syncs only the newly added `wants`, then ends.
    Incremental,
    /// Syncs all of the job's `wants`, then ends.
    Full,
}

#[derive(Clone, Debug)]
pub(super) struct RunningSession {
    pub kind: SessionKind,
    /// The version of the filters last sent to the session.
    pub version: u64,
    pub has_caught_up: bool,
    pub is_stopping: bool,
    /// Newly added `wants` that this session has not finished syncing.
    pub pending: Wants,
    pub progress: Progress,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Job {
    /// The topics and people to request. Empty if no people are configured.
    pub wants: Wants,
    /// The (topic, person) pairs that are waiting for a session to sync them.
    pub added: Wants,
    /// The subset of `wants` to subscribe to, if the job was chosen to stay connected.
    pub live: Option<Wants>,
    /// Whether `wants` or `live` has changed since the live session last received its filters.
    pub has_filter_changes: bool,
    pub session: Option<RunningSession>,
    pub result: Option<JobResult>,
    /// The Unix time at which the next full sync is due.
    pub due_at: Duration,
    /// Set when the relay rejects live subscriptions, which are not retried before this time.
    pub live_retry_at: Duration,
    /// The number of consecutive incomplete syncs, for the backoff.
    failures: u32,
}

impl Job {
    pub(super) fn set_wants(&mut self, wants: Wants) {
        if wants != self.wants {
            self.added.extend(wants.difference(&self.wants));
            self.added.retain(|want| wants.contains(want));
            self.wants = wants;
            self.has_filter_changes = true;
        }
    }

    pub(super) fn set_live(&mut self, live: Option<Wants>) {
        self.has_filter_changes |= self.live != live;
        self.live = live;
    }

    pub(super) fn has_failed(&self) -> bool {
        self.result.as_ref().is_some_and(|result| !result.is_complete())
    }

    /// The outcome of the job's latest sync.
    pub(super) fn read_status(&self) -> ReadStatus<'_> {
        match &self.result {
            None => ReadStatus::Waiting,
            Some(result) if result.is_complete() => ReadStatus::Done,
            Some(result) => ReadStatus::Failed(result.reason.as_deref().unwrap_or_default()),
        }
    }

    /// The sync status of one topic and person. `None` if this job does not cover the pair.
    pub(super) fn read_status_of(&self, want: &Want) -> Option<ReadStatus<'_>> {
        if !self.wants.contains(want) {
            return None;
        }
        Some(match self.read_status() {
            ReadStatus::Done if self.is_pending(want) => ReadStatus::Waiting,
            reading => reading,
        })
    }

    /// Whether `want` is queued for a session, or is still being synced.
    pub(super) fn is_pending(&self, want: &Want) -> bool {
        self.added.contains(want)
            || self.session.iter().any(|session| session.pending.contains(want))
    }

    /// Schedules an immediate full sync if the job covers any of `wants`.
    pub(super) fn resync_now(&mut self, wants: &Wants, now: Duration) {
        if !wants.is_disjoint(&self.wants) {
            self.added.extend(wants.intersection(&self.wants));
            self.due_at = self.due_at.min(now);
        }
    }

    /// Why the latest sync may have missed an event or a deletion.
    pub(super) fn why_unread(&self) -> Option<&str> {
        let Some(result) = &self.result else { return Some("it has not had its turn") };
        let refusal = result.findings.iter().find(|finding| finding.cause == Cause::NoDeletions);
        result.reason.as_deref().or(refusal.map(|finding| finding.what.as_str()))
    }

    /// The kind of session that is due, if any. Ignores the relay's connection backoff.
    pub(super) fn due_session(&self, now: Duration) -> Option<SessionKind> {
        let is_due = now >= self.due_at;
        if self.session.is_some() {
            None
        } else if self.live.is_some() && (is_due || !self.has_failed()) {
            Some(SessionKind::Live)
        } else if is_due {
            Some(SessionKind::Full)
        } else {
            (!self.added.is_empty()).then_some(SessionKind::Incremental)
        }
    }

    /// Whether the job has never finished a sync, or has `wants` that are not synced yet.
    pub(super) fn has_pending_work(&self) -> bool {
        let is_pending = self.session.as_ref().is_some_and(|session| !session.pending.is_empty());
        self.result.is_none() || !self.added.is_empty() || is_pending
    }

    /// Whether the session is waiting out a rate limit, which may take days.
    pub(super) fn is_throttled(&self) -> bool {
        self.session.as_ref().is_some_and(|session| session.progress.is_throttled())
    }

    pub(super) fn begin_session(&mut self, kind: SessionKind) {
        self.has_filter_changes = false;
        self.session = Some(RunningSession {
            kind,
            version: 0,
            has_caught_up: false,
            is_stopping: false,
            pending: std::mem::take(&mut self.added),
            progress: Progress::default(),
        });
    }

    /// Records a result and reschedules the job. `next` is the sync interval, if it repeats.
    pub(super) fn record_result(
        &mut self,
        kind: SessionKind,
        result: JobResult,
        now: Duration,
        next: Option<Duration>,
    ) {
        if result.is_complete() && kind == SessionKind::Incremental {
            // An incremental sync covers only part of the job, so only merge in its findings.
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
        let retry = Duration::from_secs(listed_backoff_s(self.failures));
        let wait = next.map(|next| match result.state {
            UpstreamState::Complete => next,
            UpstreamState::Refused => retry,
            _ => retry.min(next),
        });
        self.due_at = wait.map_or(Duration::MAX, |wait| now + wait);
        self.result = Some(result);
    }

    /// The job's state for reports, with the reason if it is unhealthy.
    pub(super) fn state(&self) -> (UpstreamState, Option<&str>) {
        match (&self.session, &self.result) {
            (Some(session), _) if session.kind == SessionKind::Live && session.has_caught_up => {
                match session.progress.state() {
                    // The live session is reconnecting.
                    (UpstreamState::Dead, reason) => (UpstreamState::Behind, reason),
                    state => state,
                }
            }
            (_, Some(result)) if !result.is_complete() => (result.state, result.reason.as_deref()),
            (Some(session), _) if self.has_pending_work() || session.kind == SessionKind::Live => {
                (UpstreamState::Behind, Some("catching up"))
            }
            (None, _) if self.has_pending_work() => {
                (UpstreamState::Behind, Some("waiting for a socket"))
            }
            _ => (UpstreamState::Complete, None),
        }
    }

    pub(super) fn findings(&self) -> &[Finding] {
        match (&self.session, &self.result) {
            (Some(session), _) if session.kind == SessionKind::Live && session.has_caught_up => {
                &session.progress.findings
            }
            (_, Some(result)) => &result.findings,
            _ => &[],
        }
    }
}
