//! Finds out whether standard output has taken what was written to it.

use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, FileTypeExt};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, ioctl_fionread};

/// How often to look whether a pipe has been emptied, since no event signals that.
const DRAIN_INTERVAL: Duration = Duration::from_millis(10);

/// A reader such as `head` takes more from a pipe than it uses, and closes the pipe within this time.
const CLOSE_DELAY_MAX: Duration = Duration::from_millis(100);

pub(super) struct Stdout(File);

impl Stdout {
    pub(super) fn open() -> io::Result<Self> {
        Ok(Self(io::stdout().as_fd().try_clone_to_owned()?.into()))
    }

    /// Ends the incomplete line that a killed export may have left in a file, which would swallow the
    /// first event. Does nothing if the file cannot be read.
    pub(super) fn end_incomplete_line(&mut self) -> io::Result<()> {
        let metadata = self.0.metadata()?;
        let mut last = [b'\n'];
        if metadata.is_file() && metadata.len() > 0 {
            // The shell has opened the file for writing only.
            let _may_be_forbidden = File::open("/dev/stdout")
                .and_then(|file| file.read_exact_at(&mut last, metadata.len() - 1));
        }
        if last == [b'\n'] { Ok(()) } else { self.0.write_all(b"\n") }
    }

    /// Returns once the output is on disk, or has been read by a process that goes on reading.
    pub(super) fn confirm(&self) -> io::Result<()> {
        let file_type = self.0.metadata()?.file_type();
        if file_type.is_file() {
            return self.0.sync_data();
        }
        while file_type.is_fifo() && ioctl_fionread(&self.0)? > 0 {
            self.wait(DRAIN_INTERVAL)?;
        }
        if file_type.is_fifo() || file_type.is_socket() {
            self.wait(CLOSE_DELAY_MAX)?;
        }
        Ok(())
    }

    /// Sleeps, but fails as soon as the reader has gone.
    pub(super) fn wait(&self, time: Duration) -> io::Result<()> {
        let timeout = Timespec::try_from(time).map_err(io::Error::other)?;
        // Errors and hang-ups are reported without being asked for.
        match poll(&mut [PollFd::new(&self.0, PollFlags::empty())], Some(&timeout)) {
            Ok(0) | Err(Errno::INTR) => Ok(()),
            Ok(_) => Err(ErrorKind::BrokenPipe.into()),
            Err(error) => Err(error.into()),
        }
    }
}
