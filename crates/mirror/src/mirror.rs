//! A mirror as its users start it: one worker, or a collector with a worker for each visit.

use std::sync::Arc;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use zeolite_client::Connector;

use crate::collector;
use crate::machine::{Progress, Summary};
use crate::net::{LocalStore, LoginSigner, Pool, Run, Target};
use crate::settings::Settings;

pub struct Mirror<S> {
    /// The way to the upstream. Further upstreams get its proxy and its certificate authorities.
    pub upstream: Connector,
    pub target: Target<S>,
    pub settings: Settings,
    /// Needed if the settings name a key.
    pub signer: Option<LoginSigner>,
    pub progress: watch::Sender<Progress>,
}

impl<S: LocalStore> Mirror<S> {
    /// Runs until the mirror ends by itself or `stop` is cancelled.
    pub async fn run(self, stop: CancellationToken) -> Summary {
        if self.settings.is_collector() {
            return self.run_in(Pool::default(), stop).await;
        }
        self.into_run(None).run(stop).await.summary
    }

    /// Runs as one of the mirrors of a pool.
    pub async fn run_in(mut self, pool: Pool, stop: CancellationToken) -> Summary {
        self.upstream = self.upstream.with_hosts(pool.hosts());
        let run = self.into_run(Some(pool.clone()));
        if run.settings.is_collector() {
            return collector::run(run, pool, stop).await;
        }
        let _socket = pool.keep_socket(run.upstream.address.url(), run.signer.is_some());
        run.run(stop).await.summary
    }

    fn into_run(self, pool: Option<Pool>) -> Run<S> {
        let Self { upstream, target, settings, signer, progress } = self;
        let target = match target {
            Target::Store(store) => Target::Store(Arc::new(store)),
            Target::Relay(connector) => Target::Relay(connector),
        };
        Run { upstream, target, settings, signer, progress, pool, visit: None }
    }
}
