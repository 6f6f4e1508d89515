//! Writes a message as one block with dynamic Huffman codes (RFC 1951, 3.2.7).

use super::header;
use super::huffman::{BitWriter, Code};
use super::matches::{Symbol, Tokens};
use super::{DISTANCE_SYMBOLS, END_OF_BLOCK, LITERAL_SYMBOLS};

/// Above the longest header, of 7 bits for each of 316 symbols, and the writer's eight bytes.
const HEADER_BYTES_MAX: usize = 320;

/// The two codes of a block, and the header that describes them.
pub(super) struct BlockCode {
    literals: Code<LITERAL_SYMBOLS>,
    distances: Code<DISTANCE_SYMBOLS>,
    /// For each byte its word in the highest bits and its length in the lowest, for a single load.
    byte_words: [u64; 256],
    header: [u8; HEADER_BYTES_MAX],
    header_bits: usize,
}

type WriteHeader = fn(&Code<LITERAL_SYMBOLS>, &Code<DISTANCE_SYMBOLS>, &mut BitWriter<'_>);

impl BlockCode {
    /// Codes for many messages, which are worth the shortest header.
    pub(super) fn prepared(
        literals: Code<LITERAL_SYMBOLS>,
        distances: Code<DISTANCE_SYMBOLS>,
    ) -> Self {
        Self::new(literals, distances, header::write_shortest)
    }

    /// The best codes for one message.
    pub(super) fn fitted_to(tokens: &Tokens) -> Self {
        let mut literals = [0; LITERAL_SYMBOLS];
        let mut distances = [0; DISTANCE_SYMBOLS];
        tokens.literals().iter().for_each(|byte| literals[usize::from(*byte)] += 1);
        for found in &tokens.matches {
            literals[usize::from(found.length.index)] += 1;
            distances[usize::from(found.distance.index)] += 1;
        }
        literals[END_OF_BLOCK] = 1;
        Self::new(Code::new(literals), Code::new(distances), header::write)
    }

    fn new(
        literals: Code<LITERAL_SYMBOLS>,
        distances: Code<DISTANCE_SYMBOLS>,
        write_header: WriteHeader,
    ) -> Self {
        let mut header = [0; HEADER_BYTES_MAX];
        let mut bits = BitWriter::new(&mut header);
        write_header(&literals, &distances, &mut bits);
        let header_bits = bits.written_bits();
        let byte_words = std::array::from_fn(|byte| {
            let (word, length) = literals.word(byte);
            word.rotate_right(length) | u64::from(length)
        });
        Self { literals, distances, byte_words, header, header_bits }
    }

    /// Writes the message to the beginning of `out`, which may grow, and returns its bytes. The
    /// codes must have a word for each of the tokens.
    pub(super) fn write(&self, tokens: &Tokens, out: &mut Vec<u8>) -> usize {
        // A literal takes 14 bits at most, and a match 46.
        let bytes_max = HEADER_BYTES_MAX + 2 * tokens.literals().len() + 6 * tokens.matches.len();
        if out.len() < bytes_max {
            out.resize(bytes_max, 0);
        }
        let header = &self.header[..=self.header_bits / 8];
        out[..header.len()].copy_from_slice(header);
        let mut bits = BitWriter::after(out, self.header_bits);
        let literals = tokens.padded_literals();
        let mut at = 0;
        for found in &tokens.matches {
            self.write_literals(&literals[at..], found.literals_end - at, &mut bits);
            let (length, length_bits) = with_extra(&self.literals, found.length);
            let (distance, distance_bits) = with_extra(&self.distances, found.distance);
            bits.write(length | distance << length_bits, length_bits + distance_bits);
            at = found.literals_end;
        }
        self.write_literals(&literals[at..], tokens.literals().len() - at, &mut bits);
        // An empty stored block follows, without the four bytes that the receiver adds (RFC 7692,
        // 7.2.1).
        let (end, end_bits) = self.literals.word(END_OF_BLOCK);
        bits.write(end, end_bits + 3);
        bits.written_bits().div_ceil(8)
    }

    /// Writes the first `count` of `bytes`, which has at least three more.
    #[inline(always)]
    fn write_literals(&self, bytes: &[u8], count: usize, bits: &mut BitWriter<'_>) {
        let (eights, _) = bytes[..count].as_chunks::<8>();
        for eight in eights {
            let (value, value_bits) = self.join(eight);
            if value_bits <= 56 {
                bits.write(value, value_bits);
            } else {
                for (value, value_bits) in self.join_halves(eight) {
                    bits.write(value, value_bits);
                }
            }
        }
        let mut at = 8 * eights.len();
        if count - at >= 4 {
            let (value, value_bits) = self.join(&bytes[at..at + 4]);
            bits.write(value, value_bits);
            at += 4;
        }
        // The last three are joined whether they belong to the run or not, which needs no branch.
        let last = &bytes[at..at + 3];
        let length = |place: usize| u32::from(self.byte_words[usize::from(last[place])] as u8);
        let kept_bits = [0, length(0), length(0) + length(1), length(0) + length(1) + length(2)];
        let kept_bits = kept_bits[(count - at) % 4];
        bits.write(self.join(last).0 & ((1 << kept_bits) - 1), kept_bits);
    }

    /// Apart from the loop, which would else keep eight entries in registers for this rare case.
    #[cold]
    #[inline(never)]
    fn join_halves(&self, bytes: &[u8; 8]) -> [(u64, u32); 2] {
        [self.join(&bytes[..4]), self.join(&bytes[4..])]
    }

    /// The words of at most eight bytes, and the number of their bits. Above 56 only the number is
    /// right.
    #[inline(always)]
    fn join(&self, bytes: &[u8]) -> (u64, u32) {
        let mut joined = 0_u64;
        let mut sum = 0_u32;
        for byte in bytes {
            let entry = self.byte_words[usize::from(*byte)];
            joined = joined.wrapping_shr(entry as u32) | entry;
            sum += entry as u32;
        }
        // The lengths have gathered in the lowest four bits, which this drops.
        (joined.wrapping_shr(sum.wrapping_neg()), sum)
    }
}

#[inline(always)]
fn with_extra<const N: usize>(code: &Code<N>, symbol: Symbol) -> (u64, u32) {
    let (word, length) = code.word(symbol.index.into());
    (word | u64::from(symbol.extra) << length, length + u32::from(symbol.extra_bits))
}
