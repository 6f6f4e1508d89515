//! The limit on open files, and how clients and upstreams share it.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::config::Config;
use crate::limits::{DESCRIPTORS_RESERVED, TLS_DESCRIPTORS, UPSTREAM_DESCRIPTORS};

/// Numbers of concurrently open sockets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SocketCounts {
    pub(crate) clients: usize,
    /// Collector sockets. Plain mirrors need only a few, which come from the reserved descriptors.
    pub(crate) upstreams: usize,
}

/// Raises the open file limit for a process without clients. Returns how many upstream sockets fit.
pub fn make_room_for_upstreams(sockets: usize) -> usize {
    raise_descriptor_limit(SocketCounts { clients: 0, upstreams: sockets }, 1).upstreams
}

/// Raises the open file limit for a relay's clients and `upstreams`. Returns how many sockets fit.
pub(crate) fn make_room_for_relay(config: &Config, upstreams: usize) -> SocketCounts {
    let fds_per_client = if config.tls.key_file.is_some() { TLS_DESCRIPTORS } else { 1 };
    let wanted = SocketCounts { clients: config.server.connections_max, upstreams };
    raise_descriptor_limit(wanted, fds_per_client)
}

/// Raises the soft open file limit, up to the hard limit, counting `fds_per_client` descriptors per
/// client. Returns how many sockets fit, since running with fewer is better than failing.
fn raise_descriptor_limit(wanted: SocketCounts, fds_per_client: u64) -> SocketCounts {
    let needed = wanted.clients as u64 * fds_per_client
        + wanted.upstreams as u64 * UPSTREAM_DESCRIPTORS
        + DESCRIPTORS_RESERVED;
    // `None`: no limit.
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current.is_none_or(|current| current >= needed) {
        return wanted;
    }
    let allowed = maximum.map_or(needed, |maximum| maximum.min(needed));
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: Some(allowed), maximum }) {
        tracing::warn!(%error, "the limit on open files could not be raised");
        return wanted;
    }
    let room =
        split_descriptors(allowed.saturating_sub(DESCRIPTORS_RESERVED), wanted, fds_per_client);
    if room.clients < wanted.clients {
        let what = "the hard limit on open files allows fewer connections than configured";
        tracing::warn!(wanted = wanted.clients, room = room.clients, "{what}");
    }
    if room.upstreams < wanted.upstreams {
        let what = "the hard limit on open files allows fewer concurrent upstreams than configured";
        tracing::warn!(wanted = wanted.upstreams, room = room.upstreams, "{what}");
    }
    room
}

/// Splits scarce descriptors. Upstreams can queue, so they get a quarter, or whatever clients
/// leave.
fn split_descriptors(files: u64, wanted: SocketCounts, fds_per_client: u64) -> SocketCounts {
    let left_by_clients = files.saturating_sub(wanted.clients as u64 * fds_per_client);
    let upstreams = left_by_clients.max(files / 4) / UPSTREAM_DESCRIPTORS;
    let upstreams = upstreams.min(wanted.upstreams as u64);
    let clients = (files - upstreams * UPSTREAM_DESCRIPTORS) / fds_per_client;
    SocketCounts {
        clients: clients.min(wanted.clients as u64) as usize,
        upstreams: upstreams as usize,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upstreams_get_a_quarter_of_scarce_descriptors_or_all_unused_ones() {
        let sockets = |clients, upstreams| SocketCounts { clients, upstreams };
        for (files, wanted, fds_per_client, room) in [
            (960, sockets(16_384, 0), 1, sockets(960, 0)),
            (960, sockets(16_384, 256), 1, sockets(720, 120)),
            (960, sockets(16_384, 256), 3, sockets(240, 120)),
            (960, sockets(100, 65_536), 1, sockets(100, 430)),
            (4_032, sockets(16_384, 256), 1, sockets(3_520, 256)),
            (16_896, sockets(16_384, 256), 1, sockets(16_384, 256)),
        ] {
            assert_eq!(
                split_descriptors(files, wanted, fds_per_client),
                room,
                "{files} for {wanted:?}"
            );
        }
    }
}
