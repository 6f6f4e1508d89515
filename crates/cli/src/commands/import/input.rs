//! Opens and decompresses an input.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;

use flate2::read::MultiGzDecoder;
use indicatif::ProgressBar;

pub(crate) const STDIN: &str = "-";

/// Buffer before and behind the decompressor. Large enough that a system call is rare next to
/// the parsing of the about 300 events in it.
const BUFFER_BYTES: usize = 256 * 1024;

/// Bytes that leave the cache at once.
const CACHED_BYTES: u64 = 8 << 20;

const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

/// Opens a file, or standard input for `-`. `bar` counts what was read, still compressed.
pub(crate) fn open(path: &Path, bar: &ProgressBar) -> io::Result<Box<dyn BufRead + Send>> {
    let raw: Box<dyn Read + Send> = if path.as_os_str() == STDIN {
        Box::new(io::stdin())
    } else {
        let file = File::open(path)?;
        if file.metadata()?.is_dir() {
            return Err(io::Error::other("is a directory"));
        }
        Box::new(UncachedFile { file, read_bytes: 0 })
    };
    decompress(bar.wrap_read(raw))
}

/// A file whose pages leave the system's cache once they are read. They would displace those of the store.
struct UncachedFile {
    file: File,
    read_bytes: u64,
}

impl Read for UncachedFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let (read, part) = (self.file.read(buffer)?, self.read_bytes / CACHED_BYTES);
        self.read_bytes += read as u64;
        if self.read_bytes / CACHED_BYTES > part {
            #[cfg(target_os = "linux")]
            let _only_advice = rustix::fs::fadvise(
                &self.file,
                part * CACHED_BYTES,
                CACHED_BYTES.try_into().ok(),
                rustix::fs::Advice::DontNeed,
            );
        }
        Ok(read)
    }
}

/// Recognises zstd and gzip by their first bytes.
pub(crate) fn decompress(
    mut raw: impl Read + Send + 'static,
) -> io::Result<Box<dyn BufRead + Send>> {
    let mut magic = Vec::with_capacity(ZSTD_MAGIC.len());
    raw.by_ref().take(ZSTD_MAGIC.len() as u64).read_to_end(&mut magic)?;
    let whole = BufReader::with_capacity(BUFFER_BYTES, io::Cursor::new(magic.clone()).chain(raw));
    Ok(if magic == ZSTD_MAGIC {
        let decoder = zstd::Decoder::with_buffer(whole)?;
        Box::new(BufReader::with_capacity(BUFFER_BYTES, decoder))
    } else if magic.starts_with(&GZIP_MAGIC) {
        Box::new(BufReader::with_capacity(BUFFER_BYTES, MultiGzDecoder::new(whole)))
    } else {
        Box::new(whole)
    })
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    /// Files of all three sorts, of any length, and several archives put one behind the other.
    #[test]
    fn compression_is_found_by_its_first_bytes() {
        let gzip = |text: &str| {
            let level = flate2::Compression::fast();
            let mut encoder = flate2::write::GzEncoder::new(Vec::new(), level);
            encoder.write_all(text.as_bytes()).expect("writes to memory");
            encoder.finish().expect("writes to memory")
        };
        let zstd = |text: &str| zstd::encode_all(text.as_bytes(), 1).expect("writes to memory");
        for text in ["", "{", "{}\n", &"{\"a\":1}\n".repeat(100_000)] {
            for (bytes, times) in [
                (text.as_bytes().to_vec(), 1),
                (gzip(text), 1),
                (zstd(text), 1),
                (gzip(text).repeat(2), 2),
                (zstd(text).repeat(2), 2),
            ] {
                let input = decompress(io::Cursor::new(bytes)).expect("opens");
                assert_eq!(io::read_to_string(input).expect("reads"), text.repeat(times));
            }
        }
    }
}
