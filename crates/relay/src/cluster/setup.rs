//! Loads a cluster node's startup state: its own URL, its keys and its stream checkpoint.

use std::net::{SocketAddr, ToSocketAddrs, UdpSocket};
use std::sync::{Arc, OnceLock};

use anyhow::{Context, bail};
use serde::{Deserialize, Serialize};
use tokio::runtime::Runtime;
use zeolite_cluster::{Servers, Settings, StreamPosition};
use zeolite_mirror::RelayAddress;
use zeolite_store::Store;

use super::peer::PeerConnectors;
use crate::config::Config;
use crate::data_dir::removals::RemovalLog;
use crate::data_dir::secret_key::{SecretKey, read_private_file};
use crate::data_dir::tombstones::TombstoneLog;
use crate::data_dir::{read_json, write_json};

/// A node's URL, keys and peers, preloaded so that it can restart without reading any files.
#[derive(Clone)]
pub(crate) struct Identity {
    pub(super) address: RelayAddress,
    pub(crate) secret: Arc<SecretKey>,
    pub(super) servers: Option<Servers>,
    pub(super) peers: Vec<PeerConnectors>,
    /// Opened lazily on the first start, because the previous node may append until then.
    pub(super) logs: Arc<OnceLock<ReplicatedLogs>>,
}

#[derive(Clone)]
pub(super) struct ReplicatedLogs {
    pub(super) tombstones: Arc<TombstoneLog>,
    pub(super) removals: Arc<RemovalLog>,
}

impl ReplicatedLogs {
    pub(super) fn open(store: &Store) -> anyhow::Result<Self> {
        Ok(Self {
            tombstones: Arc::new(TombstoneLog::open(store.dir())?),
            removals: Arc::new(RemovalLog::open(store.dir())?),
        })
    }
}

impl Identity {
    /// Returns `None` if clustering is not configured.
    pub(crate) fn load(config: &Config) -> anyhow::Result<Option<Self>> {
        let settings = &config.cluster;
        let Some(key_file) = &settings.key_file else { return Ok(None) };
        let secret = Arc::new(SecretKey::read_private(key_file).context("cluster.key_file")?);
        let credentials = settings.nats_key_file.as_deref().map(read_private_file).transpose();
        let servers = Servers {
            settings: settings.clone(),
            key: secret.cluster_key(),
            credentials: credentials.context("cluster.nats_key_file")?,
            event_bytes_max: config.limits.message_bytes_max,
        };
        let address = own_address(settings, config.listen)?;
        let others = settings.nodes.iter().filter(|url| *url != address.url());
        let peers =
            others.map(|url| PeerConnectors::load(url, settings)).collect::<Result<_, _>>()?;
        let servers = settings.has_stream().then_some(servers);
        Ok(Some(Self { address, secret, servers, peers, logs: Arc::default() }))
    }
}

/// Fails if the NATS servers could lose acknowledged events. This waits on the network, so call it
/// before suspending connections.
pub(crate) fn check_servers(config: &Config, runtime: &Runtime) -> anyhow::Result<()> {
    let Some(servers) = Identity::load(config)?.and_then(|it| it.servers) else { return Ok(()) };
    Ok(runtime.block_on(servers.check_at_start())?)
}

/// This node's entry in `cluster.nodes`.
pub fn own_address(settings: &Settings, listen: SocketAddr) -> anyhow::Result<RelayAddress> {
    let is_own = |addr: SocketAddr| match listen.ip().is_unspecified() {
        true => UdpSocket::bind((addr.ip(), 0)).is_ok(),
        false => addr.ip() == listen.ip(),
    };
    let mut own = Vec::new();
    for url in &settings.nodes {
        let address = RelayAddress::parse(url).with_context(|| format!("cluster.nodes: {url}"))?;
        let resolve = || (address.host(), 0).to_socket_addrs().into_iter().flatten();
        let is_found = match &settings.node {
            Some(node) => node == url,
            None => address.port() == listen.port() && resolve().any(is_own),
        };
        own.extend(is_found.then_some(address));
    }
    match &own[..] {
        [address] => Ok(address.clone()),
        _ => bail!("cannot tell which of cluster.nodes listens on {listen}; set cluster.node"),
    }
}

/// Records that a store has caught up with its cluster, and its stream position. `backup` omits
/// this file, so that a restored copy catches up again.
#[derive(Serialize, Deserialize)]
pub(super) struct NodeCheckpoint {
    node: String,
    store: [u8; 16],
    /// The last committed `Seq`. A store that is behind this has been replaced by an older copy.
    seq: u64,
    position: StreamPosition,
}

const FILE: &str = "cluster.json";

impl NodeCheckpoint {
    /// Returns the saved stream position, or `None` if no checkpoint matches this node and store.
    pub(super) fn load(store: &Store, node: &str) -> anyhow::Result<Option<StreamPosition>> {
        let seq = store.snapshot()?.committed_seq()?.0;
        let saved: Option<Self> = read_json(store.dir(), FILE).unwrap_or_default();
        let saved = saved.filter(|it| it.node == node && it.store == store.id() && it.seq <= seq);
        if saved.is_none() {
            // Delete a stale checkpoint, or it would look valid once the store passed its `seq`.
            let _there_is_none = std::fs::remove_file(store.dir().join(FILE));
        }
        Ok(saved.map(|saved| saved.position))
    }

    pub(super) fn save(store: &Store, node: &str, position: &StreamPosition) -> anyhow::Result<()> {
        let seq = store.snapshot()?.committed_seq()?.0;
        let saved = Self { node: node.into(), store: store.id(), seq, position: position.clone() };
        write_json(store.dir(), FILE, &saved).with_context(|| format!("{FILE} cannot be written"))
    }
}
