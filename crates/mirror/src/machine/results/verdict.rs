//! Decides whether a run has succeeded.
//!
//! ```text
//!   machine, lanes, collector, command --facts--> Verdict::conclude --> result and findings
//! ```
//!
//! The rule: a run fails if it could not read something that the user asked for. Every layer only
//! reports [`Fact`]s, and the table of [causes](super::cause) says which of them are failures.

use super::progress::{End, Finding};
use crate::settings::Settings;

/// Something that a part of a run has found out.
#[derive(Clone, Debug)]
pub enum Fact {
    /// Events are missing, or may be. The cause decides whether that is a failure.
    Missing(Finding),
    /// Likewise at a source that the run can do without, such as a follow's relay. Always a note.
    Optional(Finding),
    /// The run was stopped, or met an error that has a result of its own.
    Ended(End),
    /// The verdict on a part of the run, such as one of several mirrors.
    Part(Verdict),
}

/// The result of a run, and its findings with the failures first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    pub end: End,
    pub findings: Vec<Finding>,
}

impl Verdict {
    /// Weighs the facts. Among equally severe ones, the first gives the reason.
    pub fn conclude(settings: &Settings, facts: impl IntoIterator<Item = Fact>) -> Self {
        let mut ends = Vec::new();
        let mut findings = Vec::new();
        for fact in facts {
            match fact {
                Fact::Missing(finding) => {
                    let is_failure = finding.cause.is_failure(settings);
                    findings.push(Finding { is_failure, ..finding });
                }
                Fact::Optional(finding) => findings.push(Finding { is_failure: false, ..finding }),
                Fact::Ended(end) => ends.push(end),
                Fact::Part(part) => {
                    ends.push(part.end);
                    findings.extend(part.findings);
                }
            }
        }
        findings.sort_by_key(|finding| !finding.is_failure);

        let gravest = ends.into_iter().min_by_key(|end| match end {
            End::LocalFailed(_) => 0,
            _ if !end.is_success() => 1,
            End::Stopped => 2,
            End::DryRun => 3,
            _ => 4,
        });
        let ordinary = if settings.dry_run { End::DryRun } else { End::Converged };
        let failure = findings.first().filter(|finding| finding.is_failure);
        let end = match (gravest.unwrap_or(ordinary), failure) {
            (End::Converged | End::DryRun, Some(failure)) => End::Incomplete(failure.what.clone()),
            (end, _) => end,
        };
        Self { end, findings }
    }
}

#[cfg(test)]
mod tests {
    use super::super::cause::Cause;
    use super::*;

    fn finding(cause: Cause) -> Finding {
        Finding::new(cause, 1, cause.name().to_owned(), "")
    }

    fn end_of(facts: Vec<Fact>) -> End {
        Verdict::conclude(&Settings::default(), facts).end
    }

    #[test]
    fn every_failure_in_the_table_fails_the_run_unless_its_source_is_optional() {
        for (cause, severity, _) in super::super::cause::TABLE {
            let note = Fact::Missing(finding(Cause::Withheld));
            let expected = match *severity {
                "failure" => End::Incomplete(cause.name().to_owned()),
                _ => End::Converged,
            };
            assert_eq!(end_of(vec![note, Fact::Missing(finding(*cause))]), expected);
            assert_eq!(end_of(vec![Fact::Optional(finding(*cause))]), End::Converged);
        }
    }

    #[test]
    fn gravest_part_decides_and_a_stopped_run_stays_stopped() {
        let part = |end: &End| Fact::Part(Verdict { end: end.clone(), findings: Vec::new() });
        let ends = [
            End::LocalFailed("full".into()),
            End::Unreachable("closed".into()),
            End::Stopped,
            End::DryRun,
            End::Converged,
        ];
        for at in 0..ends.len() {
            assert_eq!(end_of(ends[at..].iter().rev().map(part).collect()), ends[at]);
        }
        let stopped = vec![Fact::Missing(finding(Cause::Refused)), Fact::Ended(End::Stopped)];
        assert_eq!(end_of(stopped), End::Stopped);
    }
}
