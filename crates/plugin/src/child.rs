//! A running plugin process, with one thread to write its stdin and one to read its stdout.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::process::{ChildStdin, ChildStdout, Stdio};
use std::thread;

use crossbeam_channel::{Receiver, Sender, bounded};

use crate::process::{Pipes, Process};

/// Longer output lines are truncated. A typical response is about 200 bytes.
const LINE_BYTES_MAX: u64 = 64 << 10;

/// A plugin's output, tagged with its generation so that an old process's output can be ignored.
pub(super) enum ChildOutput {
    /// One line of stdout, without the newline.
    Line(u64, Vec<u8>),
    /// Stdout was closed, or could not be read.
    Eof(u64),
}

pub(super) struct Child {
    process: Process,
    to_writer: Sender<Vec<u8>>,
}

impl Child {
    /// Spawns the process and its IO threads. `writes_max` is the capacity of the write queue.
    pub(super) fn start(
        command: &str,
        generation: u64,
        writes_max: usize,
        to_runner: Sender<ChildOutput>,
    ) -> io::Result<Self> {
        let (process, Pipes { stdin, stdout, .. }) = Process::start(command, Stdio::inherit())?;
        let (to_writer, writes) = bounded(writes_max);
        named_thread("plugin-writer").spawn(move || write(stdin, &writes))?;
        named_thread("plugin-reader").spawn(move || read_stdout(stdout, generation, &to_runner))?;
        Ok(Self { process, to_writer })
    }

    /// Queues lines for stdin. Returns false if the queue is full or the writer thread has exited.
    pub(super) fn write(&self, lines: Vec<u8>) -> bool {
        self.to_writer.try_send(lines).is_ok()
    }

    /// Sends SIGTERM, then closes stdin. Dropping the result waits for the process to exit.
    pub(super) fn terminate(mut self) -> Process {
        self.process.terminate();
        self.process
    }
}

fn named_thread(name: &str) -> thread::Builder {
    thread::Builder::new().name(name.to_owned())
}

/// Feeds stdin until the child exits or is dropped. A child that stops reading blocks only this
/// thread, until it is killed.
fn write(mut stdin: ChildStdin, writes: &Receiver<Vec<u8>>) {
    for lines in writes {
        // No need to report this error: the reader thread reports the child's exit.
        if stdin.write_all(&lines).is_err() {
            return;
        }
    }
}

fn read_stdout(stdout: ChildStdout, generation: u64, to_runner: &Sender<ChildOutput>) {
    let mut stdout = BufReader::new(stdout);
    loop {
        let mut line = Vec::new();
        let limited = (&mut stdout).take(LINE_BYTES_MAX).read_until(b'\n', &mut line);
        if !matches!(limited, Ok(1..)) {
            break;
        }
        if line.last() == Some(&b'\n') {
            line.pop();
        } else {
            // Discard the rest of an overlong line, so that it isn't parsed as a response.
            let _the_next_read_fails_too = stdout.skip_until(b'\n');
        }
        if to_runner.send(ChildOutput::Line(generation, line)).is_err() {
            return;
        }
    }
    let _stopping = to_runner.send(ChildOutput::Eof(generation));
}
