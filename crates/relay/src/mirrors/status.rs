//! What a mirror shows of itself: its metrics and its lines in the log.

use std::collections::{HashMap, HashSet};

use metrics::Gauge;
use tokio::sync::watch;
use zeolite_mirror::{Cause, Counts, Direction, Finding, Phase, Progress, Settings};

use crate::metrics::{GaugeMaker, Metrics};

#[derive(Clone)]
pub struct MirrorStatus {
    pub settings: Settings,
    pub progress: watch::Receiver<Progress>,
}

/// A series cannot be removed. So the gauges of a mirror that a reload removes become NaN, which
/// fires no alert.
struct MirrorGauges([Gauge; 4]);

impl Drop for MirrorGauges {
    fn drop(&mut self) {
        self.0.iter().for_each(|gauge| gauge.set(f64::NAN));
    }
}

/// Shows the findings of a mirror in the metrics and in the log.
struct FindingsWatch {
    name: String,
    maker: GaugeMaker,
    /// By cause and severity.
    gauges: HashMap<(&'static str, bool), Gauge>,
    /// A failure is logged again if it comes back. A note is logged once.
    logged: HashSet<(&'static str, bool)>,
}

impl FindingsWatch {
    fn show(&mut self, findings: &[Finding], is_final: bool) {
        let key = |finding: &Finding| (finding.cause.name(), finding.is_failure);
        let is_present = |wanted: &(&str, bool)| findings.iter().any(|it| key(it) == *wanted);
        for (_, gauge) in self.gauges.iter().filter(|(key, _)| !is_present(key)) {
            gauge.set(0.0);
        }
        self.logged.retain(|key @ (_, is_failure)| !is_failure || is_present(key));
        for finding in findings {
            let Finding { is_failure, count, what, advice, .. } = finding;
            let (mirror, cause) = (&*self.name, finding.cause.name());
            let severity = if *is_failure { "failure" } else { "note" };
            let labels = [("mirror", mirror), ("cause", cause), ("severity", severity)];
            self.gauges
                .entry(key(finding))
                .or_insert_with(|| self.maker.make(&labels))
                .set(*count as f64);
            // A mirror that ends has a summary.
            if is_final || !self.logged.insert(key(finding)) {
                continue;
            }
            if *is_failure {
                tracing::warn!(mirror, cause, advice, "a mirror is incomplete: {what}");
            } else if finding.cause == Cause::TooLarge {
                tracing::warn!(mirror, cause, advice, "a mirror notes: {what}");
            } else {
                tracing::info!(mirror, cause, advice, "a mirror notes: {what}");
            }
        }
    }
}

impl Drop for FindingsWatch {
    fn drop(&mut self) {
        self.gauges.values().for_each(|gauge| gauge.set(f64::NAN));
    }
}

impl MirrorStatus {
    pub(crate) fn direction(&self) -> &'static str {
        match self.settings.dir {
            Direction::Down => "from",
            Direction::Up => "to",
            Direction::Both => "from and to",
        }
    }

    /// One line for the operator.
    pub fn line(&self) -> String {
        let trouble = self.progress.borrow().trouble.as_deref().map(|why| format!(" ({why})"));
        self.state() + &trouble.unwrap_or_default()
    }

    /// Its direction, upstream and phase.
    pub(crate) fn state(&self) -> String {
        let progress = self.progress.borrow();
        let is_incomplete = progress.phase == Phase::Live && progress.is_incomplete();
        let phase = if is_incomplete { "live, incomplete" } else { progress.phase.name() };
        format!("{} {}: {phase}", self.direction(), self.settings.url)
    }

    /// Keeps the metrics up to date, and logs each new phase, until it is dropped. The series of
    /// the metrics exist from this call on.
    pub fn watch(mut self, metrics: &Metrics) -> impl Future<Output = ()> + Send + use<> {
        let mirror = ("mirror", &*self.settings.name);
        let [connected, live] = [&metrics.mirror_connected, &metrics.mirror_live]
            .map(|series| metrics.gauge(series, &[mirror]));
        let [waiting_down, waiting_up] = ["down", "up"]
            .map(|way| metrics.gauge(&metrics.mirror_waiting, &[mirror, ("direction", way)]));
        let [connections, rounds] = [&metrics.mirror_connections, &metrics.mirror_rounds]
            .map(|series| metrics.counter(series, &[mirror]));
        let events = Counts::default().outcomes().map(|(outcome, _)| {
            metrics.counter(&metrics.mirror_events, &[mirror, ("outcome", outcome)])
        });
        let gauges = MirrorGauges([connected, live, waiting_down, waiting_up]);
        let mut findings = FindingsWatch {
            name: self.settings.name.clone(),
            maker: metrics.gauges(&metrics.mirror_findings),
            gauges: HashMap::new(),
            logged: HashSet::new(),
        };
        // A mirror that a reload renames has counted under its former name.
        let mut counted = self.progress.borrow().counts.clone();
        async move {
            let (mut last, mut has_warned) = (Phase::default(), false);
            let [connected, live, waiting_down, waiting_up] = &gauges.0;
            loop {
                let progress = self.progress.borrow_and_update().clone();
                let is_connected = !matches!(progress.phase, Phase::Connecting | Phase::Finished);
                connected.set(f64::from(is_connected));
                live.set(f64::from(progress.phase == Phase::Live && !progress.is_incomplete()));
                findings.show(&progress.findings, progress.phase == Phase::Finished);
                waiting_down.set(progress.need_waiting as f64);
                waiting_up.set(progress.have_waiting as f64);
                // Differences, since the counters outlive the mirror at a reload.
                connections.increment(progress.counts.connections - counted.connections);
                rounds.increment(progress.counts.rounds - counted.rounds);
                let outcomes = progress.counts.outcomes().into_iter().zip(counted.outcomes());
                for (counter, ((_, count), (_, before))) in events.iter().zip(outcomes) {
                    counter.increment(count.saturating_sub(before));
                }
                counted.clone_from(&progress.counts);
                if let (Phase::Connecting, Some(reason)) = (progress.phase, &progress.trouble)
                    && !has_warned
                {
                    let what = "a mirror cannot reach its upstream and keeps trying";
                    tracing::warn!(mirror = %self.settings.name, reason, "{what}");
                    has_warned = true;
                }
                has_warned &= progress.phase != Phase::Live;
                if progress.phase != last {
                    last = progress.phase;
                    let trouble = progress.trouble.as_deref().unwrap_or("none");
                    tracing::info!(
                        mirror = %self.settings.name, phase = last.name(), trouble,
                        stored = progress.counts.stored, sent = progress.counts.sent, "mirror"
                    );
                }
                if self.progress.changed().await.is_err() {
                    // The mirror has failed for good, which its gauges must continue to show.
                    return std::future::pending().await;
                }
            }
        }
    }
}
