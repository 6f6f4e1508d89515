//! The limit on open files, and how clients and upstreams share it.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::limits::{DESCRIPTORS_RESERVED, UPSTREAM_DESCRIPTORS};

/// Numbers of sockets that are open at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SocketCounts {
    pub(crate) clients: usize,
    /// Those of collectors. The few of other mirrors are among the reserved descriptors.
    pub(crate) upstreams: usize,
}

/// Raises the limit on open files in a program that has no clients. Returns for how many sockets to
/// upstreams there is room.
pub fn make_room_for_upstreams(sockets: usize) -> usize {
    raise_descriptor_limit(SocketCounts { clients: 0, upstreams: sockets }, 1).upstreams
}

/// Raises the soft limit on open files for these sockets, with `files_each` for a client, as far as the
/// hard limit allows. Returns for how many there is room: a relay with fewer sockets is better than none.
pub(crate) fn raise_descriptor_limit(wanted: SocketCounts, files_each: u64) -> SocketCounts {
    let needed = wanted.clients as u64 * files_each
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
    let room = divide(allowed.saturating_sub(DESCRIPTORS_RESERVED), wanted, files_each);
    if room.clients < wanted.clients {
        let what = "the hard limit on open files allows fewer connections than configured";
        tracing::warn!(wanted = wanted.clients, room = room.clients, "{what}");
    }
    if room.upstreams < wanted.upstreams {
        let what = "the hard limit on open files allows fewer upstreams at once than configured";
        tracing::warn!(wanted = wanted.upstreams, room = room.upstreams, "{what}");
    }
    room
}

/// If files are scarce, upstreams get a quarter of them, or what clients leave: they can take turns.
fn divide(files: u64, wanted: SocketCounts, files_each: u64) -> SocketCounts {
    let left_by_clients = files.saturating_sub(wanted.clients as u64 * files_each);
    let upstreams = left_by_clients.max(files / 4) / UPSTREAM_DESCRIPTORS;
    let upstreams = upstreams.min(wanted.upstreams as u64);
    let clients = (files - upstreams * UPSTREAM_DESCRIPTORS) / files_each;
    SocketCounts {
        clients: clients.min(wanted.clients as u64) as usize,
        upstreams: upstreams as usize,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upstreams_get_a_quarter_of_scarce_files_or_what_clients_leave() {
        let sockets = |clients, upstreams| SocketCounts { clients, upstreams };
        for (files, wanted, files_each, room) in [
            (960, sockets(16_384, 0), 1, sockets(960, 0)),
            (960, sockets(16_384, 256), 1, sockets(720, 120)),
            (960, sockets(16_384, 256), 3, sockets(240, 120)),
            (960, sockets(100, 65_536), 1, sockets(100, 430)),
            (4_032, sockets(16_384, 256), 1, sockets(3_520, 256)),
            (16_896, sockets(16_384, 256), 1, sockets(16_384, 256)),
        ] {
            assert_eq!(divide(files, wanted, files_each), room, "{files} for {wanted:?}");
        }
    }
}
