//! Who uses the relay most. Computed on request, so that serving clients costs nothing more.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::time::Instant;

use serde::Serialize;
use serde_json::{Value, json};
use zeolite_policy::client_group;
use zeolite_proto::{PubKey, Seq};
use zeolite_store::{ReadError, Store, event_bytes};

use crate::conn::registry::Registry;
use crate::limits::{SCAN_SLICE_EVENTS_MAX, USAGE_ENTRIES_MAX, USAGE_EVENTS_MAX, USAGE_READ_MAX};

#[derive(Default, Serialize)]
struct AuthorUsage {
    events: u64,
    bytes: u64,
}

#[derive(Default, Serialize)]
struct ClientUsage {
    connections: u64,
    events: u64,
    queries: u64,
    /// In both directions.
    bytes: u64,
}

/// The authors whose events take most space, among the events that arrived last. Gift wraps are
/// left out, since their authors are one-time keys.
pub(super) fn top_authors(store: &Store) -> Result<Value, ReadError> {
    let start = Instant::now();
    let mut authors: HashMap<PubKey, AuthorUsage> = HashMap::new();
    let mut newest_first =
        (1..=store.snapshot()?.ceiling().0).rev().take(USAGE_EVENTS_MAX).peekable();
    while newest_first.peek().is_some() && start.elapsed() < USAGE_READ_MAX {
        let snapshot = store.snapshot()?;
        for seq in newest_first.by_ref().take(SCAN_SLICE_EVENTS_MAX) {
            if let Some(event) =
                snapshot.get(Seq(seq))?.filter(|event| !event.kind().is_gift_wrap())
            {
                let usage = authors.entry(event.pubkey()).or_default();
                usage.events += 1;
                usage.bytes += event_bytes(event);
            }
        }
    }
    Ok(largest("pubkey", authors, |usage| usage.bytes))
}

/// The addresses whose open connections had most traffic.
pub(super) fn top_clients(registry: &Registry) -> Value {
    let mut clients: HashMap<String, ClientUsage> = HashMap::new();
    for conn in registry.select(|_| true) {
        let usage = clients.entry(range_of(conn.client.address)).or_default();
        usage.connections += 1;
        usage.events += conn.usage.events.load(Ordering::Relaxed);
        usage.queries += conn.usage.queries.load(Ordering::Relaxed);
        usage.bytes += conn.usage.received_bytes.load(Ordering::Relaxed) + conn.outbox.sent_bytes();
    }
    largest("ip", clients, |usage| usage.bytes)
}

/// The addresses of one client, as `blockip` takes them: with IPv6, a client has a whole /64.
fn range_of(address: IpAddr) -> String {
    match client_group(address) {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => format!("{address}/64"),
    }
}

/// The largest entries, each as an object with its key in the member `name`.
fn largest<K: ToString, U: Serialize>(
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
