//! A watchdog that stops a temporary relay on a signal or parent exit, by force if necessary.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{io, process, thread};

use anyhow::Context;
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use super::directory::{self, Directory};
use super::parent::Ancestors;
use crate::commands::{Exit, FAILED};

const PARENT_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Time allowed for a graceful shutdown. It waits for clients to acknowledge the close frame, which
/// a finished test's clients often never do.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(300);

#[derive(Default)]
pub(super) struct Watchdog {
    stop: CancellationToken,
    directory: OnceLock<PathBuf>,
    was_ready: AtomicBool,
}

impl Watchdog {
    /// Starts the watchdog. SIGTERM, SIGINT and SIGHUP then only cancel [`Self::stop`].
    pub(super) fn start() -> anyhow::Result<Arc<Self>> {
        let ancestors = Ancestors::find();
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.context("start the runtime")?;
        let watchdog = Arc::new(Self::default());
        for kind in [SignalKind::terminate(), SignalKind::interrupt(), SignalKind::hangup()] {
            let _context = runtime.enter();
            let mut signals = signal(kind).context("listen for signals")?;
            let stop = watchdog.stop.clone();
            runtime.spawn(async move {
                signals.recv().await;
                stop.cancel();
            });
        }
        let shared = Arc::clone(&watchdog);
        let watch = move || {
            runtime.block_on(shared.stop.run_until_cancelled(async {
                while !ancestors.has_owner_exited() {
                    tokio::time::sleep(PARENT_POLL_INTERVAL).await;
                }
            }));
            shared.stop_by_deadline()
        };
        thread::Builder::new().name("watcher".to_owned()).spawn(watch).context("start a thread")?;
        Ok(watchdog)
    }

    pub(super) fn stop(&self) -> &CancellationToken {
        &self.stop
    }

    pub(super) fn remove_at_deadline(&self, directory: &Directory) {
        self.directory.get_or_init(|| directory.path().to_owned());
    }

    pub(super) fn mark_ready(&self) {
        self.was_ready.store(true, Ordering::Relaxed);
    }

    /// Requests a shutdown, then cleans up and exits unless the main thread exits first. Prints
    /// nothing, because stderr may be a full pipe.
    fn stop_by_deadline(&self) {
        // Lock stdout to suppress the message that a blocked logger prints there at shutdown.
        let _stdout_lock = io::stdout().lock();
        self.stop.cancel();
        thread::sleep(SHUTDOWN_GRACE);
        // `wait` blocks if the main thread is still creating the directory.
        let code = if directory::remove(self.directory.wait()).is_err() {
            FAILED
        } else if self.was_ready.load(Ordering::Relaxed) {
            Exit::Done as u8
        } else {
            Exit::Interrupted as u8
        };
        process::exit(code.into());
    }
}
