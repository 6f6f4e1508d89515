//! Status summaries of mirrors and their upstreams, for `status` and the admin API.
//!
//! Different releases exchange these over the control socket, so new fields need a default.

use serde::{Deserialize, Serialize};
use zeolite_mirror::{
    Cause, Collection, Finding, PersonReport, Progress, RestoreReport, Settings, UpstreamReport,
    UpstreamState,
};

use super::MirrorStatus;
use super::status::misses_new_events;
use crate::limits::UPSTREAM_REASON_CHARS_MAX;

const NO_MESSAGES: &str = "private messages are not copied from relays that want a login; \
    next: set auth_key_file and auth_at = \"people\". To copy posts from members-only relays too, \
    also set auth.members_only = true";

const PROTECTED_ADVICE: &str = "to back them up, add a [[mirror]] table that lists their authors in \
    people; only the authors can then read them here";

/// One mirror's entry in the output of `status`.
#[derive(Debug, Serialize, Deserialize)]
pub struct MirrorSummary {
    pub name: String,
    /// The mirror's direction, upstream and phase, in human-readable form.
    pub state: String,
    pub stored: u64,
    pub sent: u64,
    /// The number of downloaded events that the local rules or a plugin rejected.
    pub refused_down: u64,
    /// The number of uploads that `up_plugin` or the upstream rejected.
    pub refused_up: u64,
    /// The estimated time until uploads finish, while an upstream is rate-limiting them.
    pub seconds_left: Option<u64>,
    pub last_trouble: Option<String>,
    /// Why the latest sync pass is incomplete. Each entry includes advice.
    pub missing: Vec<String>,
    /// Describes events that a restore withholds from upload, or would. Each entry includes advice.
    pub held_back: Vec<String>,
    /// Describes events that even a complete mirror doesn't receive. Each entry includes advice.
    pub notes: Vec<String>,
    /// `None` unless the mirror is a collector.
    pub collector: Option<CollectorSummary>,
    /// Configured upstreams first, then discovered ones ordered by how many people use them.
    pub upstreams: Vec<UpstreamSummary>,
    /// Whether the mirror uploads events as they arrive, but none that were stored before.
    pub uploads_live_only: bool,
}

/// The totals of a collector. [`Collection`] explains them.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CollectorSummary {
    pub people: u64,
    pub people_without_list: u64,
    pub people_not_live: u64,
    /// The [labels](PersonReport::label) of followed people whose events no relay would serve.
    pub unread_follows: Vec<String>,
    pub urls_left_out: u64,
    pub upstreams_elsewhere: u64,
    pub sockets: u64,
    pub bytes_received: u64,
    pub bytes_sent: u64,
}

/// The sync status of one upstream. `url` and `reason` may be untrusted input.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UpstreamSummary {
    /// The upstream's URL. If it is configured, a short hash replaces the path, which may be
    /// secret.
    pub url: String,
    /// True if the upstream is configured, and false if it was discovered in a relay list.
    pub named: bool,
    /// The [name](UpstreamState::name) of the upstream's state.
    pub state: String,
    /// Why the state is `behind`, `refused` or `dead`.
    pub reason: Option<String>,
    /// The sync method, "negentropy" or "req", once it is known.
    pub method: Option<String>,
    /// The number of people whose events are requested from this upstream.
    pub people: u64,
    pub stored: u64,
    pub sent: u64,
    /// The Unix time of the next sync session, if one is scheduled.
    pub next_visit: Option<u64>,
    /// Restore progress, if events are being restored to this upstream as someone's write relay.
    pub restore: Option<RestoreReport>,
}

fn with_advice(finding: &Finding) -> String {
    format!("{}; next: {}", finding.what, finding.advice)
}

impl MirrorSummary {
    /// For a mirror inside a relay, whose operator has other remedies than the findings suggest.
    pub(crate) fn new(mirror: &MirrorStatus) -> Self {
        Self::with_notes(mirror, |finding| match finding.cause {
            Cause::PrivateKinds => NO_MESSAGES.to_owned(),
            Cause::Protected => format!("{}; next: {PROTECTED_ADVICE}", finding.what),
            _ => with_advice(finding),
        })
    }

    /// For `zeolite-mirror`.
    pub(crate) fn standalone(mirror: &MirrorStatus) -> Self {
        Self::with_notes(mirror, with_advice)
    }

    fn with_notes(mirror: &MirrorStatus, describe: fn(&Finding) -> String) -> Self {
        // Clone, because holding the borrow would block the mirror's progress updates.
        let progress = mirror.progress.borrow().clone();
        let failures = progress.findings.iter().filter(|finding| finding.is_failure);
        let holds = progress.findings.iter().filter(|finding| {
            matches!(
                finding.cause,
                Cause::HeldBack
                    | Cause::UncheckedVersions
                    | Cause::MaybeWithdrawn
                    | Cause::ShrunkList
            )
        });
        let lacks_key =
            !mirror.settings.people.is_empty() && mirror.settings.auth_key_file.is_none();
        let notes = progress.findings.iter().filter(|finding| match finding.cause {
            _ if finding.is_failure => false,
            Cause::NotLive => misses_new_events(&progress),
            Cause::PrivateKinds => lacks_key,
            Cause::Protected => mirror.settings.people.is_empty(),
            Cause::ProtectedThere | Cause::InboxUnread | Cause::MembersOnly | Cause::PublicOnly => {
                true
            }
            _ => false,
        });
        // Unlike `progress.counts`, the findings include rejections from earlier runs.
        let noted = |causes: &[Cause]| {
            progress
                .findings
                .iter()
                .filter(|it| causes.contains(&it.cause))
                .map(|it| it.count)
                .sum()
        };
        let mut summary = Self {
            name: mirror.settings.name.clone(),
            state: mirror.state(),
            stored: progress.counts.stored,
            sent: progress.counts.sent,
            refused_down: progress
                .counts
                .blocked
                .max(noted(&[Cause::RefusedHere, Cause::Protected])),
            refused_up: progress.counts.refused.max(noted(&[
                Cause::RefusedThere,
                Cause::TooLarge,
                Cause::ProtectedThere,
            ])),
            seconds_left: progress.time_left.map(|time| time.as_secs()),
            last_trouble: progress.trouble.clone(),
            missing: failures.map(with_advice).collect(),
            held_back: holds.map(with_advice).collect(),
            notes: notes.map(describe).collect(),
            collector: None,
            upstreams: Vec::new(),
            uploads_live_only: mirror.settings.live_only && mirror.settings.dir.is_up(),
        };
        if let Some(collection) = &progress.collection {
            summary.collector = Some(CollectorSummary::new(collection));
            summary.upstreams = collection.upstreams.iter().map(UpstreamSummary::new).collect();
        } else {
            summary.collector = mirror.settings.is_collector().then(CollectorSummary::default);
            summary.upstreams = named_upstreams(&mirror.settings, &progress);
        }
        summary
    }

    /// How many upstreams have each state, the best state first.
    pub fn counts_by_state(&self) -> impl Iterator<Item = (&'static str, usize)> {
        UpstreamState::ALL.iter().map(|state| {
            let upstreams = self.upstreams.iter().filter(|upstream| upstream.state == state.name());
            (state.name(), upstreams.count())
        })
    }
}

impl CollectorSummary {
    fn new(collection: &Collection) -> Self {
        Self {
            people: collection.people,
            people_without_list: collection.people_without_list,
            people_not_live: collection.people_not_live,
            unread_follows: collection.unread_follows.iter().map(PersonReport::label).collect(),
            urls_left_out: collection.urls_left_out,
            upstreams_elsewhere: collection.upstreams_elsewhere,
            sockets: collection.sockets,
            bytes_received: collection.bytes_received,
            bytes_sent: collection.bytes_sent,
        }
    }
}

impl UpstreamSummary {
    fn new(report: &UpstreamReport) -> Self {
        Self {
            url: report.url.clone(),
            named: report.is_named,
            state: report.state.name().to_owned(),
            reason: report.reason.as_deref().map(truncate_reason),
            method: report.method.map(str::to_owned),
            people: report.people,
            stored: report.stored,
            sent: report.sent,
            next_visit: report.next_visit.map(|time| time.0),
            restore: report.restore.clone(),
        }
    }
}

/// Summarises the configured upstreams of a plain mirror, or of a collector yet to report.
fn named_upstreams(settings: &Settings, progress: &Progress) -> Vec<UpstreamSummary> {
    let (state, reason) = progress.state();
    let upstreams = settings.upstreams().iter().map(|address| UpstreamSummary {
        url: address.shown(),
        named: true,
        state: state.name().to_owned(),
        reason: reason.map(truncate_reason),
        method: progress.method.map(str::to_owned),
        stored: progress.counts.stored,
        sent: progress.counts.sent,
        ..UpstreamSummary::default()
    });
    upstreams.collect()
}

fn truncate_reason(reason: &str) -> String {
    match reason.char_indices().nth(UPSTREAM_REASON_CHARS_MAX) {
        Some((end, _)) => format!("{}...", &reason[..end]),
        None => reason.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_reason_is_cut_between_characters() {
        let longest = "é".repeat(UPSTREAM_REASON_CHARS_MAX);
        assert_eq!(truncate_reason(&longest), longest);
        assert_eq!(truncate_reason(&format!("{longest}é")), format!("{longest}..."));
    }
}
