//! The process of a policy program, and its file.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant, SystemTime};

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use super::ASKED_MAX;
use crate::settings::Settings;

/// With the shell a command may have arguments and variables.
const SHELL: &str = "/bin/sh";

/// Bytes of one line of the program. An answer with its message has about 200.
const LINE_BYTES_MAX: u64 = 64 << 10;

/// Bytes of a script in which the system looks for the interpreter.
const FIRST_LINE_BYTES_MAX: u64 = 256;

/// How often the program's file is checked for changes at most.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Dropping it kills the process and its children.
pub(super) struct Program {
    /// Nothing waits for it before it is dropped, so no other process can get its id.
    child: Child,
    /// It holds at most the open questions.
    questions: mpsc::UnboundedSender<Vec<u8>>,
    lines: mpsc::Receiver<Vec<u8>>,
    _pipes: [AbortOnDropHandle<()>; 2],
}

impl Program {
    pub(super) fn start(command: &str) -> io::Result<Self> {
        let mut child = Command::new(SHELL)
            .args(["-c", command])
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let stdin = child.stdin.take().expect("it is piped");
        let stdout = child.stdout.take().expect("it is piped");
        let (questions, to_write) = mpsc::unbounded_channel();
        let (was_read, lines) = mpsc::channel(ASKED_MAX);
        let pipes = [tokio::spawn(write(stdin, to_write)), tokio::spawn(read(stdout, was_read))];
        Ok(Self { child, questions, lines, _pipes: pipes.map(AbortOnDropHandle::new) })
    }

    pub(super) fn write(&self, lines: Vec<u8>) {
        // A program that reads no more has ended, or will be late.
        _ = self.questions.send(lines);
    }

    /// Waits for lines. There are none when the program has closed its output.
    pub(super) async fn next_lines(&mut self) -> Vec<Vec<u8>> {
        let mut lines = Vec::new();
        self.lines.recv_many(&mut lines, ASKED_MAX).await;
        lines
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        if let Some(leader) = self.child.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            let _may_have_ended = kill_process_group(leader, Signal::KILL);
        }
    }
}

async fn write(mut stdin: ChildStdin, mut questions: mpsc::UnboundedReceiver<Vec<u8>>) {
    while let Some(lines) = questions.recv().await {
        if stdin.write_all(&lines).await.is_err() {
            return;
        }
    }
}

async fn read(stdout: ChildStdout, lines: mpsc::Sender<Vec<u8>>) {
    let mut stdout = BufReader::new(stdout);
    loop {
        let mut line = Vec::new();
        let read = (&mut stdout).take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await;
        if !matches!(read, Ok(1..)) || lines.send(line).await.is_err() {
            return;
        }
    }
}

/// The program's file, if the command is nothing but its path. An edit restarts the program.
pub(super) struct ProgramFile {
    path: PathBuf,
    modified: SystemTime,
    checked: Instant,
}

impl ProgramFile {
    pub(super) fn of(command: &str) -> Option<Self> {
        let path = PathBuf::from(command);
        let modified = modified(&path)?;
        Some(Self { path, modified, checked: Instant::now() })
    }

    pub(super) fn has_changed(&mut self) -> bool {
        if self.checked.elapsed() < CHECK_EVERY {
            return false;
        }
        self.checked = Instant::now();
        // A file that is missing for a moment is being replaced.
        let Some(modified) = modified(&self.path) else { return false };
        std::mem::replace(&mut self.modified, modified) != modified
    }
}

fn modified(path: &Path) -> Option<SystemTime> {
    path.metadata().and_then(|file| file.modified()).ok()
}

impl Settings {
    /// Fails if the program that `up_plugin` names cannot be started. The program is not run, so a
    /// command that begins with syntax of the shell always passes.
    pub fn check_up_plugin(&self) -> io::Result<()> {
        let Some(program) = self.up_plugin.as_deref().and_then(program_of) else { return Ok(()) };
        let checked = if program.contains('/') { check_file(program) } else { check_name(program) };
        checked.map_err(|why| io::Error::other(format!("up_plugin cannot be started: {why}")))
    }
}

/// The first word after any variables, if the shell takes it as it stands.
fn program_of(command: &str) -> Option<&str> {
    let is_plain = |word: &str| word.chars().all(|c| c.is_alphanumeric() || "/._-+=".contains(c));
    let words = command.split_whitespace();
    let mut words = words.take_while(|word| is_plain(word) && !word.starts_with("PATH="));
    words.find(|word| !word.contains('='))
}

fn check_file(path: &str) -> Result<(), String> {
    let file = Path::new(path).metadata().ok().filter(|file| file.is_file());
    let file = file.ok_or_else(|| format!("there is no file {path}"))?;
    if file.permissions().mode() & 0o111 == 0 {
        return Err(format!("{path} is not executable; run chmod +x on it"));
    }
    match interpreter_of(path) {
        Some(interpreter) if !Path::new(&interpreter).is_file() => {
            Err(format!("the first line of {path} names {interpreter:?}, which is not there"))
        }
        _ => Ok(()),
    }
}

fn interpreter_of(script: &str) -> Option<String> {
    let mut head = Vec::new();
    File::open(script).ok()?.take(FIRST_LINE_BYTES_MAX).read_to_end(&mut head).ok()?;
    let line = String::from_utf8_lossy(head.strip_prefix(b"#!")?);
    line.trim_start_matches([' ', '\t']).split([' ', '\t', '\n']).next().map(str::to_owned)
}

/// Only the shell knows its keywords and built-in commands.
fn check_name(name: &str) -> Result<(), String> {
    let lookup = std::process::Command::new(SHELL)
        .args(["-c", "command -v \"$0\"", name])
        .stdin(Stdio::null())
        .output();
    match lookup {
        Ok(output) if output.status.success() => Ok(()),
        Ok(_) => Err(format!("{name} is not in PATH; write ./{name} for a file in this directory")),
        Err(error) => Err(format!("{SHELL}: {error}")),
    }
}
