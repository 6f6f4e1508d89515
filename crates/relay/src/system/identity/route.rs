//! Resolves a path as the kernel does, to find out who could redirect it.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{self, Component, Path, PathBuf};

use super::credentials::{Identity, User};

/// Linux follows at most this many symbolic links in one path.
const LINKS_MAX: usize = 40;

const WRITE: u32 = 0o2;
const SEARCH: u32 = 0o1;
const STICKY: u32 = 0o1000;

/// The directories and symbolic links that a path leads through, in order, and then its target. It
/// ends early at a missing component.
pub(super) struct Route(Vec<Metadata>);

impl Route {
    pub(super) fn to(path: &Path) -> Self {
        let mut route = Self(Vec::new());
        if let Ok(path) = path::absolute(path) {
            route.follow(&mut PathBuf::new(), &path);
        }
        route
    }

    /// Appends the steps of `path`, and moves `at` along. Returns `None` where the route ends early.
    fn follow(&mut self, at: &mut PathBuf, path: &Path) -> Option<()> {
        for component in path.components() {
            if component == Component::ParentDir {
                at.pop();
            } else {
                at.push(component);
            }
            // `/dev/stdin` and `/dev/fd` lead here. It looks like the effective user's directory.
            if at == Path::new("/proc/self") {
                return None;
            }
            let step = at.symlink_metadata().ok()?;
            let is_link = step.is_symlink();
            self.0.push(step);
            if is_link {
                if self.0.iter().filter(|step| step.is_symlink()).count() > LINKS_MAX {
                    return None;
                }
                let target = fs::read_link(&at).ok()?;
                at.pop();
                self.follow(at, &Path::new(".").join(target))?;
            }
        }
        Some(())
    }

    /// The user who owns the last step. If that is root, it is the user whose link led there, if any.
    pub(super) fn owner(&self) -> Option<User> {
        let links = self.0.iter().filter(|step| step.is_symlink());
        let step = self.0.last().into_iter().chain(links).find(|step| step.uid() != 0)?;
        Some(User::owning(step.uid(), step.gid()))
    }

    /// The identity that can use the path without `owner` gaining anything by redirecting it.
    pub(super) fn identity_for(&self, owner: &User) -> Identity {
        let Some(first) = (0..self.0.len()).find(|&at| self.is_controlled(at, owner)) else {
            return Identity::Root;
        };
        let (fixed, controlled) = self.0.split_at(first);
        let is_blocked = fixed.iter().any(|step| step.is_dir() && !permits(step, owner, SEARCH));
        if is_blocked && !controlled.iter().any(Metadata::is_symlink) {
            Identity::OwnerWithSearch
        } else {
            Identity::Owner
        }
    }

    /// Whether `user` can change where the route goes after this step.
    fn is_controlled(&self, at: usize, user: &User) -> bool {
        let step = &self.0[at];
        if !step.is_dir() {
            return false;
        }
        // In a sticky directory, such as `/tmp`, users cannot replace each other's entries.
        let is_next_protected = step.mode() & STICKY != 0
            && self.0.get(at + 1).is_some_and(|next| next.uid() != user.uid);
        step.uid() == user.uid || (permits(step, user, WRITE) && !is_next_protected)
    }
}

/// Whether the mode of `dir` gives this permission to a user who does not own it.
fn permits(dir: &Metadata, user: &User, permission: u32) -> bool {
    let is_in_group = dir.gid() == user.gid || user.groups.contains(&dir.gid());
    let mode = if is_in_group { dir.mode() >> 3 } else { dir.mode() };
    mode & permission != 0
}
