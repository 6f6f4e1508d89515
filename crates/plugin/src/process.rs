//! The process of a policy program: it inherits nothing but its pipes, and gets time to end.

use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command, ExitStatus, Stdio};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use std::{fs, io};

use rustix::process::{
    Pid, Signal, WaitOptions, kill_process_group, test_kill_process_group, waitpgid,
};

use super::SHELL;

/// The time between SIGTERM and SIGKILL. Clients wait for it in a reload.
const GRACE: Duration = Duration::from_secs(1);

const POLL_EVERY: Duration = Duration::from_millis(5);

/// Keeps all open descriptors but the standard three from the programs that this process starts. LMDB
/// leaves that of its data file open for them, and so may the parent of this process.
pub fn close_descriptors_on_exec() {
    close_fds::set_fds_cloexec_threadsafe(3, &[]);
}

pub(super) fn shell(script: &str) -> Command {
    close_descriptors_on_exec();
    let mut command = Command::new(SHELL);
    command.args(["-c", script]);
    command
}

/// A program and its children, which form a process group. Dropping it terminates them, and blocks
/// until they have ended.
pub struct Process {
    /// The shell, which leads the group. Its id is not given to another process before it is reaped.
    leader: Child,
    ending: Ending,
}

enum Ending {
    NotBegun,
    /// The thread that waits for the group, unless none could be started.
    Begun(Option<JoinHandle<()>>),
}

pub(super) struct Pipes {
    stdin: ChildStdin,
    stdout: ChildStdout,
    pub(super) stderr: Option<ChildStderr>,
}

impl Process {
    /// The program shares the standard error of this process.
    pub fn start(command: &str) -> io::Result<(Self, ChildStdin, ChildStdout)> {
        let (process, pipes) = Self::start_with(command, Stdio::inherit())?;
        Ok((process, pipes.stdin, pipes.stdout))
    }

    pub(super) fn start_with(command: &str, stderr: Stdio) -> io::Result<(Self, Pipes)> {
        let mut leader = shell(command)
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(stderr)
            .spawn()?;
        let pipes = Pipes {
            stdin: leader.stdin.take().expect("it is piped"),
            stdout: leader.stdout.take().expect("it is piped"),
            stderr: leader.stderr.take(),
        };
        Ok((Self { leader, ending: Ending::NotBegun }, pipes))
    }

    /// `None` if it still runs after that time.
    pub(super) fn wait_at_most(&mut self, time: Duration) -> Option<ExitStatus> {
        let start = Instant::now();
        loop {
            let status = self.leader.try_wait().ok()?;
            if status.is_some() || start.elapsed() >= time {
                return status;
            }
            thread::sleep(POLL_EVERY);
        }
    }

    /// Sends SIGTERM, and returns at once. What still runs after [`GRACE`] gets SIGKILL.
    pub fn terminate(&mut self) {
        if matches!(self.ending, Ending::Begun(_)) {
            return;
        }
        let group = Pid::from_child(&self.leader);
        let _may_have_ended = kill_process_group(group, Signal::TERM);
        let thread = thread::Builder::new().name("plugin-end".into()).spawn(move || end(group));
        self.ending = Ending::Begun(thread.ok());
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.terminate();
        match std::mem::replace(&mut self.ending, Ending::NotBegun) {
            Ending::Begun(Some(thread)) => _ = thread.join(),
            _ => end(Pid::from_child(&self.leader)),
        }
    }
}

/// Waits for the whole group: the shell ends at once, while the program may still save its state.
fn end(group: Pid) {
    if !await_end(group) {
        let what = "killing the write policy plugin, which did not exit after SIGTERM";
        tracing::warn!(after = ?GRACE, "{what}");
        let _may_have_ended = kill_process_group(group, Signal::KILL);
        await_end(group);
    }
}

/// False if a process of the group still runs after [`GRACE`].
fn await_end(group: Pid) -> bool {
    let start = Instant::now();
    loop {
        let is_running = is_running(group);
        // As process 1 of a container, this process also adopts the children of the shell.
        while let Ok(Some(_)) = waitpgid(group, WaitOptions::NOHANG) {}
        if !is_running || start.elapsed() >= GRACE {
            return !is_running;
        }
        thread::sleep(POLL_EVERY);
    }
}

fn is_running(group: Pid) -> bool {
    test_kill_process_group(group).is_ok() && !has_only_zombies(group)
}

/// An orphan that has ended stays in its group until process 1 reaps it, which in a container may never
/// happen. Only Linux tells.
fn has_only_zombies(group: Pid) -> bool {
    let Ok(processes) = fs::read_dir("/proc") else { return false };
    let group = group.as_raw_nonzero().to_string();
    let mut has_zombies = false;
    for process in processes.flatten() {
        let stat = fs::read_to_string(process.path().join("stat")).unwrap_or_default();
        // The name in brackets is followed by the state, the parent and the group (`man proc_pid_stat`).
        let Some((_, fields)) = stat.rsplit_once(") ") else { continue };
        if fields.split(' ').nth(2) == Some(&group) {
            if !fields.starts_with('Z') {
                return false;
            }
            has_zombies = true;
        }
    }
    has_zombies
}
