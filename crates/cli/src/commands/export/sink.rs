//! The output of an export: standard output or a new file, plain or compressed.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, BufWriter, IsTerminal, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use flate2::write::GzEncoder;
use zeolite_relay::system::escape::escape_controls;

/// zstd's own default: about 500 MB/s, a fifth of the size.
const ZSTD_LEVEL: i32 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Compression {
    None,
    Zstd,
    Gzip,
}

impl Compression {
    /// By the extension of the file.
    pub(crate) fn of_name(path: Option<&Path>) -> Self {
        match path.and_then(Path::extension).and_then(|suffix| suffix.to_str()) {
            Some("zst" | "zstd") => Self::Zstd,
            Some("gz") => Self::Gzip,
            _ => Self::None,
        }
    }
}

pub(crate) struct Sink {
    encoder: Encoder,
    file: Option<Unfinished>,
}

struct Unfinished {
    file: File,
    part: PathBuf,
    path: PathBuf,
}

enum Encoder {
    Plain(BufWriter<Box<dyn Write>>),
    /// For people to read: control characters are escaped.
    Escaped(io::Stdout),
    Zstd(zstd::Encoder<'static, BufWriter<Box<dyn Write>>>),
    Gzip(GzEncoder<BufWriter<Box<dyn Write>>>),
}

impl Sink {
    /// Standard output, for text that may reach a terminal through a pipe.
    pub(crate) fn escaped_stdout() -> Self {
        Self { encoder: Encoder::Escaped(io::stdout()), file: None }
    }

    /// Only a terminal gets escapes.
    pub(crate) fn stdout(compression: Compression) -> io::Result<Self> {
        if compression == Compression::None && io::stdout().is_terminal() {
            return Ok(Self::escaped_stdout());
        }
        let encoder = Encoder::new(Box::new(io::stdout()), compression)?;
        Ok(Self { encoder, file: None })
    }

    /// Writes a new file under a temporary name and renames it at the end, so that an interrupted
    /// export is not taken for a complete one. An existing file is an error.
    pub(crate) fn create(path: &Path, compression: Compression) -> anyhow::Result<Self> {
        ensure!(!path.exists(), "{} exists already", path.display());
        let mut part = path.as_os_str().to_owned();
        part.push(".part");
        let part = PathBuf::from(part);
        let named = || format!("cannot write {}", part.display());
        // The export may contain private events.
        let mut options = File::options();
        let options = options.write(true).create(true).truncate(true).mode(0o600);
        let file = options.open(&part).with_context(named)?;
        let encoder = Encoder::new(Box::new(file.try_clone()?), compression)?;
        Ok(Self { encoder, file: Some(Unfinished { file, part, path: path.to_owned() }) })
    }

    /// `bytes` must be whole lines.
    pub(crate) fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        match &mut self.encoder {
            Encoder::Plain(out) => out.write_all(bytes),
            Encoder::Escaped(out) => {
                let text = simdutf8::basic::from_utf8(bytes)
                    .map_or_else(|_| String::from_utf8_lossy(bytes), Cow::Borrowed);
                out.write_all(escape_controls(&text).as_bytes())
            }
            Encoder::Zstd(out) => out.write_all(bytes),
            Encoder::Gzip(out) => out.write_all(bytes),
        }
    }

    pub(crate) fn finish(self) -> io::Result<()> {
        match self.encoder {
            Encoder::Plain(mut out) => out.flush(),
            Encoder::Escaped(mut out) => out.flush(),
            Encoder::Zstd(out) => out.finish().and_then(|mut out| out.flush()),
            Encoder::Gzip(out) => out.finish().and_then(|mut out| out.flush()),
        }?;
        match self.file {
            Some(Unfinished { file, part, path }) => {
                file.sync_all()?;
                std::fs::rename(part, path)
            }
            None => Ok(()),
        }
    }
}

impl Encoder {
    fn new(raw: Box<dyn Write>, compression: Compression) -> io::Result<Self> {
        let out = BufWriter::new(raw);
        Ok(match compression {
            Compression::None => Self::Plain(out),
            Compression::Zstd => Self::Zstd(zstd::Encoder::new(out, ZSTD_LEVEL)?),
            Compression::Gzip => Self::Gzip(GzEncoder::new(out, flate2::Compression::default())),
        })
    }
}
