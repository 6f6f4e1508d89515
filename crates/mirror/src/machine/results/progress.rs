//! A mirror's progress reports and final summary.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use zeolite_proto::Kind;

use super::cause::Cause;
use super::collection::{Collection, UpstreamState};
use super::wire::{self, Label};

/// The `trouble` message while rate-limited without a time estimate.
const THROTTLED: &str = "the relay limits the rate of events, and the time left is not known yet";

/// What a mirror is currently doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// Waiting for a connection, or for the local side to recover.
    #[default]
    Connecting,
    /// Opening the live subscription.
    Tail,
    /// Pulling deletions and requests to vanish.
    Deletions,
    /// Comparing sets and transferring the differences.
    CatchUp,
    /// Streaming new events.
    Live,
    /// The mirror has ended.
    Finished,
}

impl Phase {
    /// The phase's label in reports and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Connecting => "connecting",
            Self::Tail => "tail",
            Self::Deletions => "deletions",
            Self::CatchUp => "catch-up",
            Self::Live => "live",
            Self::Finished => "finished",
        }
    }
}

/// A snapshot of a mirror's status.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    pub phase: Phase,
    /// The sync method, "negentropy" or "req", once known.
    #[serde(deserialize_with = "wire::optional_label")]
    pub method: Option<Label>,
    pub counts: Counts,
    /// Ids waiting to be fetched.
    pub need_waiting: u64,
    /// Ids waiting to be sent.
    pub have_waiting: u64,
    /// The estimated time to send the queued uploads, if a relay's rate limit applies and is known.
    pub time_left: Option<Duration>,
    /// A human-readable description of the latest problem.
    pub trouble: Option<String>,
    /// The latest catch-up's findings about missing events, most severe first.
    pub findings: Vec<Finding>,
    /// Per-upstream details when syncing several upstreams or people. Other fields are then totals.
    #[serde(serialize_with = "wire::write_collection", deserialize_with = "wire::read_collection")]
    pub collection: Option<Arc<Collection>>,
}

impl Progress {
    /// Whether the latest catch-up has a finding that is a failure.
    pub fn is_incomplete(&self) -> bool {
        self.findings.iter().any(|finding| finding.is_failure)
    }

    pub(in crate::machine) fn set_time_left(
        &mut self,
        is_throttled: bool,
        time_left: Option<Duration>,
    ) {
        self.time_left = time_left;
        let is_unknown = is_throttled && time_left.is_none();
        if is_unknown && self.phase != Phase::Connecting {
            self.trouble = Some(THROTTLED.to_owned());
        }
        self.trouble.take_if(|trouble| !is_unknown && trouble == THROTTLED);
    }

    /// Whether uploads are delayed by a relay's rate limit.
    pub(crate) fn is_throttled(&self) -> bool {
        self.time_left.is_some() || self.trouble.as_deref() == Some(THROTTLED)
    }

    /// The status of a single-upstream mirror, with a reason unless it is live.
    pub fn state(&self) -> (UpstreamState, Option<&str>) {
        let failure = self.findings.iter().find(|finding| finding.is_failure);
        let not_live = self.findings.iter().find(|finding| finding.cause == Cause::NotLive);
        match (self.phase, failure.or(not_live)) {
            (Phase::Connecting, _) if self.trouble.is_some() => {
                (UpstreamState::Dead, self.trouble.as_deref())
            }
            (_, Some(failure)) => (failure.state(), Some(&failure.what)),
            (Phase::Live, None) => (UpstreamState::Live, None),
            (Phase::Connecting, None) => (UpstreamState::Behind, Some("connecting")),
            (Phase::Finished, None) => (UpstreamState::Behind, Some("the mirror has ended")),
            (_, None) => (UpstreamState::Behind, Some("catching up")),
        }
    }
}

/// A report of events that a mirror could not copy, or may have missed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Finding {
    pub cause: Cause,
    /// True if this makes the mirror incomplete, false if it is informational.
    pub is_failure: bool,
    /// The number of affected events, time spans or other items.
    pub count: u64,
    /// A human-readable description of what is missing and why.
    pub what: String,
    /// What to try next.
    #[serde(deserialize_with = "wire::label")]
    pub advice: Label,
}

impl Finding {
    /// The note that an upload has left out `count` private events of these kinds. `None` if there are none.
    pub fn private_held_back(count: u64, kinds: &BTreeSet<Kind>) -> Option<Self> {
        let events = if count == 1 { "event" } else { "events" };
        let what = format!("held back {count} private {events} of {}", Kind::describe_all(kinds));
        let advice = "to send them to your own replica, add --private, or set private = true in the \
                      [[mirror]] table";
        (count > 0).then(|| Self::new(Cause::PrivateHeldBack, count, what, advice))
    }

    /// The failure that the size limit has left out `count` events. `None` if there are none.
    pub fn left_out(count: u64) -> Option<Self> {
        let what = format!("the size limit left out {count} events, to protect the history");
        let advice = "raise store.events_bytes_max to the limit that `status` names, and run the \
                      mirror again";
        (count > 0).then(|| Self::new(Cause::SizeLimit, count, what, advice))
    }

    /// The upstream state that this failure implies.
    pub(crate) fn state(&self) -> UpstreamState {
        match self.cause {
            Cause::Login | Cause::MembersOnly | Cause::Refused => UpstreamState::Refused,
            _ => UpstreamState::Behind,
        }
    }

    /// [`Verdict::conclude`](crate::Verdict::conclude) sets the severity.
    pub(crate) fn new(cause: Cause, count: u64, what: String, advice: &'static str) -> Self {
        Self { cause, is_failure: false, count, what, advice }
    }
}

/// Counts everything that a mirror has done since its start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Counts {
    /// Successful connections to the upstream, including reconnects.
    pub connections: u64,
    /// NIP-77 reconciliations started.
    pub reconciliations: u64,
    /// Round trips in those reconciliations.
    pub rounds: u64,
    /// Ids found missing on the local side.
    pub need: u64,
    /// Ids found missing at the upstream.
    pub have: u64,
    /// Events downloaded. The following fields count their local outcomes.
    pub received: u64,
    pub stored: u64,
    pub duplicate: u64,
    pub ephemeral: u64,
    /// Events that were superseded, deleted, vanished or expired.
    pub outdated: u64,
    /// Events that the local policy rejected.
    pub blocked: u64,
    /// Those of them that the size limit left out, to protect the history.
    pub left_out: u64,
    pub invalid: u64,
    /// Events not stored because the local side was full or had an error.
    pub failed: u64,
    /// Ids that the upstream listed but did not serve.
    pub gone: u64,
    /// Events that were not requested or do not match the filters.
    pub unasked: u64,
    /// Events uploaded, including retries. The following fields count the upstream's responses.
    pub sent: u64,
    pub accepted: u64,
    /// Uploads that the upstream already had, or had superseded or deleted.
    pub accepted_duplicate: u64,
    pub refused: u64,
    /// Ephemeral events not uploaded because the upstream was disconnected or too slow.
    pub ephemeral_dropped: u64,
    /// Time windows split in two because their NIP-77 set was too large.
    pub splits: u64,
    /// Pagination requests sent.
    pub pages: u64,
    /// Seconds with more events than a page holds, of which some may be missing.
    pub dense_seconds: u64,
    /// Downloads that the local side rejected, counted by reason.
    #[serde(deserialize_with = "wire::counts")]
    pub refused_here: BTreeMap<Label, u64>,
    /// Rejected uploads, counted by reason.
    #[serde(deserialize_with = "wire::counts")]
    pub refused_there: BTreeMap<Label, u64>,
}

impl Counts {
    /// Adds the counts of another mirror.
    pub(crate) fn add(&mut self, other: &Self) {
        macro_rules! add {
            ($($count:ident)+) => {{
                let Self { $($count,)+ refused_here: _, refused_there: _ } = other;
                $(self.$count += $count;)+
            }};
        }
        add!(
            connections reconciliations rounds need have received stored duplicate ephemeral outdated
            blocked left_out invalid failed gone unasked sent accepted accepted_duplicate refused
            ephemeral_dropped splits pages dense_seconds
        );
        for (word, count) in &other.refused_here {
            *self.refused_here.entry(word).or_default() += count;
        }
        for (word, count) in &other.refused_there {
            *self.refused_there.entry(word).or_default() += count;
        }
    }

    /// The event counters, with their labels in metrics and reports.
    pub fn outcomes(&self) -> [(&'static str, u64); 14] {
        [
            ("received", self.received),
            ("stored", self.stored),
            ("duplicate", self.duplicate),
            ("ephemeral", self.ephemeral),
            ("outdated", self.outdated),
            ("blocked", self.blocked),
            ("invalid", self.invalid),
            ("failed", self.failed),
            ("gone", self.gone),
            ("unasked", self.unasked),
            ("sent", self.sent),
            ("accepted", self.accepted + self.accepted_duplicate),
            ("refused", self.refused),
            ("ephemeral_dropped", self.ephemeral_dropped),
        ]
    }
}

/// The final result of a mirror, with its total counts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    pub end: End,
    pub counts: Counts,
}

/// Why a mirror ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum End {
    /// Both sides match, except for differences accounted for in the counts.
    Converged,
    /// The differences were counted, but nothing was transferred.
    DryRun,
    /// The caller stopped the mirror.
    Stopped,
    /// Unexplained differences remain.
    Incomplete(String),
    /// The upstream requires authentication, but no key is configured.
    AuthRequired(String),
    /// The upstream rejects the mirror's key, or denies that key the request.
    LoginRefused(String),
    /// The upstream rejects NIP-77, and the mode rules out pagination.
    NegentropyRefused(String),
    /// Connections to the upstream kept failing or made no progress.
    Unreachable(String),
    /// The local store, or the destination relay, failed.
    LocalFailed(String),
}

impl End {
    /// Whether the mirror ended without an error. Being stopped counts as success.
    pub fn is_success(&self) -> bool {
        matches!(self, Self::Converged | Self::DryRun | Self::Stopped)
    }

    /// The state of a responsive upstream, given this result and these findings.
    pub fn state(&self, findings: &[Finding]) -> UpstreamState {
        let is_refusal = |it: &Finding| it.is_failure && it.state() == UpstreamState::Refused;
        match self {
            Self::Converged | Self::DryRun => UpstreamState::Complete,
            Self::AuthRequired(_) | Self::LoginRefused(_) | Self::NegentropyRefused(_) => {
                UpstreamState::Refused
            }
            Self::Incomplete(_) if findings.iter().any(is_refusal) => UpstreamState::Refused,
            _ => UpstreamState::Behind,
        }
    }
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (what, why) = match self {
            Self::Converged => return f.write_str("converged"),
            Self::DryRun => return f.write_str("compared"),
            Self::Stopped => return f.write_str("stopped"),
            Self::Incomplete(why) => ("incomplete", why),
            Self::AuthRequired(why) => ("the upstream wants a login, and there is no key", why),
            Self::LoginRefused(why) => ("the upstream refuses the mirror's key", why),
            Self::NegentropyRefused(why) => ("the upstream does not reconcile", why),
            Self::Unreachable(why) => ("the upstream cannot be reached", why),
            Self::LocalFailed(why) => ("the local side failed", why),
        };
        write!(f, "{what}: {why}")
    }
}
