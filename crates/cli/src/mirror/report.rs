//! Prints the progress of the mirrors, and a summary at their end.

mod collection;
mod json;
mod people;
mod text;

use std::collections::HashSet;
use std::io::IsTerminal;
use std::sync::Arc;
use std::time::{Duration, Instant};

use indicatif::ProgressBar;
use zeolite_mirror::{Cause, Counts, End, Phase, Progress};
use zeolite_relay::mirrors::MirrorStatus;

use self::people::Detail;
use super::args::CommandLine;
use super::outcome::RunOutcome;
use crate::commands::restore_lines::time_left;
use crate::commands::terminal;

/// Time between two lines where there is no terminal, unless the phase changes.
const LINE_EVERY: Duration = Duration::from_secs(10);

#[derive(Clone)]
enum Form {
    /// On a terminal.
    Bar(ProgressBar),
    /// On standard error.
    Lines,
    /// One object a line on standard output.
    Json,
}

#[derive(Clone)]
pub(super) struct Reporter {
    form: Form,
    detail: Detail,
    statuses: Arc<[MirrorStatus]>,
    start: Instant,
}

impl Reporter {
    pub(super) fn new(cli: &CommandLine, statuses: Vec<MirrorStatus>, start: Instant) -> Self {
        // The figures of a collector leave little room for a bar.
        let template = if statuses.iter().any(|status| status.settings.is_collector()) {
            "{elapsed:>3} {bar:6} {wide_msg}"
        } else {
            "[{elapsed_precise}] {wide_bar} {pos}/{len} {msg}"
        };
        let form = if cli.json {
            Form::Json
        } else if std::io::stderr().is_terminal() {
            Form::Bar(terminal::progress_bar(Some(0), template))
        } else {
            Form::Lines
        };
        let detail = if cli.verbose { Detail::Verbose } else { Detail::Short };
        Self { form, detail, statuses: statuses.into(), start }
    }

    /// Shows the progress of one of the mirrors until it is gone.
    pub(super) async fn watch(self, mut status: MirrorStatus) {
        let name = (self.statuses.len() > 1).then_some(status.settings.name.as_str());
        let prefix = name.map(|name| format!("{name}: ")).unwrap_or_default();
        let mut last: Option<(Phase, Instant)> = None;
        let mut told = HashSet::new();
        // A collector that stays live has no summary for a long time.
        let mut owes_overview = !status.settings.once && !status.settings.dry_run;
        let is_short = self.detail == Detail::Short && !status.settings.people.is_empty();
        while status.progress.changed().await.is_ok() {
            let progress = status.progress.borrow_and_update().clone();
            let is_due = last.is_none_or(|(phase, shown)| {
                phase != progress.phase || shown.elapsed() >= LINE_EVERY
            });
            let seconds = self.seconds();
            if let (Phase::Live, Some(found)) = (progress.phase, &progress.collection)
                && std::mem::take(&mut owes_overview)
            {
                let mut lines = vec![format!("{}: caught up", status.settings.name)];
                lines.extend(people::verdicts(found, self.detail));
                if is_short {
                    lines.extend(people::advice(found, &progress.findings));
                    told.extend(progress.findings.iter().map(|finding| finding.cause.name()));
                } else {
                    lines.push(collection::overview(found, true));
                }
                self.tell(&lines.join("\n"));
            }
            self.tell_notes(&prefix, &progress, &mut told);
            match &self.form {
                Form::Bar(bar) => self.draw(bar, seconds),
                Form::Lines if !is_due => continue,
                Form::Lines => terminal::say(prefix.clone() + &text::line(&progress, seconds)),
                // The mirror continues if standard output is closed.
                Form::Json => _ = terminal::print(json::progress(name, &progress, seconds)),
            }
            last = Some((progress.phase, Instant::now()));
        }
    }

    /// Shows all mirrors in one bar.
    fn draw(&self, bar: &ProgressBar, seconds: f64) {
        let mut done = 0;
        let mut known = 0;
        let mut stored = 0;
        for status in self.statuses.iter() {
            let counts = &status.progress.borrow().counts;
            done += moved(counts);
            known += counts.need + counts.have;
            stored += counts.stored;
        }
        bar.set_length(known.max(done));
        bar.set_position(done);
        let rate = done as f64 / seconds;
        bar.set_message(if let [only] = &*self.statuses {
            let progress = only.progress.borrow();
            let phase = progress.phase.name();
            let left = time_left(progress.time_left.map(|time| time.as_secs()));
            match &progress.collection {
                Some(found) => {
                    format!("{phase}: {stored} stored{left}, {}", collection::brief(found))
                }
                None => format!("{phase} {rate:.0}/s{left}"),
            }
        } else {
            format!("{stored} stored, {rate:.0}/s, mirrors: {}", self.phases())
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

    /// Prints each note of a live mirror once. Failures, and events that are too large, are warnings of
    /// the log.
    fn tell_notes(&self, prefix: &str, progress: &Progress, told: &mut HashSet<&'static str>) {
        let notes =
            progress.findings.iter().filter(|it| !it.is_failure && it.cause != Cause::TooLarge);
        for note in notes.filter(|it| progress.phase == Phase::Live && told.insert(it.cause.name()))
        {
            self.tell(&format!("{prefix}{}", text::finding(note)));
        }
    }

    /// Reports a mirror that has failed while others go on, possibly for ever.
    pub(super) fn tell_early_failure(&self, name: &str, end: &End) {
        self.say(&format!("{name} has ended: {}", text::one_line(&end.to_string())));
    }

    /// Prints what the JSON reports have as members.
    fn tell(&self, text: &str) {
        if !matches!(self.form, Form::Json) {
            self.say(text);
        }
    }

    fn say(&self, text: &str) {
        match &self.form {
            Form::Bar(bar) => bar.suspend(|| terminal::say(text)),
            Form::Lines | Form::Json => terminal::say(text),
        }
    }

    pub(super) fn has_text_summary(&self) -> bool {
        !matches!(self.form, Form::Json)
    }

    pub(super) fn finish(&self, outcome: &RunOutcome) -> anyhow::Result<()> {
        if let Form::Json = self.form {
            return terminal::print(json::summary(outcome, self.seconds()));
        }
        if let Form::Bar(bar) = &self.form {
            bar.finish_and_clear();
        }
        terminal::say(text::summary(outcome, self.seconds(), self.detail));
        Ok(())
    }

    /// Since the start, and never 0.
    fn seconds(&self) -> f64 {
        self.start.elapsed().as_secs_f64().max(f64::EPSILON)
    }
}

/// How many events were moved.
fn moved(counts: &Counts) -> u64 {
    counts.received + counts.gone + counts.accepted + counts.accepted_duplicate + counts.refused
}
