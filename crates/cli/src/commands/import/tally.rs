//! Counts import outcomes, and records the first few line numbers for each rejection reason.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use zeolite_proto::Outcome;
use zeolite_relay::cli::retention::{Intake, LEFT_OUT};

use super::entry_stats::{ArchiveEntry, EntryStats};

/// Rejection reasons are truncated to this length.
const REASON_CHARS_MAX: usize = 120;

/// Maximum number of example lines to show per rejection reason.
const EXAMPLE_LINES_MAX: usize = 5;

/// Maximum number of distinct rejection reasons. Needed because reasons may quote the input.
const REASONS_MAX: usize = 64;

/// The position of a line within the inputs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Location {
    /// Index of the input.
    pub(crate) file: usize,
    /// The archive entry, if the input is an archive.
    pub(crate) entry: Option<ArchiveEntry>,
    /// One-based line number.
    pub(crate) line: u64,
    /// Describes the line's event once it is parsed, to be counted when its outcome is known.
    pub(crate) intake: Intake,
}

/// A problem with an input as a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InputProblem {
    /// The input could not be read to the end.
    ReadFailed,
    /// The input is not empty, but has no readable event.
    NoEvent,
    /// A file was skipped because the exporting relay kept it private.
    Private,
}

/// The lines that were rejected for the same reason.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Rejections {
    count: u64,
    /// The first few locations, shown as examples.
    first: Vec<Location>,
}

/// The lines that were left out, by reason.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Reasons(BTreeMap<String, Rejections>);

impl Reasons {
    fn add_line(&mut self, reason: &dyn Display, location: Location) {
        self.add(printable(&reason.to_string()), Rejections { count: 1, first: vec![location] });
    }

    fn merge(&mut self, other: Self) {
        other.0.into_iter().for_each(|(reason, rejected)| self.add(reason, rejected));
    }

    fn add(&mut self, mut reason: String, new: Rejections) {
        if self.0.len() >= REASONS_MAX && !self.0.contains_key(&reason) {
            reason = "other reasons".to_owned();
        }
        let rejected = self.0.entry(reason).or_default();
        rejected.count += new.count;
        rejected.first.extend(new.first);
        // Rejections can arrive out of order, because the reader runs ahead of the workers.
        if rejected.first.iter().all(|location| location.entry.is_none()) {
            rejected.first.sort_by_key(|location| (location.file, location.line));
        }
        rejected.first.truncate(EXAMPLE_LINES_MAX);
    }

    fn total(&self) -> u64 {
        self.0.values().map(|rejected| rejected.count).sum()
    }

    /// The total with its `label`, and a line for each reason.
    fn summary(&self, label: &str, names: &[String]) -> Vec<String> {
        let mut lines = vec![format!("{:>12} {label}", self.total())];
        for (reason, rejected) in &self.0 {
            let locations: Vec<_> =
                rejected.first.iter().map(|location| location.name(names)).collect();
            let more = if rejected.count > locations.len() as u64 { ", .." } else { "" };
            lines.push(format!("{:>16} {reason} ({}{more})", rejected.count, locations.join(", ")));
        }
        lines
    }
}

/// Line counts by outcome. Memory use is bounded, however large the input is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tally {
    /// Counts of the lines that weren't rejected, keyed by outcome name.
    counts: BTreeMap<&'static str, u64>,
    rejected: Reasons,
    /// Events that can never be valid. The user can do nothing about them, so they are not rejections.
    invalid: Reasons,
    pub(crate) entries: EntryStats,
    pub(crate) intake: Intake,
    /// Input-level problems, as (input index, kind, message). Each input has at most a few.
    pub(crate) problems: Vec<(usize, InputProblem, String)>,
}

impl Tally {
    pub(crate) fn add(&mut self, outcome: Outcome, location: Location) {
        self.intake.record(location.intake, &outcome);
        match outcome {
            Outcome::Invalid(reason) | Outcome::Blocked(reason) => self.reject(&reason, location),
            outcome => {
                self.count_for_entry(&location);
                *self.counts.entry(outcome.name()).or_default() += 1;
            }
        }
    }

    fn count_for_entry(&mut self, location: &Location) {
        if let Some(entry) = &location.entry {
            self.entries.count_line(location.file, entry);
        }
    }

    pub(crate) fn reject(&mut self, reason: &dyn Display, location: Location) {
        self.count_for_entry(&location);
        self.rejected.add_line(reason, location);
    }

    pub(crate) fn skip_invalid(&mut self, reason: &dyn Display, location: Location) {
        self.count_for_entry(&location);
        self.invalid.add_line(reason, location);
    }

    pub(crate) fn merge(&mut self, other: Self) {
        for (name, count) in other.counts {
            *self.counts.entry(name).or_default() += count;
        }
        self.rejected.merge(other.rejected);
        self.invalid.merge(other.invalid);
        self.entries.merge(other.entries);
        self.intake.merge(other.intake);
        self.problems.extend(other.problems);
    }

    pub(crate) fn total(&self) -> u64 {
        self.counts.values().sum::<u64>() + self.rejected.total() + self.invalid.total()
    }

    pub(crate) fn rejected_total(&self) -> u64 {
        self.rejected.total()
    }

    /// What to do about the rejected lines. `is_remote` means that another relay was the destination.
    pub(crate) fn remedies(&self, is_remote: bool) -> BTreeSet<&'static str> {
        self.rejected.0.keys().map(|reason| remedy(reason, is_remote)).collect()
    }

    /// Formats the import summary. `names` holds the name of each input.
    pub(crate) fn summary(&self, names: &[String]) -> String {
        let mut lines = self.entries.summary(names);
        lines.push(format!("{:>12} read", self.total()));
        for outcome in [
            Outcome::Stored,
            Outcome::Duplicate,
            Outcome::Superseded,
            Outcome::Deleted,
            Outcome::Vanished,
            Outcome::Expired,
            Outcome::Ephemeral,
        ] {
            let name = outcome.name();
            lines.push(format!("{:>12} {name}", self.counts.get(name).unwrap_or(&0)));
        }
        if self.invalid.total() > 0 {
            lines.extend(self.invalid.summary("invalid", names));
        }
        lines.extend(self.rejected.summary("refused", names));
        lines.join("\n")
    }
}

/// Goes by keywords, because the reason may be any relay's message.
fn remedy(reason: &str, is_remote: bool) -> &'static str {
    let has_any = |words: &[&str]| words.iter().any(|word| reason.contains(word));
    let is_protected = has_any(&["protected"]) && !has_any(&["repost"]);
    let is_over_limit = has_any(&["longer than", "more than", "too far", "too large"]);
    let is_policy = has_any(&["blocked:", "restricted:", "auth-required:", "pow:"]);
    if reason.starts_with("held back") {
        "to send private kinds to a relay of your own, add --private"
    } else if is_remote && reason.starts_with("error:") {
        "the relay could not store the lines that are named above; check its log, and import again"
    } else if reason.ends_with(&*LEFT_OUT.text) {
        "to keep the events that do not fit, raise store.events_bytes_max and import again"
    } else if is_protected && is_remote {
        "protected events (NIP-70) need their authors, or a local import on that relay"
    } else if is_protected {
        "to keep protected events (NIP-70) and show them to every reader, import again with --protected"
    } else if is_remote && (is_over_limit || is_policy) {
        "ask the relay's operator to allow these events, and import again"
    } else if is_over_limit {
        "to keep events that exceed a limit, raise it in [limits] and import again"
    } else if is_policy {
        "to keep blocked events, lift the ban or rule that is named above, and import again"
    } else {
        "correct the lines that are named above or export them anew, and import again"
    }
}

/// Sanitises untrusted text for the terminal: truncates it and replaces control characters.
pub(super) fn printable(text: &str) -> String {
    let plain = |c: char| if c.is_control() { ' ' } else { c };
    text.chars().take(REASON_CHARS_MAX).map(plain).collect()
}

impl Location {
    pub(super) fn name(&self, names: &[String]) -> String {
        match (names, &self.entry) {
            ([_], None) => format!("line {}", self.line),
            ([_], Some(entry)) => format!("{}:{}", entry.name, self.line),
            (names, None) => format!("{}:{}", names[self.file], self.line),
            (names, Some(entry)) => format!("{}/{}:{}", names[self.file], entry.name, self.line),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn location(line: u64) -> Location {
        Location { file: 0, line, ..Location::default() }
    }

    #[test]
    fn rejection_reasons_are_capped_and_sanitised() {
        let mut tally = Tally::default();
        for line in 1..=1000 {
            let reason = format!("invalid: \u{1b}[31m{line}{}", "x".repeat(500));
            tally.reject(&reason, location(line));
        }
        let summary = tally.summary(&["a".to_owned()]);
        assert_eq!(tally.total(), 1000);
        assert!(tally.rejected.0.len() <= REASONS_MAX + 1, "{}", tally.rejected.0.len());
        assert!(!summary.contains('\u{1b}'));
        assert!(summary.lines().all(|line| line.len() < 250));
    }

    #[test]
    fn summary_lists_first_rejected_line_numbers() {
        let mut tally = Tally::default();
        tally.add(Outcome::Stored, location(1));
        for line in 2..=8 {
            tally.reject(&"invalid: bad", location(line));
        }
        let one = tally.summary(&["a".to_owned()]);
        assert!(one.starts_with("           8 read\n           1 stored\n"), "{one}");
        assert!(
            one.ends_with("7 invalid: bad (line 2, line 3, line 4, line 5, line 6, ..)"),
            "{one}"
        );
        let two = tally.summary(&["a".to_owned(), "b".to_owned()]);
        assert!(two.contains("(a:2, a:3, "), "{two}");
    }
}
