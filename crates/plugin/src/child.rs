//! One child process, its pipes, and the two threads that serve them.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::process::{ChildStdin, ChildStdout};
use std::thread;

use crossbeam_channel::{Receiver, Sender, bounded};

use crate::Process;

/// A response with its message has about 200 bytes.
const LINE_BYTES_MAX: u64 = 64 << 10;

/// From a child, with its generation: a dead child may still have written something.
pub(super) enum FromChild {
    /// A line, without its end.
    Line(u64, Vec<u8>),
    /// It writes nothing more.
    Gone(u64),
}

pub(super) struct Child {
    process: Process,
    to_writer: Sender<Vec<u8>>,
}

impl Child {
    /// At most `writes_max` writes wait.
    pub(super) fn start(
        command: &str,
        generation: u64,
        writes_max: usize,
        to_thread: Sender<FromChild>,
    ) -> io::Result<Self> {
        let (process, stdin, stdout) = Process::start(command)?;
        let (to_writer, writes) = bounded(writes_max);
        named("plugin-writer").spawn(move || write(stdin, &writes))?;
        named("plugin-reader").spawn(move || read(stdout, generation, &to_thread))?;
        Ok(Self { process, to_writer })
    }

    /// False if the writer is gone, or has too much to write.
    pub(super) fn write(&self, lines: Vec<u8>) -> bool {
        self.to_writer.try_send(lines).is_ok()
    }

    /// Sends SIGTERM, and then closes the program's input. Dropping the result waits for its end.
    pub(super) fn terminate(mut self) -> Process {
        self.process.terminate();
        self.process
    }
}

fn named(name: &str) -> thread::Builder {
    thread::Builder::new().name(name.to_owned())
}

/// Writes until the child is gone or dropped. A child that reads nothing blocks only this thread,
/// until it is killed.
fn write(mut stdin: ChildStdin, writes: &Receiver<Vec<u8>>) {
    for lines in writes {
        // The reader reports the end of the child.
        if stdin.write_all(&lines).is_err() {
            return;
        }
    }
}

fn read(stdout: ChildStdout, generation: u64, to_thread: &Sender<FromChild>) {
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
            // The rest of a line that is too long must not be taken for an answer.
            let _the_next_read_fails_too = stdout.skip_until(b'\n');
        }
        if to_thread.send(FromChild::Line(generation, line)).is_err() {
            return;
        }
    }
    let _stopping = to_thread.send(FromChild::Gone(generation));
}
