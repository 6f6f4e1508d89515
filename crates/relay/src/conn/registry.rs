//! Tracks all WebSocket connections, to ping them, limit their memory and close them.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;
use rustc_hash::FxBuildHasher;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::conn::auth::AuthService;
use crate::conn::rate_limits::ClientInfo;
use crate::conn::send_buffer::BufferLimits;
use crate::conn::socket_limit::Sockets;
use crate::conn::usage::UsageTracking;
use crate::conn::{Conn, ConnId};
use crate::limits::{KEEP_ALIVE_CHECKS_PER_S, USAGE_REPORT_PERIOD_S};

pub(crate) struct Registry {
    /// Counts all sockets, including those that have not upgraded to WebSocket yet.
    pub(crate) sockets: Arc<Sockets>,
    pub(crate) tracking: Arc<UsageTracking>,
    next_id: AtomicU64,
    send_buffer: Arc<BufferLimits>,
    /// The current limit on each send buffer. It is `usize::MAX` unless memory is scarce.
    queued_bytes_max: AtomicUsize,
    conns: Mutex<HashMap<ConnId, Arc<Conn>, FxBuildHasher>>,
    unregistered: Notify,
    is_stopping: AtomicBool,
    /// Accepted handshakes whose connections are not registered yet. Closed at shutdown.
    pub(crate) upgrades: TaskTracker,
    /// Cancelled to stop the writer tasks, as the last step of suspending connections.
    pub(crate) stop_writers: CancellationToken,
}

impl Registry {
    pub(crate) fn new(
        connections_max: usize,
        send_buffer: BufferLimits,
        tracking: UsageTracking,
    ) -> Self {
        Self {
            sockets: Sockets::new(connections_max),
            tracking: tracking.into(),
            next_id: AtomicU64::new(1),
            send_buffer: send_buffer.into(),
            queued_bytes_max: AtomicUsize::new(usize::MAX),
            conns: Mutex::default(),
            unregistered: Notify::new(),
            is_stopping: AtomicBool::new(false),
            upgrades: TaskTracker::new(),
            stop_writers: CancellationToken::new(),
        }
    }

    pub(crate) fn new_conn(&self, client: ClientInfo, auth: &Arc<AuthService>) -> Conn {
        let id = ConnId(self.next_id.fetch_add(1, Ordering::Relaxed));
        Conn::new(id, client, auth, Arc::clone(&self.send_buffer), Arc::clone(&self.tracking))
    }

    pub(crate) fn insert(&self, conn: Conn) -> Arc<Conn> {
        let conn = Arc::new(conn);
        conn.send_buffer.set_queue_limit(self.queued_bytes_max.load(Ordering::Relaxed));
        self.conns.lock().insert(conn.id, Arc::clone(&conn));
        conn
    }

    pub(crate) fn unregister(&self, conn: &Conn) {
        conn.report_usage();
        self.conns.lock().remove(&conn.id);
        if self.is_stopping() {
            self.unregistered.notify_one();
        }
    }

    pub(crate) fn stop_reading(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        self.upgrades.close();
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    pub(crate) fn suspend_readers(&self) {
        for conn in self.select(|_| true) {
            conn.send_buffer.suspend_reader();
            conn.job_done.notify_one();
        }
    }

    pub(crate) fn are_readers_stopped(&self) -> bool {
        self.conns.lock().values().all(|conn| conn.send_buffer.is_reader_stopped())
    }

    pub(crate) fn are_all_closing(&self) -> bool {
        self.conns.lock().values().all(|conn| conn.send_buffer.is_closing())
    }

    pub(crate) async fn wait_until_empty(&self) {
        while self.len() > 0 {
            self.unregistered.notified().await;
        }
    }

    pub(crate) fn connections_max(&self) -> usize {
        self.sockets.max()
    }

    pub(crate) fn len(&self) -> usize {
        self.conns.lock().len()
    }

    /// Pings idle clients, closes dead connections and reports usage. It is called
    /// [`KEEP_ALIVE_CHECKS_PER_S`] times a second, and checks one shard of the connections each
    /// time.
    pub(crate) fn keep_alive(&self, nth: u64, ping_s: u16) {
        const CHECKS_PER_REPORT: u64 = KEEP_ALIVE_CHECKS_PER_S * USAGE_REPORT_PERIOD_S;
        for conn in
            self.select(|id| id.0 % KEEP_ALIVE_CHECKS_PER_S == nth % KEEP_ALIVE_CHECKS_PER_S)
        {
            conn.keep_alive(ping_s);
            if conn.id.0 % CHECKS_PER_REPORT == nth % CHECKS_PER_REPORT {
                conn.report_usage();
            }
        }
    }

    /// Returns the memory that clients use, and the number of connections shed. Above `bytes_max`,
    /// the heaviest connections are closed until an eighth of it is free.
    ///
    /// The relay's own output must not get a client disconnected. So once a quarter is in use, the
    /// send buffers are limited to equal shares of an eighth, and a broadcast that saturates the
    /// link only makes clients lag. The headroom covers buffers with twice the capacity that they
    /// use, and the writers' second buffers.
    pub(crate) fn enforce_memory_limit(&self, bytes_max: usize) -> (usize, u64) {
        let conns = self.conns.lock();
        let open = conns.values().filter(|conn| !conn.send_buffer.is_closing());
        let mut by_use: Vec<_> = open.map(|conn| (conn.memory_bytes(), conn)).collect();
        let used = by_use.iter().map(|(bytes, _)| bytes).sum();
        let is_scarce = used > bytes_max / 4;
        let waiting = if is_scarce { bytes_max / 8 / conns.len() } else { usize::MAX };
        if self.queued_bytes_max.swap(waiting, Ordering::Relaxed) != waiting {
            by_use.iter().for_each(|(_, conn)| conn.send_buffer.set_queue_limit(waiting));
        }
        if used <= bytes_max {
            return (used, 0);
        }
        by_use.sort_unstable_by_key(|(bytes, _)| std::cmp::Reverse(*bytes));
        let (mut left, mut closed) = (used, 0);
        for (bytes, conn) in by_use {
            if left <= bytes_max - bytes_max / 8 {
                break;
            }
            conn.send_buffer
                .shed("the relay is short of memory, and this connection uses the most");
            left -= bytes;
            closed += 1;
        }
        (used, closed)
    }

    /// Closes every connection after its queued output has been written.
    pub(crate) fn close_all(&self) {
        for conn in self.select(|_| true) {
            conn.send_buffer.close(1001, "relay is stopping");
        }
    }

    pub(crate) fn select(&self, predicate: impl Fn(ConnId) -> bool) -> Vec<Arc<Conn>> {
        let conns = self.conns.lock();
        conns.iter().filter(|(id, _)| predicate(**id)).map(|(_, conn)| Arc::clone(conn)).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use zeolite_session::LoginTerms;

    use zeolite_websocket::Opcode;

    use super::*;
    use crate::conn::send_buffer::{Delivery, Flush, SubscriptionToken, TakeResult};

    const PING_S: u16 = 25;

    struct Fixture {
        registry: Registry,
        conns: Vec<Arc<Conn>>,
        checks: u64,
    }

    impl Fixture {
        fn new(conns: usize) -> Self {
            let registry =
                Registry::new(conns, BufferLimits::new(1 << 20), UsageTracking::default());
            let auth = AuthService::new(LoginTerms::default(), Arc::default());
            let client = || ClientInfo { address: Ipv4Addr::LOCALHOST.into(), quota: None };
            let conns =
                (0..conns).map(|_| registry.insert(registry.new_conn(client(), &auth))).collect();
            Self { registry, conns, checks: 0 }
        }

        /// Runs one keep-alive check, and returns the frames sent, by connection index.
        fn run_keep_alive(&mut self) -> Vec<(usize, Vec<u8>)> {
            self.registry.keep_alive(self.checks, PING_S);
            self.checks += 1;
            let mut written = Vec::new();
            for (at, conn) in self.conns.iter().enumerate() {
                let mut frames = Vec::new();
                if conn.send_buffer.take(&mut frames) == TakeResult::Frames {
                    conn.send_buffer.on_written(frames.len());
                    written.push((at, frames));
                }
            }
            written
        }
    }

    /// Proxies close a connection on which the relay sends nothing for 50 or 60 s.
    #[test]
    fn idle_clients_are_pinged_in_time_and_not_all_at_once() {
        let mut fixture = Fixture::new(3_000);
        let mut pings = vec![0; 3_000];
        for _ in 0..u64::from(PING_S + 1) * KEEP_ALIVE_CHECKS_PER_S {
            let written = fixture.run_keep_alive();
            assert!(written.len() <= 150, "{} pings at once", written.len());
            for (at, frames) in written {
                assert_eq!(frames, [0x89, 0]);
                pings[at] += 1;
            }
        }
        assert!(pings.iter().all(|pings| *pings == 1), "each client once in {PING_S} s");
    }

    #[test]
    fn usage_is_reported_periodically_without_double_counting() {
        let mut fixture = Fixture::new(200);
        for _ in 0..2 {
            for _ in 0..USAGE_REPORT_PERIOD_S * KEEP_ALIVE_CHECKS_PER_S {
                fixture.run_keep_alive();
            }
            let usage = fixture.registry.tracking.recent.usage();
            assert_eq!(usage.values().map(|counts| counts.connects).sum::<u64>(), 200);
        }
    }

    #[test]
    fn silent_client_is_closed_only_once_it_is_not_throttled() {
        let mut fixture = Fixture::new(1);
        for is_throttled in [true, false] {
            for _ in 0..u64::from(5 * PING_S) * KEEP_ALIVE_CHECKS_PER_S {
                if is_throttled {
                    fixture.conns[0].throttled.mark();
                }
                fixture.run_keep_alive();
            }
            assert_eq!(fixture.conns[0].send_buffer.is_closing(), !is_throttled);
        }
    }

    #[test]
    fn clients_that_take_most_memory_are_closed() {
        let mut fixture = Fixture::new(20);
        let (some, most) = (1_000, 200_000);
        for (at, conn) in fixture.conns.iter().enumerate() {
            conn.unread_bytes.store(if at % 5 == 0 { most } else { some }, Ordering::Relaxed);
        }
        let used = 4 * most + 16 * some;
        assert_eq!(fixture.registry.enforce_memory_limit(used), (used, 0));
        assert_eq!(fixture.registry.enforce_memory_limit(used - 1), (used, 1));
        assert_eq!(fixture.registry.enforce_memory_limit(most), (used - most, 3));
        assert_eq!(fixture.registry.enforce_memory_limit(most), (16 * some, 0));
        let closed = fixture.run_keep_alive();
        assert_eq!(closed.iter().map(|(at, _)| *at).collect::<Vec<_>>(), [0, 5, 10, 15]);
        assert!(closed.iter().all(|(_, frames)| frames[2..4] == 1013_u16.to_be_bytes()));
    }

    /// The memory budget is 64 KiB per client, as on a relay at its connection limit.
    #[test]
    fn broadcast_backlog_does_not_disconnect_clients() {
        const CONNS: usize = 200;
        let fixture = Fixture::new(CONNS);
        let token = SubscriptionToken::default();
        let mut refused = 0;
        for round in 0..200 {
            for conn in &fixture.conns {
                let offer = conn.send_buffer.offer_live(
                    &token,
                    Opcode::Text,
                    &[&[b'x'; 8_000]],
                    Flush::ByWriter,
                );
                refused += usize::from(offer == Delivery::Full);
                if round == 4 {
                    // Leave one byte unwritten, so that the writer holds a second buffer.
                    let mut frames = Vec::new();
                    assert_eq!(conn.send_buffer.take(&mut frames), TakeResult::Frames);
                    conn.send_buffer.on_written(frames.len() - 1);
                }
            }
            let (used, closed) = fixture.registry.enforce_memory_limit(CONNS * (64 << 10));
            assert_eq!(closed, 0, "{used} bytes in round {round}");
        }
        assert!(refused > 190 * CONNS, "{refused}");
    }

    #[test]
    fn clients_that_get_events_are_pinged_only_if_silent() {
        let mut fixture = Fixture::new(2);
        let mut pings = [0, 0];
        for _ in 0..u64::from(10 * PING_S) * KEEP_ALIVE_CHECKS_PER_S {
            fixture.conns.iter().for_each(|conn| conn.send_buffer.reply_json(b"event"));
            fixture.conns[0].mark_alive();
            for (at, frames) in fixture.run_keep_alive() {
                pings[at] += u64::from(frames.ends_with(&[0x89, 0]));
            }
        }
        assert_eq!(pings, [0, 2]);
        assert_eq!([0, 1].map(|at| fixture.conns[at].send_buffer.is_closing()), [false, true]);
    }
}
