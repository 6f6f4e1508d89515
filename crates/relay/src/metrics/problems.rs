//! The relay's current problems: the one list behind `status`, the admin UI, the log and the metrics.
//!
//! The code that can observe a [`Condition`] reports it with [`Problems::set`], or with
//! [`Problems::report_incident`] if it sees only single failures and never their end.
//!
//! The list outlives a reload, but the threads that filled it do not. So a reload hides every
//! problem until the new relay reports it again, and a problem that nobody reports again is resolved.

mod conditions;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

pub(crate) use self::conditions::Condition;

/// How long an incident stays listed after its last occurrence.
const INCIDENT_LIFETIME: Duration = Duration::from_secs(600);

/// How long a reloaded relay has to report a problem again before the log calls it resolved.
const RELOAD_GRACE: Duration = Duration::from_secs(10);

/// How urgent a problem is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Users are affected now.
    Error,
    /// An early warning. A severity from a later release is also read as this.
    #[serde(other)]
    Warning,
}

impl Severity {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warning => "warning",
        }
    }
}

/// A problem that a running relay has now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// A stable name from `docs/reference/problems.md`, such as `store_full`.
    pub condition: String,
    /// Whether users are affected already.
    pub severity: Severity,
    /// What the relay has observed.
    pub cause: String,
    /// What the operator can do about it.
    pub remedy: String,
}

/// The conditions that hold now, with their causes.
#[derive(Default)]
pub(crate) struct Problems {
    entries: Mutex<BTreeMap<Condition, Entry>>,
}

struct Entry {
    /// Empty from a reload until the condition is reported again.
    causes: Vec<String>,
    expires: Option<Instant>,
}

impl Problems {
    /// Raises the condition with these causes, usually an `Option`, or resolves it if there is none.
    /// Only the raise and the resolution are logged, so the text of a cause may change freely.
    pub(crate) fn set(&self, condition: Condition, causes: impl IntoIterator<Item = String>) {
        let causes = Vec::from_iter(causes);
        if !causes.is_empty() {
            self.raise(condition, Entry { causes, expires: None });
        } else {
            Self::resolve(&mut self.entries.lock(), condition);
        }
    }

    /// Raises the condition until [`INCIDENT_LIFETIME`] has passed without another report.
    pub(crate) fn report_incident(&self, condition: Condition, cause: String) {
        let expires = Some(Instant::now() + INCIDENT_LIFETIME);
        self.raise(condition, Entry { causes: vec![cause], expires });
    }

    /// Hides all problems until they are reported again. Call it before a relay's threads start.
    pub(crate) fn reset_for_reload(&self, now: Instant) {
        for entry in self.entries.lock().values_mut() {
            *entry = Entry { causes: Vec::new(), expires: Some(now + RELOAD_GRACE) };
        }
    }

    /// Resolves old incidents, and problems that were not reported again after a reload.
    pub(crate) fn expire(&self, now: Instant) {
        let mut entries = self.entries.lock();
        for &condition in Condition::ALL {
            let expires = entries.get(&condition).and_then(|entry| entry.expires);
            if expires.is_some_and(|expires| expires <= now) {
                Self::resolve(&mut entries, condition);
            }
        }
    }

    pub(crate) fn is_raised(&self, condition: Condition) -> bool {
        self.entries.lock().get(&condition).is_some_and(|entry| !entry.causes.is_empty())
    }

    /// One problem for each cause, errors first.
    pub(crate) fn list(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        for (condition, entry) in self.entries.lock().iter() {
            problems.extend(entry.causes.iter().map(|cause| Problem {
                condition: condition.name().to_owned(),
                severity: condition.severity(),
                cause: cause.clone(),
                remedy: condition.remedy().to_owned(),
            }));
        }
        problems.sort_by_key(|problem| problem.severity);
        problems
    }

    /// Returns the causes of all warning-level problems.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let warnings = self.list().into_iter().filter(|it| it.severity == Severity::Warning);
        warnings.map(|problem| problem.cause).collect()
    }

    fn raise(&self, condition: Condition, mut entry: Entry) {
        // Prevent log and `status` injection, since a cause may quote another server.
        for cause in &mut entry.causes {
            *cause = cause.replace(['\n', '\t'], " ");
        }
        let mut entries = self.entries.lock();
        if entries.get(&condition).is_none_or(|before| before.causes.is_empty()) {
            for cause in &entry.causes {
                tracing::warn!(problem = condition.name(), remedy = condition.remedy(), "{cause}");
            }
        }
        entries.insert(condition, entry);
    }

    fn resolve(entries: &mut BTreeMap<Condition, Entry>, condition: Condition) {
        if entries.remove(&condition).is_some() {
            tracing::info!(problem = condition.name(), "the problem is resolved");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn causes(problems: &Problems) -> Vec<String> {
        problems.list().into_iter().map(|problem| problem.cause).collect()
    }

    #[test]
    fn list_has_latest_causes_on_one_line_with_errors_first() {
        let problems = Problems::default();
        problems.set(Condition::SizeLimitTooHigh, Some("large".to_owned()));
        problems.set(Condition::MirrorDown, Some("outdated".to_owned()));
        problems.set(Condition::MirrorDown, ["one\nhealth ok".to_owned(), "two".to_owned()]);
        assert_eq!(causes(&problems), ["one health ok", "two", "large"]);
        problems.set(Condition::MirrorDown, None);
        assert_eq!(causes(&problems), ["large"]);
    }

    #[test]
    fn only_problems_reported_again_survive_a_reload() {
        let (problems, now) = (Problems::default(), Instant::now());
        problems.set(Condition::StoreFull, Some("full".to_owned()));
        problems.set(Condition::PluginFailing, Some("dead".to_owned()));
        problems.reset_for_reload(now);
        assert!(!problems.is_raised(Condition::PluginFailing));
        problems.set(Condition::StoreFull, Some("still full".to_owned()));
        problems.expire(now + RELOAD_GRACE);
        assert_eq!(causes(&problems), ["still full"]);
    }

    #[test]
    fn incident_expires_and_lasting_problem_does_not() {
        let (problems, start) = (Problems::default(), Instant::now());
        problems.set(Condition::StoreFull, Some("full".to_owned()));
        problems.report_incident(Condition::ConnectionsExhausted, "rejected".to_owned());
        problems.expire(start + INCIDENT_LIFETIME / 2);
        assert_eq!(causes(&problems), ["full", "rejected"]);
        problems.expire(Instant::now() + INCIDENT_LIFETIME);
        assert_eq!(causes(&problems), ["full"]);
    }
}
