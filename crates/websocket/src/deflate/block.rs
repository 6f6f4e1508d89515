//! Writes tokens as one block with dynamic Huffman codes (RFC 1951, 3.2.7).

use std::hint::select_unpredictable;

use super::bits::BitWriter;
use super::buffer::{Buffer, PIECE_BYTES};
use super::header::{self, Header, HeaderWriter};
use super::huffman::Code;
use super::matches::Window;
use super::tokens::{BLOCK_TEXT_BYTES, KEY_BYTES, Sequence, Symbol, Tokens};
use super::vectors::{HexWords, Vectors};
use super::{DISTANCE_SYMBOLS, END_OF_BLOCK, LITERAL_SYMBOLS};

/// A byte of text takes 14 bits at most, which leaves room for the header.
const BLOCK_BYTES: usize = 2 * BLOCK_TEXT_BYTES + PIECE_BYTES;

pub(super) type Block = Buffer<BLOCK_BYTES>;
type BlockWriter<'a> = BitWriter<'a, BLOCK_BYTES>;

/// Most headers are shorter.
const USUAL_HEADER_BYTES: usize = 64;

const HEX_DIGITS: [u8; 16] = *b"0123456789abcdef";

/// The two codes of a block, and the header that describes them.
pub(super) struct BlockCode {
    literals: Code<LITERAL_SYMBOLS>,
    distances: Code<DISTANCE_SYMBOLS>,
    /// For each byte its word in the highest bits and its length in the lowest, for a single load.
    byte_words: [u64; 256],
    /// `None` if the word of a digit is too long.
    hex: Option<HexWords>,
    header: Header,
    header_bits: usize,
}

type WriteHeader = fn(&Code<LITERAL_SYMBOLS>, &Code<DISTANCE_SYMBOLS>, &mut HeaderWriter<'_>);

impl BlockCode {
    /// Codes for many messages, which are worth the shortest header.
    pub(super) fn prepared(
        literals: Code<LITERAL_SYMBOLS>,
        distances: Code<DISTANCE_SYMBOLS>,
    ) -> Self {
        Self::new(literals, distances, header::write_shortest)
    }

    /// The best codes for one block.
    pub(super) fn fitted_to(tokens: &Tokens) -> Self {
        let mut literals = [0; LITERAL_SYMBOLS];
        let mut distances = [0; DISTANCE_SYMBOLS];
        tokens.literals().iter().for_each(|byte| literals[usize::from(*byte)] += 1);
        for found in tokens.sequences().iter().filter(|sequence| sequence.match_bytes > 0) {
            literals[usize::from(Symbol::of_length(found.match_bytes).index)] += 1;
            distances[usize::from(Symbol::of_distance(found.distance).index)] += 1;
        }
        // The digits of keys are equally frequent.
        for digit in HEX_DIGITS {
            literals[usize::from(digit)] += (tokens.keys * KEY_BYTES / HEX_DIGITS.len()) as u32;
        }
        literals[END_OF_BLOCK] = 1;
        Self::new(Code::new(literals), Code::new(distances), header::write)
    }

    fn new(
        literals: Code<LITERAL_SYMBOLS>,
        distances: Code<DISTANCE_SYMBOLS>,
        write_header: WriteHeader,
    ) -> Self {
        let mut header = Buffer([0; _]);
        let mut bits = BitWriter::after(&mut header, 0);
        write_header(&literals, &distances, &mut bits);
        let header_bits = bits.written_bits();

        let mut byte_words = [0; 256];
        for byte in literals.symbols().iter().map_while(|symbol| u8::try_from(*symbol).ok()) {
            let (word, length) = literals.word(byte.into());
            byte_words[usize::from(byte)] = word.rotate_right(length) | u64::from(length);
        }
        let digits = HEX_DIGITS.map(|digit| literals.word(digit.into()));
        let hex =
            digits.iter().all(|(_, length)| *length <= HexWords::BITS_MAX).then(|| HexWords {
                words: digits.map(|(word, _)| word as u8),
                lengths: digits.map(|(_, length)| length as u8),
            });
        Self { literals, distances, byte_words, hex, header, header_bits }
    }

    /// Writes the block to the beginning of `out`, and returns its bytes. The codes must have a word
    /// for each of the tokens.
    #[inline(always)]
    pub(super) fn write(
        &self,
        vectors: impl Vectors,
        tokens: &Tokens,
        text: &Window,
        out: &mut Block,
    ) -> usize {
        out.set::<USUAL_HEADER_BYTES>(0, self.header.get(0));
        if self.header_bits >= 8 * USUAL_HEADER_BYTES {
            out.set::<PIECE_BYTES>(0, self.header.get(0));
        }
        let mut bits = BitWriter::after(out, self.header_bits);
        let mut at = tokens.start;
        for sequence in tokens.sequences() {
            if sequence.literal_bytes > 0 {
                self.write_literals(text, at, sequence.literal_bytes.into(), &mut bits);
                at += usize::from(sequence.literal_bytes);
            }
            if sequence.match_bytes > 0 {
                self.write_match(sequence, &mut bits);
                at += usize::from(sequence.match_bytes);
            }
            for _ in 0..sequence.keys {
                let is_written = match &self.hex {
                    Some(hex) => bits.write_key(vectors, hex, text.get(at)),
                    None => false,
                };
                if !is_written {
                    self.write_literals(text, at, KEY_BYTES, &mut bits);
                }
                at += KEY_BYTES;
            }
        }
        // An empty stored block follows, without the four bytes that the receiver adds (RFC 7692,
        // 7.2.1).
        let (end, end_bits) = self.literals.word(END_OF_BLOCK);
        bits.write(end, end_bits + 3);
        bits.written_bits().div_ceil(8)
    }

    #[inline(always)]
    fn write_match(&self, found: &Sequence, bits: &mut BlockWriter<'_>) {
        let (length, length_bits) =
            with_extra(&self.literals, Symbol::of_length(found.match_bytes));
        let (distance, distance_bits) =
            with_extra(&self.distances, Symbol::of_distance(found.distance));
        bits.write(length | distance << length_bits, length_bits + distance_bits);
    }

    #[inline(always)]
    fn write_literals(
        &self,
        text: &Window,
        mut at: usize,
        count: usize,
        bits: &mut BlockWriter<'_>,
    ) {
        let end = at + count;
        while at + 8 <= end {
            let (value, value_bits) = join(self.entries::<8>(text.get(at)));
            if value_bits <= 56 {
                bits.write(value, value_bits);
            } else {
                for (value, value_bits) in self.join_halves(text, at) {
                    bits.write(value, value_bits);
                }
            }
            at += 8;
        }
        while at < end {
            // Bytes after the end get empty words, which needs no branch.
            let mut entries = self.entries(text.get::<4>(at));
            for (place, entry) in entries.iter_mut().enumerate().skip(1) {
                *entry = select_unpredictable(place < end - at, *entry, 0);
            }
            let (value, value_bits) = join(entries);
            bits.write(value, value_bits);
            at += 4;
        }
    }

    /// Apart from the loop, which would else keep eight entries in registers for this rare case.
    #[cold]
    #[inline(never)]
    fn join_halves(&self, text: &Window, at: usize) -> [(u64, u32); 2] {
        [join(self.entries::<4>(text.get(at))), join(self.entries::<4>(text.get(at + 4)))]
    }

    #[inline(always)]
    fn entries<const N: usize>(&self, bytes: &[u8; N]) -> [u64; N] {
        std::array::from_fn(|at| self.byte_words[usize::from(bytes[at])])
    }
}

/// The words of at most eight entries of `byte_words`, and the number of their bits. Above 56 only the
/// number is right.
#[inline(always)]
fn join<const N: usize>(entries: [u64; N]) -> (u64, u32) {
    let mut joined = 0_u64;
    let mut sum = 0_u32;
    for entry in entries {
        joined = joined.wrapping_shr(entry as u32) | entry;
        sum += entry as u32;
    }
    // The lengths have gathered in the lowest four bits, which this drops.
    (joined.wrapping_shr(sum.wrapping_neg()), sum)
}

#[inline(always)]
fn with_extra<const N: usize>(code: &Code<N>, symbol: Symbol) -> (u64, u32) {
    let (word, length) = code.word(symbol.index.into());
    (word | u64::from(symbol.extra) << length, length + u32::from(symbol.extra_bits))
}
