//! Reports a mirror's progress in the metrics and the log.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use zeolite_mirror::{Cause, Counts, Direction, Finding, Phase, Progress, Settings, UpstreamState};

use super::collector_metrics::CollectorMetrics;
use crate::limits::COLLECTOR_WARNING_PERIOD;
use crate::metrics::{Metrics, ScopedGauge};

/// A running mirror's settings and its latest progress.
#[derive(Clone)]
pub struct MirrorStatus {
    pub settings: Settings,
    pub progress: watch::Receiver<Progress>,
}

/// Reports a mirror's findings (diagnostics) in the metrics and the log.
struct FindingsReporter {
    name: String,
    metrics: Arc<Metrics>,
    /// One gauge per `(cause, is_failure)`.
    gauges: HashMap<(&'static str, bool), ScopedGauge>,
    /// When each finding was logged. Recurring failures are logged again, other findings only once.
    logged: HashMap<(&'static str, bool), Instant>,
    /// The minimum time between log lines for a recurring failure.
    relog_interval: Duration,
}

impl FindingsReporter {
    fn report(&mut self, findings: &[Finding], is_final: bool) {
        let key = |finding: &Finding| (finding.cause.name(), finding.is_failure);
        let is_present = |wanted: &(&str, bool)| findings.iter().any(|it| key(it) == *wanted);
        for (_, gauge) in self.gauges.iter().filter(|(key, _)| !is_present(key)) {
            gauge.set(0.0);
        }
        self.logged.retain(|key @ (_, is_failure), at| {
            !is_failure || is_present(key) || at.elapsed() < self.relog_interval
        });
        for finding in findings {
            let Finding { is_failure, count, what, advice, .. } = finding;
            let (mirror, cause) = (&*self.name, finding.cause.name());
            let severity = if *is_failure { "failure" } else { "note" };
            let labels = [("mirror", mirror), ("cause", cause), ("severity", severity)];
            let register = || self.metrics.scoped_gauge(&self.metrics.mirror_findings, &labels);
            self.gauges.entry(key(finding)).or_insert_with(register).set(*count as f64);
            // Don't log a finished mirror's findings, which appear in its summary.
            if is_final || self.logged.contains_key(&key(finding)) {
                continue;
            }
            self.logged.insert(key(finding), Instant::now());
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

impl MirrorStatus {
    pub(crate) fn direction(&self) -> &'static str {
        match self.settings.dir {
            Direction::Down => "from",
            Direction::Up => "to",
            Direction::Both => "from and to",
        }
    }

    /// A one-line, human-readable status, including the latest error.
    pub fn line(&self) -> String {
        let trouble = self.progress.borrow().trouble.as_deref().map(|why| format!(" ({why})"));
        self.state() + &trouble.unwrap_or_default()
    }

    /// Formats the mirror's direction, upstream and phase, such as "from URL: live".
    pub(crate) fn state(&self) -> String {
        let progress = self.progress.borrow();
        let phase = match progress.phase {
            Phase::Live if misses_new_events(&progress) && !progress.is_incomplete() => "not live",
            Phase::Live if !is_live(&progress) => "live, incomplete",
            phase => phase.name(),
        };
        let upstream = match self.relays(&progress) {
            Some(relays) => relays,
            None => self.settings.url.to_string(),
        };
        format!("{} {upstream}: {phase}", self.direction())
    }

    /// Formats a collector's upstream count, such as "12 relays". `None` for a plain mirror.
    pub(crate) fn relays(&self, progress: &Progress) -> Option<String> {
        let count = match &progress.collection {
            Some(collection) => collection.upstreams.len(),
            None if self.settings.is_collector() => self.settings.upstreams().len(),
            None => return None,
        };
        Some(format!("{count} {}", if count == 1 { "relay" } else { "relays" }))
    }

    /// Registers the mirror's metrics, and returns a future that updates them and logs phase
    /// changes until it is dropped.
    pub fn watch(mut self, metrics: &Arc<Metrics>) -> impl Future<Output = ()> + Send + use<> {
        let mirror = ("mirror", &*self.settings.name);
        let [connected, live] = [&metrics.mirror_connected, &metrics.mirror_live]
            .map(|series| metrics.scoped_gauge(series, &[mirror]));
        let [waiting_down, waiting_up] = ["down", "up"].map(|way| {
            metrics.scoped_gauge(&metrics.mirror_waiting, &[mirror, ("direction", way)])
        });
        let [connections, rounds] = [&metrics.mirror_connections, &metrics.mirror_rounds]
            .map(|series| metrics.counter(series, &[mirror]));
        let events = Counts::default().outcomes().map(|(outcome, _)| {
            metrics.counter(&metrics.mirror_events, &[mirror, ("outcome", outcome)])
        });
        let is_collector = self.settings.is_collector();
        let mut collector = is_collector.then(|| {
            let progress = self.progress.borrow();
            CollectorMetrics::new(metrics, &self.settings.name, progress.collection.as_deref())
        });
        let mut findings = FindingsReporter {
            name: self.settings.name.clone(),
            metrics: Arc::clone(metrics),
            gauges: HashMap::new(),
            logged: HashMap::new(),
            relog_interval: if is_collector { COLLECTOR_WARNING_PERIOD } else { Duration::ZERO },
        };
        // Start from the current totals: a renamed mirror reported them under its old name.
        let mut counted = self.progress.borrow().counts.clone();
        async move {
            let (mut last, mut has_warned) = (Phase::default(), false);
            loop {
                let progress = self.progress.borrow_and_update().clone();
                connected.set(f64::from(is_connected(&progress)));
                live.set(f64::from(is_live(&progress)));
                if let (Some(series), Some(collection)) = (&mut collector, &progress.collection) {
                    series.report(collection);
                }
                findings.report(&progress.findings, progress.phase == Phase::Finished);
                waiting_down.set(progress.need_waiting as f64);
                waiting_up.set(progress.have_waiting as f64);
                // Add deltas, because the counters survive reloads that restart the mirror.
                connections
                    .increment(progress.counts.connections.saturating_sub(counted.connections));
                rounds.increment(progress.counts.rounds.saturating_sub(counted.rounds));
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
                    // The mirror has failed permanently. Stay alive so its gauges keep showing
                    // that.
                    return std::future::pending().await;
                }
            }
        }
    }
}

/// A collector is connected unless all of its upstreams fail. In a cluster it may have none.
pub(crate) fn is_connected(progress: &Progress) -> bool {
    let is_running = !matches!(progress.phase, Phase::Connecting | Phase::Finished);
    let Some(collection) = &progress.collection else { return is_running };
    let failing = collection.count(UpstreamState::Dead) + collection.count(UpstreamState::Refused);
    is_running && (collection.upstreams.is_empty() || failing < collection.upstreams.len())
}

/// Whether the mirror is connected, in sync and receiving new events. For a collector, only
/// configured upstreams and people count, because some discovered relay is always failing.
pub(crate) fn is_live(progress: &Progress) -> bool {
    progress.phase == Phase::Live
        && is_connected(progress)
        && !progress.is_incomplete()
        && !misses_new_events(progress)
}

/// Whether new events arrive only by periodic sync, because no upstream has a live subscription.
pub(super) fn misses_new_events(progress: &Progress) -> bool {
    let has_others =
        progress.collection.as_ref().is_some_and(|it| it.count(UpstreamState::Live) > 0);
    !has_others && progress.findings.iter().any(|finding| finding.cause == Cause::NotLive)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use zeolite_mirror::{Collection, Input, Machine, RelayLimits, Side, UpstreamReport};
    use zeolite_proto::Timestamp;

    use super::*;

    fn collector(named: &[UpstreamState], listed: &[UpstreamState]) -> Progress {
        let mut collection = Collection::default();
        for (at, state) in named.iter().chain(listed).enumerate() {
            let mut upstream = UpstreamReport::default();
            upstream.is_named = at < named.len();
            upstream.state = *state;
            collection.upstreams.push(upstream);
        }
        Progress {
            phase: Phase::Live,
            collection: Some(Arc::new(collection)),
            ..Progress::default()
        }
    }

    #[test]
    fn unanswered_subscription_is_not_live_unless_other_upstreams_are() {
        let mut machine = Machine::new(Settings { live_only: true, ..Settings::default() }, 0);
        let connected = Input::Connected { wall: Timestamp(1), limits: RelayLimits::default() };
        for (second, input) in [(0, connected), (3, Input::DeadlineReached)] {
            machine.handle(Duration::from_secs(second), Side::From, input);
            while machine.poll().is_some() {}
        }
        let mut alone = machine.progress().clone();
        assert_eq!((alone.phase, alone.findings[0].cause), (Phase::Live, Cause::NotLive));
        // Without `live_only`, this finding is informational rather than a failure.
        alone.findings[0].is_failure = false;
        assert!(!is_live(&alone));
        for (other, expected) in [(UpstreamState::Complete, false), (UpstreamState::Live, true)] {
            let progress =
                Progress { findings: alone.findings.clone(), ..collector(&[other], &[]) };
            assert_eq!(is_live(&progress), expected, "{other:?}");
        }
    }

    #[test]
    fn collector_is_connected_unless_all_its_upstreams_fail() {
        use UpstreamState::{Behind, Complete, Dead, Live, Refused};
        for (progress, expected) in [
            (collector(&[Live, Complete], &[Dead, Refused, Behind]), [true, true]),
            (collector(&[Refused], &[Dead]), [false, false]),
            (collector(&[], &[Dead]), [false, false]),
            (collector(&[], &[]), [true, true]),
        ] {
            assert_eq!([is_connected(&progress), is_live(&progress)], expected, "{progress:?}");
        }
    }
}
