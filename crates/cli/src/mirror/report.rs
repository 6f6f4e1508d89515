//! Prints the progress of a mirror, and a summary at its end.

use std::collections::HashSet;
use std::fmt::Write as _;
use std::io::IsTerminal;
use std::time::{Duration, Instant};

use indicatif::ProgressBar;
use serde_json::{Value, json};
use zeolite_mirror::{Cause, Counts, Finding, Phase, Progress, Summary};
use zeolite_relay::mirrors::MirrorStatus;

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
    status: MirrorStatus,
    start: Instant,
}

impl Reporter {
    pub(super) fn new(is_json: bool, status: MirrorStatus, start: Instant) -> Self {
        let template = "[{elapsed_precise}] {wide_bar} {pos}/{len} {msg}";
        let form = match std::io::stderr().is_terminal() {
            _ if is_json => Form::Json,
            true => Form::Bar(terminal::progress_bar(Some(0), template)),
            false => Form::Lines,
        };
        Self { form, status, start }
    }

    /// Shows the progress until the mirror is gone.
    pub(super) async fn watch(mut self) {
        let mut last: Option<(Phase, Instant)> = None;
        let mut told = HashSet::new();
        while self.status.progress.changed().await.is_ok() {
            let progress = self.status.progress.borrow_and_update().clone();
            let is_due = last.is_none_or(|(phase, shown)| {
                phase != progress.phase || shown.elapsed() >= LINE_EVERY
            });
            let seconds = self.seconds();
            self.tell_notes(&progress, &mut told);
            match &self.form {
                Form::Bar(bar) => {
                    let (done, known) = moved(&progress.counts);
                    bar.set_length(known.max(done));
                    bar.set_position(done);
                    let rate = done as f64 / seconds;
                    bar.set_message(format!("{} {rate:.0}/s", progress.phase.name()));
                }
                Form::Lines if !is_due => continue,
                Form::Lines => terminal::say(line(&progress, seconds)),
                // The mirror continues if standard output is closed.
                Form::Json => _ = terminal::print(progress_object(&progress, seconds)),
            }
            last = Some((progress.phase, Instant::now()));
        }
    }

    /// Prints each note of a live mirror once. Failures, and events that are too large, are warnings of
    /// the log.
    fn tell_notes(&self, progress: &Progress, told: &mut HashSet<&'static str>) {
        let notes =
            progress.findings.iter().filter(|it| !it.is_failure && it.cause != Cause::TooLarge);
        for note in notes.filter(|it| progress.phase == Phase::Live && told.insert(it.cause.name()))
        {
            match &self.form {
                Form::Bar(bar) => bar.println(finding_text(note)),
                Form::Lines => terminal::say(finding_text(note)),
                Form::Json => {}
            }
        }
    }

    pub(super) fn finish(&self, summary: &Summary) -> anyhow::Result<()> {
        let findings = self.status.progress.borrow().findings.clone();
        if let Form::Json = self.form {
            return terminal::print(summary_object(summary, &findings, self.seconds()));
        }
        if let Form::Bar(bar) = &self.form {
            bar.finish_and_clear();
        }
        terminal::say(summary_text(&self.status, summary, self.seconds()));
        findings.iter().map(finding_text).for_each(terminal::say);
        Ok(())
    }

    /// Since the start, and never 0.
    fn seconds(&self) -> f64 {
        self.start.elapsed().as_secs_f64().max(f64::EPSILON)
    }
}

/// How many events were moved, and how many are known to be missing on either side.
fn moved(counts: &Counts) -> (u64, u64) {
    let done = counts.received + counts.gone + counts.accepted + counts.accepted_duplicate;
    (done + counts.refused, counts.need + counts.have)
}

fn line(progress: &Progress, seconds: f64) -> String {
    let Progress { phase, counts, need_waiting, have_waiting, trouble, .. } = progress;
    let rate = moved(counts).0 as f64 / seconds;
    let trouble = trouble.as_ref().map(|trouble| format!("; {trouble}")).unwrap_or_default();
    format!(
        "{}: {} stored, {} sent, {need_waiting} to fetch, {have_waiting} to send, \
         {rate:.0} events/s{trouble}",
        phase.name(),
        counts.stored,
        counts.sent,
    )
}

fn with_counts(mut report: Value, counts: &Counts) -> Value {
    let more = [
        ("offered_down", counts.need),
        ("offered_up", counts.have),
        ("rounds", counts.rounds),
        ("pages", counts.pages),
        ("splits", counts.splits),
        ("connections", counts.connections),
        ("dense_seconds", counts.dense_seconds),
    ];
    for (name, count) in counts.outcomes().into_iter().chain(more) {
        report[name] = count.into();
    }
    report
}

fn progress_object(progress: &Progress, seconds: f64) -> Value {
    let report = json!({
        "type": "progress",
        "phase": progress.phase.name(),
        "method": progress.method.unwrap_or("unknown"),
        "seconds": seconds,
        "to_fetch": progress.need_waiting,
        "to_send": progress.have_waiting,
        "trouble": progress.trouble,
        "findings": progress.findings.iter().map(finding_object).collect::<Value>(),
    });
    with_counts(report, &progress.counts)
}

fn summary_object(Summary { end, counts }: &Summary, findings: &[Finding], seconds: f64) -> Value {
    let report = json!({
        "type": "summary",
        "end": end.to_string(),
        "success": end.is_success(),
        "seconds": seconds,
        "events_per_s": moved(counts).0 as f64 / seconds,
        "rss_bytes_max": rss_bytes_max(),
        "refused_here": counts.refused_here,
        "refused_there": counts.refused_there,
        "findings": findings.iter().map(finding_object).collect::<Value>(),
    });
    with_counts(report, counts)
}

fn finding_object(finding: &Finding) -> Value {
    json!({
        "cause": finding.cause.name(),
        "failure": finding.is_failure,
        "count": finding.count,
        "what": finding.what,
        "advice": finding.advice,
    })
}

fn finding_text(finding: &Finding) -> String {
    let label = if finding.is_failure { "missing" } else { "note" };
    format!("{label}: {}\n  next: {}", finding.what, finding.advice)
}

/// The most memory that this process held, where the system tells.
fn rss_bytes_max() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let text = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    let kib: u64 = text.trim().strip_suffix(" kB")?.trim().parse().ok()?;
    Some(kib << 10)
}

fn summary_text(status: &MirrorStatus, Summary { end, counts }: &Summary, seconds: f64) -> String {
    let down = [
        (counts.need, "offered: missing here"),
        (counts.received, "received"),
        (counts.stored, "stored"),
        (counts.duplicate, "duplicates"),
        (counts.ephemeral, "ephemeral, passed on"),
        (counts.gone, "listed and then not given"),
        (counts.unasked, "not asked for, dropped"),
    ];
    let up = [
        (counts.have, "missing there"),
        (counts.sent, "sent"),
        (counts.accepted, "accepted"),
        (counts.accepted_duplicate, "accepted, there already"),
    ];
    let both = [
        (counts.rounds, "rounds of reconciliation"),
        (counts.pages, "pages"),
        (counts.dense_seconds, "seconds with more events than a page"),
    ];
    let down = down.into_iter().filter(|_| status.settings.dir.is_down());
    let up = up.into_iter().filter(|_| status.settings.dir.is_up());
    let rows = down.chain(up).chain(both).map(|(count, what)| (count, what.to_owned()));
    let refused = [("here", &counts.refused_here), ("there", &counts.refused_there)];
    let refused = refused.into_iter().flat_map(|(side, reasons)| {
        reasons.iter().map(move |(reason, count)| (*count, format!("refused {side}: {reason}")))
    });
    let mut text = format!("{}: {end}\n", status.settings.url);
    for (at, (count, what)) in rows.chain(refused).enumerate() {
        // The first row is shown even if it is 0, since people look for it.
        if count > 0 || at == 0 {
            writeln!(text, "{count:>12} {what}").expect("writing to a string cannot fail");
        }
    }
    let rate = moved(counts).0 as f64 / seconds;
    text + &format!("{rate:>12.0} events/s in {seconds:.2} s")
}
