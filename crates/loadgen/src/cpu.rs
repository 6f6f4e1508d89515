//! Reads a process's CPU time in nanoseconds from `schedstat`. The 10 ms ticks of `/proc/PID/stat`
//! are too coarse for short measurements.

use std::collections::HashMap;
use std::time::Duration;

use anyhow::ensure;
use procfs::process::Process;

/// A stopwatch for the CPU time of all threads in a process. It omits threads that have exited, and
/// the time that a running thread has used since the last scheduler tick.
#[derive(Debug)]
pub struct CpuWatch {
    pid: u32,
    start_ns: HashMap<i32, u64>,
}

impl CpuWatch {
    /// Starts measuring the process `pid`.
    pub fn start(pid: u32) -> anyhow::Result<Self> {
        Ok(Self { pid, start_ns: thread_times_ns(pid)? })
    }

    /// Returns the CPU time that the process has used since [`start`](Self::start).
    pub fn elapsed(&self) -> anyhow::Result<Duration> {
        let elapsed = thread_times_ns(self.pid)?.into_iter().map(|(thread, ns)| {
            let start_ns = self.start_ns.get(&thread).copied().unwrap_or(0);
            Duration::from_nanos(ns.saturating_sub(start_ns))
        });
        Ok(elapsed.sum())
    }
}

fn thread_times_ns(pid: u32) -> anyhow::Result<HashMap<i32, u64>> {
    let threads = Process::new(i32::try_from(pid)?)?.tasks()?.flatten();
    let times: HashMap<_, _> = threads
        .filter_map(|thread| Some((thread.tid, thread.schedstat().ok()?.sum_exec_runtime)))
        .collect();
    ensure!(!times.is_empty(), "this kernel has no /proc/PID/schedstat");
    Ok(times)
}

/// The CPU time of the calling thread since it began.
pub(crate) fn current_thread_time() -> anyhow::Result<Duration> {
    // Sleep briefly, which makes the scheduler update this thread's CPU time.
    std::thread::sleep(Duration::from_micros(100));
    let thread = Process::myself()?.task_from_tid(rustix::thread::gettid().as_raw_pid())?;
    Ok(Duration::from_nanos(thread.schedstat()?.sum_exec_runtime))
}
