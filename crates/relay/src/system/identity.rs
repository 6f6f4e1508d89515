//! Makes root access a store as the user who owns it.
//!
//! That user can plant symbolic links in the store, which root would follow to files that only root
//! may read or write. So root switches its effective user and groups, and the kernel checks every
//! access. The real user stays root, so that a thread can switch back for a path that root named
//! elsewhere, such as a TLS key. Credentials are per thread on Linux, and new threads inherit them.
//!
//! The owner may be unable to reach its own store, as with a container's volume on the host. Root
//! then keeps the capability to search directories. That also lets it read any file, so it first
//! checks the store for links. It does the same where it cannot switch users at all.

mod credentials;
mod route;

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::bail;
use rustix::process::geteuid;
use zeolite_settings::named_path;

pub(super) use self::credentials::user_name;
use self::credentials::{Identity, User};
use self::route::Route;

/// Set if this process is root, and acts as the store's owner.
static SWITCH: OnceLock<Switch> = OnceLock::new();

struct Switch {
    root: User,
    owner: User,
    for_store: Identity,
}

/// Makes root act as the owner of the data directory `db`, or of its nearest existing ancestor. Does
/// nothing for other users. Call it before starting any thread.
pub fn act_as_owner(db: &Path) -> anyhow::Result<()> {
    if !geteuid().is_root() || SWITCH.get().is_some() {
        return Ok(());
    }
    let route = Route::to(db);
    let Some(owner) = route.owner() else { return Ok(()) };
    let for_store = match route.identity_for(&owner) {
        Identity::Owner => Identity::Owner,
        Identity::Root | Identity::OwnerWithSearch => Identity::OwnerWithSearch,
    };
    let user = owner.uid;
    let switch = Switch { root: User::current(), owner, for_store };
    let has_switched = switch.apply(for_store).is_ok();
    if has_switched {
        SWITCH.get_or_init(|| switch);
        named_path::set_hook(|path, access| at_named_path(path, access));
    } else {
        let _was_never_allowed = switch.apply(Identity::Root);
    }
    if (!has_switched || for_store == Identity::OwnerWithSearch)
        && let Some(link) = link_to_foreign_file(db, user)
    {
        bail!(
            "{} is a link to a file that does not belong to the store's owner, {}, so root will not \
             follow it; remove the link, or run the command as that user",
            link.display(),
            user_name(user)
        );
    }
    Ok(())
}

/// Runs `access`, which uses a `path` that the operator named, as root. If the store's owner could
/// redirect `path`, or plant links in it, `access` runs as that user instead. Without a preceding
/// switch in [`act_as_owner`], this just calls `access`.
///
/// Only this thread is affected, along with any threads that `access` starts.
pub fn at_named_path<T>(path: &Path, access: impl FnOnce() -> T) -> T {
    let Some(switch) = SWITCH.get() else { return access() };
    let identity = as_root(|| Route::to(path)).identity_for(&switch.owner);
    run_as(identity, access)
}

/// Opens a file that the operator named, for reading. Unlike [`at_named_path`], this also opens a file
/// that root has put into a directory of the store's owner, provided that no link leads to it.
pub fn open_named(path: &Path) -> io::Result<File> {
    match at_named_path(path, || File::open(path)) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            as_root(|| open_without_links(path)).ok_or(error)
        }
        opened => opened,
    }
}

/// Reads a whole file with [`open_named`].
pub(crate) fn read_named(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    open_named(path)?.read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(target_os = "linux")]
fn open_without_links(path: &Path) -> Option<File> {
    use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat2};

    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK;
    let file =
        File::from(openat2(CWD, path, flags, Mode::empty(), ResolveFlags::NO_SYMLINKS).ok()?);
    file.metadata().is_ok_and(|file| file.is_file() && file.nlink() == 1).then_some(file)
}

#[cfg(not(target_os = "linux"))]
fn open_without_links(_: &Path) -> Option<File> {
    None
}

/// Connects to a socket in the store. Root connects as root unless it is a link, because a relay that
/// root has started accepts commands from no other user.
pub(crate) fn connect_in_store(path: PathBuf) -> io::Result<UnixStream> {
    #[cfg(target_os = "linux")]
    if SWITCH.get().is_some() {
        use rustix::fs::{Mode, OFlags, open};
        use std::os::fd::AsRawFd;

        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let socket = File::from(open(&path, flags, Mode::empty())?);
        let pinned = PathBuf::from(format!("/proc/self/fd/{}", socket.as_raw_fd()));
        if socket.metadata().is_ok_and(|file| !file.is_symlink() && file.nlink() == 1)
            && pinned.exists()
        {
            return as_root(|| UnixStream::connect(pinned));
        }
    }
    UnixStream::connect(path)
}

/// Runs `access` as the store's owner, for use inside [`at_named_path`].
pub fn as_owner<T>(access: impl FnOnce() -> T) -> T {
    let Some(switch) = SWITCH.get() else { return access() };
    run_as(switch.for_store, access)
}

/// Runs `action` as the user who started the process. It must not touch the store.
pub fn as_root<T>(action: impl FnOnce() -> T) -> T {
    run_as(Identity::Root, action)
}

fn run_as<T>(identity: Identity, action: impl FnOnce() -> T) -> T {
    /// Switches back on drop, so also after a panic.
    struct Restore(&'static Switch, Identity);

    impl Drop for Restore {
        fn drop(&mut self) {
            self.0.apply(self.1).expect("the process has switched users before");
        }
    }

    let Some(switch) = SWITCH.get() else { return action() };
    let _restore = Restore(switch, Identity::current());
    switch.apply(identity).expect("the process has switched users before");
    action()
}

impl Switch {
    fn apply(&self, identity: Identity) -> io::Result<()> {
        let user = if identity == Identity::Root { &self.root } else { &self.owner };
        credentials::assume(user, identity)
    }
}

/// Finds a symbolic or hard link in `dir` that leads to anything but a file of `owner`.
pub(super) fn link_to_foreign_file(dir: &Path, owner: u32) -> Option<PathBuf> {
    fs::read_dir(dir).ok()?.flatten().find_map(|entry| {
        let (path, file) = (entry.path(), entry.metadata().ok()?);
        if file.is_dir() {
            return link_to_foreign_file(&path, owner);
        }
        let is_link = file.is_symlink() || file.nlink() > 1;
        (is_link && !path.metadata().is_ok_and(|target| target.uid() == owner)).then_some(path)
    })
}
