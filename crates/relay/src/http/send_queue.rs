//! Bounds what the kernel holds for a client that does not read.
//!
//! By itself Linux lets the send queue of a socket grow to 4 MiB, which no limit of the relay sees.
//! `TCP_NOTSENT_LOWAT` bounds only the bytes that are not on their way yet, so a long, fast line is
//! still filled.

use socket2::SockRef;
use tokio::net::TcpStream;

use crate::config::ServerConfig;
use crate::limits::{UNSENT_BYTES_MAX, UNSENT_BYTES_MIN};

/// Takes a client's socket, or the Unix socket that stands for it behind TLS.
pub(super) fn bound(socket: &TcpStream, config: &ServerConfig) {
    let share = config.client_memory_bytes_max / config.connections_max.max(1);
    let bytes = share.clamp(UNSENT_BYTES_MIN, UNSENT_BYTES_MAX);
    let socket = SockRef::from(socket);
    let bounded = if socket.local_addr().is_ok_and(|address| address.is_unix()) {
        // Linux doubles it.
        socket.set_send_buffer_size(bytes / 2)
    } else {
        bound_unsent(&socket, bytes)
    };
    if let Err(error) = bounded {
        tracing::debug!(%error, "the send queue of a socket is not bounded");
    }
}

#[cfg(target_os = "linux")]
fn bound_unsent(socket: &SockRef<'_>, bytes: usize) -> std::io::Result<()> {
    socket.set_tcp_notsent_lowat(bytes as u32)
}

#[cfg(not(target_os = "linux"))]
fn bound_unsent(_: &SockRef<'_>, _: usize) -> std::io::Result<()> {
    Err(std::io::ErrorKind::Unsupported.into())
}
