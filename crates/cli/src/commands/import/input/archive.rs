//! Iterates over zip and tar entries. Entry names are never used as file system paths.

mod zip_directory;
mod zip_entries;

use std::cell::Cell;
use std::fs::File;
use std::io::{self, ErrorKind, Read};

use zeolite_relay::cli::identity::at_named_path;

pub(super) use self::zip_entries::visit_zip;
use super::user_error;

/// Size limit for a streamed zip archive, which is spooled to a temporary file because its central
/// directory comes last. Without a limit, a compressed stream could fill the disk.
const SPOOLED_GIB_MAX: u64 = 2;

/// Bounds memory use: the `tar` crate buffers long names and extended headers.
const TAR_HEADER_BYTES_MAX: u64 = 4 << 20;

const TAR_BLOCK_BYTES: u64 = 512;

/// The entry type of a directory in a GNU incremental archive. Its content is a list of names.
const TAR_DUMPED_DIRECTORY: u8 = b'D';

const SKIPPED_METADATA: Content<'_> =
    Content::Skipped("since it is metadata added by the archiver");
const NOT_A_FILE: Content<'_> = Content::Skipped("since it is a link or a device");

pub(crate) enum Content<'a> {
    File(&'a mut dyn Read),
    /// Holds the reason for skipping the entry.
    Skipped(&'static str),
    Unreadable(io::Error),
}

/// Called with the name and content of each non-directory entry. An error stops the iteration.
pub(crate) type EntryVisitor<'a> = dyn FnMut(&str, Content<'_>) -> io::Result<()> + 'a;

/// Copies a stream to an anonymous temporary file.
pub(super) fn spool_to_temp_file(input: impl Read) -> io::Result<File> {
    let failed = |error: io::Error| {
        let dir = std::env::temp_dir();
        let cause = match error.kind() {
            ErrorKind::StorageFull => "the disk is full".to_owned(),
            _ => error.to_string(),
        };
        user_error(format!(
            "the zip archive cannot be copied to {}: {cause}; import it as a file, or set TMPDIR",
            dir.display()
        ))
    };
    let mut file = at_named_path(&std::env::temp_dir(), tempfile::tempfile).map_err(failed)?;
    let mut input = input.take(SPOOLED_GIB_MAX << 30);
    io::copy(&mut input, &mut file)
        .map_err(|error| if error.raw_os_error().is_some() { failed(error) } else { error })?;
    if input.limit() == 0 {
        return Err(user_error(format!(
            "a zip archive in a pipe or in another archive is limited to {SPOOLED_GIB_MAX} GiB; \
             save it as a file, and import that"
        )));
    }
    Ok(file)
}

pub(super) fn visit_tar(input: impl Read, visit: &mut EntryVisitor<'_>) -> io::Result<()> {
    let allowed = Cell::new(0);
    let mut archive = tar::Archive::new(LimitedReader { input, allowed: &allowed });
    // Read past the end marker, to reach concatenated archives and the decompressor's checksum.
    archive.set_ignore_zeros(true);
    let mut entries = archive.entries()?;
    loop {
        allowed.set(TAR_HEADER_BYTES_MAX);
        let Some(entry) = entries.next() else { break };
        let mut entry = entry?;
        allowed.set(u64::MAX);
        let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        let kind = entry.header().entry_type();
        // POSIX treats an entry of unknown type as a regular file.
        let has_content = entry.size() > 0 && kind.as_byte() != TAR_DUMPED_DIRECTORY;
        if (is_metadata(&name) && !kind.is_dir()) || kind.is_pax_global_extensions() {
            visit(&name, SKIPPED_METADATA)?;
        } else if kind.is_file() || kind.is_gnu_sparse() || kind.is_contiguous() || has_content {
            visit(&name, Content::File(&mut entry))?;
        } else if !kind.is_dir() {
            visit(&name, NOT_A_FILE)?;
        }
        io::copy(&mut entry, &mut io::sink())?;
    }
    if TAR_HEADER_BYTES_MAX - allowed.get() < TAR_BLOCK_BYTES {
        return Err(io::Error::other("its end-of-archive marker is missing"));
    }
    Ok(())
}

/// A reader that fails once its byte budget, `allowed`, is exceeded.
struct LimitedReader<'a, R> {
    input: R,
    allowed: &'a Cell<u64>,
}

impl<R: Read> Read for LimitedReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.input.read(buffer)?;
        let left = self.allowed.get().checked_sub(read as u64);
        self.allowed.set(left.ok_or_else(|| io::Error::other("a header is too long"))?);
        Ok(read)
    }
}

/// Whether `path` is a metadata file added by macOS, Windows or `pg_dump`.
fn is_metadata(path: &str) -> bool {
    let name = path.rsplit(['/', '\\']).next().unwrap_or(path);
    path.split(['/', '\\']).any(|part| part == "__MACOSX")
        || name.starts_with("._")
        || [".DS_Store", "Thumbs.db", "desktop.ini", "toc.dat"].contains(&name)
}
