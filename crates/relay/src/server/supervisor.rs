//! Starts threads, detects their panics, and joins them.
//!
//! `threads` starts a relay's threads through a [`Supervisor`], and they stop with their `Core`.
//! The table lists all other threads. The first six outlive a reload, so the process owns them.
//!
//! | threads | owner | why |
//! |---|---|---|
//! | `service` ([`runtime`]) | `service.rs` | signals, commands and TLS continue during a reload |
//! | `mirror` ([`runtime`]) | `mirrors/set.rs` | unchanged mirrors stay connected |
//! | `background` ([`background_runtime`]) | `mirrors/set.rs` | the same, for collectors and jobs, which yield to clients |
//! | `plugin` of a mirror | `ingest/stages/plugin/per_mirror.rs` | it ends with its mirror |
//! | `predecessor` | `service/handover.rs` | it waits for the old process to exit in an upgrade |
//! | the log's writer | `system/log.rs` | a process has one log |
//! | `plugin-reader`, `plugin-writer`, `plugin-end` | the thread `plugin` | they end with one run of the plugin |
//! | further `indexer` threads | the thread `indexer` | they end with one commit of a backlog |
//! | tantivy's | the thread `indexer` | they end with its index writer |

use std::thread::{self, JoinHandle};
use std::{io, panic};

use tokio::runtime::{Builder, Handle, Runtime};
use tokio_util::sync::CancellationToken;

use crate::system::{default_pool_size, run_thread_in_background};

/// Stops and joins its threads on drop, even after a partial startup. Most threads exit when their
/// inbox closes, so all senders must be dropped first.
#[derive(Default)]
pub(super) struct Supervisor {
    handles: Vec<JoinHandle<()>>,
    stops: Vec<Box<dyn FnOnce() + Send + Sync>>,
    /// Cancelled when one of the threads panics.
    pub(super) failed: CancellationToken,
}

impl Supervisor {
    pub(super) fn start(
        &mut self,
        name: impl Into<String>,
        body: impl FnOnce() + Send + 'static,
    ) -> io::Result<()> {
        let failed = self.failed.clone();
        let thread = thread::Builder::new().name(name.into());
        self.handles.push(thread.spawn(move || {
            // A panic drops the guard: a relay without one of its threads has to stop.
            let guard = failed.drop_guard();
            body();
            guard.disarm();
        })?);
        Ok(())
    }

    /// Registers a shutdown hook, for threads that block on something other than an inbox.
    pub(super) fn on_stop(&mut self, stop: impl FnOnce() + Send + Sync + 'static) {
        self.stops.push(Box::new(stop));
    }

    /// Lets the thread of this name outlive the supervisor.
    pub(super) fn detach(&mut self, name: &str) {
        self.handles.retain(|handle| handle.thread().name() != Some(name));
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        for stop in self.stops.drain(..) {
            stop();
        }
        for handle in self.handles.drain(..) {
            if handle.join().is_err() {
                tracing::error!("a thread panicked");
            }
        }
    }
}

/// Starts a tokio runtime. `workers` defaults to [`default_pool_size`].
pub(crate) fn runtime(name: &str, workers: Option<usize>) -> io::Result<Runtime> {
    let mut runtime = Builder::new_multi_thread();
    runtime.worker_threads(workers.unwrap_or_else(default_pool_size));
    runtime.thread_name(name).enable_all().build()
}

/// Starts a tokio runtime with low-priority threads.
pub(crate) fn background_runtime(name: &str) -> io::Result<Runtime> {
    let mut runtime = Builder::new_multi_thread();
    runtime.worker_threads(default_pool_size());
    runtime.thread_name(name).on_thread_start(run_thread_in_background).enable_all().build()
}

/// Runs `work` outside any tokio runtime, on a temporary thread if necessary. Tokio forbids
/// blocking on a runtime, or dropping one, from a runtime thread.
pub(crate) fn outside_runtime<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    if Handle::try_current().is_err() {
        return work();
    }
    on_other_thread(work, || {})
}

/// Runs `work` on a new thread and `meanwhile` on this one, and waits for both.
pub(crate) fn on_other_thread<T: Send>(
    work: impl FnOnce() -> T + Send,
    meanwhile: impl FnOnce(),
) -> T {
    thread::scope(|scope| {
        let thread = scope.spawn(work);
        meanwhile();
        thread.join().unwrap_or_else(|payload| panic::resume_unwind(payload))
    })
}

/// Runs `work` on a blocking thread of the caller's runtime, which continues its tasks meanwhile.
pub(crate) async fn in_background<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> anyhow::Result<T> {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => Ok(result),
        Err(error) if error.is_panic() => panic::resume_unwind(error.into_panic()),
        Err(_) => anyhow::bail!("the caller's runtime is shutting down"),
    }
}

#[cfg(test)]
mod tests {
    use crossbeam_channel::bounded;

    use super::*;

    #[test]
    fn panic_of_a_thread_is_a_failure() {
        let mut supervisor = Supervisor::default();
        let failed = supervisor.failed.clone();
        supervisor.start("panics", || panic!("as the test wants")).unwrap();
        drop(supervisor);
        assert!(failed.is_cancelled());
    }

    #[test]
    fn drop_stops_threads_and_waits_for_them() {
        let mut supervisor = Supervisor::default();
        let failed = supervisor.failed.clone();
        let (stop, stopped) = bounded::<()>(0);
        let (end, ended) = bounded(1);
        supervisor.on_stop(move || drop(stop));
        supervisor.start("waits", move || end.send(stopped.recv().is_err()).unwrap()).unwrap();
        drop(supervisor);
        assert_eq!(ended.try_recv(), Ok(true));
        assert!(!failed.is_cancelled());
    }
}
