//! `listtopauthors` and `listtopclients`: the relay's heaviest users.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Instant;

use serde::Serialize;
use serde_json::{Value, json};
use zeolite_policy::{Moderation, client_group};
use zeolite_proto::{PubKey, Seq};
use zeolite_store::{ReadError, Store, event_bytes};

use crate::conn::recent_activity::UsageCounts;
use crate::conn::registry::Registry;
use crate::limits::{
    SCAN_SLICE_EVENTS_MAX, USAGE_ENTRIES_MAX, USAGE_SCAN_EVENTS_MAX, USAGE_SCAN_TIMEOUT,
};

#[derive(Default, Serialize)]
struct AuthorUsage {
    events: u64,
    bytes: u64,
}

#[derive(Serialize)]
struct ClientUsage {
    /// The number of currently open connections.
    connections: u64,
    connects: u64,
    events: u64,
    queries: u64,
    query_ms: u64,
    bytes: u64,
    #[serde(skip)]
    weight: u64,
}

/// The authors whose events take most space, among the events that arrived last. Gift wraps are
/// left out, since their authors are one-time keys. So are banned events that await removal.
pub(super) fn top_authors(store: &Store, moderation: &Moderation) -> Result<Value, ReadError> {
    let start = Instant::now();
    let mut authors: HashMap<PubKey, AuthorUsage> = HashMap::new();
    let mut newest_first =
        (1..=store.snapshot()?.ceiling().0).rev().take(USAGE_SCAN_EVENTS_MAX).peekable();
    while newest_first.peek().is_some() && start.elapsed() < USAGE_SCAN_TIMEOUT {
        let snapshot = store.snapshot()?;
        for seq in newest_first.by_ref().take(SCAN_SLICE_EVENTS_MAX) {
            if let Some(event) = snapshot.get(Seq(seq))?
                && !event.kind().is_gift_wrap()
                && !moderation.banned_pubkeys.contains_key(&event.pubkey())
                && !moderation.is_event_banned(event)
            {
                let usage = authors.entry(event.pubkey()).or_default();
                usage.events += 1;
                usage.bytes += event_bytes(event);
            }
        }
    }
    Ok(top_entries("pubkey", authors, |usage| usage.bytes))
}

/// The addresses that have used the relay most in the last minutes.
pub(super) fn top_clients(registry: &Registry) -> Value {
    let mut open: HashMap<IpAddr, u64> = HashMap::new();
    for conn in registry.select(|_| true) {
        conn.report_usage();
        *open.entry(client_group(conn.client.address)).or_default() += 1;
    }
    let mut recent = registry.tracking.recent.usage();
    for group in open.keys() {
        recent.entry(*group).or_default();
    }
    let mut clients = HashMap::new();
    for (group, counts) in recent {
        let connections = open.get(&group).copied().unwrap_or_default();
        let UsageCounts { connects, events, queries, query_us, bytes } = counts;
        // Count idle connections too, because each one holds a socket.
        let weight = UsageCounts { connects: connects.max(connections), ..counts }.weight();
        let query_ms = query_us / 1_000;
        let usage = ClientUsage { connections, connects, events, queries, query_ms, bytes, weight };
        clients.insert(client_ip_range(group), usage);
    }
    top_entries("ip", clients, |usage| usage.weight)
}

/// Formats a client's IP range for `blockip`: a single IPv4 address, or an IPv6 /64.
pub(super) fn client_ip_range(address: IpAddr) -> String {
    match client_group(address) {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => format!("{address}/64"),
    }
}

/// Returns the top entries by `size` as JSON objects, with the map key in the field `name`.
fn top_entries<K: ToString, U: Serialize>(
    name: &str,
    all: HashMap<K, U>,
    size: fn(&U) -> u64,
) -> Value {
    let mut entries: Vec<_> = all.into_iter().collect();
    entries.sort_unstable_by_key(|(_, usage)| Reverse(size(usage)));
    let object = |(key, usage): (K, U)| {
        let mut object = json!(usage);
        object[name] = key.to_string().into();
        object
    };
    entries.into_iter().take(USAGE_ENTRIES_MAX).map(object).collect()
}
