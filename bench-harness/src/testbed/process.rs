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

/// The exit code that a shell reports for a program that Ctrl-C ended.
pub const INTERRUPTED: u8 = 130;

/// The variables that programs need to run. Others could change a relay's settings.
const ENVIRONMENT: [&str; 6] = ["PATH", "HOME", "LANG", "LC_ALL", "TMPDIR", "LD_LIBRARY_PATH"];

/// Between two samples. One takes about 50 us.
const SAMPLE_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };

/// For a command that prepares a measurement. The slowest known relay takes ten minutes to import a
/// million events.
pub(crate) const COMMAND_MAX: Duration = Duration::from_secs(3600);

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// For a relay that was asked to stop. One with a full cache takes its time.
const STOP_MAX: Duration = Duration::from_secs(30);

/// Lines and characters of standard error that an error repeats: a relay may log whole events.
const LAST_LINES_MAX: usize = 10;
const LAST_LINE_CHARS_MAX: usize = 300;

/// Starts processes, until the user interrupts the run.
#[derive(Clone, Debug)]
pub struct Launcher {
    /// This program, whose hidden command `guarded` starts every other one.
    pub program: PathBuf,
    interrupted: Arc<AtomicBool>,
    memory: Option<Arc<MemoryLimit>>,
}

impl Launcher {
    /// Ctrl-C, SIGTERM and SIGHUP end the run in order; a second one ends the harness at once.
    pub fn new() -> anyhow::Result<Self> {
        let interrupted = Arc::new(AtomicBool::new(false));
        for signal in [SIGINT, SIGTERM, SIGHUP] {
            // Registered first, so that it sees the flag of an earlier signal only.
            let flag = Arc::clone(&interrupted);
            flag::register_conditional_shutdown(signal, i32::from(INTERRUPTED), flag)?;
            flag::register(signal, Arc::clone(&interrupted))?;
        }
        Ok(Self { program: env::current_exe()?, interrupted, memory: None })
    }

    /// The processes that the new launcher starts have so much memory together.
    pub fn with_memory(&self, bytes: u64) -> anyhow::Result<Self> {
        Ok(Self { memory: Some(Arc::new(MemoryLimit::new(bytes)?)), ..self.clone() })
    }

    pub fn is_interrupted(&self) -> bool {
        self.interrupted.load(Ordering::SeqCst)
    }

    /// Starts a program in `dir`, where its standard error goes to the file `NAME.stderr`.
    pub fn spawn(
        &self,
        name: &'static str,
        words: &[String],
        dir: &Path,
        stdin: impl Into<Stdio>,
        stdout: impl Into<Stdio>,
    ) -> anyhow::Result<Process> {
        let stderr = dir.join(format!("{name}.stderr"));
        let kept = env::vars_os().filter(|(name, _)| ENVIRONMENT.iter().any(|kept| name == kept));
        let mut command = Command::new(&self.program);
        command.env_clear().envs(kept).current_dir(dir).process_group(0);
        command.args(["guarded", &std::process::id().to_string()]);
        if let Some(memory) = &self.memory {
            command.arg("--join").arg(memory.members());
        }
        command.arg("--").args(words);
        command.stdin(stdin).stdout(stdout).stderr(File::create(&stderr)?);
        let child = command.spawn().with_context(|| format!("cannot start the {name}"))?;
        while shows_harness(child.id()) {
            thread::yield_now();
        }
        Ok(Process { name, child, stderr, launcher: self.clone(), first_client: None })
    }
}

/// Whether `/proc` may show the harness's memory or sockets for a process. The kernel lets `spawn` return
/// before the child has shed them, and a sample of that moment would become the child's peak.
fn shows_harness(pid: u32) -> bool {
    let Ok(line) = fs::read(format!("/proc/{pid}/cmdline")) else { return false };
    // The command line is first that of the harness, then empty until the program is loaded.
    if line.is_empty() {
        let process = procfs::process::Process::new(pid.cast_signed());
        return process.is_ok_and(|process| process.is_alive());
    }
    fs::read("/proc/self/cmdline").is_ok_and(|own| own == line)
}

/// A process and all that it has started. Dropping it kills them.
#[derive(Debug)]
pub struct Process {
    name: &'static str,
    child: Child,
    stderr: PathBuf,
    launcher: Launcher,
    /// Stays open for as long as the process runs.
    pub first_client: Option<TcpStream>,
}

impl Process {
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// Waits for its end. `sample` is called ten times a second, and once after the end, when the
    /// kernel still knows what the process has spent; an error of it ends the process.
    pub fn wait(
        &mut self,
        time_max: Duration,
        mut sample: impl FnMut() -> anyhow::Result<()>,
    ) -> anyhow::Result<ExitStatus> {
        let start = Instant::now();
        let pidfd = pidfd_open(Pid::from_child(&self.child), PidfdFlags::empty())?;
        loop {
            sample()?;
            // A signal ends the poll with an error, and is seen below.
            let ended = poll(&mut [PollFd::new(&pidfd, PollFlags::IN)], Some(&SAMPLE_INTERVAL));
            if ended.is_ok_and(|count| count > 0) {
                sample()?;
                return Ok(self.child.wait()?);
            }
            ensure!(!self.launcher.is_interrupted(), "interrupted");
            if start.elapsed() > time_max {
                let seconds = time_max.as_secs();
                bail!("the {} took more than {seconds} s\n{}", self.name, self.last_words());
            }
        }
    }

    /// Waits for a command that must succeed; gives the seconds since `start` and what it spent.
    /// `sample` is called with each sample of the command.
    pub fn finish(
        &mut self,
        start: Instant,
        time_max: Duration,
        mut sample: impl FnMut(),
    ) -> anyhow::Result<(f64, Usage)> {
        self.finish_checking(start, time_max, || {
            sample();
            Ok(())
        })
    }

    /// Like [`Self::finish`], but gives up as soon as `check` fails.
    pub(crate) fn finish_checking(
        &mut self,
        start: Instant,
        time_max: Duration,
        mut check: impl FnMut() -> anyhow::Result<()>,
    ) -> anyhow::Result<(f64, Usage)> {
        let (id, mut samples) = (self.id(), Samples::default());
        let stderr = self.stderr.clone();
        let status = self.wait(time_max, || {
            samples.add(id);
            check().map_err(|error| anyhow!("{error:#}\n{}", last_lines(&stderr)))
        })?;
        let seconds = start.elapsed().as_secs_f64();
        ensure!(status.success(), "the {} failed: {status}\n{}", self.name, self.last_words());
        Ok((seconds, samples.usage(0, u64::MAX).unwrap_or_default()))
    }

    /// Waits for an untimed command that must succeed.
    pub(crate) fn complete(mut self) -> anyhow::Result<()> {
        self.finish(Instant::now(), COMMAND_MAX, || {}).map(drop)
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

    /// Calls `probe` with the id of a process that must keep running, until it returns a value.
    pub(crate) fn watch<T>(
        &mut self,
        time_max: Duration,
        mut probe: impl FnMut(u32) -> Option<T>,
    ) -> anyhow::Result<Option<T>> {
        let start = Instant::now();
        while start.elapsed() < time_max {
            if let Some(value) = probe(self.id()) {
                return Ok(Some(value));
            }
            let has_ended = self.succeeds_within(SAMPLE_INTERVAL.try_into()?)?;
            ensure!(!has_ended, "the {} ended by itself\n{}", self.name, self.last_words());
        }
        Ok(None)
    }

    /// SIGKILL, as in a crash.
    pub fn kill(&mut self) {
        // An error means that nothing is left to kill.
        let _ = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
        let _ = self.child.wait();
    }

    /// Asks it to stop. Dropping it then kills what is left.
    pub fn stop(mut self) {
        // It may have ended already.
        let _ = kill_process_group(Pid::from_child(&self.child), Signal::TERM);
        let _ = self.wait(STOP_MAX, || Ok(()));
    }

    /// The end of its standard error.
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
    let last = &lines[lines.len().saturating_sub(LAST_LINES_MAX)..];
    let shorten = |line: &&str| line.chars().take(LAST_LINE_CHARS_MAX).collect();
    last.iter().map(shorten).collect::<Vec<String>>().join("\n")
}

/// The first thing in every process: ties it to the harness, then becomes the program.
pub fn run_guarded(parent: u32, group: Option<&Path>, command: &[OsString]) -> anyhow::Result<()> {
    let (program, arguments) = command.split_first().context("no command to run")?;
    // This survives `exec`.
    set_parent_process_death_signal(Some(Signal::KILL))?;
    // The parent may have died before the line above.
    let is_alive = getppid().map(Pid::as_raw_pid) == i32::try_from(parent).ok();
    ensure!(is_alive, "the harness has ended");
    if let Some(group) = group {
        fs::write(group, "0").context("cannot join the control group")?;
    }
    // Some relays take no more sockets than they are given. Without the right to raise the limit,
    // they run with what there is.
    let limit = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
    let error = Command::new(program).args(arguments).exec();
    Err(error).with_context(|| format!("cannot run {}", program.display()))
}

/// The resources that a process had used at one time.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    pub unix_ms: u64,
    pub cpu_s: f64,
    pub anonymous_bytes: u64,
    /// From the disk.
    pub read_bytes: u64,
}

#[derive(Clone, Debug, Default)]
pub struct Samples(pub Vec<Sample>);

impl Samples {
    /// Samples a process. One that has ended and was not waited for still has its times.
    pub fn add(&mut self, pid: u32) {
        self.0.extend(sample(pid).ok());
    }

    fn enclosing(&self, from_unix_ms: u64, to_unix_ms: u64) -> Option<&[Sample]> {
        let first = self.0.iter().rposition(|sample| sample.unix_ms <= from_unix_ms).unwrap_or(0);
        let last = self.0.iter().position(|sample| sample.unix_ms >= to_unix_ms);
        self.0.get(first..=last.unwrap_or(self.0.len().checked_sub(1)?))
    }

    /// What was read from disk between the samples that enclose a window.
    pub(crate) fn read_bytes(&self, from_unix_ms: u64, to_unix_ms: u64) -> u64 {
        match self.enclosing(from_unix_ms, to_unix_ms) {
            Some([first, .., last]) => last.read_bytes.saturating_sub(first.read_bytes),
            _ => 0,
        }
    }

    /// The resources used between the samples that enclose a window.
    pub fn usage(&self, from_unix_ms: u64, to_unix_ms: u64) -> Option<Usage> {
        let window = self.enclosing(from_unix_ms, to_unix_ms)?;
        Some(Usage {
            cpu_s: window.last()?.cpu_s - window.first()?.cpu_s,
            // A process that has just ended has no memory.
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
        // Only root may read this of a process that has ended.
        read_bytes: process.io().map_or(0, |io| io.read_bytes),
    })
}

/// A control group that bounds the memory of its processes. The cached pages of their files count as well,
/// so that a store that does not fit is read from the disk. Dropping it removes it, once its processes
/// have ended.
#[derive(Debug)]
pub struct MemoryLimit(PathBuf);

impl MemoryLimit {
    /// Fails without the right to make groups, as in most containers.
    pub fn new(bytes: u64) -> anyhow::Result<Self> {
        let own = fs::read_to_string("/proc/self/cgroup")?;
        let (parent, file) = match own.lines().find_map(|line| line.split_once(":memory:")) {
            // Version 1 has a tree for memory.
            Some((_, own)) => (format!("memory{own}"), "memory.limit_in_bytes"),
            // Version 2 limits no groups inside of one that has processes, as this one: beside it.
            None => {
                let own = own.lines().find_map(|line| line.strip_prefix("0::/"));
                let own = own.context("this system has no control groups")?;
                (own.rsplit_once('/').unwrap_or_default().0.to_owned(), "memory.max")
            }
        };
        let name = format!("zeolite-bench-{}", std::process::id());
        let group = Self(PathBuf::from("/sys/fs/cgroup").join(parent).join(name));
        fs::create_dir_all(&group.0).context("cannot make a control group")?;
        // Without the controller for memory the file is missing, and must not be created.
        let limit = File::options().write(true).open(group.0.join(file));
        let limited = limit.and_then(|mut limit| limit.write_all(bytes.to_string().as_bytes()));
        limited.context("cannot limit the memory of a control group")?;
        Ok(group)
    }

    /// A process that writes 0 into this file joins the group.
    pub fn members(&self) -> PathBuf {
        self.0.join("cgroup.procs")
    }
}

impl Drop for MemoryLimit {
    fn drop(&mut self) {
        // Ended processes may take a moment to leave it. An empty group costs nothing.
        let _ = fs::remove_dir(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;
    use std::os::unix::net::UnixDatagram;

    use super::*;

    #[test]
    fn first_sample_holds_no_memory_and_no_socket_of_the_harness() {
        let ballast = black_box(vec![1_u8; 32 << 20]);
        let _sockets: Vec<_> = (0..500).map(|_| UnixDatagram::unbound().unwrap()).collect();
        let dir = tempfile::tempdir().unwrap();
        // An absolute path, as in the harness: for a bare name, `spawn` forks and waits longer.
        let launcher =
            Launcher { program: "/bin/sh".into(), interrupted: Arc::default(), memory: None };
        assert!(shows_harness(std::process::id()));
        for _ in 0..500 {
            let process = launcher.spawn("child", &[], dir.path(), Stdio::null(), Stdio::null());
            let process = process.unwrap();
            // The descriptors of a process that has ended may be unreadable.
            let open =
                fs::read_dir(format!("/proc/{}/fd", process.id())).map_or(0, Iterator::count);
            assert!(open < 50, "{open} descriptors");
            assert!(sample(process.id()).unwrap().anonymous_bytes < ballast.len() as u64);
        }
    }
}
