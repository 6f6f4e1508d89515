//! The simulated host, whose clock can skip ahead and whose disk can fill up.
//!
//! `machine.c` implements both through `LD_PRELOAD`, so the relay needs no test mode. The clock
//! skips only while all processes are idle, so deadlines in simulated time hold however slow the
//! real machine is.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::{PATIENCE, TestDir};

/// The offsets in `struct state` of `machine.c`.
const SKIPPED_S_OFFSET: u64 = 0;
const FREE_BLOCKS_OFFSET: u64 = 8;
const DISK_BLOCKS_OFFSET: u64 = 16;

const BLOCK_BYTES: u64 = 4_096;

/// The binaries shared by all runs: the relay, the preload library and the policy plugin.
pub(super) struct Binaries {
    relay: &'static str,
    built: TempDir,
}

impl Binaries {
    pub(super) fn build(relay: &'static str) -> Self {
        let built = crate::temp_dir();
        for (name, source, flags) in [
            ("machine.so", include_str!("machine.c"), &["-shared", "-fPIC", "-ldl"][..]),
            ("policy", include_str!("policy.c"), &[]),
        ] {
            fs::write(built.path().join("source.c"), source).expect("a file can be written");
            let mut compiler = Command::new("cc");
            compiler.current_dir(&built).args(["-O1", "source.c", "-o", name]).args(flags);
            assert!(compiler.status().expect("a C compiler").success(), "{name} was not built");
        }
        Self { relay, built }
    }
}

pub(super) struct Machine {
    pub(super) dir: TestDir,
    built: PathBuf,
    state: File,
    skipped_s: u64,
    disk_bytes: u64,
}

impl Machine {
    pub(super) fn new(binaries: &Binaries) -> Self {
        let dir = TestDir::new(binaries.relay);
        fs::create_dir(dir.path("processes")).expect("a directory can be made");
        let state = File::create(dir.path("state")).expect("a file can be made");
        state.set_len(DISK_BLOCKS_OFFSET + 8).expect("the state can be written");
        let built = binaries.built.path().to_owned();
        let machine = Self { dir, built, state, skipped_s: 0, disk_bytes: 0 };
        machine.limit_free_blocks(None);
        machine
    }

    pub(super) fn plugin_path(&self) -> String {
        self.built.join("policy").display().to_string()
    }

    /// Builds a relay command on this host, from whitespace-separated arguments.
    pub(super) fn command(&self, line: &str) -> Command {
        let mut command = self.dir.command(line);
        command.env("LD_PRELOAD", self.built.join("machine.so"));
        command.env("LIFE_MACHINE", self.dir.path(""));
        command
    }

    /// Limits the free 4 KiB blocks for processes with `LIFE_SMALL_DISK` set. `None` lifts it.
    pub(super) fn limit_free_blocks(&self, free_blocks: Option<i64>) {
        let bytes = free_blocks.unwrap_or(-1).to_ne_bytes();
        self.state.write_all_at(&bytes, FREE_BLOCKS_OFFSET).expect("the state can be written");
    }

    /// Makes the directory `disk` a disk of this size, for the processes that have `LIFE_SMALL_DISK` set.
    pub(super) fn create_disk(&mut self, bytes: u64) {
        fs::create_dir(self.dir.path("disk")).expect("a directory can be made");
        self.resize_disk(bytes);
    }

    pub(super) fn resize_disk(&mut self, bytes: u64) {
        self.disk_bytes = bytes;
        let blocks = (bytes / BLOCK_BYTES).to_ne_bytes();
        self.state.write_all_at(&blocks, DISK_BLOCKS_OFFSET).expect("the state can be written");
    }

    /// The free space on the disk of [`Self::create_disk`].
    pub(super) fn free_bytes(&self) -> u64 {
        self.disk_bytes.saturating_sub(used_bytes(&self.dir.path("disk")))
    }

    pub(super) fn now(&self) -> u64 {
        crate::now() + self.skipped_s
    }

    /// Moves the clocks ahead, and waits for the work that this causes.
    pub(super) fn skip(&mut self, seconds: u64) {
        self.await_idle();
        self.skipped_s += seconds;
        let bytes = self.skipped_s.to_ne_bytes();
        self.state.write_all_at(&bytes, SKIPPED_S_OFFSET).expect("the state can be written");
        for pid in self.processes() {
            send_signal(pid, Signal::URG);
        }
        self.await_idle();
    }

    pub(super) fn await_idle(&self) {
        let start = Instant::now();
        let is_idle = || !self.processes().into_iter().any(is_busy);
        // Check twice, because a single pass can miss work being handed between threads.
        while !(is_idle() && is_idle()) {
            assert!(start.elapsed() < 5 * PATIENCE, "a process never became idle");
            let pause = start.elapsed() / 4;
            thread::sleep(pause.clamp(Duration::from_millis(2), Duration::from_millis(50)));
        }
    }

    /// The live processes on this host. Each registers in the `processes` directory at startup.
    fn processes(&self) -> Vec<u32> {
        let mut living = Vec::new();
        for entry in fs::read_dir(self.dir.path("processes")).expect("a directory").flatten() {
            let pid = entry.file_name().to_string_lossy().parse().expect("the id of a process");
            let directory = fs::read_link(format!("/proc/{pid}/cwd"));
            if directory.is_ok_and(|path| path.file_name() == self.dir.path("").file_name()) {
                living.push(pid);
            } else {
                fs::remove_file(entry.path()).expect("the file is ours");
            }
        }
        living
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        for pid in self.processes() {
            send_signal(pid, Signal::KILL);
        }
    }
}

fn used_bytes(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| used_bytes(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.len().next_multiple_of(BLOCK_BYTES)),
    }
}

pub(super) fn send_signal(pid: u32, signal: Signal) {
    let pid = Pid::from_raw(pid as i32).expect("the id of a process");
    let _may_have_ended = kill_process(pid, signal);
}

fn is_busy(pid: u32) -> bool {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    threads.into_iter().any(|thread| is_thread_busy(&thread.path()))
}

fn is_thread_busy(thread: &Path) -> bool {
    // `stat` starts with the thread id, the name in parentheses, and the state.
    let mut start = [0; 32];
    let read = File::open(thread.join("stat")).and_then(|mut file| file.read_exact(&mut start));
    let start = String::from_utf8_lossy(&start);
    read.is_ok() && [") R ", ") D ", "(thinking)"].iter().any(|sign| start.contains(sign))
}

/// The process's anonymous resident memory (`RssAnon`).
pub(super) fn private_bytes(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("the process runs");
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
    let kib = line.and_then(|line| line.trim().strip_suffix(" kB")?.parse::<u64>().ok());
    kib.expect("Linux tells it") << 10
}
