//! The thread that decides when a temporary relay stops, and ends the process if that takes long.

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

/// How often the ancestors are checked.
const PARENT_PERIOD: Duration = Duration::from_millis(200);

/// The time for an orderly stop. That waits for clients to answer their close frames, which those of
/// a finished test often never do.
const STOP_MAX: Duration = Duration::from_millis(300);

#[derive(Default)]
pub(super) struct Watcher {
    stop: CancellationToken,
    directory: OnceLock<PathBuf>,
    was_ready: AtomicBool,
}

impl Watcher {
    /// From here on SIGTERM, SIGINT and SIGHUP only cancel [`Self::stop`], however often they come.
    pub(super) fn start() -> anyhow::Result<Arc<Self>> {
        let ancestors = Ancestors::find();
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.context("start the runtime")?;
        let watcher = Arc::new(Self::default());
        for kind in [SignalKind::terminate(), SignalKind::interrupt(), SignalKind::hangup()] {
            let _context = runtime.enter();
            let mut signals = signal(kind).context("listen for signals")?;
            let stop = watcher.stop.clone();
            runtime.spawn(async move {
                signals.recv().await;
                stop.cancel();
            });
        }
        let shared = Arc::clone(&watcher);
        let watch = move || {
            runtime.block_on(shared.stop.run_until_cancelled(async {
                while !ancestors.has_starter_ended() {
                    tokio::time::sleep(PARENT_PERIOD).await;
                }
            }));
            shared.stop_by_deadline()
        };
        thread::Builder::new().name("watcher".to_owned()).spawn(watch).context("start a thread")?;
        Ok(watcher)
    }

    pub(super) fn stop(&self) -> &CancellationToken {
        &self.stop
    }

    pub(super) fn remove_at_deadline(&self, directory: &Directory) {
        self.directory.get_or_init(|| directory.path().to_owned());
    }

    pub(super) fn note_ready(&self) {
        self.was_ready.store(true, Ordering::Relaxed);
    }

    /// Usually the main thread ends the process first. This prints nothing, since standard error may be
    /// a full pipe.
    fn stop_by_deadline(&self) {
        // A log that is stuck complains on standard output when it ends. The lock holds that back.
        let _only_the_url = io::stdout().lock();
        self.stop.cancel();
        thread::sleep(STOP_MAX);
        // A directory that is being made is waited for.
        let code = if directory::remove(self.directory.wait()).is_err() {
            FAILED
        } else if self.was_ready.load(Ordering::Relaxed) {
            Exit::Done.code()
        } else {
            Exit::Interrupted.code()
        };
        process::exit(code.into());
    }
}
