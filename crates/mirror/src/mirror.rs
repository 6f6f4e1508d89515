//! The public entry point, which runs either a single worker or a collector.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use zeolite_client::Connector;

use crate::collector;
use crate::machine::{End, Phase, Progress, Summary};
use crate::net::{LocalStore, LoginSigner, Pool, Target, WorkerSetup};
use crate::settings::Settings;

/// Syncs a [`Target`] with one or more upstream relays. The [crate docs](crate) construct one.
///
/// Unless `settings.once` or `settings.dry_run` is set, it keeps streaming after it has caught up:
///
/// ```no_run
/// use tokio_util::sync::CancellationToken;
/// use zeolite_mirror::{LocalStore, Mirror, Phase};
///
/// async fn start(mirror: Mirror<impl LocalStore>, stop: CancellationToken) {
///     let mut progress = mirror.progress.subscribe();
///     tokio::spawn(mirror.run(stop));
///     if progress.wait_for(|progress| progress.phase == Phase::Live).await.is_ok() {
///         println!("caught up; streaming new events until `stop` is cancelled");
///     }
/// }
/// ```
pub struct Mirror<S> {
    /// Connects to the upstream. Additional upstreams inherit its proxy and certificate
    /// authorities.
    pub upstream: Connector,
    /// The store or relay to keep in sync.
    pub target: Target<S>,
    /// What to sync. Call [`Settings::complete`] first, to validate it and apply its time bounds.
    pub settings: Settings,
    /// Signs NIP-42 authentication events. Required if `settings.auth_key_file` is set.
    pub signer: Option<LoginSigner>,
    /// Publishes the progress. Subscribe before running the mirror.
    pub progress: watch::Sender<Progress>,
}

impl<S: LocalStore> Mirror<S> {
    /// Runs until the mirror ends by itself or `stop` is cancelled.
    pub async fn run(self, stop: CancellationToken) -> Summary {
        if self.settings.is_collector() {
            return self.run_in(Pool::default(), stop).await;
        }
        let run = self.into_setup(None);
        CatchUpWatch::new(&run).watch_while(async { run.run(stop).await.summary }).await
    }

    /// Like [`Self::run`], but shares connections and resource limits with the pool's other
    /// mirrors.
    pub async fn run_in(mut self, pool: Pool, stop: CancellationToken) -> Summary {
        self.upstream = self.upstream.with_hosts(pool.hosts());
        let run = self.into_setup(Some(pool.clone()));
        let watch = CatchUpWatch::new(&run);
        if run.settings.is_collector() {
            return watch.watch_while(collector::run(run, pool, stop)).await;
        }
        let _socket = pool.pin_socket(run.upstream.address.url(), run.signer.is_some());
        watch.watch_while(async { run.run(stop).await.summary }).await
    }

    fn into_setup(self, pool: Option<Pool>) -> WorkerSetup<S> {
        let Self { upstream, target, settings, signer, progress } = self;
        let target = target.map_store(Arc::new);
        WorkerSetup { upstream, target, settings, signer, progress, pool, session: None }
    }
}

/// Calls [`LocalStore::on_caught_up`].
struct CatchUpWatch<S> {
    store: Option<Arc<S>>,
    progress: watch::Receiver<Progress>,
}

impl<S: LocalStore> CatchUpWatch<S> {
    fn new(run: &WorkerSetup<S>) -> Self {
        Self { store: run.target.store().cloned(), progress: run.progress.subscribe() }
    }

    async fn watch_while(mut self, running: impl Future<Output = Summary>) -> Summary {
        let mut running = Box::pin(running);
        let Some(store) = self.store else { return running.await };
        let while_live = async {
            while self.progress.wait_for(|it| it.phase == Phase::Live).await.is_ok() {
                store.on_caught_up();
                sleep(Duration::from_secs(1)).await;
            }
        };
        let summary = tokio::select! {
            summary = &mut running => summary,
            () = while_live => running.await,
        };
        let has_caught_up = match summary.end {
            End::Converged => true,
            End::Incomplete(_) => summary.counts.received > 0,
            _ => false,
        };
        if has_caught_up {
            store.on_caught_up();
        }
        summary
    }
}
