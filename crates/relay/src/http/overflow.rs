//! Handles sockets beyond the connection limit: logs the rejections, but still serves `/health`.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::timeout;
use zeolite_policy::client_group;
use zeolite_proto::LogThrottle;

use super::HttpState;
use crate::conn::socket_limit::Full;
use crate::limits::{
    HTTP_BUFFER_BYTES_MAX, OVERFLOW_LOG_PERIOD, OVERFLOW_REQUEST_TIMEOUT, OVERFLOW_SOCKETS_MAX,
    RESERVE_SOCKETS_PER_IP_MAX,
};
use crate::metrics::Metrics;
use crate::metrics::problems::Condition;
use crate::server::AppState;

pub(super) const UNAVAILABLE_RESPONSE: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";

pub(super) struct Overflow {
    metrics: Arc<Metrics>,
    /// The client IP of each open overflow socket.
    client_ips: Arc<Mutex<Vec<IpAddr>>>,
    /// For each [`Full`] variant, its log throttle and the rejections since its last line.
    logs: [Mutex<(LogThrottle, u64)>; 2],
}

/// Holds one overflow socket slot until it is dropped.
pub(super) struct OverflowPermit {
    client_ips: Arc<Mutex<Vec<IpAddr>>>,
    client: IpAddr,
}

impl Overflow {
    pub(super) fn new(metrics: Arc<Metrics>) -> Self {
        let log = || Mutex::new((LogThrottle::new(1, OVERFLOW_LOG_PERIOD), 0));
        Self { metrics, client_ips: Arc::default(), logs: [log(), log()] }
    }

    /// Logs a rejected connection, at most once per [`OVERFLOW_LOG_PERIOD`].
    pub(super) fn log(&self, full: Full, client: IpAddr, sockets_max: usize) {
        let (throttle, rejected) = &mut *self.logs[full as usize].lock();
        *rejected += 1;
        if !throttle.allows((), Instant::now()) {
            return;
        }
        let refused = std::mem::take(rejected);
        let text = match full {
            Full::ForAll => "the relay is full and refuses connections",
            Full::ForAddress => {
                "the relay is nearly full and rejects IPs with many open connections"
            }
        };
        let cause = format!("connections were rejected at or near the limit of {sockets_max}");
        self.metrics.problems.report_incident(Condition::ConnectionsExhausted, cause);
        tracing::warn!(
            client = %client.to_canonical(),
            refused,
            sockets_max,
            "{text}; raise server.connections_max, or set clients.connections_max"
        );
    }

    /// Reserves an overflow slot. Returns `None` at the total or the per-IP limit.
    pub(super) fn permit(&self, address: IpAddr) -> Option<OverflowPermit> {
        let client = client_group(address);
        let mut client_ips = self.client_ips.lock();
        let of_client = client_ips.iter().filter(|other| **other == client).count();
        if client_ips.len() >= OVERFLOW_SOCKETS_MAX || of_client >= RESERVE_SOCKETS_PER_IP_MAX {
            return None;
        }
        client_ips.push(client);
        Some(OverflowPermit { client_ips: Arc::clone(&self.client_ips), client })
    }
}

impl Drop for OverflowPermit {
    fn drop(&mut self) {
        let mut client_ips = self.client_ips.lock();
        let at = client_ips.iter().position(|other| *other == self.client);
        client_ips.swap_remove(at.expect("a permit is listed until it is dropped"));
    }
}

/// Serves a single `/health` request, and responds to anything else with 503.
pub(super) async fn serve(
    app: Arc<AppState>,
    http: Arc<HttpState>,
    mut socket: TcpStream,
    _permit: OverflowPermit,
) {
    if !is_health_request(&socket).await {
        app.metrics.connections_rejected.increment(1);
        // Read first: closing with unread data sends a TCP reset, which may discard the response.
        let _request = socket.try_read(&mut vec![0; HTTP_BUFFER_BYTES_MAX]);
        let _best_effort =
            timeout(OVERFLOW_REQUEST_TIMEOUT, socket.write_all(UNAVAILABLE_RESPONSE)).await;
        return;
    }
    http.monitor.serve_socket(socket, OVERFLOW_REQUEST_TIMEOUT).await;
}

async fn is_health_request(socket: &TcpStream) -> bool {
    let mut start = [0; 16];
    let _stays_empty = timeout(OVERFLOW_REQUEST_TIMEOUT, socket.peek(&mut start)).await;
    start.starts_with(b"GET /health") || start.starts_with(b"HEAD /health")
}
