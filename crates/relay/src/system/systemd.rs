//! Messages to systemd, for a unit with `Type=notify` (`man sd_notify`).

use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::Runtime;
use tokio_util::task::AbortOnDropHandle;

use super::identity::as_root;

const NOTIFY_SOCKET_VARIABLE: &str = "NOTIFY_SOCKET";

/// Asks systemd to wait up to ten more minutes for startup.
const STILL_STARTING: &str = "EXTEND_TIMEOUT_USEC=600000000";

const PROGRESS_PERIOD: Duration = Duration::from_secs(2);

/// Minimum CPU time per period that counts as progress: about a hundred reads from a slow disk.
const PROGRESS_CPU_TIME_MIN: Duration = Duration::from_millis(1);

/// Keeps extending systemd's start timeout while the process is using CPU time, until the result is
/// dropped. This covers slow work on a large store, such as a check, a migration, or rebuilding
/// fingerprints and sizes. A hung start still times out. `None` without systemd.
pub(crate) fn extend_start_timeout(runtime: &Runtime) -> Option<AbortOnDropHandle<()>> {
    std::env::var_os(NOTIFY_SOCKET_VARIABLE)?;
    notify(STILL_STARTING);
    Some(AbortOnDropHandle::new(runtime.spawn(async {
        loop {
            let before = cpu_time();
            tokio::time::sleep(PROGRESS_PERIOD).await;
            if cpu_time() >= before + PROGRESS_CPU_TIME_MIN {
                notify(STILL_STARTING);
            }
        }
    })))
}

/// The total CPU time used by all threads of this process.
fn cpu_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap_or_default()
}

/// Whether systemd supervises us and can switch to a new main process. That is impossible if we are
/// PID 1, because the container exits with us.
pub(crate) fn is_supervisor() -> bool {
    std::env::var_os(NOTIFY_SOCKET_VARIABLE).is_some() && std::process::id() != 1
}

pub(crate) fn notify(message: &str) {
    let Ok(name) = std::env::var(NOTIFY_SOCKET_VARIABLE) else { return };
    let send = || {
        UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &notify_socket_address(&name)?)
    };
    if let Err(error) = as_root(send) {
        tracing::warn!(%error, "cannot send {message} to systemd");
    }
}

fn notify_socket_address(name: &str) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = name.strip_prefix('@') {
        use std::os::linux::net::SocketAddrExt;
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(name)
}
