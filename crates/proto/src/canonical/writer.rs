//! Writes the JSON of a record in one pass.
//!
//! Most strings are too short to justify a `memcpy` call, so the writer stores fixed-size chunks, and
//! overwrites the excess. It writes to a slice rather than a vector, so that its position stays in a
//! register. Hex encoding and escape detection are passed in as closures, so the same code can be
//! compiled for different SIMD instruction sets.

use super::is_escapable;
use crate::record::{EventRef, TagStr};

const CHUNK_BYTES: usize = 32;

const ASCII_ZEROS: u64 = u64::from_le_bytes([b'0'; 8]);

pub(super) type Chunk = [u8; CHUNK_BYTES];

/// How control characters outside NIP-01's seven escapes appear in the preimage of an id.
///
/// NIP-01 says to leave them raw, but JSON libraries write `\u00xx`, and real events are signed
/// that way. Both forms are accepted; the signature binds the id either way.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ControlChars {
    Escaped,
    Raw,
}

/// What follows the backslash in NIP-01's seven escapes; 0 for other bytes.
static SHORT_ESCAPES: [u8; 256] = {
    let mut letters = [0; 256];
    letters[b'"' as usize] = b'"';
    letters[b'\\' as usize] = b'\\';
    letters[b'\n' as usize] = b'n';
    letters[b'\r' as usize] = b'r';
    letters[b'\t' as usize] = b't';
    letters[0x08] = b'b';
    letters[0x0c] = b'f';
    letters
};

/// Bytes that can be read in whole chunks from any offset, without a copy for a short last chunk.
struct Source<'a> {
    bytes: &'a [u8],
    /// The last chunk of `bytes`, aligned to its end, and then a chunk of padding.
    end: [Chunk; 2],
}

impl<'a> Source<'a> {
    #[inline(always)]
    fn new(bytes: &'a [u8]) -> Self {
        let last = bytes.last_chunk().copied().unwrap_or_else(|| {
            let mut last = Chunk::default();
            last[CHUNK_BYTES - bytes.len()..].copy_from_slice(bytes);
            last
        });
        Self { bytes, end: [last, [b' '; CHUNK_BYTES]] }
    }

    /// The chunk that begins with `part`, which must lie within the source.
    #[inline(always)]
    fn chunk_at(&self, part: &[u8]) -> Chunk {
        let rest = &self.bytes[part.as_ptr().addr() - self.bytes.as_ptr().addr()..];
        let padded = || self.end.as_flattened()[CHUNK_BYTES - rest.len()..].first_chunk();
        *rest.first_chunk().or_else(padded).expect("a chunk of padding follows")
    }
}

/// What to write.
#[derive(Clone, Copy)]
pub(super) enum Json<'a> {
    /// An event as a JSON object.
    Event(EventRef<'a>),
    /// `[0,pubkey,created_at,kind,tags,content]`.
    Preimage(EventRef<'a>, ControlChars),
    /// A string with its quotes.
    String(&'a str),
}

impl Json<'_> {
    /// Appends the JSON. Returns true if it has a control character without a short escape.
    ///
    /// `hex` returns the lower-case hex digits of a chunk. `first_escapable` returns the index of
    /// the first byte that needs escaping, or the chunk size if none does.
    #[inline(always)]
    pub(super) fn push(
        self,
        out: &mut Vec<u8>,
        hex: impl Fn(&Chunk) -> [Chunk; 2] + Copy,
        first_escapable: impl Fn(&Chunk) -> usize + Copy,
    ) -> bool {
        let (source, controls) = match self {
            Self::Event(event) => (event.record(), ControlChars::Escaped),
            Self::Preimage(event, controls) => (event.record(), controls),
            Self::String(text) => (text.as_bytes(), ControlChars::Escaped),
        };
        let (source, start) = (Source::new(source), out.len());
        let mut room = self.likely_bytes_max();
        loop {
            out.resize(start + room + CHUNK_BYTES, 0);
            let mut writer = Writer {
                out: &mut out[start..],
                length: 0,
                source: &source,
                controls,
                has_controls: false,
                hex,
                first_escapable,
            };
            match self {
                Self::Event(event) => writer.event(event),
                Self::Preimage(event, _) => writer.preimage(event),
                Self::String(text) => writer.string(text.as_bytes()),
            }
            let Writer { length, has_controls, .. } = writer;
            if length <= room {
                out.truncate(start + length);
                return has_controls;
            }
            room = length;
        }
    }

    /// JSON that is longer than this is written twice: once to measure it, and once more to keep it.
    #[inline(always)]
    fn likely_bytes_max(self) -> usize {
        match self {
            // Field names and fixed fields take 350 bytes. A key with a relay hint grows threefold.
            Self::Event(event) | Self::Preimage(event, _) => {
                352 + 7 * event.tags_bytes() / 2 + 5 * event.content_bytes() / 4
            }
            Self::String(text) => 2 + 2 * text.len(),
        }
    }
}

struct Writer<'a, H, F> {
    out: &'a mut [u8],
    /// The length of the JSON so far. What doesn't fit in `out` is only counted.
    length: usize,
    source: &'a Source<'a>,
    controls: ControlChars,
    has_controls: bool,
    hex: H,
    first_escapable: F,
}

impl<H: Fn(&Chunk) -> [Chunk; 2], F: Fn(&Chunk) -> usize> Writer<'_, H, F> {
    #[inline(always)]
    fn event(&mut self, event: EventRef<'_>) {
        self.push(b"{\"id\":\"");
        self.push_hex_chunk(&event.id().0);
        self.push(b"\",\"pubkey\":\"");
        self.push_hex_chunk(&event.pubkey().0);
        self.push(b"\",\"created_at\":");
        self.decimal(event.created_at().0);
        self.push(b",\"kind\":");
        self.decimal(event.kind().0.into());
        self.push(b",\"tags\":");
        self.tags(event);
        self.push(b",\"content\":\"");
        self.content(event);
        self.push(b"\",\"sig\":\"");
        for half in event.sig().0.as_chunks().0 {
            self.push_hex_chunk(half);
        }
        self.push(b"\"}");
    }

    #[inline(always)]
    fn preimage(&mut self, event: EventRef<'_>) {
        self.push(b"[0,\"");
        self.push_hex_chunk(&event.pubkey().0);
        self.push(b"\",");
        self.decimal(event.created_at().0);
        self.push(b",");
        self.decimal(event.kind().0.into());
        self.push(b",");
        self.tags(event);
        self.push(b",\"");
        self.content(event);
        self.push(b"\"]");
    }

    #[inline(always)]
    fn content(&mut self, event: EventRef<'_>) {
        let content = event.stored_content();
        let digits = self.length..self.length + content.digits();
        self.length = digits.end;
        if let Some(out) = self.out.get_mut(digits) {
            content.write_base64(out);
        }
        self.text(content.text);
    }

    #[inline(always)]
    fn tags(&mut self, event: EventRef<'_>) {
        self.push(b"[");
        let tags_start = self.length;
        for mut tag in event.tags() {
            let strings_start = self.length + 1;
            if let Some((letter, key, rest)) = tag.split_hex_tag() {
                self.push(&[b'[', b'"', letter, b'"', b',', b'"']);
                self.push_hex_chunk(key);
                if rest.is_empty() {
                    self.push(b"\"],");
                    continue;
                }
                self.push(b"\",");
                tag = rest;
            } else {
                self.push(b"[");
            }
            for string in tag.strings() {
                self.push(b"\"");
                match string {
                    TagStr::Hex(bytes) => self.push_hex_chunk(bytes),
                    // A tag's one-letter name may lie outside the record.
                    TagStr::Text(&[byte]) if is_escapable(&byte) => self.escape(byte),
                    TagStr::Text(&[byte]) => self.push(&[byte]),
                    TagStr::Text(text) => self.text(text),
                }
                self.push(b"\",");
            }
            self.drop_comma(strings_start);
            self.push(b"],");
        }
        self.drop_comma(tags_start);
        self.push(b"]");
    }

    /// Removes the comma after the last element of the list that begins at `start`, if it has any.
    #[inline(always)]
    fn drop_comma(&mut self, start: usize) {
        self.length = (self.length - 1).max(start);
    }

    #[inline(always)]
    fn string(&mut self, text: &[u8]) {
        self.push(b"\"");
        self.text(text);
        self.push(b"\"");
    }

    /// Appends `text`, a part of the source, with JSON escaping but without surrounding quotes.
    #[inline(always)]
    fn text(&mut self, text: &[u8]) {
        let mut rest = text;
        while !rest.is_empty() {
            let chunk = rest.first_chunk().copied().unwrap_or_else(|| self.source.chunk_at(rest));
            let plain = (self.first_escapable)(&chunk);
            if plain >= rest.len() {
                return self.push_prefix(&chunk, rest.len());
            }
            if plain == CHUNK_BYTES {
                self.push(&chunk);
                rest = &rest[CHUNK_BYTES..];
            } else {
                self.push_prefix(&chunk, plain);
                self.escape(rest[plain]);
                rest = &rest[plain + 1..];
            }
        }
    }

    #[inline(always)]
    fn escape(&mut self, byte: u8) {
        match SHORT_ESCAPES[usize::from(byte)] {
            0 => {
                self.has_controls = true;
                match self.controls {
                    ControlChars::Raw => self.push(&[byte]),
                    ControlChars::Escaped => {
                        let digit = |value: u8| b"0123456789abcdef"[usize::from(value & 15)];
                        self.push(&[b'\\', b'u', b'0', b'0', digit(byte >> 4), digit(byte)]);
                    }
                }
            }
            letter => self.push(&[b'\\', letter]),
        }
    }

    #[inline(always)]
    fn push_hex_chunk(&mut self, bytes: &Chunk) {
        let [first, second] = (self.hex)(bytes);
        self.push(&first);
        self.push(&second);
    }

    #[inline(always)]
    fn decimal(&mut self, value: u64) {
        const GROUP: u64 = 100_000_000;
        if value < GROUP {
            return self.leading_digits(value);
        }
        let high = value / GROUP;
        if high < GROUP {
            self.leading_digits(high);
        } else {
            self.leading_digits(high / GROUP);
            self.push(&(eight_digits(high % GROUP) | ASCII_ZEROS).to_le_bytes());
        }
        self.push(&(eight_digits(value % GROUP) | ASCII_ZEROS).to_le_bytes());
    }

    /// Appends a number of up to eight digits, without leading zeros.
    #[inline(always)]
    fn leading_digits(&mut self, value: u64) {
        let digits = eight_digits(value);
        let zeros = (digits.trailing_zeros() as usize / 8).min(7);
        self.push_prefix(&((digits | ASCII_ZEROS) >> (8 * zeros)).to_le_bytes(), 8 - zeros);
    }

    /// Appends the first `length` of `bytes`.
    #[inline(always)]
    fn push_prefix<const N: usize>(&mut self, bytes: &[u8; N], length: usize) {
        let end = self.length + length;
        self.push(bytes);
        self.length = end;
    }

    #[inline(always)]
    fn push<const N: usize>(&mut self, bytes: &[u8; N]) {
        if let Some(out) = self.out.get_mut(self.length..self.length.wrapping_add(N)) {
            out.copy_from_slice(bytes);
        }
        self.length += N;
    }
}

/// The decimal digits of a number below 10^8, one in each byte, most significant in the lowest. This
/// is SWAR division: each step splits every lane in two, by multiplying with a reciprocal.
#[inline(always)]
fn eight_digits(value: u64) -> u64 {
    let fours = (value / 10_000) | (value % 10_000) << 32;
    let hundreds = ((fours * 10_486) >> 20) & 0x7f_0000_007f;
    let twos = hundreds | (fours - 100 * hundreds) << 16;
    let tens = ((twos * 103) >> 10) & 0x000f_000f_000f_000f;
    tens | (twos - 10 * tens) << 8
}
