//! Detects a file's format from its magic bytes, and provides advice for unsupported formats.

use std::io;
use std::path::Path;

use encoding_rs::{Encoding, UTF_16BE, UTF_16LE};

use crate::commands::import::lookahead::Lookahead;

/// Bytes needed to detect any format. The tar header is the longest.
const HEAD_BYTES: usize = 512;

/// Where the checksum field ends in a tar header. Any signed event is longer, even compressed.
const TAR_CHECKSUM_END: usize = 156;

/// An empty tar archive has up to this many zeros.
const EMPTY_TAR_BYTES: usize = 20 * HEAD_BYTES;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    Text,
    /// UTF-16 with a byte order mark.
    Utf16(&'static Encoding),
    Compressed(Compression),
    Zip,
    Tar,
    /// Holds a message that names the format and explains how to extract its events.
    Unsupported(&'static str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Compression {
    Gzip,
    Zstd,
    Xz,
    Bzip2,
    Lz4,
}

const LMDB_ADVICE: &str = "is an LMDB database; export it with the relay that wrote it, and import that: \
                    `strfry export`, or `zeolite-relay export --db DIRECTORY`";

const ENCODING_ADVICE: &str = "is UTF-32, or UTF-16 without a byte order mark; convert it to UTF-8: \
    `iconv -f ENCODING -t UTF-8 FILE | zeolite-relay import`";

/// Unsupported formats, as (offset, magic bytes, advice). Databases must be detected, because
/// scanning their raw pages for JSON would silently import only some of their events.
const UNSUPPORTED_FORMATS: &[(usize, &[u8], &str)] = &[
    (
        0,
        b"7z\xbc\xaf\x27\x1c",
        "is a 7z archive; unpack it: `7z x -so FILE | zeolite-relay import`",
    ),
    (
        0,
        b"Rar!\x1a\x07",
        "is a rar archive; unpack it: `unrar p -inul FILE | zeolite-relay import`",
    ),
    (
        0,
        b"PK\x07\x08",
        "is a part of a split zip archive; join it: `zip -s 0 FILE --out whole.zip`",
    ),
    (0, b"LZIP", "is compressed by lzip; unpack it: `lzip -dc FILE | zeolite-relay import`"),
    (0, b"\x5d\0\0", "is compressed by lzma; unpack it: `xz -dc FILE | zeolite-relay import`"),
    (0, b"\x1f\x9d", "is packed by compress; unpack it: `gzip -dc FILE | zeolite-relay import`"),
    (0, b"\x89LZO", "is compressed by lzop; unpack it: `lzop -dc FILE | zeolite-relay import`"),
    (
        0,
        b"\x02\x21\x4c\x18",
        "has the legacy format of lz4; unpack it: `lz4 -dc FILE | zeolite-relay import`",
    ),
    (
        0,
        b"SQLite format 3\0",
        "is an SQLite database; select the JSON of its events, for nostr-rs-relay: \
         `sqlite3 FILE 'select content from event where hidden is not true' | zeolite-relay import`",
    ),
    (
        0,
        b"PGDMP",
        "is a PostgreSQL dump in the custom format of pg_dump; if a column holds whole events: \
         `pg_restore --data-only -f - FILE | zeolite-relay import`; if not, restore it and export \
         with the relay that wrote it",
    ),
    (
        0,
        b"PAR1",
        "is a Parquet file; convert it: \
         `duckdb -c \"copy (from 'FILE') to 'events.json'\"`, and import events.json",
    ),
    (
        8,
        b"DUCK",
        "is a DuckDB database; export its table: \
         `duckdb FILE -c \"copy TABLE to 'events.json'\"`, and import events.json",
    ),
    (16, b"\xde\xc0\xef\xbe", LMDB_ADVICE),
    (16, b"\xed\xda\x0c\xed", "is a Bolt database; export it with the relay that wrote it"),
    (0, b"age-encryption.org/", "is encrypted; decrypt it: `age -d FILE | zeolite-relay import`"),
    (
        0,
        b"-----BEGIN PGP MESSAGE",
        "is encrypted; decrypt it: `gpg -d FILE | zeolite-relay import`",
    ),
    (0, b"\xff\xfe\0\0", ENCODING_ADVICE),
    (0, b"\0\0\xfe\xff", ENCODING_ADVICE),
    (
        0,
        b"version https://git-lfs.",
        "is a Git LFS pointer, not the file itself; fetch that with `git lfs pull`",
    ),
];

impl Format {
    /// Detects a stream's format. Also recognises a tar archive appended to an empty one.
    pub(super) fn detect(stream: &mut Lookahead<'_>) -> Self {
        if stream.peek(1).first() == Some(&0) {
            let mut blocks = stream.peek(EMPTY_TAR_BYTES + HEAD_BYTES).chunks(HEAD_BYTES);
            if blocks.find(|block| *block != [0; HEAD_BYTES]).is_some_and(is_tar) {
                return Self::Tar;
            }
        }
        Self::of(peek_head(stream))
    }

    pub(super) fn of(head: &[u8]) -> Self {
        // Check for tar first: it starts with a file name, which could match any magic bytes.
        if is_tar(head) {
            return Self::Tar;
        }
        for (offset, signature, advice) in UNSUPPORTED_FORMATS {
            if head.get(*offset..).is_some_and(|rest| rest.starts_with(signature)) {
                return Self::Unsupported(advice);
            }
        }
        match head {
            [0x1f, 0x8b, ..] => Self::Compressed(Compression::Gzip),
            // pzstd output starts with a skippable frame.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
                Self::Compressed(Compression::Zstd)
            }
            [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Self::Compressed(Compression::Xz),
            [b'B', b'Z', b'h', b'1'..=b'9', ..] => Self::Compressed(Compression::Bzip2),
            [0x04, 0x22, 0x4d, 0x18, ..] => Self::Compressed(Compression::Lz4),
            [b'P', b'K', 3, 4, ..] | [b'P', b'K', 5, 6, ..] => Self::Zip,
            [0xff, 0xfe, ..] => Self::Utf16(UTF_16LE),
            [0xfe, 0xff, ..] => Self::Utf16(UTF_16BE),
            [b'{' | b'[', 0, ..] | [0, b'{' | b'[', ..] | [0, 0, 0, b'{' | b'[', ..] => {
                Self::Unsupported(ENCODING_ADVICE)
            }
            _ => Self::Text,
        }
    }
}

/// Enough bytes for [`Format::of`]. A stream may pause after one short event, so this waits for a whole
/// tar header only if there is a plausible checksum.
pub(super) fn peek_head<'a>(stream: &'a mut Lookahead<'_>) -> &'a [u8] {
    stream.peek_until(HEAD_BYTES, |head| {
        let Some(start) = head.get(..TAR_CHECKSUM_END) else { return false };
        let mut header = tar::Header::new_old();
        header.as_mut_bytes()[..TAR_CHECKSUM_END].copy_from_slice(start);
        !header.cksum().is_ok_and(|sum| sum as usize <= HEAD_BYTES * usize::from(u8::MAX))
    })
}

/// Detects tar by its header checksum, because the oldest variant has no magic bytes.
fn is_tar(head: &[u8]) -> bool {
    let Some(block) = head.get(..HEAD_BYTES) else { return false };
    let header = tar::Header::from_byte_slice(block);
    let mut right = header.clone();
    right.set_cksum();
    block.contains(&0) && header.cksum().is_ok_and(|sum| right.cksum().ok() == Some(sum))
}

pub(super) const NO_EVENT_ADVICE: &str = "import reads signed events as JSON objects with id, pubkey, \
                                   created_at, kind, tags, content and sig";

/// Guesses why a file contained no events, and returns advice for the user.
pub(super) fn advice_without_events(head: &[u8]) -> &'static str {
    let text = String::from_utf8_lossy(&head[..head.len().min(HEAD_BYTES)]).to_lowercase();
    let has = |word: &str| text.contains(word);
    if has("\0") {
        "it is a binary file, or text in another encoding than UTF-8; `file FILE` may identify it"
    } else if has("<!doctype html") || has("<html") {
        "it is an HTML page; download the raw file instead, for example with `curl -L -o FILE URL`"
    } else if has("\x1b[") {
        "it contains terminal colours; turn them off, for example with `jq -M`"
    } else if has("{'") {
        "it uses Python-style single quotes; write the events with json.dumps"
    } else if has("\\x7b22") {
        "it contains hex-encoded JSON; select convert_from(COLUMN, 'UTF8') in psql"
    } else if has("database dump") || has("mysql dump") || has("create table") {
        "it is an SQL dump without a column of whole events; restore it, and export with the \
         relay that wrote it"
    } else {
        NO_EVENT_ADVICE
    }
}

pub(super) fn directory_error(path: &Path) -> io::Error {
    let name = path.display().to_string();
    io::Error::other(if path.join("zeolite.lock").exists() {
        format!(
            "is a directory with a zeolite store (LMDB); export it: \
             `zeolite-relay export --db {name} | zeolite-relay import --protected`"
        )
    } else if path.join("data.mdb").exists() {
        format!("is a directory that {}", LMDB_ADVICE.replace("DIRECTORY", &name))
    } else if path.join("toc.dat").exists() {
        format!(
            "is a pg_dump directory; unpack it: \
             `pg_restore --data-only -f - {name} | zeolite-relay import`"
        )
    } else {
        let files = path.join("*");
        format!("is a directory; name its files: `zeolite-relay import {}`", files.display())
    })
}
