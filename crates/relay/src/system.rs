//! Access to the operating system: clock, log, open files, random bytes.

pub mod clock;
pub mod crash;
pub(crate) mod descriptors;
pub mod escape;
pub mod log;
pub(crate) mod systemd;

pub use self::descriptors::make_room_for_upstreams;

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
