//! Divides the hosts of collectors among the nodes.
//!
//! A node counts only if it has the same collectors. Otherwise a table that one node lacks, or a node of
//! a release without collectors, would leave hosts that nobody calls.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use zeolite_cluster::Roster;
use zeolite_mirror::{HostShare, Settings};

use crate::mirrors::describe;

/// What a node knows of the others' part in collecting.
pub(super) struct Share {
    /// Stands for what this node collects. `None` if it has no collector.
    pub(super) collectors: Option<String>,
    /// It outlives a reload, so that no host moves because of one.
    roster: Arc<Mutex<Roster>>,
}

impl Share {
    pub(super) fn new(mirrors: &[Settings], roster: Arc<Mutex<Roster>>) -> Self {
        Self { collectors: digest(mirrors), roster }
    }

    /// Notes whether a node has just answered with the same collectors.
    pub(super) fn note(&self, node: &str, takes_part: bool) {
        let mut roster = self.roster.lock();
        if takes_part {
            roster.mark_present(node);
        } else {
            roster.mark_missed(node, Instant::now());
        }
    }

    /// The hosts of the node `own`. It does not refer to the node, which ends at a reload.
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
    fn digest_depends_only_on_what_is_collected() {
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
