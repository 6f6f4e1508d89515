//! Access to the operating system: clock, log, open files, random bytes.

pub(crate) mod clock;
pub(crate) mod crash;
pub(crate) mod descriptors;
pub(crate) mod escape;
pub(crate) mod identity;
pub(crate) mod log;
pub(crate) mod memory;
pub(crate) mod permissions;
pub(crate) mod signature;
pub(crate) mod stage;
pub(crate) mod systemd;
mod thread_pools;

use procfs_core::FromRead;
use procfs_core::process::Stat;

pub use self::descriptors::make_room_for_upstreams;
pub use self::memory::tune_allocator_for_pools;
pub use self::thread_pools::default_pool_size;

pub fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("the system has a random generator");
    bytes
}

/// Lowers the CPU priority of this thread and of the threads that it spawns. Linux only.
pub fn lower_thread_priority() {
    #[cfg(target_os = "linux")]
    let _keeps_its_priority = rustix::process::nice(10);
}

/// Makes this thread, and the threads that it spawns, low-priority and easy to preempt.
pub(crate) fn run_thread_in_background() {
    lower_thread_priority();
    make_thread_preemptible();
}

/// Lets waking threads preempt this one, without reducing its share of the CPU.
pub(crate) fn make_thread_preemptible() {
    #[cfg(target_os = "linux")]
    if let Ok(nice) = rustix::process::getpriority_process(None) {
        request_long_time_slice(nice);
    }
}

/// Requests a long scheduler time slice. A nice value only sets a CPU share, so a waking thread
/// still waits for the running slice to end. Since Linux 6.12, it can instead preempt a thread with
/// a longer slice than its own. Older kernels ignore the request.
#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "neither the standard library nor rustix has this system call")]
fn request_long_time_slice(nice: i32) {
    let attributes = libc::sched_attr {
        size: size_of::<libc::sched_attr>() as u32,
        sched_policy: 0,
        sched_flags: libc::SCHED_FLAG_KEEP_POLICY as u64,
        sched_nice: nice,
        sched_priority: 0,
        sched_runtime: crate::limits::BACKGROUND_TIME_SLICE.as_nanos() as u64,
        sched_deadline: 0,
        sched_period: 0,
    };
    let this_thread: libc::pid_t = 0;
    // SAFETY: the kernel reads `size` bytes of `attributes`, and keeps no pointer to them.
    let _keeps_its_slice =
        unsafe { libc::syscall(libc::SYS_sched_setattr, this_thread, &raw const attributes, 0) };
}

/// The number of major page faults in this process. `None` on systems without `/proc`.
pub(crate) fn major_faults() -> Option<u64> {
    Some(Stat::from_file("/proc/self/stat").ok()?.majflt)
}
