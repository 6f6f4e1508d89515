//! Splits a message into repetitions of earlier text, and the literal bytes between them.

use super::END_OF_BLOCK;
use super::word_starts::WordStarts;

/// A shorter repetition takes about as many bits as its bytes.
const MATCH_BYTES_MIN: usize = 6;

/// One less than DEFLATE allows: 258 has an irregular code.
const MATCH_BYTES_MAX: usize = 257;

/// A window of 32 kB holds about 2,000 different strings and words.
const HASH_BITS: u32 = 12;

/// Literals are copied and counted in pieces of this size. As many zeros follow the last one.
pub(super) const PIECE_BYTES: usize = 64;

/// A symbol of a Huffman code, and the plain bits that follow it.
#[derive(Clone, Copy)]
pub(super) struct Symbol {
    pub(super) index: u16,
    pub(super) extra: u16,
    pub(super) extra_bits: u8,
}

impl Symbol {
    /// Lengths and distances are coded like floating-point numbers (RFC 1951, 3.2.5).
    fn of_number(first_index: usize, mantissa_bits: u32, number: usize) -> Self {
        let extra_bits = (number | 1).ilog2().saturating_sub(mantissa_bits);
        let index = first_index + (number >> extra_bits) + ((extra_bits as usize) << mantissa_bits);
        let extra = number & ((1 << extra_bits) - 1);
        Self { index: index as u16, extra: extra as u16, extra_bits: extra_bits as u8 }
    }
}

pub(super) struct Match {
    /// How many literals of the message come before it.
    pub(super) literals_end: usize,
    pub(super) length: Symbol,
    pub(super) distance: Symbol,
}

/// One message as DEFLATE writes it.
#[derive(Default)]
pub(super) struct Tokens {
    pub(super) matches: Vec<Match>,
    /// Begins with the literals.
    buffer: Vec<u8>,
    literal_bytes: usize,
}

impl Tokens {
    pub(super) fn literals(&self) -> &[u8] {
        &self.buffer[..self.literal_bytes]
    }

    /// The literals, and [`PIECE_BYTES`] zeros.
    pub(super) fn padded_literals(&self) -> &[u8] {
        &self.buffer[..self.literal_bytes + PIECE_BYTES]
    }
}

pub(super) struct MatchFinder {
    window_bytes: usize,
    /// The messages so far, as in the window of the receiver.
    text: Vec<u8>,
    /// The bytes before `text`. Positions count them, so that a reset need not clear the table.
    forgotten_bytes: u32,
    /// The last position for each hash. Only a hint: the bytes are compared.
    positions: Box<[u32; 1 << HASH_BITS]>,
}

impl MatchFinder {
    pub(super) fn new(window_bits: u8, text_bytes: usize) -> Self {
        Self {
            window_bytes: 1 << window_bits,
            text: Vec::with_capacity(text_bytes + PIECE_BYTES),
            forgotten_bytes: 0,
            positions: vec![0; 1 << HASH_BITS].try_into().expect("the length is that of the array"),
        }
    }

    pub(super) fn reset(&mut self) {
        self.forgotten_bytes = self.forgotten_bytes.wrapping_add(self.text.len() as u32);
        self.text.clear();
    }

    /// Removes the last message, which the receiver's window will not get.
    pub(super) fn take_back(&mut self, message_bytes: usize) {
        self.text.truncate(self.text.len() - message_bytes);
        // Its positions would outlast a reset, and the size of a later message would depend on it.
        self.positions.fill(0);
    }

    /// Adds the message that consists of `parts`, fills `tokens` with it, and returns its length.
    pub(super) fn push(&mut self, parts: &[&[u8]], tokens: &mut Tokens) -> usize {
        let start = self.text.len();
        parts.iter().for_each(|part| self.text.extend_from_slice(part));
        let end = self.text.len();
        if tokens.buffer.len() < end - start + PIECE_BYTES {
            tokens.buffer.resize(end - start + PIECE_BYTES, 0);
        }
        // Whole words and pieces can be read up to the last byte.
        self.text.extend_from_slice(&[0; PIECE_BYTES]);
        self.split(start, end, tokens);
        self.text.truncate(end);
        end - start
    }

    fn split(&mut self, message_start: usize, message_end: usize, tokens: &mut Tokens) {
        let text = &self.text[..];
        let buffer = &mut tokens.buffer[..];
        tokens.matches.clear();
        let mut literal_bytes = 0;
        let mut covered = message_start;
        let mut starts = WordStarts::new(text, message_start, message_end);
        while let Some(at) = starts.next() {
            let word = eight_bytes(text, at);
            let hash = word.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (64 - HASH_BITS);
            let position = self.forgotten_bytes.wrapping_add(at as u32);
            let earlier = std::mem::replace(&mut self.positions[hash as usize], position);
            let distance = position.wrapping_sub(earlier) as usize;
            // One branch for both conditions, since each alone is hard to predict.
            let is_near = distance.wrapping_sub(1) < at.min(self.window_bytes);
            let difference = eight_bytes(text, at.saturating_sub(distance)) ^ word;
            if difference | u64::from(!is_near) != 0 {
                continue;
            }
            let end = message_end.min(at + common_prefix(&text[at..], &text[at - distance..]));
            let mut start = at.max(covered);
            if end < start + MATCH_BYTES_MIN {
                continue;
            }
            while start > covered.max(distance) && text[start - 1] == text[start - 1 - distance] {
                start -= 1;
            }
            copy_pieces(&text[covered..], &mut buffer[literal_bytes..], start - covered);
            literal_bytes += start - covered;
            let distance = Symbol::of_number(0, 1, distance - 1);
            while end - start >= MATCH_BYTES_MIN {
                covered = end.min(start + MATCH_BYTES_MAX);
                let length = Symbol::of_number(END_OF_BLOCK + 1, 2, covered - start - 3);
                tokens.matches.push(Match { literals_end: literal_bytes, length, distance });
                start = covered;
            }
            // A match often ends with the opening quote of a string that is repeated too.
            starts.skip_to(end - 3);
        }
        copy_pieces(&text[covered..], &mut buffer[literal_bytes..], message_end - covered);
        tokens.literal_bytes = literal_bytes + message_end - covered;
        buffer[tokens.literal_bytes..][..PIECE_BYTES].fill(0);
    }
}

fn eight_bytes(text: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(text[at..at + 8].try_into().expect("eight bytes"))
}

/// Copies at least `bytes`. Most runs are short, and a call for each would take longer.
#[inline(always)]
fn copy_pieces(from: &[u8], to: &mut [u8], bytes: usize) {
    to[..PIECE_BYTES].copy_from_slice(&from[..PIECE_BYTES]);
    if bytes > PIECE_BYTES {
        to[..bytes].copy_from_slice(&from[..bytes]);
    }
}

/// May be too small within the last 16 bytes of `a`.
fn common_prefix(a: &[u8], b: &[u8]) -> usize {
    let mut bytes = 0;
    for (a, b) in a.as_chunks().0.iter().zip(b.as_chunks().0) {
        match u128::from_le_bytes(*a) ^ u128::from_le_bytes(*b) {
            0 => bytes += 16,
            difference => return bytes + difference.trailing_zeros() as usize / 8,
        }
    }
    bytes
}
