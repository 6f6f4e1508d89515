//! Shards the collectors' upstream hosts across the cluster's nodes.
//!
//! Only nodes with identical collector settings take part. Otherwise, hosts assigned to a node
//! without that `[[mirror]]` table would never be synced.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use zeolite_cluster::Roster;
use zeolite_mirror::{HostShare, Settings};

use crate::mirrors::describe;

/// Tracks which peers share this node's collector work.
pub(super) struct CollectorSharding {
    /// A hash of this node's collector settings. `None` if it has no collector.
    pub(super) collectors: Option<String>,
    /// The participating nodes. Preserved across reloads, so that a reload reassigns no hosts.
    roster: Arc<Mutex<Roster>>,
}

impl CollectorSharding {
    pub(super) fn new(mirrors: &[Settings], roster: Arc<Mutex<Roster>>) -> Self {
        Self { collectors: digest(mirrors), roster }
    }

    /// Records whether a node has just responded with the same collector settings as ours.
    pub(super) fn record_participation(&self, node: &str, participates: bool) {
        let mut roster = self.roster.lock();
        if participates {
            roster.mark_present(node);
        } else {
            roster.mark_missed(node, Instant::now());
        }
    }

    /// Returns a predicate for the hosts assigned to `own`. It stays valid across reloads.
    pub(super) fn hosts_of(&self, own: String, others: Vec<String>) -> HostShare {
        let roster = Arc::clone(&self.roster);
        Arc::new(move |host| roster.lock().is_caller(host, &own, &others, Instant::now()))
    }
}

fn digest(mirrors: &[Settings]) -> Option<String> {
    let mut tables: Vec<_> = mirrors.iter().filter(|it| it.is_collector()).map(describe).collect();
    if tables.is_empty() {
        return None;
    }
    tables.sort();
    Some(faster_hex::hex_string(&Sha256::digest(tables.join("\n"))))
}

#[cfg(test)]
mod tests {
    use zeolite_mirror::RelayAddress;
    use zeolite_proto::Timestamp;

    use super::*;

    fn table(urls: &[&str]) -> Settings {
        let urls = urls.iter().map(|url| RelayAddress::parse(url).expect("a URL")).collect();
        Settings { urls, ..Settings::default() }
    }

    #[test]
    fn digest_ignores_names_url_order_times_and_plain_mirrors() {
        let collector = table(&["ws://a", "ws://b"]);
        let plain = table(&["ws://c"]);
        let mut respelt = Settings { name: "other".into(), ..table(&["ws://b", "ws://a"]) };
        respelt.filter.since = Some(Timestamp(5));
        let expected = digest(&[collector]);
        assert!(expected.is_some());
        assert_eq!(digest(&[plain.clone(), respelt]), expected);
        assert_ne!(digest(&[table(&["ws://a", "ws://c"])]), expected);
        assert_eq!(digest(&[plain]), None);
    }
}
