//! Access to the operating system: clock, log, open files, random bytes.

pub mod clock;
pub mod crash;
pub mod escape;
pub mod log;
pub(crate) mod systemd;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::limits::DESCRIPTORS_RESERVED;

pub fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("the system has a random generator");
    bytes
}

/// Lets other threads run before this one and those that it starts. Only Linux has a priority for each
/// thread.
pub fn lower_thread_priority() {
    #[cfg(target_os = "linux")]
    let _keeps_its_priority = rustix::process::nice(10);
}

/// How often this process has waited for a page from the disk; `None` on systems without `/proc`.
pub(crate) fn major_faults() -> Option<u64> {
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    // It is field 12. Field 2, the program's name, may hold spaces.
    let (_, from_field_3) = stat.rsplit_once(") ")?;
    from_field_3.split(' ').nth(12 - 3)?.parse().ok()
}

/// Raises the soft limit on open files for this many sockets with `files_each`, as far as the hard
/// limit allows. Returns for how many there is room: a relay with fewer sockets is better than none.
pub(crate) fn raise_descriptor_limit(sockets: usize, files_each: u64) -> usize {
    let wanted = sockets as u64 * files_each + DESCRIPTORS_RESERVED;
    // `None`: no limit.
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current.is_none_or(|current| current >= wanted) {
        return sockets;
    }
    let allowed = maximum.map_or(wanted, |maximum| maximum.min(wanted));
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: Some(allowed), maximum }) {
        tracing::warn!(%error, "the limit on open files could not be raised");
        return sockets;
    }
    let room = usize::try_from(allowed.saturating_sub(DESCRIPTORS_RESERVED) / files_each)
        .unwrap_or(sockets);
    if room < sockets {
        let what = "the hard limit on open files allows fewer connections than configured";
        tracing::warn!(wanted = sockets, room, "{what}");
    }
    room.min(sockets)
}
