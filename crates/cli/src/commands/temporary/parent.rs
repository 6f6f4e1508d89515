//! Notices that the program which started this one has ended.
//!
//! Linux's parent-death signal would come when the *thread* that started it ends, and the end of
//! standard input comes at once if that is `/dev/null`. So the ids of the ancestors are compared.

use std::os::unix::process::parent_id;
use std::{fs, io, iter};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

/// The processes that were above this one at its start.
pub(super) struct Ancestors {
    /// The parent comes first.
    ids: Vec<u32>,
}

impl Ancestors {
    pub(super) fn find() -> Self {
        Self { ids: iter::successors(Some(parent_id()), |id| parent_of(*id)).collect() }
    }

    /// Whether the parent has ended, or a test runner above a launcher such as `npx`.
    ///
    /// Either sign of the second is harmless alone: a runner may close the pipe after the URL, and
    /// may outlive the shell that started it.
    pub(super) fn has_starter_ended(&self) -> bool {
        parent_id() != self.ids[0] || (is_output_closed() && self.has_one_ended())
    }

    /// The children of a process that ends get another parent.
    fn has_one_ended(&self) -> bool {
        self.ids.windows(2).any(|pair| parent_of(pair[0]).is_some_and(|id| id != pair[1]))
    }
}

/// `None` above the first process, and on systems without `/proc`.
fn parent_of(id: u32) -> Option<u32> {
    let status = fs::read_to_string(format!("/proc/{id}/status")).ok()?;
    status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim().parse().ok()
}

/// Whether standard output is a pipe or a socket that has lost its reader.
fn is_output_closed() -> bool {
    let out = io::stdout();
    let mut polled = [PollFd::new(&out, PollFlags::empty())];
    poll(&mut polled, Some(&Timespec::default())).is_ok()
        && polled[0].revents().intersects(PollFlags::ERR | PollFlags::HUP)
}
