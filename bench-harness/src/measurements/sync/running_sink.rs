//! Keeps the sink's relay running during a sync, and measures what a client of it experiences.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use zeolite_loadgen::Target;
use zeolite_loadgen::aging::time_deliveries;

use crate::data::results::Usage;
use crate::testbed::instance::Instance;
use crate::testbed::latency_probe::{STALL_TIMEOUT, percentile_ms};
use crate::testbed::process::Process;

/// Name of the engine file overrides for a sink whose relay is running.
const OVERRIDES: &str = "sync:running";

pub(super) type Latencies = Vec<(&'static str, f64)>;

pub(super) fn start(sink: &Instance<'_>) -> anyhow::Result<Process> {
    sink.configure_for(OVERRIDES)?;
    sink.start()
}

/// Runs `sync` while one client of the sink publishes notes and another receives them.
pub(super) fn time_client_during<T>(
    sink: &Instance<'_>,
    sync: impl FnOnce() -> anyhow::Result<T>,
) -> anyhow::Result<(T, Latencies)> {
    let target = Target::new(&sink.url(), None, STALL_TIMEOUT)?;
    let is_done = AtomicBool::new(false);
    let (synced, times) = thread::scope(|scope| {
        let client = scope.spawn(|| time_deliveries(&target, || is_done.load(Ordering::Relaxed)));
        let synced = sync();
        is_done.store(true, Ordering::Relaxed);
        (synced, client.join().expect("the client does not panic"))
    });
    let synced = synced?;
    let (ok, delivery): (Vec<_>, Vec<_>) = times?.into_iter().unzip();
    let latencies = vec![
        ("client_notes", ok.len() as f64),
        ("ok_p99_ms", percentile_ms(&ok, 99)),
        ("delivery_p99_ms", percentile_ms(&delivery, 99)),
    ];
    Ok((synced, latencies))
}

/// The combined usage of the sync command and the sink's relay.
pub(super) fn total_usage(command: Usage, relay: Usage) -> Usage {
    Usage {
        cpu_s: command.cpu_s + relay.cpu_s,
        anonymous_peak_bytes: command.anonymous_peak_bytes + relay.anonymous_peak_bytes,
    }
}
