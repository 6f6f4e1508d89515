//! Connections, memory and socket budgets shared by the mirrors of a process.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use zeolite_client::{Connection, Connector, Hosts, SharedConnections};

use crate::machine::Claims;
use crate::settings::Budget;

/// In-flight events get a quarter of the memory budget. The rest covers their JSON copies in
/// buffers, their table entries, id lists and NIP-77 sets.
const EVENT_MEMORY_SHARE_DIVISOR: usize = 4;

/// Estimated memory per upstream during a catch-up: buffers, ids and its minimum share of events.
const CATCH_UP_BYTES: usize = 512 << 10;

/// Maximum threads that read the store concurrently.
const READERS_MAX: usize = 4;

/// NIP-77 sets get half of the memory budget, divided into semaphore permits. One set takes at most
/// a third of the permits, so that a slow upstream cannot block all others.
const SET_MEMORY_SHARE_DIVISOR: usize = 2;
const SET_PERMITS: usize = 3000;
const PERMITS_PER_SET_MAX: usize = SET_PERMITS / 3;

/// Sockets guaranteed to collectors, even if single-upstream mirrors use the whole budget.
const COLLECTOR_SOCKETS_MIN: usize = 2;

/// Returns whether this process is responsible for a host. Polled at least once a second.
pub type HostShare = Arc<dyn Fn(&str) -> bool + Send + Sync>;

/// Resources shared by mirrors with the same destination: download deduplication, memory and socket
/// budgets, connections and per-host rate limits. Clones refer to the same pool.
#[derive(Clone)]
pub struct Pool(Arc<Shared>);

struct Shared {
    claims: Arc<Claims>,
    hosts: Arc<Hosts>,
    connections: SharedConnections,
    readers: Arc<Semaphore>,
    set_permits: Arc<Semaphore>,
    counts_copies: AtomicBool,
    state: Mutex<State>,
}

/// A URL, and whether its connection is authenticated.
type SocketKey = (Box<str>, bool);

#[derive(Default)]
struct State {
    budget: Budget,
    share: Option<HostShare>,
    /// The number of leases of each socket.
    sockets: HashMap<SocketKey, usize>,
    /// Lease counts of single-upstream mirrors, which hold their sockets permanently.
    pinned: HashMap<SocketKey, usize>,
    collectors: usize,
}

impl State {
    /// The number of sockets available to all collectors combined.
    fn collector_sockets(&self) -> usize {
        self.budget.sockets_max.saturating_sub(self.pinned.len()).max(COLLECTOR_SOCKETS_MIN)
    }
}

impl Default for Pool {
    fn default() -> Self {
        Self::new(&Budget::default())
    }
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pool").field("budget", &self.0.state.lock().budget).finish_non_exhaustive()
    }
}

impl Pool {
    /// Creates a pool with these socket and memory limits.
    pub fn new(budget: &Budget) -> Self {
        Self(Arc::new(Shared {
            claims: Arc::new(Claims::new(budget.memory_bytes_max / EVENT_MEMORY_SHARE_DIVISOR)),
            hosts: Arc::default(),
            connections: SharedConnections::default(),
            readers: Arc::new(Semaphore::new(READERS_MAX)),
            set_permits: Arc::new(Semaphore::new(SET_PERMITS)),
            counts_copies: AtomicBool::new(false),
            state: Mutex::new(State { budget: budget.clone(), ..State::default() }),
        }))
    }

    /// Changes the budget of running mirrors.
    pub fn set_budget(&self, budget: &Budget) {
        self.0.claims.set_bytes_max(budget.memory_bytes_max / EVENT_MEMORY_SHARE_DIVISOR);
        self.0.state.lock().budget = budget.clone();
    }

    /// Restricts collectors to some hosts, when other processes handle the rest.
    pub fn set_share(&self, share: Option<HostShare>) {
        self.0.state.lock().share = share;
    }

    /// Makes people collectors started after this call count new events that only one relay has.
    pub fn count_copies(&self) {
        self.0.counts_copies.store(true, Ordering::Relaxed);
    }

    /// Opens a channel for your own requests on the pool's unauthenticated connection to a relay.
    /// Subscription ids must be alphanumeric, and the JSON must have no whitespace between tokens.
    /// Call [`Connection::reconnect`] to connect.
    pub fn connection(&self, connector: Connector) -> Connection {
        self.0.connections.join(connector.with_hosts(&self.0.hosts), "")
    }

    pub(crate) fn counts_copies(&self) -> bool {
        self.0.counts_copies.load(Ordering::Relaxed)
    }

    pub(crate) fn share(&self) -> Option<HostShare> {
        self.0.state.lock().share.clone()
    }

    pub(crate) fn hosts(&self) -> &Arc<Hosts> {
        &self.0.hosts
    }

    pub(super) fn claims(&self) -> Arc<Claims> {
        Arc::clone(&self.0.claims)
    }

    pub(super) fn connections(&self) -> &SharedConnections {
        &self.0.connections
    }

    /// Acquires a permit to read the store on a blocking thread.
    pub(super) async fn reader(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.0.readers).acquire_owned().await.ok()
    }

    /// Reserves memory for a NIP-77 set, waiting until it is available.
    pub(super) async fn reserve_set_memory(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let bytes_max = self.0.state.lock().budget.memory_bytes_max / SET_MEMORY_SHARE_DIVISOR;
        let units = (bytes / (bytes_max / SET_PERMITS).max(1)).min(PERMITS_PER_SET_MAX);
        Arc::clone(&self.0.set_permits).acquire_many_owned(units as u32).await.ok()
    }
}

/// Socket accounting.
impl Pool {
    /// Registers a collector until the guard is dropped. Collectors share the budget equally.
    pub(crate) fn add_collector(&self) -> impl Drop + Send + use<> {
        struct CollectorGuard(Pool);
        impl Drop for CollectorGuard {
            fn drop(&mut self) {
                self.0.0.state.lock().collectors -= 1;
            }
        }
        self.0.state.lock().collectors += 1;
        CollectorGuard(self.clone())
    }

    /// Returns one collector's limits on sockets and on concurrent catch-ups.
    pub(crate) fn collector_budget(&self) -> (usize, usize) {
        let state = self.0.state.lock();
        let collectors = state.collectors.max(1);
        let catch_ups = state.budget.memory_bytes_max / CATCH_UP_BYTES;
        ((state.collector_sockets() / collectors).max(1), (catch_ups / collectors).max(1))
    }

    /// Leases a socket for a single-upstream mirror. Always succeeds, even over budget.
    pub(crate) fn pin_socket(&self, url: &str, is_authenticated: bool) -> SocketLease {
        let key: SocketKey = (url.into(), is_authenticated);
        let mut state = self.0.state.lock();
        *state.sockets.entry(key.clone()).or_default() += 1;
        *state.pinned.entry(key.clone()).or_default() += 1;
        SocketLease { pool: self.clone(), key, is_pinned: true }
    }

    /// Leases a socket, if one is already open to the URL or the budget allows another.
    pub(crate) fn try_socket(&self, url: &str, is_authenticated: bool) -> Option<SocketLease> {
        let key: SocketKey = (url.into(), is_authenticated);
        let mut state = self.0.state.lock();
        let has_capacity = state.sockets.len() - state.pinned.len() < state.collector_sockets();
        if !has_capacity && !state.sockets.contains_key(&key) {
            return None;
        }
        *state.sockets.entry(key.clone()).or_default() += 1;
        Some(SocketLease { pool: self.clone(), key, is_pinned: false })
    }
}

/// A permit for a connection to one URL, released on drop.
pub(crate) struct SocketLease {
    pool: Pool,
    key: SocketKey,
    is_pinned: bool,
}

impl Drop for SocketLease {
    fn drop(&mut self) {
        let mut state = self.pool.0.state.lock();
        release_lease(&mut state.sockets, &self.key);
        if self.is_pinned {
            release_lease(&mut state.pinned, &self.key);
        }
    }
}

fn release_lease(leases: &mut HashMap<SocketKey, usize>, key: &SocketKey) {
    match leases.get_mut(key) {
        Some(count) if *count > 1 => *count -= 1,
        _ => _ = leases.remove(key),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn socket_leases_are_shared_per_url_and_released_on_drop() {
        let pool = Pool::new(&Budget { sockets_max: 3, ..Budget::default() });
        let _kept = pool.pin_socket("ws://a", false);
        let leases =
            ["ws://a", "ws://b", "ws://b", "ws://c"].map(|url| pool.try_socket(url, false));
        assert!(leases.iter().all(Option::is_some));
        assert!(pool.try_socket("ws://d", false).is_none());
        assert!(pool.try_socket("ws://a", true).is_none(), "a login needs its own connection");
        drop(leases);
        assert!(pool.try_socket("ws://d", false).is_some());
    }
}
