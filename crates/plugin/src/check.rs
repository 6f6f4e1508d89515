//! Preflight checks that a write policy plugin can run, before any event is sent to it.

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{ChildStderr, Stdio};
use std::time::Duration;

use rustix::io::ioctl_fionbio;

use super::process::{Process, shell};
use super::{SHELL, as_invoking_user};

/// How much of a script the kernel reads to find the `#!` line.
const SHEBANG_BYTES_MAX: u64 = 256;

/// How long a plugin must stay up in a test run: enough for an interpreter to hit a syntax error or
/// a missing module. Adds to each start and reload, but clients are served meanwhile.
const TEST_RUN_DURATION: Duration = Duration::from_secs(1);

/// How much stderr to read from a plugin that has exited: one pipe buffer.
const STDERR_BYTES_MAX: u64 = 64 << 10;

/// Trailing stderr lines to show. Python prints the cause last, Node above the stack trace.
const STDERR_LINES_MAX: usize = 20;

/// Lowercase stderr fragments which mean that a running instance holds the plugin's port or lock.
const ALREADY_RUNNING_PATTERNS: [&str; 5] =
    ["already in use", "eaddrinuse", "already running", "is locked", "temporarily unavailable"];

/// Checks that the executable in `command` exists and can be run, without running it. A command
/// that starts with shell syntax can't be checked, and always passes.
fn check_command(command: &str) -> Result<(), String> {
    let Some(executable) = executable_of(command) else { return Ok(()) };
    let check = if executable.contains('/') { check_file } else { check_in_path };
    as_invoking_user(|| check(executable))
}

/// Checks that the program exists, and runs the plugin briefly with no input. Fails if the plugin
/// exits, unless its stderr indicates a conflict with an instance that is already running.
pub fn try_command(command: &str) -> Result<(), String> {
    check_command(command)?;
    let started = Process::start(command, Stdio::piped());
    let (mut process, pipes) = started.map_err(|error| format!("{SHELL}: {error}"))?;
    let Some(status) = process.wait_timeout(TEST_RUN_DURATION) else {
        // Send SIGTERM before closing stdin, in the same order as a normal shutdown.
        process.terminate();
        return Ok(());
    };
    let errors = pipes.stderr.map(stderr_tail).unwrap_or_default();
    if ALREADY_RUNNING_PATTERNS.iter().any(|words| errors.to_lowercase().contains(words)) {
        tracing::warn!(?errors, "cannot test the write policy plugin while another instance runs");
        return Ok(());
    }
    Err(format!(
        "it ends at once ({status}), but must keep reading requests from standard input{errors}"
    ))
}

/// Formats the tail of stderr for an error message, as indented lines.
fn stderr_tail(stderr: ChildStderr) -> String {
    let mut bytes = Vec::new();
    // Read without blocking, since a child of the plugin may still hold the pipe open.
    if ioctl_fionbio(&stderr, true).is_ok() {
        let _keeps_what_was_read = stderr.take(STDERR_BYTES_MAX).read_to_end(&mut bytes);
    }
    let text = String::from_utf8_lossy(&bytes);
    let skipped = text.lines().count().saturating_sub(STDERR_LINES_MAX);
    text.lines().skip(skipped).map(|line| format!("\n  {line}")).collect()
}

/// The first word after any `VAR=value` prefixes. `None` after shell syntax or a `PATH` override.
fn executable_of(command: &str) -> Option<&str> {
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
            Err(format!("the first line of {path} names {interpreter:?}, which does not exist"))
        }
        _ => Ok(()),
    }
}

fn interpreter_of(script: &str) -> Option<String> {
    let mut head = Vec::new();
    File::open(script).ok()?.take(SHEBANG_BYTES_MAX).read_to_end(&mut head).ok()?;
    let line = String::from_utf8_lossy(head.strip_prefix(b"#!")?);
    line.trim_start_matches([' ', '\t']).split([' ', '\t', '\n']).next().map(str::to_owned)
}

/// Looks the name up through the shell, so that keywords and builtins are found too.
fn check_in_path(name: &str) -> Result<(), String> {
    let lookup = shell("command -v \"$0\"").arg(name).stdin(Stdio::null()).output();
    match lookup {
        Ok(output) if output.status.success() => Ok(()),
        Ok(_) => Err(format!("{name} is not in PATH; write ./{name} for a file in this directory")),
        Err(error) => Err(format!("{SHELL}: {error}")),
    }
}
