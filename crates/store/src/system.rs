//! Platform-specific file and memory operations.

use std::fs::{DirBuilder, File, OpenOptions, TryLockError};
use std::io;
use std::ops::Range;
use std::path::Path;

use crate::limits::{CACHE_LINE_BYTES, PAGE_BYTES};

/// Creates a directory that only its owner may enter, if there is none: stores hold private events.
/// The directory [inherits its parent's owner](inherit_owner), and on Windows its parent's permissions.
pub fn create_private_dir(dir: &Path) -> io::Result<()> {
    let mut builder = DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    let missing: Vec<_> = dir.ancestors().take_while(|path| !path.exists()).collect();
    builder.recursive(true).create(dir)?;
    missing.into_iter().rev().for_each(inherit_owner);
    Ok(())
}

/// Creates a file that only its owner may read, to be renamed over a state file. The caller chooses a
/// fixed name, so that kills leave at most one such file behind.
pub fn create_private_file(path: &Path) -> io::Result<File> {
    // Remove any leftover, as it would keep its mode. `create_new` catches a failure.
    let _there_is_none = std::fs::remove_file(path);
    let file = private_file().create_new(true).open(path)?;
    inherit_owner(path);
    Ok(file)
}

/// Gives a file that root has created to the owner of its directory, so that a relay running as that
/// user can open it. Call it for every new file in a store.
///
/// Symbolic links are never followed, and files with several hard links are skipped. Nothing happens
/// where ownership cannot be changed.
pub fn inherit_owner(path: &Path) {
    let _only_root_may = try_inherit_owner(path);
}

#[cfg(unix)]
#[allow(unsafe_code, reason = "the standard library has no fchownat")]
fn try_inherit_owner(path: &Path) -> Option<()> {
    use std::ffi::CString;
    use std::os::fd::AsRawFd;
    use std::os::unix::ffi::OsStrExt;
    use std::os::unix::fs::MetadataExt;

    let file = path.symlink_metadata().ok()?;
    if file.uid() != 0 || (!file.is_dir() && file.nlink() > 1) {
        return None;
    }
    // Use one descriptor both to read the owner and to resolve the file, so that swapping the
    // directory for a symlink in between (a TOCTOU race) gains nothing.
    let dir = File::open(path.parent()?.join(".")).ok()?;
    let owner = dir.metadata().ok().filter(|dir| dir.uid() != 0)?;
    let name = CString::new(path.file_name()?.as_bytes()).ok()?;
    let flags = libc::AT_SYMLINK_NOFOLLOW;
    // SAFETY: the descriptor is open and the name ends with a zero byte; both outlive the call.
    let status =
        unsafe { libc::fchownat(dir.as_raw_fd(), name.as_ptr(), owner.uid(), owner.gid(), flags) };
    (status == 0).then_some(())
}

#[cfg(not(unix))]
fn try_inherit_owner(_: &Path) -> Option<()> {
    None
}

/// Options to write a file that only its owner may read.
pub(crate) fn private_file() -> OpenOptions {
    let mut options = File::options();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options.write(true);
    options
}

#[cfg(not(target_os = "android"))]
pub(crate) fn try_lock(file: &File) -> Result<(), TryLockError> {
    file.try_lock()
}

#[cfg(target_os = "android")]
#[allow(unsafe_code, reason = "the standard library does not lock files on Android")]
pub(crate) fn try_lock(file: &File) -> Result<(), TryLockError> {
    use std::os::fd::AsRawFd;

    // SAFETY: the descriptor is open while `file` is borrowed.
    if unsafe { libc::flock(file.as_raw_fd(), libc::LOCK_EX | libc::LOCK_NB) } == 0 {
        return Ok(());
    }
    Err(match io::Error::last_os_error() {
        error if error.kind() == io::ErrorKind::WouldBlock => TryLockError::WouldBlock,
        error => TryLockError::Error(error),
    })
}

/// The available space on the file system that holds `dir`, in bytes. `None` if it is unknown.
#[cfg(unix)]
#[allow(unsafe_code, reason = "the standard library does not tell")]
pub fn free_on_disk(dir: &Path) -> Option<usize> {
    use std::ffi::CString;
    use std::mem::MaybeUninit;
    use std::os::unix::ffi::OsStrExt;

    let path = CString::new(dir.as_os_str().as_bytes()).ok()?;
    let mut stat = MaybeUninit::<libc::statvfs>::uninit();
    // SAFETY: the path is NUL-terminated and `stat` is valid for writes; both outlive the call.
    let is_known = unsafe { libc::statvfs(path.as_ptr(), stat.as_mut_ptr()) } == 0;
    // SAFETY: the call succeeded, so it has filled `stat`.
    let stat = is_known.then(|| unsafe { stat.assume_init() })?;
    usize::try_from(stat.f_bavail as u64 * stat.f_frsize as u64).ok()
}

/// Always `None` on this platform, where a full disk is only detected when a commit fails.
#[cfg(not(unix))]
pub fn free_on_disk(_: &Path) -> Option<usize> {
    None
}

/// Allocates disk space for this range of a file, without changing its length.
#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "the standard library has no fallocate")]
pub(crate) fn preallocate(path: &Path, range: Range<usize>) -> io::Result<()> {
    use std::os::fd::AsRawFd;

    let file = OpenOptions::new().write(true).open(path)?;
    let offset = range.start.try_into().map_err(io::Error::other)?;
    let length = range.len().try_into().map_err(io::Error::other)?;
    // SAFETY: the descriptor is open, and outlives the call.
    match unsafe { libc::fallocate(file.as_raw_fd(), libc::FALLOC_FL_KEEP_SIZE, offset, length) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn preallocate(_: &Path, _: Range<usize>) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Whether the address space has a free range of this size.
#[cfg(unix)]
#[allow(unsafe_code, reason = "the standard library cannot reserve address space")]
pub(crate) fn can_map(bytes: usize) -> bool {
    let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
    // SAFETY: the kernel chooses an unused range, which is never accessed and is released at once.
    unsafe {
        let start = libc::mmap(std::ptr::null_mut(), bytes, libc::PROT_NONE, flags, -1, 0);
        start != libc::MAP_FAILED && libc::munmap(start, bytes) == 0
    }
}

#[cfg(not(unix))]
pub(crate) fn can_map(_: usize) -> bool {
    true
}

/// Fills `bytes` from this offset of a file.
#[cfg(unix)]
pub(crate) fn read_at(file: &File, bytes: &mut [u8], offset: u64) -> io::Result<()> {
    std::os::unix::fs::FileExt::read_exact_at(file, bytes, offset)
}

#[cfg(not(unix))]
pub(crate) fn read_at(mut file: &File, bytes: &mut [u8], offset: u64) -> io::Result<()> {
    use std::io::{Read, Seek, SeekFrom};

    file.seek(SeekFrom::Start(offset))?;
    file.read_exact(bytes)
}

/// Writes `bytes` at this offset of a file.
#[cfg(unix)]
pub(crate) fn write_at(file: &File, bytes: &[u8], offset: usize) -> io::Result<()> {
    std::os::unix::fs::FileExt::write_all_at(file, bytes, offset as u64)
}

#[cfg(not(unix))]
pub(crate) fn write_at(mut file: &File, bytes: &[u8], offset: usize) -> io::Result<()> {
    use std::io::{Seek, SeekFrom, Write};

    file.seek(SeekFrom::Start(offset as u64))?;
    file.write_all(bytes)
}

/// Makes the changes to a directory's entries durable.
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Asks the kernel to read these parts of the memory map in the background. A writable store
/// disables kernel read-ahead, and would otherwise fault in one page at a time.
pub(crate) fn prefetch<'a>(parts: impl IntoIterator<Item = &'a [u8]>) {
    join_neighbours(parts).for_each(will_need);
}

/// Asks the kernel to evict these parts of the memory map first, unless another process maps them.
/// Pages that were used would otherwise outlive those that were read ahead and are still needed.
pub(crate) fn will_not_need(mut parts: Vec<&[u8]>) {
    parts.sort_unstable_by_key(|part| part.as_ptr());
    #[cfg(target_os = "linux")]
    join_neighbours(parts).for_each(|addresses| advise_map(addresses, libc::MADV_COLD));
}

/// How many blocks this process has read from disk. Always 0 on systems other than Linux.
pub(crate) fn blocks_read() -> i64 {
    #[cfg(target_os = "linux")]
    #[allow(unsafe_code, reason = "the standard library does not report resource usage")]
    // SAFETY: `rusage` consists of integers, and the pointer is valid during the call.
    unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_SELF, &raw mut usage);
        usage.ru_inblock as _
    }
    #[cfg(not(target_os = "linux"))]
    0
}

/// The address ranges of the parts. A part that begins within a page of the previous one joins it.
fn join_neighbours<'a>(
    parts: impl IntoIterator<Item = &'a [u8]>,
) -> impl Iterator<Item = Range<usize>> {
    let mut parts = parts.into_iter().map(<[u8]>::as_ptr_range).peekable();
    std::iter::from_fn(move || {
        let first = parts.next()?;
        let mut end = first.end.addr();
        while let Some(next) =
            parts.next_if(|it| (first.start.addr()..end + PAGE_BYTES).contains(&it.start.addr()))
        {
            end = end.max(next.end.addr());
        }
        Some(first.start.addr()..end)
    })
}

/// Prefetches the first cache line of `bytes`. Unlike a load, this never stalls or page-faults.
#[inline]
pub(crate) fn prefetch_line(bytes: &[u8]) {
    #[cfg(target_arch = "x86_64")]
    #[allow(unsafe_code, reason = "the standard library has no portable hint for this")]
    // SAFETY: every x86-64 processor has the instruction, which changes nothing and never faults.
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T0>(bytes.as_ptr().cast());
    }
    #[cfg(target_arch = "aarch64")]
    #[allow(unsafe_code, reason = "the standard library has no portable hint for this")]
    // SAFETY: every 64-bit Arm processor has the instruction, which changes nothing and never faults.
    unsafe {
        std::arch::asm!("prfm pldl1keep, [{}]", in(reg) bytes.as_ptr(), options(nostack, readonly, preserves_flags));
    }
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    let _no_hint = bytes;
}

/// Like [`prefetch_line`], for up to `lines_max` cache lines.
#[inline]
pub(crate) fn prefetch_lines(bytes: &[u8], lines_max: usize) {
    let bytes = &bytes[..bytes.len().min(lines_max * CACHE_LINE_BYTES)];
    bytes.chunks(CACHE_LINE_BYTES).for_each(prefetch_line);
    prefetch_line(&bytes[bytes.len().saturating_sub(1)..]);
}

/// Splits a byte range into (offset, length) requests that the kernel won't truncate.
#[cfg(unix)]
fn requests(bytes: Range<usize>) -> impl Iterator<Item = (usize, usize)> {
    use crate::limits::REQUEST_BYTES_MAX;

    let end = bytes.end;
    bytes.step_by(REQUEST_BYTES_MAX).map(move |start| (start, REQUEST_BYTES_MAX.min(end - start)))
}

/// Asks the system to read these addresses of the mapped file in the background.
#[cfg(unix)]
pub(crate) fn will_need(addresses: Range<usize>) {
    advise_map(addresses, libc::MADV_WILLNEED);
}

/// `advice` must only concern caching.
#[cfg(unix)]
#[allow(unsafe_code, reason = "the standard library cannot advise on mapped memory")]
fn advise_map(addresses: Range<usize>, advice: libc::c_int) {
    // SAFETY: `sysconf` has no preconditions.
    let page = unsafe { libc::sysconf(libc::_SC_PAGESIZE) } as usize;
    for (start, length) in requests(addresses.start - addresses.start % page..addresses.end) {
        let pointer = std::ptr::without_provenance_mut(start);
        // SAFETY: both callers' advice changes no memory, whatever the range.
        unsafe { libc::madvise(pointer, length, advice) };
    }
}

#[cfg(not(unix))]
pub(crate) fn will_need(_: Range<usize>) {}

/// Asks the system to read these bytes of a file in the background.
pub(crate) fn will_read(file: &File, bytes: Range<usize>) {
    #[cfg(target_os = "linux")]
    for (start, length) in requests(bytes) {
        advise(file, start, length, libc::POSIX_FADV_WILLNEED);
    }
    #[cfg(not(target_os = "linux"))]
    let _no_advice = (file, bytes);
}

/// Turns off the kernel's read-ahead, for a reader that calls [`will_read`] itself.
pub(crate) fn will_read_at_random(file: &File) {
    #[cfg(target_os = "linux")]
    advise(file, 0, 0, libc::POSIX_FADV_RANDOM);
    #[cfg(not(target_os = "linux"))]
    let _no_advice = file;
}

/// Starts writeback of a file's dirty pages, and evicts its clean ones from the page cache.
pub(crate) fn will_not_read(file: &File) {
    #[cfg(target_os = "linux")]
    advise(file, 0, 0, libc::POSIX_FADV_DONTNEED);
    #[cfg(not(target_os = "linux"))]
    let _no_advice = file;
}

/// A `length` of 0 means the rest of the file.
#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "the standard library cannot advise on files")]
fn advise(file: &File, start: usize, length: usize, advice: libc::c_int) {
    use std::os::fd::AsRawFd;

    // SAFETY: the descriptor is open while `file` is borrowed, and advice changes no data.
    unsafe { libc::posix_fadvise(file.as_raw_fd(), start as _, length as _, advice) };
}
