//! Periodic checks for the problems that no other code path reports.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::{MissedTickBehavior, interval};
use zeolite_mirror::{Cause, Finding};
use zeolite_store::Store;

use crate::config::{Config, host_limits};
use crate::data_dir::backup_status;
use crate::http::HttpState;
use crate::metrics::problems::Condition;
use crate::mirrors::{MirrorStatus, is_connected};
use crate::server::AppState;

const CHECK_PERIOD: Duration = Duration::from_secs(1);

/// A search scans at most this many unindexed events, so with a larger lag it misses results.
const SEARCH_LAG_EVENTS_MAX: u64 = 5_000;

/// How long the index lag may exceed [`SEARCH_LAG_EVENTS_MAX`] before it is reported.
const SEARCH_LAG_GRACE: Duration = Duration::from_secs(30);

/// How long a mirror may be down before it is reported: enough for an upstream to restart.
const MIRROR_OUTAGE_GRACE: Duration = Duration::from_secs(600);

/// What the checks remember between runs.
#[derive(Default)]
pub(in crate::http) struct CheckState {
    search_lag: ConditionTimer,
    /// One outage timer per mirror, in configuration order.
    mirror_outages: Vec<ConditionTimer>,
    mirror_failures: Vec<ConditionTimer>,
    /// [`Store::skipped`] at the last run.
    corrupt_reads: u64,
}

/// Measures how long a condition has been continuously true.
#[derive(Default)]
struct ConditionTimer(Option<Instant>);

impl ConditionTimer {
    fn observe(&mut self, is_true: bool, now: Instant) -> Duration {
        self.0 = is_true.then(|| self.0.unwrap_or(now));
        self.0.map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
    }
}

impl HttpState {
    pub(crate) async fn watch_problems(self: Arc<Self>, app: Arc<AppState>) {
        let mut ticks = interval(CHECK_PERIOD);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // The first tick is immediate, and a cluster node needs a moment to get ready.
        ticks.tick().await;
        let mut file_bytes = 0;
        loop {
            if std::mem::replace(&mut file_bytes, app.store.file_bytes()) != file_bytes {
                let store = app.store.clone();
                _ = tokio::task::spawn_blocking(move || store.preallocate_for_removals()).await;
            }
            ticks.tick().await;
            self.check_problems(&app);
        }
    }

    pub(super) fn check_problems(&self, app: &AppState) {
        let (problems, store) = (&app.metrics.problems, &app.store);
        let mut history = self.check_state.lock();
        let now = Instant::now();
        self.monitor.report_health_problems();
        problems.set(Condition::SizeLimitTooHigh, host_limits::disk_warning(&self.config, store));
        problems.set(Condition::StoreNearlyFull, low_space_warning(&self.config, store));
        problems.set(Condition::SearchStalled, history.search_stall(app, now));
        problems.set(Condition::MirrorDown, history.dead_mirrors(&self.mirrors, now));
        problems.set(Condition::MirrorIncomplete, history.incomplete_mirrors(&self.mirrors, now));
        backup_status::report(store.dir(), problems);
        let skipped = store.skipped();
        if std::mem::replace(&mut history.corrupt_reads, skipped) < skipped {
            let cause = format!("corrupt events were left out of query results {skipped} times");
            problems.report_incident(Condition::CorruptRecords, cause);
        }
    }
}

impl CheckState {
    fn search_stall(&mut self, app: &AppState, now: Instant) -> Option<String> {
        let (_, lag) = app.search_progress();
        let lag_time = self.search_lag.observe(lag > SEARCH_LAG_EVENTS_MAX, now);
        #[cfg(feature = "search")]
        if let Some(problem) = app.search.as_ref().and_then(|index| index.problem()) {
            return Some(problem);
        }
        (lag_time >= SEARCH_LAG_GRACE)
            .then(|| format!("the search index is {lag} events behind, so searches miss some"))
    }

    fn dead_mirrors(&mut self, mirrors: &[MirrorStatus], now: Instant) -> Vec<String> {
        self.mirror_outages.resize_with(mirrors.len(), ConditionTimer::default);
        let mut causes = Vec::new();
        for (mirror, outage) in mirrors.iter().zip(&mut self.mirror_outages) {
            let progress = mirror.progress.borrow();
            let down_time = outage.observe(!is_connected(&progress), now);
            if down_time >= MIRROR_OUTAGE_GRACE {
                let (name, minutes) = (&mirror.settings.name, down_time.as_secs() / 60);
                let reason = progress.trouble.as_deref().unwrap_or("no upstream responds");
                causes.push(format!("mirror {name} has been down for {minutes} minutes: {reason}"));
            }
        }
        causes
    }

    fn incomplete_mirrors(&mut self, mirrors: &[MirrorStatus], now: Instant) -> Vec<String> {
        self.mirror_failures.resize_with(mirrors.len(), ConditionTimer::default);
        let mut causes = Vec::new();
        for (mirror, timer) in mirrors.iter().zip(&mut self.mirror_failures) {
            let progress = mirror.progress.borrow();
            let is_lasting = timer.observe(progress.is_incomplete(), now) >= MIRROR_OUTAGE_GRACE;
            // Waiting does not help with private kinds.
            let is_due =
                |it: &&Finding| it.is_failure && (is_lasting || it.cause == Cause::PrivateUnread);
            if let Some(Finding { what, advice, .. }) = progress.findings.iter().find(is_due) {
                let name = &mirror.settings.name;
                causes.push(format!("mirror {name} is incomplete: {what}; next: {advice}"));
            }
        }
        causes
    }
}

/// Warns below 10 % free capacity, unless there is a size limit, which has a warning of its own.
fn low_space_warning(config: &Config, store: &Store) -> Option<String> {
    let (room, capacity) = (store.room_bytes(), store.capacity_bytes());
    let is_close = !store.is_full() && room < capacity / 10;
    (is_close && config.store.events_bytes_max.is_none()).then(|| {
        format!("the store has {} of {} MiB left for new events", room >> 20, capacity >> 20)
    })
}

#[cfg(test)]
mod tests {
    use tokio::sync::watch;
    use zeolite_mirror::{Phase, Progress, Settings};

    use super::*;

    #[test]
    fn mirror_is_down_only_after_an_uninterrupted_outage() {
        let (sender, progress) = watch::channel(Progress::default());
        let mirrors = [MirrorStatus { settings: Settings::default(), progress }];
        let (mut history, start) = (CheckState::default(), Instant::now());
        for (minute, phase, problems) in [
            (0, Phase::Connecting, 0),
            (9, Phase::Live, 0),
            (10, Phase::Connecting, 0),
            (19, Phase::Connecting, 0),
            (20, Phase::Connecting, 1),
            (21, Phase::Finished, 1),
            (22, Phase::Live, 0),
        ] {
            sender.send_modify(|progress| progress.phase = phase);
            let now = start + Duration::from_secs(60 * minute);
            assert_eq!(history.dead_mirrors(&mirrors, now).len(), problems, "minute {minute}");
        }
    }
}
