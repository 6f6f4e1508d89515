//! The server side of the control socket. A client that sends nothing blocks neither other commands
//! nor shutdown.

use std::os::unix::net::UnixListener;

use anyhow::{Context, ensure};
use serde_json::Value;
use tokio::net::UnixStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::control::Request;
use super::ipc::{receive_async, send_async};
use crate::limits::{ACCEPT_RETRY_DELAY, CONTROL_REQUEST_TIMEOUT, CONTROL_STALL_TIMEOUT};

/// A control socket client that is waiting for its response.
pub(super) struct ControlClient(UnixStream);

/// Accepts control connections and reads their requests.
#[derive(Default)]
pub(super) struct ControlServer {
    reading: JoinSet<(ControlClient, anyhow::Result<Request>)>,
    /// Delays the next accept until this time. Connections still in the backlog pass to the new
    /// process in an upgrade, whereas accepted ones would be lost.
    next_accept_at: Option<Instant>,
}

impl ControlServer {
    /// Waits for the next request. This is cancel-safe.
    pub(super) async fn next(
        &mut self,
        listener: Option<&UnixListener>,
    ) -> (ControlClient, anyhow::Result<Request>) {
        let Some(listener) = listener else { return std::future::pending().await };
        loop {
            tokio::select! {
                biased;
                Some(read) = self.reading.join_next() => {
                    self.next_accept_at = None;
                    if let Ok(command) = read {
                        return command;
                    }
                }
                socket = accept(listener, self.next_accept_at) => {
                    // Delay only for the first pending client, so that silent ones don't add up.
                    self.next_accept_at = self.reading.is_empty().then(|| Instant::now() + CONTROL_STALL_TIMEOUT);
                    self.reading.spawn(read(socket));
                }
            }
        }
    }
}

impl ControlClient {
    /// Detaches the connection from this runtime, for a response that another one will stream.
    pub(super) fn into_std(self) -> std::io::Result<std::os::unix::net::UnixStream> {
        self.0.into_std()
    }

    /// Sends the response, with a timeout that is shortened during shutdown.
    pub(super) async fn respond(
        mut self,
        response: anyhow::Result<Value>,
        stop: &CancellationToken,
    ) {
        let response = response.map_err(|error| format!("{error:#}"));
        let stopped = async {
            stop.cancelled().await;
            sleep(CONTROL_STALL_TIMEOUT).await;
        };
        tokio::select! {
            biased;
            _may_have_left = timeout(CONTROL_REQUEST_TIMEOUT, send_async(&mut self.0, &response)) => {}
            () = stopped => {}
        }
    }
}

async fn read(mut socket: UnixStream) -> (ControlClient, anyhow::Result<Request>) {
    let request = timeout(CONTROL_REQUEST_TIMEOUT, receive_async(&mut socket)).await;
    (ControlClient(socket), request.context("the request did not arrive in time").flatten())
}

/// Accepts the next connection from root or the user who started the relay.
async fn accept(listener: &UnixListener, not_before: Option<Instant>) -> UnixStream {
    if let Some(time) = not_before {
        sleep_until(time).await;
    }
    loop {
        match try_accept(listener).await {
            Ok(socket) => return socket,
            Err(error) => tracing::error!(%error, "cannot accept a control connection"),
        }
        sleep(ACCEPT_RETRY_DELAY).await;
    }
}

async fn try_accept(listener: &UnixListener) -> anyhow::Result<UnixStream> {
    let (socket, _) = tokio::net::UnixListener::from_std(listener.try_clone()?)?.accept().await?;
    // Check the peer's uid, because the socket briefly exists before its mode is set.
    let user = socket.peer_cred()?.uid();
    ensure!(
        [0, rustix::process::getuid().as_raw()].contains(&user),
        "user {user} is not the relay's user"
    );
    Ok(socket)
}
