//! Process metrics: memory, CPU time and open files. They are 0 on systems without `/proc`.

use std::fs;

use procfs_core::FromRead;
use procfs_core::process::{Stat, Status};
use rustix::process::{Resource, getrlimit};

use super::Metrics;

/// The unit of times in `/proc` (`USER_HZ`).
const TICKS_PER_S: f64 = 100.0;

pub(super) fn measure(metrics: &Metrics) {
    if let Ok(status) = Status::from_file("/proc/self/status") {
        let bytes = |kib: Option<u64>| 1024.0 * kib.unwrap_or(0) as f64;
        metrics.memory_private_bytes.set(bytes(status.rssanon));
        metrics.memory_file_bytes.set(bytes(status.rssfile));
    }
    if let Ok(stat) = Stat::from_file("/proc/self/stat") {
        metrics.cpu_seconds.set((stat.utime + stat.stime) as f64 / TICKS_PER_S);
        metrics.major_faults.absolute(stat.majflt);
    }
    metrics.open_fds.set(fs::read_dir("/proc/self/fd").map_or(0, Iterator::count) as f64);
    metrics.max_fds.set(getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX) as f64);
}
