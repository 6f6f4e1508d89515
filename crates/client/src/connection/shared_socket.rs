//! The IO side of a shared socket: the task that connects and serves it, and its locked router.
//!
//! ```text
//! reader --batch--> router --receive queues--> channels --send--> router --> writer
//! ```
//!
//! The socket is not read while any receive queue is full, which applies TCP backpressure.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::buffer_limits::BufferLimits;
use super::router::{ChannelId, ReceivedBatch, Router, Sharing};
use super::{CLOSE_TIMEOUT, CloseReason, Outgoing, serve, wall_clock};
use crate::connector::{Connector, DialError, DialFailure};
use crate::guard::Network;

/// How long one full receive queue may block the other channels, whose own timeout is 30 s.
const SLOW_CHANNEL_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct SharedSocket {
    state: Mutex<State>,
    /// Wakes the socket's task when no receive queue is full.
    queue_space: Notify,
    /// Cancelled when no active channel is left.
    shutdown: CancellationToken,
    /// Cancelled when the socket is closed.
    closed: CancellationToken,
}

#[derive(Default)]
struct State {
    router: Router,
    /// Wakes each channel when its receive queue has messages.
    wakers: Vec<(ChannelId, Arc<Notify>)>,
    /// Present while the socket is open.
    outgoing: Option<mpsc::UnboundedSender<Outgoing>>,
    dial_report: DialReport,
}

/// What the dialling connector found out, to be copied to the other channels' connectors.
#[derive(Clone, Default)]
struct DialReport {
    /// The result of the connection attempt, or `None` while it is in progress.
    dial: Option<Result<(), Option<DialError>>>,
    has_low_bandwidth: bool,
    network: Network,
}

impl SharedSocket {
    /// Applies `change` under the lock, then sends the router's output and wakes waiting tasks.
    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state);
        let State { router, wakers, outgoing, .. } = &mut *state;
        for text in router.take_writes() {
            // A send error is ignored, because the disconnect is reported separately.
            _ = outgoing.as_ref().map(|outgoing| outgoing.send(Outgoing::Text(text)));
        }
        for (_, waker) in wakers.iter().filter(|(id, _)| router.has_received(*id)) {
            waker.notify_one();
        }
        if !router.is_congested() {
            self.queue_space.notify_waiters();
        }
        if router.is_abandoned() {
            _ = outgoing.take().map(|outgoing| outgoing.send(Outgoing::Close));
            self.shutdown.cancel();
        }
        result
    }

    /// Opens the socket, and serves it until it closes or its last channel leaves.
    pub(super) async fn run(&self, connector: Connector, buffer_limits: BufferLimits) {
        let _guard = DisconnectGuard(self);
        let (socket, limits) = match self.shutdown.run_until_cancelled(connector.open(true)).await {
            Some(Ok(opened)) => opened,
            Some(Err(error)) => {
                return self.update(|state| {
                    state.dial_report.dial = Some(Err(connector.last_error()));
                    state.router.disconnect(&error.to_string());
                });
            }
            None => return,
        };
        let (outgoing, to_write) = mpsc::unbounded_channel();
        self.update(|state| {
            state.dial_report.dial = Some(Ok(()));
            state.dial_report.network = connector.network();
            state.outgoing = Some(outgoing.clone());
            state.router.connect(wall_clock(), limits);
        });
        let (incoming, mut batches) = mpsc::channel(1);
        let routing = async {
            while let Some(batch) = batches.recv().await {
                self.update(|state| state.router.receive(batch));
                self.wait_for_capacity().await;
            }
        };
        let serving = serve(socket, buffer_limits, incoming, to_write, outgoing);
        let closing = async {
            self.shutdown.cancelled().await;
            sleep(CLOSE_TIMEOUT).await;
        };
        tokio::select! {
            (close_reason, ()) = async { tokio::join!(serving, routing) } => self.update(|state| {
                state.dial_report.has_low_bandwidth = matches!(close_reason, CloseReason::LowBandwidth);
                state.router.disconnect(&close_reason.to_string());
            }),
            () = closing => {}
        }
    }

    async fn wait_for_capacity(&self) {
        loop {
            // The future is made before the check, so that no wake-up is missed.
            let queue_space = self.queue_space.notified();
            if !self.state.lock().router.is_congested() {
                return;
            }
            if timeout(SLOW_CHANNEL_TIMEOUT, queue_space).await.is_err() {
                self.update(|state| state.router.detach_slow_channels());
            }
        }
    }

    /// Adds a channel. Returns `None` if this socket cannot accept it.
    pub(super) fn join(self: &Arc<Self>, sharing: Sharing) -> Option<ChannelHandle> {
        let waker = Arc::new(Notify::new());
        let id = self.update(|state| {
            let id = state.router.join(sharing, wall_clock())?;
            state.wakers.push((id, Arc::clone(&waker)));
            Some(id)
        })?;
        Some(ChannelHandle { socket: Arc::clone(self), id, waker })
    }
}

/// Disconnects all channels when the socket's task exits, even by panic.
struct DisconnectGuard<'a>(&'a SharedSocket);

impl Drop for DisconnectGuard<'_> {
    fn drop(&mut self) {
        self.0.update(|state| state.router.disconnect(&CloseReason::Panicked.to_string()));
        self.0.closed.cancel();
    }
}

/// A channel's handle to a shared socket. Dropping it closes the channel's subscriptions, and the
/// socket too if this was the last channel.
pub(super) struct ChannelHandle {
    socket: Arc<SharedSocket>,
    id: ChannelId,
    waker: Arc<Notify>,
}

impl ChannelHandle {
    pub(super) fn send(&self, text: String) {
        self.socket.update(|state| state.router.send(self.id, text));
    }

    /// Waits until messages arrive or the channel is detached. Cancel safe.
    pub(super) async fn recv(&self) -> ReceivedBatch {
        loop {
            let received = self.socket.update(|state| state.router.take_received(self.id));
            if !received.batch.is_empty() || received.detached.is_some() {
                return received;
            }
            self.waker.notified().await;
        }
    }

    /// Copies the dial result, network and bandwidth finding to this channel's connector.
    pub(super) fn copy_dial_report_to(&self, connector: &Connector) {
        let dial_report = self.socket.state.lock().dial_report.clone();
        if let Some(dial) = dial_report.dial {
            connector.set_last_failure(dial.err().flatten());
        }
        connector.record_network(dial_report.network);
        if dial_report.has_low_bandwidth {
            connector.mark_low_bandwidth();
        }
    }

    /// Whether another channel's SSRF guard blocked the dial. This channel's guard may allow it.
    pub(super) fn was_dial_forbidden_for_other_channel(&self) -> bool {
        let state = self.socket.state.lock();
        let Some(Err(Some(failed))) = &state.dial_report.dial else { return false };
        self.id > 0 && failed.kind == DialFailure::Forbidden
    }

    pub(super) fn is_shared(&self) -> bool {
        self.socket.state.lock().router.is_shared()
    }

    pub(super) fn needs_new_socket(&self) -> bool {
        self.socket.state.lock().router.needs_new_socket(self.id)
    }

    /// Closes the socket, disconnecting every channel.
    pub(super) fn disconnect_all(&self) {
        let reason = "another mirror has given up the shared connection";
        self.socket.update(|state| state.router.disconnect(reason));
    }

    /// Removes the channel. If it was the last one, waits for the socket to close.
    pub(super) async fn close(self) {
        let socket = Arc::clone(&self.socket);
        drop(self);
        if socket.shutdown.is_cancelled() {
            socket.closed.cancelled().await;
        }
    }
}

impl Drop for ChannelHandle {
    fn drop(&mut self) {
        self.socket.update(|state| {
            state.wakers.retain(|(id, _)| *id != self.id);
            state.router.leave(self.id);
        });
    }
}
