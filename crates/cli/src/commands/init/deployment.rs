//! Detects how the relay is installed, and chooses the paths of its configuration file and store.

use std::env;
use std::path::{self, Path, PathBuf};

use anyhow::Context;
use zeolite_relay::cli::control::RunningRelay;
use zeolite_relay::config::{self, Config, Resolved};

use super::size_limit;
use crate::args::Settings;

/// Paths used by the Debian package and by the service files in the release archive.
pub(crate) const SERVICE_FILE: &str = "/etc/zeolite/relay.toml";
const SERVICE_DB: &str = "/var/lib/zeolite/relay";

const EMPTY_CONFIG: &str = "/dev/null";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Installation {
    /// Runs as a systemd service.
    Service,
    Container,
    /// Started manually by the user.
    Manual,
}

pub(super) struct Deployment {
    pub installation: Installation,
    /// The configuration file. Absolute, like `db`, so that printed commands work from anywhere.
    pub file: PathBuf,
    pub db: PathBuf,
    /// The settings from flags and environment variables only.
    pub overrides: Resolved,
    /// The existing file's settings, with flags and environment variables applied on top.
    pub old: Config,
    /// The value for `store.events_bytes_max`.
    pub size_limit: String,
}

impl Deployment {
    /// Flags and environment variables take precedence over the existing configuration file.
    pub(super) fn find(settings: &Settings) -> anyhow::Result<Self> {
        let variable = env::var_os("ZEOLITE_CONFIG").filter(|path| !path.is_empty());
        let file = settings.config.clone().or(variable.map(Into::into));
        let file = path::absolute(file.unwrap_or_else(|| "relay.toml".into()))?;
        let overrides = load(Path::new(EMPTY_CONFIG), settings)?;
        let given = load_existing(&file, settings)?;
        let config = &given.config;
        // Detect our container image by the two environment variables that it sets.
        let is_container = config.listen.ip().is_unspecified()
            && ["ZEOLITE_LISTEN", "ZEOLITE_DB"].iter().all(|name| env::var_os(name).is_some());
        let installation = if file.ends_with(SERVICE_FILE.trim_start_matches('/')) {
            Installation::Service
        } else if is_container {
            Installation::Container
        } else {
            Installation::Manual
        };
        let db = match installation {
            _ if given.is_given("db") => path::absolute(&config.db)?,
            Installation::Service => SERVICE_DB.into(),
            _ => file.with_file_name("zeolite-data"),
        };
        let size_limit = size_limit::for_store(&db, overrides.config.store.map_bytes);
        Ok(Self { installation, file, db, overrides, old: given.config, size_limit })
    }

    pub(super) fn directory(&self) -> &Path {
        self.file.parent().unwrap_or(Path::new("/"))
    }

    pub(super) fn is_running(&self) -> bool {
        RunningRelay::find(&self.db).is_ok_and(|relay| relay.is_some())
    }
}

/// Loads the existing file. If it is invalid, requires `--db`, to avoid abandoning its store.
fn load_existing(file: &Path, settings: &Settings) -> anyhow::Result<Resolved> {
    let without_file = load(Path::new(EMPTY_CONFIG), settings)?;
    if !file.exists() {
        return Ok(without_file);
    }
    match load(file, settings) {
        Err(_) if without_file.is_given("db") => Ok(without_file),
        loaded => loaded.context("the existing file cannot be read, so name the store with --db"),
    }
}

fn load(file: &Path, settings: &Settings) -> anyhow::Result<Resolved> {
    config::load(Some(file), &settings.set, &[("db", settings.db.as_ref())])
}
