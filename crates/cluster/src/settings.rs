//! The table `[cluster]`.

use std::collections::BTreeSet;
use std::path::PathBuf;

use async_nats::ServerAddr;
use zeolite_proto::normalise_relay_url;
use zeolite_settings::*;

/// What an `OK true` waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acknowledge {
    /// The local disk and the stream.
    Stream,
    Disk,
}

settings! { pub struct Settings {
    /// All nodes, this one included, as they reach each other; empty: no cluster.
    nodes: BTreeSet<String>, list(node_url());
    /// Which of them this is; not set: the one with an address of this machine and the port of `listen`.
    node: Option<String>, optional(node_url());
    /// File with the secret key that all nodes share, which only its owner may read.
    key_file: Option<PathBuf>, optional(path());
    /// Certificate authorities (PEM) for TLS to other nodes and to NATS.
    ca_file: Option<PathBuf>, optional(path());
    /// Accept events from other nodes and from the stream without checking their signatures.
    trust: bool = false, switch();
    /// Seconds between two comparisons with each other node (NIP-77).
    audit_s: u64 = 600, seconds(60, 31_536_000);
    /// The NATS servers that hold the stream; empty: nodes only mirror each other.
    nats: Vec<String>, list(text_if("a nats:// or tls:// URL without a password", is_nats_url));
    /// File with the NKey seed or the credentials for NATS, which only its owner may read.
    nats_key_file: Option<PathBuf>, optional(path());
    /// With NATS: whether OK waits for the local disk and the stream, or only for the disk.
    ok: Acknowledge = "stream",
        one_of(&[("stream", Acknowledge::Stream), ("disk", Acknowledge::Disk)]);
    /// The size that the stream gets when it is created; above it, the oldest messages go.
    stream_bytes_max: usize = "1 GiB", size("1 MiB", "64 TiB");
} }

fn node_url() -> Form<String> {
    from_reader("a ws or wss URL without a path", |text| {
        let url = normalise_relay_url(&read::relay_url(text)?);
        let url = url.filter(|url| url.matches(['/', '?', '#']).count() == 2);
        url.ok_or_else(|| read::ValueError::new("remove what follows the host and port"))
    })
}

/// A password would be shown by `config` and in logs.
fn is_nats_url(text: &str) -> bool {
    let has_scheme = text.starts_with("nats://") || text.starts_with("tls://");
    has_scheme && !text.contains('@') && text.parse::<ServerAddr>().is_ok()
}

impl Settings {
    pub fn is_on(&self) -> bool {
        !self.nodes.is_empty()
    }

    pub fn has_stream(&self) -> bool {
        !self.nats.is_empty()
    }

    /// Fails if the settings contradict each other.
    pub fn check(&self) -> Result<(), &'static str> {
        if !self.is_on() && *self != Self::default() {
            Err("cluster.nodes is missing")
        } else if self.is_on() && self.key_file.is_none() {
            Err("cluster.key_file is missing; make a key with `openssl rand -hex 32`")
        } else if self.node.as_ref().is_some_and(|node| !self.nodes.contains(node)) {
            Err("cluster.node is not one of cluster.nodes")
        } else {
            Ok(())
        }
    }
}
