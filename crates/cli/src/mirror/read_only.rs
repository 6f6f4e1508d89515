//! The local side of a dry run: a store that is only read. So a dry run converts no store, creates none,
//! applies no retention, and works beside a running relay.

use tokio::sync::mpsc;
use zeolite_mirror::{LocalSet, LocalStore, ReconcileError, stored_set};
use zeolite_proto::{Event, EventId, Filter, Outcome};
use zeolite_reconcile::SortedSet;
use zeolite_relay::config::Config;
use zeolite_relay::data_dir::open_to_read;
use zeolite_relay::system::clock;
use zeolite_store::{OpenError, Store};

/// `None` if there is no store yet.
#[derive(Clone)]
pub(super) struct ReadOnlyStore(Option<Store>);

impl ReadOnlyStore {
    pub(super) fn open(config: &Config) -> anyhow::Result<Self> {
        match open_to_read(config) {
            Err(error) if matches!(error.downcast_ref(), Some(OpenError::Missing(_))) => {
                tracing::warn!("there is no store at {} yet", config.db.display());
                Ok(Self(None))
            }
            store => Ok(Self(Some(store?))),
        }
    }
}

impl LocalStore for ReadOnlyStore {
    async fn submit(
        &self,
        events: Vec<Event>,
    ) -> impl Future<Output = Vec<Outcome>> + Send + 'static {
        std::future::ready(vec![Outcome::Failed; events.len()])
    }

    fn fetch(&self, _: &[EventId], _: usize) -> Result<Vec<Option<Event>>, String> {
        Err("a dry run sends no events".to_owned())
    }

    fn set(&self, filter: &Filter) -> Result<LocalSet, ReconcileError> {
        match &self.0 {
            Some(store) => stored_set(store, filter, clock::now),
            None => Ok(Box::new(|step| step.over(&SortedSet::new(Vec::new())))),
        }
    }

    fn follow(&self, _: Filter, _: mpsc::Sender<Vec<Event>>) {}
}
