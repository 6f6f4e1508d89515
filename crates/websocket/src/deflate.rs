//! A DEFLATE encoder (RFC 1951) for JSON with much hex in it.
//!
//! zlib searches for a repetition at every byte, and ids, keys and signatures have none. This
//! encoder searches only where a string or a word begins. On events it is faster, and its output
//! is a little larger: `just bench-deflate` compares it with zlib-rs.

mod header;
mod huffman;
mod word_starts;

use self::huffman::{BitWriter, Code};
use self::word_starts::WordStarts;

/// The largest distance of a repetition in DEFLATE.
pub(crate) const WINDOW_BITS_MAX: u8 = 15;

/// A shorter repetition takes about as many bits as its bytes.
const MATCH_BYTES_MIN: usize = 6;

/// One less than DEFLATE allows: 258 has an irregular code.
const MATCH_BYTES_MAX: usize = 257;

/// A window of 32 kB holds about 2,000 different strings and words.
const HASH_BITS: u32 = 12;

const END_OF_BLOCK: usize = 256;
const LITERAL_SYMBOLS: usize = 286;
const DISTANCE_SYMBOLS: usize = 30;

/// A symbol of a Huffman code, and the plain bits that follow it.
#[derive(Clone, Copy)]
struct Symbol {
    index: u16,
    extra: u16,
    extra_bits: u8,
}

impl Symbol {
    fn new(index: usize, extra: usize, extra_bits: u32) -> Self {
        Self { index: index as u16, extra: extra as u16, extra_bits: extra_bits as u8 }
    }

    /// Lengths and distances are coded like floating-point numbers (RFC 1951, 3.2.5).
    fn of_number(first_index: usize, mantissa_bits: u32, number: usize) -> Self {
        let extra_bits = (number | 1).ilog2().saturating_sub(mantissa_bits);
        let index = first_index + (number >> extra_bits) + ((extra_bits as usize) << mantissa_bits);
        Self::new(index, number & ((1 << extra_bits) - 1), extra_bits)
    }

    fn write<const N: usize>(self, code: &Code<N>, bits: &mut BitWriter<'_>) {
        let (word, length) = code.word(self.index.into());
        bits.write(word | u64::from(self.extra) << length, length + u32::from(self.extra_bits));
    }
}

/// The bytes `start..end` repeat earlier ones.
struct Match {
    start: usize,
    end: usize,
    length: Symbol,
    distance: Symbol,
}

/// Compresses consecutive messages. Each may refer to the earlier ones.
pub(crate) struct Deflater {
    window_bytes: usize,
    /// The messages so far, as in the window of the receiver.
    text: Vec<u8>,
    /// The last position in `text` for each hash. Only a hint: the bytes are compared.
    positions: Vec<u32>,
    matches: Vec<Match>,
}

impl Deflater {
    pub(crate) fn new(window_bits: u8) -> Self {
        Self {
            window_bytes: 1 << window_bits,
            text: Vec::new(),
            positions: vec![0; 1 << HASH_BITS],
            matches: Vec::new(),
        }
    }

    /// The next message will not depend on earlier ones.
    pub(crate) fn reset(&mut self) {
        self.text.clear();
        self.positions.fill(0);
    }

    /// Replaces `out` by the compressed form of the message that consists of `parts`. Returns false
    /// if that is no shorter: then the message must be sent uncompressed.
    pub(crate) fn compress(&mut self, parts: &[&[u8]], out: &mut Vec<u8>) -> bool {
        let start = self.text.len();
        parts.iter().for_each(|part| self.text.extend_from_slice(part));
        self.find_matches(start);
        write_block(&self.text, start, &self.matches, out);
        let is_shorter = out.len() < self.text.len() - start;
        if !is_shorter {
            self.text.truncate(start);
        }
        is_shorter
    }

    fn find_matches(&mut self, message_start: usize) {
        let Self { window_bytes, text, positions, matches } = self;
        matches.clear();
        let mut covered = message_start;
        for offset in WordStarts::new(&text[message_start..]) {
            let at = message_start + offset;
            let Some(next) = text[at..].first_chunk() else { break };
            let hash = (u64::from_le_bytes(*next) << 8).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            let position = &mut positions[(hash >> (64 - HASH_BITS)) as usize];
            let distance = at.saturating_sub(std::mem::replace(position, at as u32) as usize);
            // The last match often ends with the opening quote of a string that is repeated too.
            if at + 2 < covered || !(1..=*window_bytes).contains(&distance) {
                continue;
            }
            let mut start = at.max(covered);
            let end = start + common_prefix(&text[start..], &text[start - distance..]);
            if end - start < MATCH_BYTES_MIN {
                continue;
            }
            while start > covered.max(distance) && text[start - 1] == text[start - 1 - distance] {
                start -= 1;
            }
            let distance = Symbol::of_number(0, 1, distance - 1);
            while end - start >= MATCH_BYTES_MIN {
                covered = end.min(start + MATCH_BYTES_MAX);
                let length = Symbol::of_number(END_OF_BLOCK + 1, 2, covered - start - 3);
                matches.push(Match { start, end: covered, length, distance });
                start = covered;
            }
        }
    }
}

fn common_prefix(a: &[u8], b: &[u8]) -> usize {
    let mut bytes = 0;
    for (a, b) in a.as_chunks().0.iter().zip(b.as_chunks().0) {
        match u64::from_le_bytes(*a) ^ u64::from_le_bytes(*b) {
            0 => bytes += 8,
            difference => return bytes + difference.trailing_zeros() as usize / 8,
        }
    }
    bytes + a[bytes..].iter().zip(&b[bytes..]).take_while(|(a, b)| a == b).count()
}

/// Writes `text[start..]` as one block with its own Huffman codes, and ends the message.
fn write_block(text: &[u8], start: usize, matches: &[Match], out: &mut Vec<u8>) {
    let (literals, distances) = build_codes(text, start, matches);
    // A byte takes 14 bits at most, and the header less than 300 bytes.
    let mut bits = BitWriter::new(out, 2 * (text.len() - start) + 320);
    header::write(&literals, &distances, &mut bits);
    let mut at = start;
    for found in matches {
        bits.write_bytes(&literals, &text[at..found.start]);
        found.length.write(&literals, &mut bits);
        found.distance.write(&distances, &mut bits);
        at = found.end;
    }
    bits.write_bytes(&literals, &text[at..]);
    Symbol::new(END_OF_BLOCK, 0, 0).write(&literals, &mut bits);
    // An empty stored block, without the four bytes that the receiver adds (RFC 7692, 7.2.1).
    bits.write(0, 3);
    let bytes = bits.finish();
    out.truncate(bytes);
}

fn build_codes(
    text: &[u8],
    mut at: usize,
    matches: &[Match],
) -> (Code<LITERAL_SYMBOLS>, Code<DISTANCE_SYMBOLS>) {
    let (mut literals, mut distances) = ([0; LITERAL_SYMBOLS], [0; DISTANCE_SYMBOLS]);
    for found in matches {
        text[at..found.start].iter().for_each(|byte| literals[usize::from(*byte)] += 1);
        literals[usize::from(found.length.index)] += 1;
        distances[usize::from(found.distance.index)] += 1;
        at = found.end;
    }
    text[at..].iter().for_each(|byte| literals[usize::from(*byte)] += 1);
    literals[END_OF_BLOCK] = 1;
    (Code::new(literals), Code::new(distances))
}
