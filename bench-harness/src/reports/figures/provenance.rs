//! Where a section's results come from: the commit, the machine and the relay versions.

use std::path::Path;

use super::tables::RELAYS;
use crate::data::results::{Machine, Results, utc_timestamp};
use crate::reports::result_groups::distinct;
use crate::testbed::engine;

#[derive(Clone, Debug, Default)]
pub(super) struct Provenance {
    /// The output of [`Machine::provenance`].
    pub(super) sentence: String,
    pub(super) relay_versions: Vec<String>,
}

impl Provenance {
    pub(super) fn of(results: &Results) -> Self {
        let relays =
            results.info.engines.iter().filter(|relay| RELAYS.contains(&relay.name.as_str()));
        Self {
            sentence: results.info.machine.provenance(&results.info.date),
            relay_versions: relays.map(|relay| relay.version.clone()).collect(),
        }
    }

    /// Describes a measurement that starts now, with its stores in `folder`.
    pub(super) fn current(folder: &Path) -> anyhow::Result<Self> {
        let installed = RELAYS.into_iter().filter_map(|name| engine::require(name).ok());
        Ok(Self {
            sentence: Machine::describe(folder)?.provenance(&utc_timestamp()),
            relay_versions: installed.map(|relay| relay.identity().version).collect(),
        })
    }

    /// Leaves out the date, since a run may pass midnight or be resumed on another day.
    fn commit_and_machine(&self) -> &str {
        self.sentence.split_once(" at commit ").map_or(&self.sentence, |(_, rest)| rest)
    }

    /// Whether a run with the provenance `current` can count these results as its own.
    pub(super) fn can_resume_with(&self, current: &Self) -> bool {
        self.commit_and_machine() == current.commit_and_machine()
            && self.relay_versions.iter().all(|version| current.relay_versions.contains(version))
    }

    pub(super) fn text(&self) -> String {
        if self.relay_versions.is_empty() {
            return self.sentence.clone();
        }
        format!("{} Relays: {}.", self.sentence, self.relay_versions.join(", "))
    }
}

/// Builds the page's "Machine and commit" paragraph from each section's name and provenance.
pub(super) fn paragraph(sections: &[(&str, &Provenance)]) -> String {
    let mut runs = Vec::new();
    for run in distinct(sections.iter().map(|(_, section)| section.commit_and_machine())) {
        let own: Vec<_> =
            sections.iter().filter(|(_, section)| section.commit_and_machine() == run).collect();
        let names: Vec<String> = own.iter().map(|(name, _)| format!("`{name}`")).collect();
        let versions = distinct(own.iter().flat_map(|(_, section)| &section.relay_versions));
        let merged = Provenance {
            sentence: own[0].1.sentence.clone(),
            relay_versions: versions.into_iter().cloned().collect(),
        };
        runs.push((names.join(", "), merged.text()));
    }
    if let [(_, only)] = &runs[..] {
        return format!("**Machine and commit.** {only}");
    }
    let mut text = "**Machine and commit.** The sections come from different runs, so compare \
                    figures only within one section."
        .to_owned();
    for (names, run) in runs {
        text += &format!("\n- {names}: {run}");
    }
    text
}
