//! A simulated disk, implemented by interposing libc functions.
//!
//! LMDB is statically linked, so the functions below override libc's. On a thread that has
//! installed a [`Disk`], they record writes to the data file and the journal, and inject faults.

#![allow(unsafe_code, reason = "these are C functions")]

use std::cell::RefCell;
use std::ffi::{CStr, c_char, c_int, c_long, c_void};
use std::path::PathBuf;

use zeolite_store::JOURNAL_FILE;

thread_local! {
    static DISK: RefCell<Option<Disk>> = const { RefCell::new(None) };
}

/// A recorded operation on a file.
#[derive(Clone)]
pub(crate) enum DiskOp {
    Write {
        at: usize,
        bytes: Vec<u8>,
        /// Whether the write was synchronous (`O_DSYNC`), and so durable when the call returned.
        is_synced: bool,
    },
    Sync,
}

/// A recorded operation that concerns the journal.
pub(crate) enum JournalOp {
    File(DiskOp),
    Unlink,
    SyncDirectory,
}

/// An injected failure of one system call.
#[derive(Clone, Copy)]
pub(crate) struct Fault {
    /// The number of calls that succeed before the failure.
    pub(crate) after: usize,
    /// Whether a failing write still reaches the file.
    pub(crate) reaches_file: bool,
}

/// The state of the simulated disk of this thread.
#[derive(Default)]
pub(crate) struct Disk {
    pub(crate) ops: Vec<DiskOp>,
    /// Each with the number of `ops` that came before it.
    pub(crate) journal_ops: Vec<(usize, JournalOp)>,
    /// The number of intercepted calls so far.
    pub(crate) calls: usize,
    pub(crate) fault: Option<Fault>,
    /// The maximum size of the data file, in bytes.
    pub(crate) capacity: Option<usize>,
    /// The current size of the data file, in bytes.
    pub(crate) used: usize,
}

impl Disk {
    /// Installs this disk for the current thread.
    pub(crate) fn install(self) {
        DISK.set(Some(self));
    }

    /// Runs a closure with mutable access to the current thread's disk.
    pub(crate) fn with<T>(look: impl FnOnce(&mut Self) -> T) -> T {
        DISK.with_borrow_mut(|disk| look(disk.as_mut().expect("a disk was begun")))
    }

    /// Uninstalls the current thread's disk and returns it.
    pub(crate) fn end() -> Self {
        DISK.take().expect("a disk was begun")
    }

    /// Counts a call. If the call should fail, returns the fault's `reaches_file` flag.
    fn count_call(&mut self) -> Option<bool> {
        self.calls += 1;
        let fault = self.fault.filter(|fault| fault.after + 1 == self.calls);
        fault.map(|fault| fault.reaches_file)
    }

    fn record_for_journal(&mut self, op: JournalOp) {
        self.journal_ops.push((self.ops.len(), op));
    }

    fn write(&mut self, fd: c_int, at: usize, bytes: &[u8]) -> Result<(), c_int> {
        let fails = self.count_call();
        let end = self.used.max(at + bytes.len());
        if self.capacity.is_some_and(|capacity| end > capacity) || fails == Some(false) {
            return Err(libc::ENOSPC);
        }
        self.used = end;
        // SAFETY: `F_GETFL` only reads the flags of an open file.
        let is_synced = unsafe { libc::fcntl(fd, libc::F_GETFL) } & libc::O_DSYNC != 0;
        self.ops.push(DiskOp::Write { at, bytes: bytes.to_vec(), is_synced });
        Ok(())
    }
}

/// Runs `disk` on this thread's simulated disk, if any, and then `system` unless `disk` failed.
fn intercept<T: From<i8>>(
    disk: impl FnOnce(&mut Disk) -> Result<(), c_int>,
    system: impl FnOnce() -> T,
) -> T {
    let asked = DISK.with_borrow_mut(|found| found.as_mut().map_or(Ok(()), disk));
    match asked {
        Ok(()) => system(),
        Err(error) => fail(error),
    }
}

fn fail<T: From<i8>>(error: c_int) -> T {
    // SAFETY: the pointer to this thread's errno is always valid.
    unsafe { *libc::__errno_location() = error };
    T::from(-1)
}

/// Whether the latest call should report an error even though its write took effect.
fn should_fail_after_write() -> bool {
    DISK.with_borrow(|disk| {
        let disk = disk.as_ref();
        disk.is_some_and(|disk| {
            disk.fault.is_some_and(|fault| fault.reaches_file && fault.after + 1 == disk.calls)
        })
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pwrite(fd: c_int, from: *const c_void, count: usize, at: i64) -> isize {
    // SAFETY: the caller guarantees that `from` points to `count` readable bytes.
    let bytes = unsafe { std::slice::from_raw_parts(from.cast::<u8>(), count) };
    let written = intercept(
        |disk| disk.write(fd, usize::try_from(at).expect("a place in a file"), bytes),
        // SAFETY: forwards the caller's arguments unchanged.
        || unsafe { libc::syscall(libc::SYS_pwrite64, fd, from, count, at) as isize },
    );
    if should_fail_after_write() { fail(libc::EIO) } else { written }
}

/// The standard library's name for `pwrite`, and so the one that the journal is written with.
#[unsafe(no_mangle)]
unsafe extern "C" fn pwrite64(fd: c_int, from: *const c_void, count: usize, at: i64) -> isize {
    // SAFETY: the caller guarantees that `from` points to `count` readable bytes.
    let bytes = unsafe { std::slice::from_raw_parts(from.cast::<u8>(), count) }.to_vec();
    let write = DiskOp::Write { at: at as usize, bytes, is_synced: false };
    let written = intercept(
        |disk| {
            if disk.count_call() == Some(false) {
                return Err(libc::ENOSPC);
            }
            disk.record_for_journal(JournalOp::File(write));
            Ok(())
        },
        // SAFETY: forwards the caller's arguments unchanged.
        || unsafe { libc::syscall(libc::SYS_pwrite64, fd, from, count, at) as isize },
    );
    if should_fail_after_write() { fail(libc::EIO) } else { written }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn unlink(path: *const c_char) -> c_int {
    // SAFETY: the caller passes a string that ends with a zero byte.
    let is_journal = unsafe { CStr::from_ptr(path) }.to_string_lossy().ends_with(JOURNAL_FILE);
    intercept(
        |disk| {
            if is_journal {
                disk.record_for_journal(JournalOp::Unlink);
            }
            Ok(())
        },
        // SAFETY: forwards the caller's argument unchanged.
        || unsafe { libc::syscall(libc::SYS_unlinkat, libc::AT_FDCWD, path, 0) as c_int },
    )
}

fn path_of(fd: c_int) -> PathBuf {
    std::fs::read_link(format!("/proc/self/fd/{fd}")).expect("an open file")
}

#[unsafe(no_mangle)]
extern "C" fn fsync(fd: c_int) -> c_int {
    intercept(
        |disk| {
            if path_of(fd).is_dir() {
                disk.record_for_journal(JournalOp::SyncDirectory);
            }
            Ok(())
        },
        || 0,
    )
}

#[unsafe(no_mangle)]
unsafe extern "C" fn writev(fd: c_int, parts: *const libc::iovec, count: c_int) -> isize {
    // SAFETY: only reads the current offset of an open file.
    let at = unsafe { libc::lseek(fd, 0, libc::SEEK_CUR) };
    // SAFETY: the caller guarantees `count` valid iovecs, each pointing to readable bytes.
    let bytes: Vec<u8> = unsafe { std::slice::from_raw_parts(parts, count as usize) }
        .iter()
        .flat_map(|part| unsafe {
            std::slice::from_raw_parts(part.iov_base.cast::<u8>(), part.iov_len)
        })
        .copied()
        .collect();
    let written = intercept(
        // A negative offset means that `fd` isn't seekable, so it isn't the data file.
        |disk| usize::try_from(at).map_or(Ok(()), |at| disk.write(fd, at, &bytes)),
        // SAFETY: forwards the caller's arguments unchanged.
        || unsafe { libc::syscall(libc::SYS_writev, fd, parts, count) as isize },
    );
    if should_fail_after_write() { fail(libc::EIO) } else { written }
}

#[unsafe(no_mangle)]
extern "C" fn fdatasync(fd: c_int) -> c_int {
    intercept(
        |disk| match disk.count_call() {
            None if path_of(fd).ends_with(JOURNAL_FILE) => {
                disk.record_for_journal(JournalOp::File(DiskOp::Sync));
                Ok(())
            }
            None => {
                disk.ops.push(DiskOp::Sync);
                Ok(())
            }
            Some(_) => Err(libc::EIO),
        },
        // Skip the real fsync, since the tests check only the simulated disk.
        || 0,
    )
}

#[unsafe(no_mangle)]
extern "C" fn ftruncate(fd: c_int, bytes: i64) -> c_int {
    intercept(
        |disk| disk.count_call().map_or(Ok(()), |_| Err(libc::ENOSPC)),
        // SAFETY: forwards the caller's arguments unchanged.
        || unsafe { libc::syscall(libc::SYS_ftruncate, fd, bytes) as c_int },
    )
}

#[unsafe(no_mangle)]
unsafe extern "C" fn mmap(
    at: *mut c_void,
    bytes: usize,
    protection: c_int,
    flags: c_int,
    fd: c_int,
    offset: i64,
) -> *mut c_void {
    let mapped: isize = intercept(
        |disk| match fd {
            -1 => Ok(()),
            _ => disk.count_call().map_or(Ok(()), |_| Err(libc::ENOMEM)),
        },
        // SAFETY: forwards the caller's arguments unchanged.
        || unsafe {
            let mapped: c_long =
                libc::syscall(libc::SYS_mmap, at, bytes, protection, flags, fd, offset);
            mapped as isize
        },
    );
    std::ptr::with_exposed_provenance_mut(mapped as usize)
}

/// Reports the simulated disk's free space. Fails with `ENOSYS` if no capacity is set.
#[unsafe(no_mangle)]
unsafe extern "C" fn statvfs(_path: *const c_char, answer: *mut libc::statvfs) -> c_int {
    let free = DISK.with_borrow(|disk| {
        let disk = disk.as_ref()?;
        Some(disk.capacity?.saturating_sub(disk.used))
    });
    let Some(free) = free else { return fail(libc::ENOSYS) };
    // SAFETY: the caller passes a writable `statvfs`, for which all zeros is a valid value.
    unsafe {
        answer.write(std::mem::zeroed());
        (*answer).f_frsize = 1;
        (*answer).f_bavail = free as u64;
    }
    0
}
