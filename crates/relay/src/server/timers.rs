//! Periodic tasks.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tokio::time::{MissedTickBehavior, interval};

use super::AppState;
use super::threads::Threads;
use crate::config::Config;
use crate::conn;
use crate::ingest::AdmitterInput;
use crate::limits::{
    ACTIVITY_SAMPLE_S, HEAP_TRIM_PERIOD_S, KEEP_ALIVE_CHECKS_PER_S, LOG_PERIOD_S,
    REVOCATION_POLL_PERIOD,
};
use crate::live::fanout::FanoutInput;
use crate::metrics::problems::Condition;
use crate::query::JobOwner;
use crate::system::memory::release_free_memory;

/// Sends ticks to the fan-out and the admitter, and runs periodic housekeeping.
pub(super) fn every_second(threads: &Threads) -> impl Future<Output = ()> + Send + 'static {
    let app = Arc::clone(&threads.app);
    let admitter = threads.admitter.clone();
    let clock = threads.clock;
    let daily_quota = threads.daily_quota.clone();
    let failed = threads.failed();
    async move {
        let start = Instant::now();
        let mut second = interval(Duration::from_secs(1));
        second.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for seconds in 1_u64.. {
            second.tick().await;
            app.send_to_fanout(FanoutInput::Tick(start.elapsed())).await;
            // If the inbox is full, expiry can wait for the next tick.
            let _later = admitter.try_send(AdmitterInput::Expire(clock.now()));
            app.reconciliations.end_idle(Instant::now());
            app.clients.sweep();
            app.registry.tracking.recent.tick(Instant::now());
            app.wrong_codes.sweep();
            app.unknown_signer_messages.sweep();
            if let Some(quota) = daily_quota.clone().filter(|quota| quota.tick()) {
                _ = tokio::task::spawn_blocking(move || quota.save()).await;
            }
            app.pacer.tick();
            app.metrics.run_upkeep();
            app.metrics.problems.expire(Instant::now());
            if seconds.is_multiple_of(ACTIVITY_SAMPLE_S) {
                app.metrics.activity.take_sample(app.registry.len());
            }
            if app.store.must_reopen() {
                failed.cancel();
            }
            if seconds.is_multiple_of(LOG_PERIOD_S) {
                conn::log::reset_rate_limits();
            }
            if seconds.is_multiple_of(HEAP_TRIM_PERIOD_S) {
                _ = tokio::task::spawn_blocking(release_free_memory).await;
            }
        }
    }
}

/// Pings idle clients, and enforces the limit on total client memory.
pub(crate) fn watch_clients(
    app: Arc<AppState>,
    config: &Config,
) -> impl Future<Output = ()> + use<> {
    let (ping_s, bytes_max) = (config.server.ping_s, config.server.client_memory_bytes_max);
    async move {
        let mut timer = interval(Duration::from_secs(1) / KEEP_ALIVE_CHECKS_PER_S as u32);
        timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let memory_check_is_due = app.scheduler.memory_check_is_due();
        let mut nth = 0;
        loop {
            tokio::select! {
                _ = timer.tick() => {
                    app.registry.keep_alive(nth, ping_s);
                    nth += 1;
                }
                () = memory_check_is_due.notified() => {}
            }
            let (bytes, closed) = app.scheduler.check_memory(|| {
                let (bytes, closed) = app.registry.enforce_memory_limit(bytes_max);
                if closed > 0 {
                    app.scheduler.clear_closing();
                }
                (bytes, closed)
            });
            app.metrics.client_memory_bytes.set(bytes as f64);
            app.metrics.clients_shed.increment(closed);
            if closed > 0 {
                let what = "clients used too much memory; disconnected the heaviest ones";
                tracing::warn!(bytes, closed, "{what}");
                let cause = format!(
                    "clients were disconnected for using over {} MiB together",
                    bytes_max >> 20
                );
                app.metrics.problems.report_incident(Condition::ClientMemoryExhausted, cause);
            }
        }
    }
}

/// Closes the open requests of a private relay's former members, however they lost membership.
pub(crate) async fn watch_members(app: Arc<AppState>) {
    let mut timer = interval(REVOCATION_POLL_PERIOD);
    timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut checked = Weak::new();
    loop {
        timer.tick().await;
        let policy = Arc::downgrade(&app.policy.current());
        if policy.ptr_eq(&checked) {
            continue;
        }
        checked = policy;
        app.reconciliations.close_for_former_members();
        for subscription in app.member_subscriptions.close_for_former_members() {
            let conn = subscription.conn.id;
            app.scheduler.cancel(conn, JobOwner::Subscription(subscription.key));
            app.send_to_fanout(FanoutInput::Detach(conn, subscription.key)).await;
        }
    }
}
