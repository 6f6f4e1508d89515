//! Decompressors that read all members of a file, in bounded memory, and notice a missing end.

use std::io::{self, BufRead, Read};

use bzip2::bufread::MultiBzDecoder;
use flate2::bufread::MultiGzDecoder;
use lz4_flex::frame::FrameDecoder;
use lzma_rust2::XzReader;

use super::format::Compression;
use crate::commands::import::lookahead::Lookahead;

/// Room for a dictionary of 128 MiB, which is also the bound of zstd. `xz -9` needs half of it.
const XZ_MEMORY_KIB_MAX: u32 = 130 << 10;

impl Compression {
    /// The name of the format, and of its program.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Zstd => "zstd",
            Self::Xz => "xz",
            Self::Bzip2 => "bzip2",
            Self::Lz4 => "lz4",
        }
    }

    pub(super) fn decompress(self, input: Lookahead<'_>) -> io::Result<Lookahead<'_>> {
        Ok(match self {
            Self::Gzip => Lookahead::new(MultiGzDecoder::new(input)),
            Self::Zstd => Lookahead::new(zstd::Decoder::with_buffer(input)?),
            Self::Xz => Lookahead::new(XzReader::new_mem_limit(input, true, XZ_MEMORY_KIB_MAX)),
            Self::Bzip2 => Lookahead::new(MultiBzDecoder::new(input)),
            Self::Lz4 => Lookahead::new(Lz4Frames(FrameDecoder::new(MustGoOn(input)))),
        })
    }
}

/// The decoder stops after each frame.
struct Lz4Frames<'a>(FrameDecoder<MustGoOn<'a>>);

impl Read for Lz4Frames<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let read = self.0.read(buffer)?;
            if read > 0 || buffer.is_empty() || self.0.get_mut().0.fill_buf()?.is_empty() {
                return Ok(read);
            }
        }
    }
}

/// The decoder of lz4 takes the end of the input for the end of a frame.
struct MustGoOn<'a>(Lookahead<'a>);

impl Read for MustGoOn<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.0.read(buffer)? {
            0 if !buffer.is_empty() => Err(io::Error::other("the last frame has no end")),
            read => Ok(read),
        }
    }
}
