//! The header of a block, which describes its two codes by the lengths of their words (RFC 1951,
//! 3.2.7).
//!
//! The lengths are written in a third code. [`write_shortest`] builds one, for a header that is used
//! many times. [`write()`] always takes the same: it loses a few bytes, and saves as much time as the
//! code of the text takes.

use std::sync::LazyLock;

use super::bits::BitWriter;
use super::buffer::{Buffer, PIECE_BYTES};
use super::huffman::Code;
use super::{DISTANCE_SYMBOLS, LITERAL_SYMBOLS};

/// Above the longest header, of 7 bits for each of 316 symbols.
const HEADER_BYTES: usize = 512 + PIECE_BYTES;

pub(super) type Header = Buffer<HEADER_BYTES>;
pub(super) type HeaderWriter<'a> = BitWriter<'a, HEADER_BYTES>;

/// The bits for each length, and for the two symbols that stand for several zeros. Hex digits have words
/// of 4 or 5 bits, base64 of 6, and bytes that occur once of 8 to 10.
const LENGTH_BITS: [u8; 19] = [3, 7, 6, 5, 4, 3, 3, 4, 4, 3, 4, 5, 6, 6, 7, 0, 0, 4, 4];
const REPEAT: usize = 16;
const FEW_ZEROS: usize = 17;
const MANY_ZEROS: usize = 18;

/// The order in which a header lists [`LENGTH_BITS`].
const ORDER: [usize; 19] = [16, 17, 18, 0, 8, 7, 9, 6, 10, 5, 11, 4, 12, 3, 13, 2, 14, 1, 15];

/// Some bits, and their number.
type Bits = (u64, u32);

struct Tables {
    lengths: Code<19>,
    /// [`LENGTH_BITS`] in their order, after their number. The last is zero and left out.
    description: [Bits; 2],
    /// For each number of symbols without a word.
    gaps: [Bits; LITERAL_SYMBOLS],
}

static TABLES: LazyLock<Tables> = LazyLock::new(|| {
    let lengths = Code::from_lengths(LENGTH_BITS);
    let listed = &ORDER[..ORDER.len() - 1];
    let listed_bits =
        listed.iter().map(|symbol| (LENGTH_BITS[*symbol].into(), 3)).fold((0, 0), join);
    Tables {
        description: [(listed.len() as u64 - 4, 4), listed_bits],
        gaps: std::array::from_fn(|zeros| gap(&lengths, zeros as u64)),
        lengths,
    }
});

fn join((first, first_bits): Bits, (second, second_bits): Bits) -> Bits {
    (first | second << first_bits, first_bits + second_bits)
}

fn gap(lengths: &Code<19>, zeros: u64) -> Bits {
    match zeros {
        0 => (0, 0),
        1..3 => join(lengths.word(0), gap(lengths, zeros - 1)),
        3..11 => join(lengths.word(FEW_ZEROS), (zeros - 3, 3)),
        11..=138 => join(lengths.word(MANY_ZEROS), (zeros - 11, 7)),
        _ => join(gap(lengths, 138), gap(lengths, zeros - 138)),
    }
}

pub(super) fn write(
    literals: &Code<LITERAL_SYMBOLS>,
    distances: &Code<DISTANCE_SYMBOLS>,
    bits: &mut HeaderWriter<'_>,
) {
    let tables = &*TABLES;
    write_sizes(literals, distances, bits);
    for (value, count) in tables.description {
        bits.write(value, count);
    }
    write_lengths(literals, tables, bits);
    write_lengths(distances, tables, bits);
}

#[inline(always)]
fn write_lengths<const N: usize>(code: &Code<N>, tables: &Tables, bits: &mut HeaderWriter<'_>) {
    let mut next = 0;
    for symbol in code.symbols().iter().map(|symbol| usize::from(*symbol)) {
        let (_, length) = code.word(symbol);
        let (value, count) = join(tables.gaps[symbol - next], tables.lengths.word(length as usize));
        bits.write(value, count);
        next = symbol + 1;
    }
}

fn write_sizes(
    literals: &Code<LITERAL_SYMBOLS>,
    distances: &Code<DISTANCE_SYMBOLS>,
    bits: &mut HeaderWriter<'_>,
) {
    // Not the final block; dynamic codes.
    bits.write(0b100, 3);
    bits.write(literals.lengths().len() as u64 - 257, 5);
    bits.write(distances.lengths().len() as u64 - 1, 5);
}

pub(super) fn write_shortest(
    literals: &Code<LITERAL_SYMBOLS>,
    distances: &Code<DISTANCE_SYMBOLS>,
    bits: &mut HeaderWriter<'_>,
) {
    // No run goes from one code into the other: zlib writes none, so few decoders have met one.
    let runs = [runs(literals.lengths()), runs(distances.lengths())].concat();
    let mut counts = [0; 19];
    runs.iter().for_each(|(symbol, _)| counts[*symbol] += 1);
    let code = Code::with_limit(counts, 7);
    let listed = ORDER.iter().rposition(|symbol| code.word(*symbol).1 > 0).unwrap_or(0).max(3) + 1;
    write_sizes(literals, distances, bits);
    bits.write(listed as u64 - 4, 4);
    ORDER[..listed].iter().for_each(|symbol| bits.write(code.word(*symbol).1.into(), 3));
    for (symbol, extra) in runs {
        let (value, count) = join(code.word(symbol), extra);
        bits.write(value, count);
    }
}

/// The symbols of the third code that stand for `lengths`, each with the plain bits after it.
fn runs(lengths: &[u8]) -> Vec<(usize, Bits)> {
    let mut runs = Vec::new();
    for equal in lengths.chunk_by(|a, b| a == b) {
        let length = usize::from(equal[0]);
        let mut left = equal.len() as u64;
        while left > 0 {
            let is_first = left == equal.len() as u64;
            let (symbol, extra, taken) = match (length, left) {
                (0, 11..) => (MANY_ZEROS, (left.min(138) - 11, 7), left.min(138)),
                (0, 3..) => (FEW_ZEROS, (left - 3, 3), left),
                // Four and the rest are two repeats; six would leave single lengths.
                (1.., 7 | 8) if !is_first => (REPEAT, (1, 2), 4),
                (1.., 3..) if !is_first => (REPEAT, (left.min(6) - 3, 2), left.min(6)),
                _ => (length, (0, 0), 1),
            };
            runs.push((symbol, extra));
            left -= taken;
        }
    }
    runs
}
