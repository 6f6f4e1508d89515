//! Where the relay will run, and what follows from that: its file, its store and its address.

use std::env;
use std::net::SocketAddr;
use std::path::{self, Path, PathBuf};

use anyhow::Context;
use zeolite_policy::Network;
use zeolite_relay::config::{self, Resolved};
use zeolite_relay::service::control::RunningRelay;

use super::size_limit;
use crate::args::Settings;

/// The paths of the Debian package, and of the services in the archive.
pub(super) const SERVICE_FILE: &str = "/etc/zeolite/relay.toml";
const SERVICE_DB: &str = "/var/lib/zeolite/relay";

/// The address from which a proxy on Docker's host reaches a container.
const DOCKER_GATEWAY: &str = "172.17.0.1";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Installation {
    /// systemd runs it.
    Service,
    Container,
    /// The user runs it.
    Plain,
}

pub(super) struct Site {
    pub installation: Installation,
    /// An absolute path, as that of the store is, so that commands work in any directory.
    pub file: PathBuf,
    pub db: PathBuf,
    pub listen: SocketAddr,
    pub trusted_proxies: Vec<String>,
    /// The value for `store.events_bytes_max`.
    pub size_limit: String,
}

impl Site {
    /// Flags and variables count, and then the file that is replaced.
    pub(super) fn find(settings: &Settings) -> anyhow::Result<Self> {
        let variable = env::var_os("ZEOLITE_CONFIG").filter(|path| !path.is_empty());
        let file = settings.config.clone().or(variable.map(Into::into));
        let file = path::absolute(file.unwrap_or_else(|| "relay.toml".into()))?;
        let given = read_given(&file, settings)?;
        let config = &given.config;
        // The image sets both variables.
        let is_container = config.listen.ip().is_unspecified()
            && ["ZEOLITE_LISTEN", "ZEOLITE_DB"].iter().all(|name| env::var_os(name).is_some());
        let installation = if file.ends_with(SERVICE_FILE.trim_start_matches('/')) {
            Installation::Service
        } else if is_container {
            Installation::Container
        } else {
            Installation::Plain
        };
        let db = match installation {
            _ if given.is_given("db") => path::absolute(&config.db)?,
            Installation::Service => SERVICE_DB.into(),
            _ => file.with_file_name("zeolite-data"),
        };
        let mut trusted_proxies: Vec<String> =
            config.clients.trusted_proxies.iter().map(Network::to_string).collect();
        if trusted_proxies.is_empty() {
            trusted_proxies
                .push(if is_container { DOCKER_GATEWAY } else { "127.0.0.1" }.to_owned());
        }
        let size_limit = size_limit::for_store(&db);
        Ok(Self { installation, file, db, listen: config.listen, trusted_proxies, size_limit })
    }

    pub(super) fn directory(&self) -> &Path {
        self.file.parent().unwrap_or(Path::new("/"))
    }

    pub(super) fn is_running(&self) -> bool {
        RunningRelay::find(&self.db).is_ok_and(|relay| relay.is_some())
    }
}

/// A file with a mistake may name a store, which a new file must not leave behind.
fn read_given(file: &Path, settings: &Settings) -> anyhow::Result<Resolved> {
    let load =
        |file: &Path| config::load(Some(file), &settings.set, &[("db", settings.db.as_ref())]);
    let without_file = load(Path::new("/dev/null"))?;
    if !file.exists() {
        return Ok(without_file);
    }
    match load(file) {
        Err(_) if without_file.is_given("db") => Ok(without_file),
        loaded => loaded.context(
            "name the store with --db, since the file that would be replaced cannot be read",
        ),
    }
}
