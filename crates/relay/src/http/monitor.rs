//! `/metrics` and `/health`, for a relay and for `zeolite-mirror`.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Semaphore;
use tokio::task::block_in_place;
use tokio::time::{sleep, timeout};
use zeolite_store::Store;

use super::{HttpResponse, content, empty, text};
use crate::admin::{Admin, Audience};
use crate::cluster::Node;
use crate::limits::{
    ACCEPT_RETRY_DELAY, HTTP_BUFFER_BYTES_MAX, MONITOR_CONNECTIONS_MAX, MONITOR_REQUEST_TIMEOUT,
};
use crate::metrics::Metrics;
use crate::metrics::problems::{Condition, Problem};
use crate::mirrors::MirrorStatus;
use crate::server::{AppState, Core};

/// Serves the health and metrics routes.
#[derive(Clone)]
pub struct Monitor {
    metrics: Arc<Metrics>,
    /// The local relay core. `None` when `zeolite-mirror` syncs two remote relays without a store.
    core: Option<(Arc<AppState>, Store)>,
    /// The mirrors of `zeolite-mirror`. `/health` shows their states.
    mirrors: Vec<MirrorStatus>,
    node: Option<Arc<Node>>,
    /// `None` for `zeolite-mirror`.
    admin: Option<Arc<Admin>>,
}

impl Monitor {
    pub(crate) fn of_relay(core: &Core, node: Option<Arc<Node>>, admin: Arc<Admin>) -> Self {
        Self { node, admin: Some(admin), ..Self::new(&core.app().metrics, Some(core), None) }
    }

    /// `/health` lists the `mirrors`, one per line.
    pub fn new(
        metrics: &Arc<Metrics>,
        core: Option<&Core>,
        mirrors: impl IntoIterator<Item = MirrorStatus>,
    ) -> Self {
        let core = core.map(|core| (Arc::clone(core.app()), core.store().clone()));
        let mirrors = Vec::from_iter(mirrors);
        Self { metrics: Arc::clone(metrics), core, mirrors, node: None, admin: None }
    }

    /// Serves `/metrics` and `/health` on a separate listener, forever. These sockets don't count
    /// towards the connection limit, so a full relay can still be monitored.
    pub async fn serve(self, listener: TcpListener) {
        let permits = Arc::new(Semaphore::new(MONITOR_CONNECTIONS_MAX));
        while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
            let Ok((socket, _)) = listener.accept().await else {
                sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            };
            let monitor = self.clone();
            tokio::spawn(async move {
                monitor.serve_socket(socket, MONITOR_REQUEST_TIMEOUT).await;
                drop(permit);
            });
        }
    }

    pub(super) async fn serve_socket(&self, socket: TcpStream, time_max: Duration) {
        let service =
            service_fn(|request| async move { Ok::<_, Infallible>(self.respond(&request)) });
        let connection = http1::Builder::new()
            .keep_alive(false)
            .max_buf_size(HTTP_BUFFER_BYTES_MAX)
            .serve_connection(TokioIo::new(socket), service);
        _ = timeout(time_max, connection).await;
    }

    pub(super) fn respond(&self, request: &Request<Incoming>) -> HttpResponse {
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
        match request.uri().path() {
            "/metrics" if is_read => {
                // Rendering is slow, as it visits every connection and open file. An embedding
                // application may use a current-thread runtime, where `block_in_place` panics.
                let metrics = match Handle::current().runtime_flavor() {
                    RuntimeFlavor::MultiThread => block_in_place(|| self.render()),
                    _ => self.render(),
                };
                content("text/plain; version=0.0.4; charset=utf-8", metrics.into())
            }
            "/health" if is_read => self.health(),
            "/metrics" | "/health" => empty(StatusCode::METHOD_NOT_ALLOWED),
            _ => text(StatusCode::NOT_FOUND, "this address serves /metrics and /health\n"),
        }
    }

    /// The reason that `/health` is failing, if it is.
    pub(crate) fn health_error(&self) -> Option<String> {
        self.health_checks().into_iter().find_map(|(_, cause)| cause)
    }

    pub(super) fn problems(&self) -> Vec<Problem> {
        self.metrics.problems.list()
    }

    pub(crate) fn report_health_problems(&self) {
        for (condition, cause) in self.health_checks() {
            self.metrics.problems.set(condition, cause);
        }
    }

    /// The conditions that make `/health` fail, each with its cause if it holds.
    fn health_checks(&self) -> [(Condition, Option<String>); 4] {
        let store = self.core.as_ref().and_then(|(_, store)| store.refuses_because());
        let is_full = store.as_deref() == Some("the store is full");
        let (full, failing) = if is_full { (store, None) } else { (None, store) };
        let node = self.node.as_deref().and_then(Node::health_error);
        [
            (Condition::StoreFull, full),
            (Condition::StoreFailing, failing),
            (Condition::PluginFailing, self.plugin_error()),
            (Condition::NodeNotReady, node.map(str::to_owned)),
        ]
    }

    fn health(&self) -> HttpResponse {
        match self.health_error() {
            Some(fault) => text(StatusCode::SERVICE_UNAVAILABLE, fault + "\n"),
            None if self.mirrors.is_empty() => text(StatusCode::OK, "ok\n"),
            None => {
                let lines = self.mirrors.iter().map(|mirror| mirror.line() + "\n");
                text(StatusCode::OK, lines.collect::<String>())
            }
        }
    }

    fn plugin_error(&self) -> Option<String> {
        let (app, _) = self.core.as_ref()?;
        let refuses_all = app.plugin_rejects_all.load(Ordering::Relaxed);
        refuses_all.then(|| "the policy program fails, so events are refused".to_owned())
    }

    /// Updates the gauges that are measured at scrape time, and renders all metrics.
    fn render(&self) -> String {
        let metrics = &self.metrics;
        self.report_health_problems();
        metrics.healthy.set(f64::from(self.health_error().is_none()));
        if let Some((app, store)) = &self.core {
            metrics.connections.set(app.registry.len() as f64);
            metrics.connections_max.set(app.registry.connections_max() as f64);
            let conns = app.registry.select(|_| true);
            let send_buffers = conns.iter().map(|conn| conn.send_buffer.memory_bytes());
            metrics.send_buffer_bytes.set(send_buffers.sum::<usize>() as f64);
            metrics.reconcile_set_bytes.set(app.reconciliations.memory_bytes() as f64);
            metrics.store_writable.set(f64::from(store.refuses_because().is_none()));
            metrics.store_file_bytes.set(store.file_bytes() as f64);
            metrics.store_capacity_bytes.set(store.capacity_bytes() as f64);
            metrics.store_room_bytes.set(store.room_bytes() as f64);
            if let Ok(events) = store.stored_events() {
                metrics.stored_events.set(events as f64);
            }
            let (events, lag) = app.search_progress();
            metrics.search_events.set(events as f64);
            metrics.search_lag_events.set(lag as f64);
        }
        if let Some(access) = self.admin.as_ref().map(|admin| admin.access()) {
            metrics.members.set(access.members as f64);
            metrics.invitations_open.set(access.open_invitations.unwrap_or(0) as f64);
            for (action, allowed) in [("read", access.read), ("write", access.write)] {
                for (audience, who) in Audience::ALL {
                    let gauge = metrics.gauge(&metrics.access, &[("action", action), ("who", who)]);
                    gauge.set(f64::from(audience == allowed));
                }
            }
        }
        let node = self.node.as_deref();
        metrics.cluster_not_ready.set(f64::from(node.and_then(Node::health_error).is_some()));
        metrics.cluster_unreachable.set(node.map_or(0, Node::unreachable_nodes) as f64);
        metrics.render()
    }
}
