//! Loads and validates everything that a new relay needs, while the previous one is still serving.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, bail};
use tokio::runtime::Runtime;
use zeolite_store::{DATA_FILE, FORMAT_VERSION, format_of};

use crate::cluster::{Identity, check_servers};
use crate::config::{Config, Resolved};
use crate::data_dir::policy::PolicyState;
use crate::data_dir::relay_key;
use crate::data_dir::removals::RemovalLog;
use crate::data_dir::tombstones::TombstoneLog;
use crate::http::tls::Certificate;
use crate::ingest::plugin::probe_plugin;
use crate::mirrors::MirrorSetup;
use crate::system::identity::at_named_path;

/// A configuration with the files that it references preloaded. A relay can be opened from it
/// repeatedly, even if those files have since changed.
pub(super) struct Setup {
    pub(super) resolved: Resolved,
    pub(super) certificate: Option<Arc<Certificate>>,
    pub(super) identity: Option<Identity>,
    pub(super) mirrors: Vec<MirrorSetup>,
}

impl Setup {
    /// This can take seconds, because it test-runs the plugins and waits for NATS.
    pub(super) fn load(resolved: Resolved, runtime: &Runtime) -> anyhow::Result<Self> {
        let config = &resolved.config;
        let certificate = Certificate::load(&config.tls)?;
        let identity = Identity::load(config)?;
        // Check the CA file now: the NATS client only reads it on connecting, and retries forever.
        if let Some(path) = &config.cluster.ca_file
            && identity.is_some()
        {
            at_named_path(path, || File::open(path))
                .with_context(|| format!("cannot read cluster.ca_file {}", path.display()))?;
        }
        let mirrors = MirrorSetup::load_all(&resolved)?;
        probe_plugin(&config.policy)?;
        check_servers(config, runtime)?;
        Ok(Self { resolved, certificate, identity, mirrors })
    }

    pub(super) fn config(&self) -> &Config {
        &self.resolved.config
    }
}

/// Fails if a state file in the data directory is unreadable. The contents are discarded, because
/// the running relay may still change them until it is suspended.
pub(super) fn check_state_files(config: &Config) -> anyhow::Result<()> {
    PolicyState::open(config.rules(), &config.db)?;
    if config.invites.enabled {
        relay_key::read(&config.db)?;
    }
    if config.cluster.is_on() {
        TombstoneLog::open(&config.db)?;
        RemovalLog::check(&config.db)?;
    }
    Ok(())
}

/// Fails if this process could not open its store again after closing it.
pub(super) fn check_store_file(dir: &Path) -> anyhow::Result<()> {
    let path = dir.join(DATA_FILE);
    let file = File::options().read(true).write(true).open(&path);
    file.map(drop).with_context(|| format!("{} could not be reopened", path.display()))
}

/// Fails unless this binary can open the store without migrating it. A migration would prevent
/// rolling back to the old process.
pub(super) fn check_store_format(dir: &Path) -> anyhow::Result<()> {
    let shown = dir.display();
    match format_of(dir).with_context(|| format!("cannot read the format of the store {shown}"))? {
        None | Some(FORMAT_VERSION) => Ok(()),
        Some(found @ ..FORMAT_VERSION) => bail!(
            "the store {shown} has format {found}, and this program would convert it to format \
             {FORMAT_VERSION}, which the running one cannot read. Back up the store with \
             `zeolite-relay backup`, then restart the relay"
        ),
        Some(found) => bail!(
            "the store {shown} has format {found}, and this program reads formats up to \
             {FORMAT_VERSION}. Install the newer program again, or serve a backup in an older format"
        ),
    }
}
