//! IPC over a Unix socket, between processes of the same user. Messages are length-prefixed JSON,
//! and file descriptors can be passed between them.

use std::io::{self, ErrorKind, IoSlice, IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::net::Shutdown;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use rustix::io::{FdFlags, fcntl_setfd, retry_on_intr};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

#[derive(Debug, thiserror::Error)]
#[error("the other process ended without an answer")]
struct PeerExited;

/// Whether a send or receive failed because the other end has closed the connection.
pub(super) fn is_peer_gone(error: &anyhow::Error) -> bool {
    error.is::<PeerExited>()
}

pub(super) struct Channel(pub(super) UnixStream);

impl Channel {
    pub(super) fn set_timeout(&self, timeout: Duration) -> io::Result<()> {
        self.0.set_read_timeout(Some(timeout))?;
        self.0.set_write_timeout(Some(timeout))
    }

    pub(super) fn close(&self) {
        let _may_be_closed = self.0.shutdown(Shutdown::Both);
    }

    pub(super) fn send(&mut self, message: &impl Serialize) -> anyhow::Result<()> {
        self.0.write_all(&encode(message)?).map_err(explain_error)
    }

    pub(super) fn receive<T: DeserializeOwned>(&mut self) -> anyhow::Result<T> {
        let (mut length, mut json) = ([0; 8], Vec::new());
        self.0.read_exact(&mut length).map_err(explain_error)?;
        let length = u64::from_be_bytes(length);
        json.try_reserve_exact(length.try_into()?)?;
        (&self.0).take(length).read_to_end(&mut json).map_err(explain_error)?;
        decode(&json, length)
    }

    pub(super) fn send_descriptor(&mut self, descriptor: impl AsFd) -> anyhow::Result<()> {
        let descriptors = [descriptor.as_fd()];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut rights = SendAncillaryBuffer::new(&mut space);
        rights.push(SendAncillaryMessage::ScmRights(&descriptors));
        // `SCM_RIGHTS` needs at least one byte of regular data.
        let send = || sendmsg(&self.0, &[IoSlice::new(&[0])], &mut rights, SendFlags::empty());
        retry_on_intr(send).map(drop).map_err(|error| explain_error(error.into()))
    }

    pub(super) fn receive_descriptor(&mut self) -> anyhow::Result<OwnedFd> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut rights = RecvAncillaryBuffer::new(&mut space);
        retry_on_intr(|| {
            recvmsg(&self.0, &mut [IoSliceMut::new(&mut [0])], &mut rights, RecvFlags::empty())
        })?;
        let descriptor = rights.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
            _ => None,
        });
        let descriptor = descriptor.context("a socket was not received")?;
        // Don't leak the descriptor to write policy plugins.
        fcntl_setfd(&descriptor, FdFlags::CLOEXEC)?;
        Ok(descriptor)
    }
}

/// The async version of [`Channel::send`].
pub(super) async fn send_async(
    socket: &mut (impl AsyncWrite + Unpin),
    message: &impl Serialize,
) -> anyhow::Result<()> {
    socket.write_all(&encode(message)?).await.map_err(explain_error)
}

/// The async version of [`Channel::receive`].
pub(super) async fn receive_async<T: DeserializeOwned>(
    socket: &mut (impl AsyncRead + Unpin),
) -> anyhow::Result<T> {
    let length = socket.read_u64().await.map_err(explain_error)?;
    let mut json = Vec::new();
    json.try_reserve_exact(length.try_into()?)?;
    socket.take(length).read_to_end(&mut json).await.map_err(explain_error)?;
    decode(&json, length)
}

fn encode(message: &impl Serialize) -> anyhow::Result<Vec<u8>> {
    let json = serde_json::to_vec(message)?;
    Ok([&(json.len() as u64).to_be_bytes()[..], &json].concat())
}

/// Parses a message, failing if it is shorter than its `length` prefix.
fn decode<T: DeserializeOwned>(json: &[u8], length: u64) -> anyhow::Result<T> {
    ensure!(json.len() as u64 == length, PeerExited);
    serde_json::from_slice(json).context("unknown message; the binaries may be different versions")
}

fn explain_error(error: io::Error) -> anyhow::Error {
    match error.kind() {
        ErrorKind::UnexpectedEof | ErrorKind::BrokenPipe | ErrorKind::ConnectionReset => {
            PeerExited.into()
        }
        ErrorKind::WouldBlock => anyhow!("the other process did not answer in time"),
        _ => error.into(),
    }
}
