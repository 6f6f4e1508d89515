//! What a mirror shows of itself: its metrics and its lines in the log.

use metrics::Gauge;
use tokio::sync::watch;
use zeolite_mirror::{Counts, Direction, Phase, Progress, Settings};

use crate::metrics::Metrics;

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
        let progress = self.progress.borrow();
        let trouble = progress.trouble.as_deref().map(|why| format!(" ({why})"));
        let (phase, trouble) = (progress.phase.name(), trouble.unwrap_or_default());
        format!("{} {}: {phase}{trouble}", self.direction(), self.settings.url)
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
        // A mirror that a reload renames has counted under its former name.
        let mut counted = self.progress.borrow().counts.clone();
        async move {
            let (mut last, mut has_warned) = (Phase::default(), false);
            let [connected, live, waiting_down, waiting_up] = &gauges.0;
            loop {
                let progress = self.progress.borrow_and_update().clone();
                let is_connected = !matches!(progress.phase, Phase::Connecting | Phase::Finished);
                connected.set(f64::from(is_connected));
                live.set(f64::from(progress.phase == Phase::Live));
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
