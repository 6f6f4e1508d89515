//! Prints progress while the mirrors run, and a summary when they finish.

mod collection;
mod json;
mod notes;
mod numbers;
mod people;
mod text;

use std::collections::HashSet;
use std::io::IsTerminal;
use std::sync::Arc;
use std::time::{Duration, Instant};

use indicatif::ProgressBar;
use zeolite_mirror::{Cause, Counts, End, Phase, Progress, Settings};
use zeolite_relay::mirrors::MirrorStatus;

use super::args::{CommandLine, Verbosity};
use super::outcome::RunOutcome;
use super::rules::Rules;
use crate::commands::restore_lines::time_left;
use crate::commands::terminal;

/// Interval between progress lines when standard error is not a terminal.
const PROGRESS_LINE_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone)]
enum OutputFormat {
    /// A progress bar, for terminals.
    Bar(ProgressBar),
    /// Plain text lines on standard error.
    Lines,
    /// One JSON object per line on standard output.
    Json,
}

#[derive(Clone)]
pub(super) struct Reporter {
    format: OutputFormat,
    verbosity: Verbosity,
    statuses: Arc<[MirrorStatus]>,
    start: Instant,
}

impl Reporter {
    pub(super) fn new(cli: &CommandLine, statuses: Vec<MirrorStatus>, start: Instant) -> Self {
        // A collector's status message is long, so use a narrow bar.
        let template = if statuses.iter().any(|status| status.settings.is_collector()) {
            "{elapsed:>3} {bar:6} {wide_msg}"
        } else {
            "[{elapsed_precise}] {wide_bar} {pos}/{len} {msg}"
        };
        let format = if cli.json {
            OutputFormat::Json
        } else if std::io::stderr().is_terminal() && !cli.quiet {
            OutputFormat::Bar(terminal::progress_bar(Some(0), template))
        } else {
            OutputFormat::Lines
        };
        Self { format, verbosity: cli.verbosity(), statuses: statuses.into(), start }
    }

    /// Reports one mirror's progress until that mirror exits.
    pub(super) async fn watch(self, mut status: MirrorStatus) {
        if self.verbosity == Verbosity::Quiet {
            return;
        }
        let settings = &status.settings;
        let name = (self.statuses.len() > 1).then_some(settings.name.as_str());
        let prefix = name.map(|name| format!("{name}: ")).unwrap_or_default();
        let mut last_phase = Phase::default();
        let mut last_line = self.start;
        let mut shows_trouble = false;
        let mut reported = HashSet::new();
        while status.progress.changed().await.is_ok() {
            let progress = status.progress.borrow_and_update().clone();
            let is_live = progress.phase == Phase::Live && !settings.once && !settings.dry_run;
            let is_new_phase = std::mem::replace(&mut last_phase, progress.phase) != progress.phase;
            let is_due = last_line.elapsed() >= PROGRESS_LINE_INTERVAL
                || (is_new_phase && (is_live || self.verbosity == Verbosity::Verbose))
                || (shows_trouble && progress.trouble.is_none());
            let seconds = self.seconds();
            match &self.format {
                OutputFormat::Bar(bar) => self.draw(bar, seconds),
                OutputFormat::Lines if is_due && progress.phase != Phase::Finished => {
                    terminal::say(prefix.clone() + &text::line(&progress, seconds));
                    last_line = Instant::now();
                    shows_trouble = progress.trouble.is_some();
                }
                OutputFormat::Lines => {}
                // The mirror continues if standard output is closed.
                OutputFormat::Json => _ = terminal::print(json::progress(name, &progress, seconds)),
            }
            if is_live && self.has_text_summary() {
                self.print_new_findings(&prefix, settings, &progress, &mut reported);
            }
        }
    }

    /// Shows all mirrors in one bar.
    fn draw(&self, bar: &ProgressBar, seconds: f64) {
        let mut done = 0;
        let mut known = 0;
        let mut stored = 0;
        for status in self.statuses.iter() {
            let counts = &status.progress.borrow().counts;
            done += transfer_count(counts);
            known += counts.need + counts.have;
            stored += counts.stored;
        }
        let rate = done as f64 / seconds;
        let message = if let [only] = &*self.statuses {
            let progress = only.progress.borrow();
            let phase = progress.phase.name();
            let left = time_left(progress.time_left.map(|time| time.as_secs()));
            match &progress.collection {
                Some(found) => {
                    format!(
                        "{phase}: {stored} downloaded{left}, {}",
                        collection::progress_text(found)
                    )
                }
                None => format!("{phase} {rate:.0}/s{left}"),
            }
        } else {
            format!("{stored} downloaded, {rate:.0}/s, mirrors: {}", self.phases())
        };
        terminal::update_bar(bar, move |bar| {
            bar.set_length(known.max(done));
            bar.set_position(done);
            bar.set_message(message);
        });
    }

    /// How many mirrors are in each phase.
    fn phases(&self) -> String {
        let phases = self.statuses.iter().map(|status| status.progress.borrow().phase.name());
        let mut phases: Vec<&str> = phases.collect();
        phases.sort_unstable();
        let groups = phases.chunk_by(|one, other| one == other);
        groups.map(|group| format!("{} {}", group.len(), group[0])).collect::<Vec<_>>().join(", ")
    }

    /// Prints each notable finding once, because a live mirror has no summary until it stops.
    fn print_new_findings(
        &self,
        prefix: &str,
        settings: &Settings,
        progress: &Progress,
        reported: &mut HashSet<&'static str>,
    ) {
        let is_verbose = self.verbosity == Verbosity::Verbose;
        if let Some(found) = progress.collection.as_deref().filter(|_| reported.insert("overview"))
        {
            let mut lines = vec![format!("{}: caught up", settings.name)];
            lines.extend(people::status_lines(found, self.verbosity));
            if is_verbose {
                lines.push(collection::overview(found, true));
            } else {
                lines.extend(notes::urgent_findings(settings, &progress.findings, Some(found)));
                reported.extend(progress.findings.iter().map(|finding| finding.cause.name()));
            }
            self.say(&lines.join("\n"));
        }
        for note in &progress.findings {
            let is_logged = note.is_failure || note.cause == Cause::TooLarge;
            let is_wanted = is_verbose || notes::urgent_causes(settings).contains(&note.cause);
            if is_wanted && !is_logged && reported.insert(note.cause.name()) {
                self.say(&format!("{prefix}{}", notes::with_advice(note)));
            }
        }
        let note = notes::direct_messages_note(&progress.findings);
        if let Some(note) = note.filter(|_| !is_verbose && reported.insert("direct messages")) {
            self.say(&format!("{prefix}{note}"));
        }
    }

    /// Reports a mirror's failure immediately, since the other mirrors may run indefinitely.
    pub(super) fn report_early_failure(&self, name: &str, end: &End) {
        self.say(&format!("{name} has ended: {}", text::one_line(&end.to_string())));
    }

    fn say(&self, text: &str) {
        match &self.format {
            OutputFormat::Bar(bar) => terminal::say_above(bar, text),
            OutputFormat::Lines | OutputFormat::Json => terminal::say(text),
        }
    }

    pub(super) fn has_text_summary(&self) -> bool {
        !matches!(self.format, OutputFormat::Json)
    }

    pub(super) fn clear(&self) {
        if let OutputFormat::Bar(bar) = &self.format {
            terminal::update_bar(bar, ProgressBar::finish_and_clear);
        }
    }

    /// Prints the summary. `rules` is set if the run has written to a store.
    pub(super) fn finish(&self, outcome: &RunOutcome, rules: Option<&Rules>) -> anyhow::Result<()> {
        if let OutputFormat::Json = self.format {
            let mut summary = json::summary(outcome, self.seconds());
            summary["rules"] = rules.map(|rules| rules.source.name()).into();
            return terminal::print(summary);
        }
        if self.verbosity != Verbosity::Quiet || outcome.end() != End::Converged {
            terminal::say(text::summary(outcome, self.seconds(), self.verbosity));
            if let Some(Rules { source, is_for_relay }) = rules
                && (*is_for_relay || self.verbosity == Verbosity::Verbose)
            {
                terminal::say(format_args!("rules: {source}"));
            }
        }
        Ok(())
    }

    /// Elapsed seconds. Never zero, so it is safe to divide by.
    fn seconds(&self) -> f64 {
        self.start.elapsed().as_secs_f64().max(f64::EPSILON)
    }
}

/// Counts the downloads and uploads that have an outcome, successful or not.
fn transfer_count(counts: &Counts) -> u64 {
    counts.received + counts.gone + counts.accepted + counts.accepted_duplicate + counts.refused
}
