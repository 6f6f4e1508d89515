//! The pipes of a policy program, and the tasks that serve them.

use std::io;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::process::{ChildStdin, ChildStdout};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use super::ASKED_MAX;
use crate::program::{Process, check_command};
use crate::settings::Settings;

/// Bytes of one line of the program. An answer with its message has about 200.
const LINE_BYTES_MAX: u64 = 64 << 10;

/// Dropping it ends the program. That blocks for up to a second if the program ignores SIGTERM.
pub(super) struct Program {
    /// Dropped first, so that the program can still write while it ends.
    process: Process,
    /// It holds at most the open questions.
    questions: mpsc::UnboundedSender<Vec<u8>>,
    lines: mpsc::Receiver<Vec<u8>>,
    writer: AbortOnDropHandle<()>,
    _reader: AbortOnDropHandle<()>,
}

impl Program {
    pub(super) fn start(command: &str) -> io::Result<Self> {
        let (process, stdin, stdout) = Process::start(command)?;
        let stdin = ChildStdin::from_std(stdin)?;
        let stdout = ChildStdout::from_std(stdout)?;
        let (questions, to_write) = mpsc::unbounded_channel();
        let (was_read, lines) = mpsc::channel(ASKED_MAX);
        let writer = AbortOnDropHandle::new(tokio::spawn(write(stdin, to_write)));
        let reader = AbortOnDropHandle::new(tokio::spawn(read(stdout, was_read)));
        Ok(Self { process, questions, lines, writer, _reader: reader })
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

    /// Sends SIGTERM and closes the program's input, without waiting.
    pub(super) fn terminate(&mut self) {
        self.process.terminate();
        self.writer.abort();
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        self.terminate();
    }
}

async fn write(mut stdin: ChildStdin, mut questions: mpsc::UnboundedReceiver<Vec<u8>>) {
    while let Some(lines) = questions.recv().await {
        if stdin.write_all(&lines).await.is_err() {
            return;
        }
    }
}

/// Passes on only the start of a line that is too long.
async fn read(stdout: ChildStdout, lines: mpsc::Sender<Vec<u8>>) {
    let mut stdout = BufReader::new(stdout);
    let mut is_line_start = true;
    loop {
        let mut line = Vec::new();
        let read = (&mut stdout).take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await;
        let is_line_end = line.ends_with(b"\n");
        if !matches!(read, Ok(1..)) || (is_line_start && lines.send(line).await.is_err()) {
            return;
        }
        is_line_start = is_line_end;
    }
}

impl Settings {
    /// Fails if the program that `up_plugin` names cannot be started. The program is not run, so a
    /// command that begins with syntax of the shell always passes.
    pub fn check_up_plugin(&self) -> io::Result<()> {
        let checked = self.up_plugin.as_deref().map_or(Ok(()), check_command);
        checked.map_err(|why| io::Error::other(format!("up_plugin cannot be started: {why}")))
    }
}
