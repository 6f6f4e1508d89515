//! Messages to systemd, for a unit with `Type=notify` (`man sd_notify`).

use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};

const VARIABLE: &str = "NOTIFY_SOCKET";

/// Whether another process can become the service's main one. A container ends with its process 1,
/// whatever systemd is told.
pub(crate) fn is_supervisor() -> bool {
    std::env::var_os(VARIABLE).is_some() && std::process::id() != 1
}

pub(crate) fn notify(message: &str) {
    let Ok(name) = std::env::var(VARIABLE) else { return };
    let send = || UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address(&name)?);
    if let Err(error) = send() {
        tracing::warn!(%error, "cannot send {message} to systemd");
    }
}

fn address(name: &str) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = name.strip_prefix('@') {
        use std::os::linux::net::SocketAddrExt;
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(name)
}
