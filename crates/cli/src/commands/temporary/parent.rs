//! Detects when the process that started the temporary relay has exited.
//!
//! This polls the ancestors' PIDs. Linux's parent-death signal would fire as soon as the spawning
//! *thread* exits, and waiting for EOF on stdin fails if stdin is `/dev/null`.

use std::os::unix::process::parent_id;
use std::{io, iter};

use procfs_core::FromRead;
use procfs_core::process::Stat;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

/// This process's ancestors at startup.
pub(super) struct Ancestors {
    /// Process ids, starting with the parent's.
    ids: Vec<u32>,
}

impl Ancestors {
    pub(super) fn find() -> Self {
        Self { ids: iter::successors(Some(parent_id()), |id| parent_of(*id)).collect() }
    }

    /// Whether the parent has exited, or a test runner that used a launcher such as `npx` has.
    ///
    /// The second case requires both a closed stdout and a dead ancestor, because a live runner may
    /// close the pipe after reading the URL, or outlive the shell that started it.
    pub(super) fn has_owner_exited(&self) -> bool {
        parent_id() != self.ids[0] || (is_output_closed() && self.has_any_exited())
    }

    /// Detects an ancestor's exit by checking whether its child has been reparented.
    fn has_any_exited(&self) -> bool {
        self.ids.windows(2).any(|pair| parent_of(pair[0]).is_some_and(|id| id != pair[1]))
    }
}

/// Returns the parent's PID, or `None` at the top of the process tree or without `/proc`.
fn parent_of(id: u32) -> Option<u32> {
    Stat::from_file(format!("/proc/{id}/stat")).ok()?.ppid.try_into().ok()
}

/// Whether standard output is a pipe or a socket that has lost its reader.
fn is_output_closed() -> bool {
    let out = io::stdout();
    let mut polled = [PollFd::new(&out, PollFlags::empty())];
    poll(&mut polled, Some(&Timespec::default())).is_ok()
        && polled[0].revents().intersects(PollFlags::ERR | PollFlags::HUP)
}
