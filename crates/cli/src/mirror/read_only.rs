//! Read-only store access for dry runs. A dry run never migrates or creates the store, applies no
//! retention, and works while a relay is running.

use tokio::sync::mpsc;
use zeolite_mirror::{Horizon, LocalSet, LocalStore, ReconcileError, Records, RelayAddress};
use zeolite_proto::{Event, EventId, Filter, Outcome};
use zeolite_reconcile::SortedSet;
use zeolite_relay::cli::data_dir::open_to_read;
use zeolite_relay::cli::service::UploadView;
use zeolite_relay::config::Config;
use zeolite_relay::mirrors::MirroredStore;
use zeolite_store::{OpenError, Store};

/// Opens the store read-only. Returns `None` if it doesn't exist yet.
pub(super) fn open(config: &Config) -> anyhow::Result<Option<Store>> {
    match open_to_read(config) {
        Err(error) if matches!(error.downcast_ref(), Some(OpenError::Missing(_))) => {
            tracing::warn!("there is no store at {} yet", config.db.display());
            Ok(None)
        }
        store => store.map(Some),
    }
}

pub(super) enum DryRunStore {
    /// `None` if there is no store yet.
    ReadOnly(Option<(Store, UploadView)>),
    /// The temporary copy that the dry run of a restore collects into.
    Copy(Box<MirroredStore>),
}

impl LocalStore for DryRunStore {
    async fn submit(
        &self,
        events: Vec<Event>,
    ) -> impl Future<Output = Vec<Outcome>> + Send + 'static {
        let count = events.len();
        let submitted = match self {
            Self::ReadOnly(_) => None,
            Self::Copy(copy) => Some(copy.submit(events).await),
        };
        async move {
            match submitted {
                Some(outcomes) => outcomes.await,
                None => vec![Outcome::Failed; count],
            }
        }
    }

    fn fetch(&self, _: &[EventId], _: usize) -> Result<Vec<Option<Event>>, String> {
        Err("a dry run sends no events".to_owned())
    }

    fn set(&self, filter: &Filter) -> Result<LocalSet, ReconcileError> {
        match self {
            Self::ReadOnly(Some((store, view))) => view.set(store, filter),
            Self::ReadOnly(None) => Ok(Box::new(|step| step.over(&SortedSet::new(Vec::new())))),
            Self::Copy(copy) => copy.set(filter),
        }
    }

    fn follow(&self, _: Filter, _: mpsc::Sender<Vec<Event>>) {}

    fn records(&self) -> Option<Records> {
        let Self::Copy(copy) = self else { return None };
        copy.records()
    }

    fn horizon(&self) -> Option<Horizon> {
        let Self::Copy(copy) = self else { return None };
        copy.horizon()
    }

    fn for_upstream(&self, url: &RelayAddress, is_trusted: bool) -> Option<Self> {
        let Self::Copy(copy) = self else { return None };
        copy.for_upstream(url, is_trusted).map(|copy| Self::Copy(copy.into()))
    }
}
