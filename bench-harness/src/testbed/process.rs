//! Processes that cannot outlive the harness. Each has its own process group, which dies when its
//! [`Process`] is dropped. If the harness itself is killed, the kernel kills them.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::Write;
use std::net::TcpStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use std::{env, thread};

use anyhow::{Context, anyhow, bail, ensure};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{
    Pid, PidfdFlags, Resource, Rlimit, Signal, getppid, getrlimit, kill_process_group, pidfd_open,
    set_parent_process_death_signal, setrlimit,
};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::flag;

use crate::data::results::Usage;

/// The conventional exit code after Ctrl-C (128 + SIGINT).
pub const INTERRUPTED: u8 = 130;

/// Environment variables passed on to child processes. Others could change a relay's settings.
const INHERITED_ENV: [&str; 6] = ["PATH", "HOME", "LANG", "LC_ALL", "TMPDIR", "LD_LIBRARY_PATH"];

/// Interval between resource usage samples. Taking one costs about 50 us.
const SAMPLE_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };

/// Timeout for setup commands. The slowest known relay imports a million events in ten minutes.
pub(crate) const COMMAND_TIMEOUT: Duration = Duration::from_secs(3600);

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Timeout for a graceful shutdown, which is slow if the relay has a full cache.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);

/// Limits how much stderr an error message quotes, since a relay may log whole events.
const STDERR_LINES_MAX: usize = 10;
const STDERR_LINE_CHARS_MAX: usize = 300;

/// Spawns child processes, and tracks whether the user has interrupted the run.
#[derive(Clone, Debug)]
pub struct Launcher {
    /// Path of the harness binary, whose hidden `guarded` subcommand wraps every child process.
    pub program: PathBuf,
    interrupted: Arc<AtomicBool>,
    memory: Option<Arc<MemoryLimit>>,
}

impl Launcher {
    /// Handles SIGINT, SIGTERM and SIGHUP: the first stops gracefully, a second exits immediately.
    pub fn new() -> anyhow::Result<Self> {
        let interrupted = Arc::new(AtomicBool::new(false));
        for signal in [SIGINT, SIGTERM, SIGHUP] {
            // Register the exit handler first, so that it only fires on a second signal.
            let flag = Arc::clone(&interrupted);
            flag::register_conditional_shutdown(signal, i32::from(INTERRUPTED), flag)?;
            flag::register(signal, Arc::clone(&interrupted))?;
        }
        Ok(Self { program: env::current_exe()?, interrupted, memory: None })
    }

    /// Returns a launcher whose child processes share a memory limit of `bytes`.
    pub fn with_memory(&self, bytes: u64) -> anyhow::Result<Self> {
        Ok(Self { memory: Some(Arc::new(MemoryLimit::new(bytes)?)), ..self.clone() })
    }

    pub fn is_interrupted(&self) -> bool {
        self.interrupted.load(Ordering::SeqCst)
    }

    /// Runs the command `words` in `dir`, redirecting its stderr to `NAME.stderr` there.
    pub fn spawn(
        &self,
        name: &'static str,
        words: &[String],
        dir: &Path,
        stdin: impl Into<Stdio>,
        stdout: impl Into<Stdio>,
    ) -> anyhow::Result<Process> {
        let stderr = dir.join(format!("{name}.stderr"));
        let kept = env::vars_os().filter(|(name, _)| INHERITED_ENV.iter().any(|kept| name == kept));
        let mut command = Command::new(&self.program);
        command.env_clear().envs(kept).current_dir(dir).process_group(0);
        command.args(["guarded", &std::process::id().to_string()]);
        if let Some(memory) = &self.memory {
            command.arg("--join").arg(memory.members());
        }
        command.arg("--").args(words);
        command.stdin(stdin).stdout(stdout).stderr(File::create(&stderr)?);
        let child = command.spawn().with_context(|| format!("cannot start the {name}"))?;
        while is_exec_pending(child.id()) {
            thread::yield_now();
        }
        Ok(Process {
            name,
            child,
            stderr,
            launcher: self.clone(),
            producer: None,
            tolerated_exit_code: None,
            first_client: None,
        })
    }
}

/// Whether the child has yet to finish `exec`. `spawn` can return while `/proc` still shows the
/// harness's memory and sockets for the child, and sampling then would inflate its peak.
fn is_exec_pending(pid: u32) -> bool {
    let Ok(line) = fs::read(format!("/proc/{pid}/cmdline")) else { return false };
    // During `exec`, `cmdline` first shows the parent's, then is empty until the binary is loaded.
    if line.is_empty() {
        let process = procfs::process::Process::new(pid.cast_signed());
        return process.is_ok_and(|process| process.is_alive());
    }
    // The file is read in pieces, so an `exec` in between truncates the parent's command line.
    fs::read("/proc/self/cmdline").is_ok_and(|own| own.starts_with(&line))
}

/// A child process. Dropping it kills its whole process group.
#[derive(Debug)]
pub struct Process {
    name: &'static str,
    child: Child,
    stderr: PathBuf,
    launcher: Launcher,
    /// The first half of a pipeline, whose output is this process's input.
    pub(crate) producer: Option<Box<Process>>,
    /// An exit code that [`Self::finish`] accepts besides 0.
    pub(crate) tolerated_exit_code: Option<i32>,
    /// The connection from the readiness check, held open while the relay runs.
    pub first_client: Option<TcpStream>,
}

impl Process {
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// The ids of this process and of its producer.
    pub(crate) fn pipeline_ids(&self) -> Vec<u32> {
        self.producer.iter().map(|producer| producer.id()).chain([self.id()]).collect()
    }

    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// Waits for the process to exit. Calls `sample` ten times a second, and once more before
    /// reaping, while its CPU time is still readable. An error from `sample` aborts the wait.
    pub fn wait(
        &mut self,
        timeout: Duration,
        mut sample: impl FnMut() -> anyhow::Result<()>,
    ) -> anyhow::Result<ExitStatus> {
        let start = Instant::now();
        let pidfd = pidfd_open(Pid::from_child(&self.child), PidfdFlags::empty())?;
        loop {
            sample()?;
            // A signal makes `poll` fail with EINTR. The interruption check below handles it.
            let ended = poll(&mut [PollFd::new(&pidfd, PollFlags::IN)], Some(&SAMPLE_INTERVAL));
            if ended.is_ok_and(|count| count > 0) {
                sample()?;
                return Ok(self.child.wait()?);
            }
            ensure!(!self.launcher.is_interrupted(), "interrupted");
            if start.elapsed() > timeout {
                let seconds = timeout.as_secs();
                bail!("the {} took more than {seconds} s\n{}", self.name, self.last_words());
            }
        }
    }

    /// Waits for a successful exit, and returns the seconds since `start` and the resource usage.
    /// Calls `sample` each time the process is sampled.
    pub fn finish(
        &mut self,
        start: Instant,
        timeout: Duration,
        mut sample: impl FnMut(),
    ) -> anyhow::Result<(f64, Usage)> {
        self.finish_with_watchdog(start, timeout, |_| {
            sample();
            Ok(())
        })
    }

    /// Like [`Self::finish`], but gives up as soon as `check` fails. In a pipeline, `check` gets the
    /// producer's last lines of stderr, both halves must succeed, and their usage is added up.
    pub(crate) fn finish_with_watchdog(
        &mut self,
        start: Instant,
        timeout: Duration,
        mut check: impl FnMut(&str) -> anyhow::Result<()>,
    ) -> anyhow::Result<(f64, Usage)> {
        let ids = self.pipeline_ids();
        let mut samples = vec![Samples::default(); ids.len()];
        let stderr = self.stderr.clone();
        let producer_stderr = self.producer.as_ref().map(|producer| producer.stderr.clone());
        let status = self.wait(timeout, || {
            for (samples, id) in samples.iter_mut().zip(&ids) {
                samples.add(*id);
            }
            let log = producer_stderr.as_deref().map(last_lines).unwrap_or_default();
            check(&log).map_err(|error| {
                let logs = format!("{log}\n{}", last_lines(&stderr));
                anyhow!("{error:#}\n{}", logs.trim_start())
            })
        })?;
        let seconds = start.elapsed().as_secs_f64();
        let is_tolerated = self.tolerated_exit_code.is_some_and(|code| status.code() == Some(code));
        ensure!(
            status.success() || is_tolerated,
            "the {} failed: {status}\n{}",
            self.name,
            self.last_words()
        );
        if let Some(producer) = &mut self.producer {
            let has_exited = producer.succeeds_within(SHUTDOWN_TIMEOUT)?;
            ensure!(has_exited, "the {} exited before the {}", self.name, producer.name);
        }
        let mut total = Usage::default();
        for usage in samples.iter().filter_map(|samples| samples.usage(0, u64::MAX)) {
            total.cpu_s += usage.cpu_s;
            total.anonymous_peak_bytes += usage.anonymous_peak_bytes;
        }
        Ok((seconds, total))
    }

    /// Waits for an untimed command that must succeed.
    pub(crate) fn wait_for_success(mut self) -> anyhow::Result<()> {
        self.finish(Instant::now(), COMMAND_TIMEOUT, || {}).map(drop)
    }

    /// Returns false if the command is still running after `time`, and an error if it has failed.
    pub(crate) fn succeeds_within(&mut self, time: Duration) -> anyhow::Result<bool> {
        let start = Instant::now();
        loop {
            ensure!(!self.launcher.is_interrupted(), "interrupted");
            if let Some(status) = self.exit_status() {
                ensure!(
                    status.success(),
                    "the {} failed: {status}\n{}",
                    self.name,
                    self.last_words()
                );
                return Ok(true);
            }
            let Some(left) = time.checked_sub(start.elapsed()) else { return Ok(false) };
            thread::sleep(left.min(POLL_INTERVAL));
        }
    }

    /// Polls `probe` with the pid until it returns `Some` or times out. Fails if the process exits.
    pub(crate) fn watch<T>(
        &mut self,
        timeout: Duration,
        mut probe: impl FnMut(u32) -> Option<T>,
    ) -> anyhow::Result<Option<T>> {
        let start = Instant::now();
        while start.elapsed() < timeout {
            if let Some(value) = probe(self.id()) {
                return Ok(Some(value));
            }
            let has_ended = self.succeeds_within(SAMPLE_INTERVAL.try_into()?)?;
            ensure!(!has_ended, "the {} exited unexpectedly\n{}", self.name, self.last_words());
        }
        Ok(None)
    }

    /// Sends SIGKILL to the process group, and reaps the child.
    pub fn kill(&mut self) {
        // An error means that nothing is left to kill.
        let _ = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
        let _ = self.child.wait();
    }

    /// Sends SIGTERM and waits for the process to exit, then kills any survivors.
    pub fn stop(mut self) {
        // Ignore errors: the process may have exited already.
        let _ = kill_process_group(Pid::from_child(&self.child), Signal::TERM);
        let _ = self.wait(SHUTDOWN_TIMEOUT, || Ok(()));
    }

    /// Returns the last lines of the process's stderr.
    pub fn last_words(&self) -> String {
        last_lines(&self.stderr)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

fn last_lines(file: &Path) -> String {
    let text = fs::read(file).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<&str> = text.lines().collect();
    let last = &lines[lines.len().saturating_sub(STDERR_LINES_MAX)..];
    let shorten = |line: &&str| line.chars().take(STDERR_LINE_CHARS_MAX).collect();
    last.iter().map(shorten).collect::<Vec<String>>().join("\n")
}

/// Runs in each child: arranges for it to die with the harness, then `exec`s `command`.
pub fn run_guarded(parent: u32, group: Option<&Path>, command: &[OsString]) -> anyhow::Result<()> {
    let (program, arguments) = command.split_first().context("no command to run")?;
    // The parent-death signal is preserved across `exec`.
    set_parent_process_death_signal(Some(Signal::KILL))?;
    // The parent may have died before the parent-death signal was set.
    let is_alive = getppid().map(Pid::as_raw_pid) == i32::try_from(parent).ok();
    ensure!(is_alive, "the harness has exited");
    if let Some(group) = group {
        fs::write(group, "0").context("cannot join the cgroup")?;
    }
    // Raise the soft open-file limit if permitted, since some relays don't do so themselves.
    let limit = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
    let error = Command::new(program).args(arguments).exec();
    Err(error).with_context(|| format!("cannot run {}", program.display()))
}

/// A snapshot of a process's resource usage.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    pub unix_ms: u64,
    pub cpu_s: f64,
    pub anonymous_bytes: u64,
    /// Total bytes read from disk.
    pub read_bytes: u64,
}

#[derive(Clone, Debug, Default)]
pub struct Samples(pub Vec<Sample>);

impl Samples {
    /// Records a sample of `pid`. A zombie process still reports its CPU time.
    pub fn add(&mut self, pid: u32) {
        self.0.extend(sample(pid).ok());
    }

    fn samples_covering(&self, from_unix_ms: u64, to_unix_ms: u64) -> Option<&[Sample]> {
        let first = self.0.iter().rposition(|sample| sample.unix_ms <= from_unix_ms).unwrap_or(0);
        let last = self.0.iter().position(|sample| sample.unix_ms >= to_unix_ms);
        self.0.get(first..=last.unwrap_or(self.0.len().checked_sub(1)?))
    }

    /// Bytes read from disk in a time window, widened to the nearest samples.
    pub(crate) fn read_bytes(&self, from_unix_ms: u64, to_unix_ms: u64) -> u64 {
        match self.samples_covering(from_unix_ms, to_unix_ms) {
            Some([first, .., last]) => last.read_bytes.saturating_sub(first.read_bytes),
            _ => 0,
        }
    }

    /// CPU time and peak memory in a time window, widened to the nearest samples.
    pub fn usage(&self, from_unix_ms: u64, to_unix_ms: u64) -> Option<Usage> {
        let window = self.samples_covering(from_unix_ms, to_unix_ms)?;
        Some(Usage {
            cpu_s: window.last()?.cpu_s - window.first()?.cpu_s,
            // Use the maximum: the last sample shows no memory if the process has exited.
            anonymous_peak_bytes: window.iter().map(|sample| sample.anonymous_bytes).max()?,
        })
    }
}

pub(crate) fn sample(pid: u32) -> anyhow::Result<Sample> {
    let process = procfs::process::Process::new(i32::try_from(pid)?)?;
    let stat = process.stat()?;
    Ok(Sample {
        unix_ms: SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis() as u64,
        cpu_s: (stat.utime + stat.stime) as f64 / procfs::ticks_per_second() as f64,
        anonymous_bytes: process.status()?.rssanon.unwrap_or(0) * 1024,
        // Only root can read the IO counters of an exited process.
        read_bytes: process.io().map_or(0, |io| io.read_bytes),
    })
}

/// A cgroup with a memory limit. The limit includes the page cache, so a store that doesn't fit is
/// read from disk. Dropping this removes the cgroup, provided that its processes have exited.
#[derive(Debug)]
pub struct MemoryLimit(PathBuf);

impl MemoryLimit {
    /// Creates the cgroup. Fails without the necessary permission, as in most containers.
    pub fn new(bytes: u64) -> anyhow::Result<Self> {
        let own = fs::read_to_string("/proc/self/cgroup")?;
        let (parent, file) = match own.lines().find_map(|line| line.split_once(":memory:")) {
            // cgroup v1 has a separate hierarchy for the memory controller.
            Some((_, own)) => (format!("memory{own}"), "memory.limit_in_bytes"),
            // cgroup v2 can't limit children of a cgroup that has processes, so create a sibling.
            None => {
                let own = own.lines().find_map(|line| line.strip_prefix("0::/"));
                let own = own.context("this system has no cgroups")?;
                (own.rsplit_once('/').unwrap_or_default().0.to_owned(), "memory.max")
            }
        };
        let name = format!("zeolite-bench-{}", std::process::id());
        let group = Self(PathBuf::from("/sys/fs/cgroup").join(parent).join(name));
        fs::create_dir_all(&group.0).context("cannot create a cgroup")?;
        // Don't create the file: if it is missing, the memory controller is unavailable.
        let limit = File::options().write(true).open(group.0.join(file));
        let limited = limit.and_then(|mut limit| limit.write_all(bytes.to_string().as_bytes()));
        limited.context("cannot limit the memory of a cgroup")?;
        Ok(group)
    }

    /// Checks that this process may create a cgroup.
    pub(crate) fn probe() -> anyhow::Result<()> {
        Self::new(1 << 30).map(drop)
    }

    /// Path of `cgroup.procs`. A process joins the cgroup by writing 0 to it.
    pub fn members(&self) -> PathBuf {
        self.0.join("cgroup.procs")
    }
}

impl Drop for MemoryLimit {
    fn drop(&mut self) {
        // This fails if exited processes haven't left the cgroup yet. Leaking it is harmless.
        let _ = fs::remove_dir(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;
    use std::os::unix::net::UnixDatagram;

    use super::*;

    #[test]
    fn first_sample_of_child_excludes_parent_memory_and_sockets() {
        let ballast = black_box(vec![1_u8; 32 << 20]);
        let _sockets: Vec<_> = (0..500).map(|_| UnixDatagram::unbound().unwrap()).collect();
        let dir = tempfile::tempdir().unwrap();
        // Use an absolute path, as the harness does. With a bare name, `spawn` hides the race.
        let launcher =
            Launcher { program: "/bin/sh".into(), interrupted: Arc::default(), memory: None };
        assert!(is_exec_pending(std::process::id()));
        for _ in 0..500 {
            let process = launcher.spawn("child", &[], dir.path(), Stdio::null(), Stdio::null());
            let process = process.unwrap();
            // The file descriptors of an exited process may be unreadable.
            let open =
                fs::read_dir(format!("/proc/{}/fd", process.id())).map_or(0, Iterator::count);
            assert!(open < 50, "{open} descriptors");
            assert!(sample(process.id()).unwrap().anonymous_bytes < ballast.len() as u64);
        }
    }
}
