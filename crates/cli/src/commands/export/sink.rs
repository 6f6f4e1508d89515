//! The output of an export: standard output or a new file, plain or compressed.

use std::borrow::Cow;
use std::fs::{File, TryLockError};
use std::io::{self, BufWriter, ErrorKind, IsTerminal, Write};
use std::mem::ManuallyDrop;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use bzip2::write::BzEncoder;
use flate2::write::GzEncoder;
use lz4_flex::frame::{FrameEncoder, FrameInfo};
use lzma_rust2::{XzOptions, XzWriter};
use zeolite_relay::cli::identity::at_named_path;
use zeolite_relay::cli::system::escape_controls;

/// zstd's own default: about 500 MB/s, a fifth of the size.
const ZSTD_LEVEL: i32 = 3;

/// The highest level of xz's fast mode. Events are largely hex, so higher levels gain little.
const XZ_LEVEL: u32 = 3;

const UNSUPPORTED_EXTENSIONS: &[&str] = &[
    "7z", "age", "br", "bz", "bz3", "cab", "deflate", "gpg", "lz", "lzma", "lzo", "parquet", "rar",
    "snappy", "sqlite", "sqlite3", "sz", "tar", "taz", "tbz", "tbz2", "tgz", "tlz", "txz", "tzst",
    "z", "zip", "zipx", "zlib", "zz",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Compression {
    None,
    Zstd,
    Gzip,
    Xz,
    Bzip2,
    Lz4,
}

impl Compression {
    pub(crate) fn from_extension(path: Option<&Path>) -> Self {
        match path.and_then(extension).as_deref() {
            Some("zst" | "zstd") => Self::Zstd,
            Some("gz" | "gzip") => Self::Gzip,
            Some("xz") => Self::Xz,
            Some("bz2" | "bzip2") => Self::Bzip2,
            Some("lz4") => Self::Lz4,
            _ => Self::None,
        }
    }
}

fn extension(path: &Path) -> Option<String> {
    let name = path.file_name()?.to_string_lossy();
    let (_, extension) = name.rsplit_once('.')?;
    Some(extension.to_ascii_lowercase())
}

/// Fails if the file extension doesn't match the format that would be written.
fn check_extension(path: &Path, compression: Compression) -> anyhow::Result<()> {
    let name = path.display();
    let named = Compression::from_extension(Some(path));
    ensure!(
        named == Compression::None || named == compression,
        "the extension of {name} conflicts with the compression flag; omit the flag"
    );
    // Look past the compression extension, to catch names like `.tar.gz`.
    let content = if named == Compression::None { path.into() } else { path.with_extension("") };
    match extension(&content) {
        Some(extension) if UNSUPPORTED_EXTENSIONS.contains(&extension.as_str()) => anyhow::bail!(
            "{name}: export does not write .{extension}; end the name with .ndjson, or with .ndjson.zst, \
             .gz, .xz, .bz2 or .lz4"
        ),
        _ => Ok(()),
    }
}

pub(crate) struct Sink {
    /// Not dropped on failure: some encoders write their trailer on drop, which would make a failed
    /// export look complete.
    encoder: ManuallyDrop<Encoder>,
    file: Option<PartFile>,
}

/// A `.part` file that is deleted on drop, unless it was renamed to its final path.
struct PartFile {
    file: File,
    part: PathBuf,
    path: PathBuf,
}

impl Drop for PartFile {
    fn drop(&mut self) {
        let _gone_if_renamed = at_named_path(&self.part, || std::fs::remove_file(&self.part));
    }
}

type Output = BufWriter<Box<dyn Write + Send>>;

enum Encoder {
    Plain(Output),
    /// Plain text with control characters escaped, for display in a terminal.
    Escaped(io::Stdout),
    Zstd(zstd::Encoder<'static, Output>),
    Gzip(GzEncoder<Output>),
    Xz(Box<XzWriter<Output>>),
    Bzip2(BzEncoder<Output>),
    Lz4(Box<FrameEncoder<Output>>),
}

impl Sink {
    /// Writes to stdout and always escapes control characters, since a pipe may feed a terminal.
    pub(crate) fn escaped_stdout() -> Self {
        Self { encoder: ManuallyDrop::new(Encoder::Escaped(io::stdout())), file: None }
    }

    /// Writes to stdout. Control characters are escaped only for uncompressed terminal output.
    pub(crate) fn stdout(compression: Compression) -> io::Result<Self> {
        if compression == Compression::None && io::stdout().is_terminal() {
            return Ok(Self::escaped_stdout());
        }
        let encoder = Encoder::new(Box::new(io::stdout()), compression)?;
        Ok(Self { encoder: ManuallyDrop::new(encoder), file: None })
    }

    /// Writes a new file under a temporary name and renames it at the end, so that an interrupted
    /// export is not taken for a complete one. An existing file is an error.
    pub(crate) fn create(path: &Path, compression: Compression) -> anyhow::Result<Self> {
        check_extension(path, compression)?;
        ensure!(!at_named_path(path, || path.exists()), "{} exists already", path.display());
        let mut part = path.as_os_str().to_owned();
        part.push(".part");
        let part = PathBuf::from(part);
        let named = || format!("cannot write {}", part.display());
        let file = at_named_path(&part, || create_part_file(&part));
        let file = file.map_err(explain_full).with_context(named)?;
        let file = PartFile { file, part, path: path.to_owned() };
        let encoder = Encoder::new(Box::new(file.file.try_clone()?), compression)?;
        Ok(Self { encoder: ManuallyDrop::new(encoder), file: Some(file) })
    }

    /// `bytes` must be whole lines.
    pub(crate) fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        let written = match &mut *self.encoder {
            Encoder::Plain(out) => out.write_all(bytes),
            Encoder::Escaped(out) => {
                let text = simdutf8::basic::from_utf8(bytes)
                    .map_or_else(|_| String::from_utf8_lossy(bytes), Cow::Borrowed);
                out.write_all(escape_controls(&text).as_bytes())
            }
            Encoder::Zstd(out) => out.write_all(bytes),
            Encoder::Gzip(out) => out.write_all(bytes),
            Encoder::Xz(out) => out.write_all(bytes),
            Encoder::Bzip2(out) => out.write_all(bytes),
            Encoder::Lz4(out) => out.write_all(bytes),
        };
        written.map_err(explain_full)
    }

    /// Passes on everything written so far. Returns false if that has to wait for [`Self::finish`].
    pub(crate) fn flush(&mut self) -> io::Result<bool> {
        let flushed = match &mut *self.encoder {
            Encoder::Plain(out) if self.file.is_none() => out.flush(),
            Encoder::Escaped(out) => out.flush(),
            _ => return Ok(false),
        };
        flushed.map(|()| true).map_err(explain_full)
    }

    pub(crate) fn finish(self) -> io::Result<()> {
        ManuallyDrop::into_inner(self.encoder).finish().map_err(explain_full)?;
        let Some(PartFile { file, part, path }) = &self.file else { return Ok(()) };
        let rename = || at_named_path(part, || std::fs::rename(part, path));
        file.sync_all().and_then(|()| rename()).map_err(explain_full)?;
        // A cursor must not outlive the file in a power failure. Listing the directory may be forbidden.
        let dir = std::path::absolute(path)?.with_file_name("");
        let _best_effort = at_named_path(path, || File::open(dir)?.sync_all());
        Ok(())
    }
}

/// Creates and locks the file with mode 0600, because the export may contain private events.
fn create_part_file(part: &Path) -> io::Result<File> {
    // The leftover of a killed export is replaced, since it would keep its mode.
    if part.symlink_metadata().is_ok_and(|found| found.is_file()) {
        if let Err(TryLockError::WouldBlock) = File::open(part)?.try_lock() {
            return Err(io::Error::other("another export is writing it; choose another name"));
        }
        std::fs::remove_file(part)?;
    }
    let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(part)?;
    let _some_file_systems_have_no_locks = file.try_lock();
    Ok(file)
}

fn explain_full(error: io::Error) -> io::Error {
    if !matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) {
        return error;
    }
    let text = format!("the disk is full: {error}; free up disk space, or export to another disk");
    io::Error::new(error.kind(), text)
}

impl Encoder {
    fn new(raw: Box<dyn Write + Send>, compression: Compression) -> io::Result<Self> {
        let out = BufWriter::new(raw);
        Ok(match compression {
            Compression::None => Self::Plain(out),
            Compression::Zstd => Self::Zstd(zstd::Encoder::new(out, ZSTD_LEVEL)?),
            Compression::Gzip => Self::Gzip(GzEncoder::new(out, flate2::Compression::default())),
            Compression::Xz => {
                Self::Xz(Box::new(XzWriter::new(out, XzOptions::with_preset(XZ_LEVEL))?))
            }
            Compression::Bzip2 => Self::Bzip2(BzEncoder::new(out, bzip2::Compression::best())),
            Compression::Lz4 => {
                let frame = FrameInfo::new().content_checksum(true);
                Self::Lz4(Box::new(FrameEncoder::with_frame_info(frame, out)))
            }
        })
    }

    fn finish(self) -> io::Result<()> {
        match self {
            Self::Plain(mut out) => out.flush(),
            Self::Escaped(mut out) => out.flush(),
            Self::Zstd(out) => out.finish()?.flush(),
            Self::Gzip(out) => out.finish()?.flush(),
            Self::Xz(out) => out.finish()?.flush(),
            Self::Bzip2(out) => out.finish()?.flush(),
            Self::Lz4(out) => out.finish()?.flush(),
        }
    }
}
