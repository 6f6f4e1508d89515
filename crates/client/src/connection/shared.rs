//! Shares one socket among all mirrors with the same URL, proxy, CA file and auth key.
//!
//! Each mirror gets a channel, which acts like a connection. Another socket opens for a channel
//!
//! - that does not fit within the relay's subscription limit (see `router`), or
//! - that keeps reconnecting even after the shared socket was replaced (see [`RecoveryStep`]).

#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use super::buffer_limits::{BufferLimits, LargeMessagePermits};
use super::router::{DetachReason, Sharing};
use super::shared_socket::{ChannelHandle, SharedSocket};
use super::{Connection, Connector, Transport};
use crate::incoming::Incoming;

/// After this long without a failure, a channel's recovery starts again from the mildest step.
const RECOVERY_RESET_AFTER: Duration = Duration::from_secs(600);

/// The shared connections of a pool.
#[derive(Default)]
pub struct SharedConnections {
    table: Arc<SocketTable>,
}

impl SharedConnections {
    /// Opens a channel to the connector's relay. `login` is the auth key in hex, or empty.
    pub fn join(&self, connector: Connector, login: &str) -> Connection {
        let channel = Channel {
            table: Arc::clone(&self.table),
            key: SharingKey { route: connector.sharing_key(), login: login.to_owned() },
            state: JoinState::None,
            last_recovery: None,
        };
        Connection { connector, transport: Transport::Shared(channel) }
    }
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct SharingKey {
    route: String,
    login: String,
}

#[derive(Default)]
struct SocketTable {
    /// Open and connecting sockets. Lock order: this map first, then a socket's state.
    sockets: Mutex<HashMap<SharingKey, Vec<Arc<SharedSocket>>>>,
    /// Listed relays have separate permits, so that they cannot starve configured relays.
    listed_permits: LargeMessagePermits,
    configured_permits: LargeMessagePermits,
}

impl SocketTable {
    /// Joins the first socket that has capacity, or opens a new one.
    fn join_or_open(
        self: &Arc<Self>,
        key: &SharingKey,
        sharing: Sharing,
        connector: &Connector,
    ) -> ChannelHandle {
        let mut all_sockets = self.sockets.lock();
        let sockets = all_sockets.entry(key.clone()).or_default();
        if let Some(handle) = sockets.iter().find_map(|socket| socket.join(sharing)) {
            return handle;
        }
        let socket = Arc::new(SharedSocket::default());
        let handle = socket.join(sharing).expect("the first channel always fits");
        sockets.push(Arc::clone(&socket));
        drop(all_sockets);

        let is_listed = connector.is_listed();
        let permits = if is_listed { &self.listed_permits } else { &self.configured_permits };
        let buffer_limits = BufferLimits::Pooled { permits: permits.clone(), is_listed };
        let entry = TableEntryGuard { table: Arc::clone(self), key: key.clone(), socket };
        let connector = connector.clone();
        tokio::spawn(entry.run(connector, buffer_limits));
        handle
    }
}

/// Removes a socket from the table when its task ends.
struct TableEntryGuard {
    table: Arc<SocketTable>,
    key: SharingKey,
    socket: Arc<SharedSocket>,
}

impl TableEntryGuard {
    async fn run(self, connector: Connector, buffer_limits: BufferLimits) {
        self.socket.run(connector, buffer_limits).await;
    }
}

impl Drop for TableEntryGuard {
    fn drop(&mut self) {
        let mut all_sockets = self.table.sockets.lock();
        let Some(sockets) = all_sockets.get_mut(&self.key) else { return };
        sockets.retain(|socket| !Arc::ptr_eq(socket, &self.socket));
        if sockets.is_empty() {
            all_sockets.remove(&self.key);
        }
    }
}

/// Escalating recovery steps for a channel that reconnects while its socket is still open. A
/// persistently failing channel therefore disconnects the others only once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RecoveryStep {
    /// Close the channel's subscriptions, and rejoin the same socket.
    Rejoin,
    /// Replace the socket for all channels.
    ReplaceSocket,
    /// Give the channel a dedicated socket.
    UseOwnSocket,
}

impl RecoveryStep {
    fn after(latest: Option<Self>, needs_new_socket: bool) -> Self {
        match latest {
            None if !needs_new_socket => Self::Rejoin,
            None | Some(Self::Rejoin) => Self::ReplaceSocket,
            Some(Self::ReplaceSocket | Self::UseOwnSocket) => Self::UseOwnSocket,
        }
    }
}

enum JoinState {
    None,
    /// The channel will join or open a socket at this time.
    Scheduled(Instant),
    Connecting(ChannelHandle),
    Connected(ChannelHandle),
}

/// One mirror's virtual connection over a shared socket.
pub(super) struct Channel {
    table: Arc<SocketTable>,
    key: SharingKey,
    state: JoinState,
    /// The latest recovery step, and when it was applied.
    last_recovery: Option<(RecoveryStep, Instant)>,
}

impl Channel {
    pub(super) fn reconnect(&mut self, after: Duration) {
        // A zero delay marks a routine reconnect rather than a failure, so it does not escalate.
        if let JoinState::Connected(handle) = &self.state
            && !after.is_zero()
            && handle.is_shared()
        {
            let step = RecoveryStep::after(self.recent_recovery(), handle.needs_new_socket());
            if step == RecoveryStep::ReplaceSocket {
                handle.disconnect_all();
            }
            self.last_recovery = Some((step, Instant::now()));
        } else if self.recent_recovery() == Some(RecoveryStep::UseOwnSocket) {
            self.last_recovery = Some((RecoveryStep::UseOwnSocket, Instant::now()));
        }
        self.state = JoinState::Scheduled(Instant::now() + after);
    }

    fn recent_recovery(&self) -> Option<RecoveryStep> {
        let (step, applied_at) = self.last_recovery?;
        (applied_at.elapsed() < RECOVERY_RESET_AFTER).then_some(step)
    }

    /// Waits for the next batch of messages, joining a socket first if one is due. Cancel safe.
    pub(super) async fn next(
        &mut self,
        connector: &Connector,
        wants_messages: bool,
    ) -> Vec<Incoming> {
        loop {
            let handle = match &self.state {
                JoinState::None => return pending().await,
                JoinState::Connected(_) if !wants_messages => return pending().await,
                JoinState::Connecting(handle) | JoinState::Connected(handle) => handle,
                JoinState::Scheduled(due) => {
                    if *due > Instant::now() {
                        sleep_until(*due).await;
                    }
                    let is_separate = self.recent_recovery() == Some(RecoveryStep::UseOwnSocket);
                    let sharing = if is_separate { Sharing::Exclusive } else { Sharing::Shared };
                    self.state = JoinState::Connecting(
                        self.table.join_or_open(&self.key, sharing, connector),
                    );
                    continue;
                }
            };
            // Yield periodically, so that a queue that is never empty cannot starve other tasks.
            tokio::task::coop::consume_budget().await;
            let received = handle.recv().await;
            if received.detached.is_some() && handle.was_dial_forbidden_for_other_channel() {
                self.state = JoinState::Scheduled(Instant::now());
                continue;
            }
            if received.detached.is_some() || matches!(self.state, JoinState::Connecting(_)) {
                handle.copy_dial_report_to(connector);
            }
            if received.detached == Some(DetachReason::NeedsOwnSocket) {
                self.last_recovery = Some((RecoveryStep::UseOwnSocket, Instant::now()));
            }
            self.state = match (received.detached, self.take_handle()) {
                (None, Some(handle)) => JoinState::Connected(handle),
                (Some(DetachReason::SocketFull), _) => JoinState::Scheduled(Instant::now()),
                _ => JoinState::None,
            };
            if !received.batch.is_empty() {
                return received.batch;
            }
        }
    }

    pub(super) fn send(&self, text: String) {
        if let JoinState::Connected(handle) = &self.state {
            handle.send(text);
        }
    }

    pub(super) async fn close(&mut self) {
        if let Some(handle) = self.take_handle() {
            handle.close().await;
        }
    }

    fn take_handle(&mut self) -> Option<ChannelHandle> {
        match std::mem::replace(&mut self.state, JoinState::None) {
            JoinState::Connecting(handle) | JoinState::Connected(handle) => Some(handle),
            JoinState::None | JoinState::Scheduled(_) => None,
        }
    }
}
