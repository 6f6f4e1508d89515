//! The relay's side of the control socket: it accepts commands, reads their requests and sends the
//! answers. A client that is silent holds up neither other commands nor a stop.

use std::os::unix::net::UnixListener;

use anyhow::{Context, ensure};
use serde_json::Value;
use tokio::net::UnixStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::channel::{receive_async, send_async};
use super::control::Request;
use crate::limits::{ACCEPT_PAUSE, CONTROL_REQUEST_MAX, CONTROL_TURN};

/// A command that waits for its answer.
pub(super) struct Caller(UnixStream);

/// The commands that are accepted, and whose requests are not read yet.
#[derive(Default)]
pub(super) struct Commands {
    reading: JoinSet<(Caller, anyhow::Result<Request>)>,
    /// Until then no other command is accepted. Commands that are not accepted pass to the new process
    /// in an upgrade, and accepted ones do not.
    turn_end: Option<Instant>,
}

impl Commands {
    /// Waits for the next request. Nothing is lost if the future is dropped.
    pub(super) async fn next(
        &mut self,
        listener: Option<&UnixListener>,
    ) -> (Caller, anyhow::Result<Request>) {
        let Some(listener) = listener else { return std::future::pending().await };
        loop {
            tokio::select! {
                biased;
                Some(read) = self.reading.join_next() => {
                    self.turn_end = None;
                    if let Ok(command) = read {
                        return command;
                    }
                }
                socket = accept(listener, self.turn_end) => {
                    // Many silent clients do not get a turn each.
                    self.turn_end = self.reading.is_empty().then(|| Instant::now() + CONTROL_TURN);
                    self.reading.spawn(read(socket));
                }
            }
        }
    }
}

impl Caller {
    /// Gives up on a command that does not read the answer, and does so sooner at a stop.
    pub(super) async fn answer(mut self, answer: anyhow::Result<Value>, stop: &CancellationToken) {
        let answer = answer.map_err(|error| format!("{error:#}"));
        let stopped = async {
            stop.cancelled().await;
            sleep(CONTROL_TURN).await;
        };
        tokio::select! {
            biased;
            _may_have_left = timeout(CONTROL_REQUEST_MAX, send_async(&mut self.0, &answer)) => {}
            () = stopped => {}
        }
    }
}

async fn read(mut socket: UnixStream) -> (Caller, anyhow::Result<Request>) {
    let request = timeout(CONTROL_REQUEST_MAX, receive_async(&mut socket)).await;
    (Caller(socket), request.context("the request did not come in time").flatten())
}

/// Waits for an authorised command.
async fn accept(listener: &UnixListener, not_before: Option<Instant>) -> UnixStream {
    if let Some(time) = not_before {
        sleep_until(time).await;
    }
    loop {
        match try_accept(listener).await {
            Ok(socket) => return socket,
            Err(error) => tracing::error!(%error, "a command was not accepted"),
        }
        sleep(ACCEPT_PAUSE).await;
    }
}

async fn try_accept(listener: &UnixListener) -> anyhow::Result<UnixStream> {
    let (socket, _) = tokio::net::UnixListener::from_std(listener.try_clone()?)?.accept().await?;
    // The socket exists for a moment before it has its mode.
    let user = socket.peer_cred()?.uid();
    ensure!(
        [0, rustix::process::geteuid().as_raw()].contains(&user),
        "user {user} is not the relay's"
    );
    Ok(socket)
}
