//! Spawns a plugin without leaking file descriptors to it, and terminates it gracefully.

use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command, ExitStatus, Stdio};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use std::{fs, io};

use procfs_core::FromRead;
use procfs_core::process::Stat;
use rustix::process::{
    Pid, Signal, WaitOptions, kill_process_group, test_kill_process_group, waitpgid,
};

use super::{SHELL, as_invoking_user};

/// The time between SIGTERM and SIGKILL. A reload can stall clients for this long.
const GRACE_PERIOD: Duration = Duration::from_secs(1);

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Sets close-on-exec on every descriptor except stdin, stdout and stderr. LMDB doesn't set it on
/// its data file, and our parent process may have leaked descriptors too.
pub fn close_descriptors_on_exec() {
    close_fds::set_fds_cloexec_threadsafe(3, &[]);
}

pub(super) fn shell(script: &str) -> Command {
    close_descriptors_on_exec();
    let mut command = Command::new(SHELL);
    command.args(["-c", script]);
    command
}

/// The process group of a plugin and its children. Dropping it terminates the group, and blocks
/// until the processes have exited.
pub(super) struct Process {
    /// The shell, which is the group leader. Its PID can't be reused until it is reaped.
    leader: Child,
    shutdown: Shutdown,
}

enum Shutdown {
    NotStarted,
    /// Holds the thread that waits for the group to exit, or `None` if spawning it failed.
    Started(Option<JoinHandle<()>>),
}

pub(super) struct Pipes {
    pub(super) stdin: ChildStdin,
    pub(super) stdout: ChildStdout,
    pub(super) stderr: Option<ChildStderr>,
}

impl Process {
    /// Spawns `command` with piped stdin and stdout.
    pub(super) fn start(command: &str, stderr: Stdio) -> io::Result<(Self, Pipes)> {
        let mut shell = shell(command);
        shell.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(stderr);
        let mut leader = as_invoking_user(|| shell.spawn())?;
        let pipes = Pipes {
            stdin: leader.stdin.take().expect("it is piped"),
            stdout: leader.stdout.take().expect("it is piped"),
            stderr: leader.stderr.take(),
        };
        Ok((Self { leader, shutdown: Shutdown::NotStarted }, pipes))
    }

    /// Waits for the shell to exit. Returns `None` on timeout.
    pub(super) fn wait_timeout(&mut self, time: Duration) -> Option<ExitStatus> {
        let start = Instant::now();
        loop {
            let status = self.leader.try_wait().ok()?;
            if status.is_some() || start.elapsed() >= time {
                return status;
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Sends SIGTERM without blocking. Processes still running after `GRACE_PERIOD` get SIGKILL.
    pub(super) fn terminate(&mut self) {
        if matches!(self.shutdown, Shutdown::Started(_)) {
            return;
        }
        let group = Pid::from_child(&self.leader);
        let _may_have_exited = kill_process_group(group, Signal::TERM);
        let thread =
            thread::Builder::new().name("plugin-end".into()).spawn(move || wait_or_kill(group));
        self.shutdown = Shutdown::Started(thread.ok());
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.terminate();
        match std::mem::replace(&mut self.shutdown, Shutdown::NotStarted) {
            Shutdown::Started(Some(thread)) => _ = thread.join(),
            _ => wait_or_kill(Pid::from_child(&self.leader)),
        }
    }
}

/// Waits for the whole group, since the shell may exit while the plugin is still saving state.
fn wait_or_kill(group: Pid) {
    if !wait_for_exit(group) {
        let what = "killing the write policy plugin, which did not exit after SIGTERM";
        tracing::warn!(after = ?GRACE_PERIOD, "{what}");
        let _may_have_exited = kill_process_group(group, Signal::KILL);
        wait_for_exit(group);
    }
}

/// Returns false if a process in the group is still running after `GRACE_PERIOD`.
fn wait_for_exit(group: Pid) -> bool {
    let start = Instant::now();
    loop {
        let is_running = is_running(group);
        // Reap in a loop: if we are PID 1 in a container, we also adopt the shell's orphans.
        while let Ok(Some(_)) = waitpgid(group, WaitOptions::NOHANG) {}
        if !is_running || start.elapsed() >= GRACE_PERIOD {
            return !is_running;
        }
        thread::sleep(POLL_INTERVAL);
    }
}

fn is_running(group: Pid) -> bool {
    test_kill_process_group(group).is_ok() && !has_only_zombies(group)
}

/// An orphaned zombie stays in its group until PID 1 reaps it, which may never happen in a
/// container. This check needs Linux's `/proc`, and returns false elsewhere.
fn has_only_zombies(group: Pid) -> bool {
    let Ok(processes) = fs::read_dir("/proc") else { return false };
    let stats = processes.flatten().filter_map(|it| Stat::from_file(it.path().join("stat")).ok());
    let mut members = stats.filter(|stat| stat.pgrp == group.as_raw_nonzero().get()).peekable();
    members.peek().is_some() && members.all(|stat| stat.state == 'Z')
}
