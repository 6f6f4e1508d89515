//! Single verification: (r, s) is valid if s G - e P has the x coordinate r and an even y.
//!
//! Both scalars are split in two (GLV) and recoded in windowed non-adjacent form (wNAF). The four
//! products share their doublings (Straus's method), and add odd multiples from affine tables.
//!
//! P's table is affine without an inversion: its points share one Z, and dropping that Z maps them
//! to the isomorphic curve y^2 = x^3 + 7 Z^6. Our formulas don't use the curve's constant, so the
//! whole sum is computed there. G's multiples are mapped to that curve as they are needed.
//!
//! This is also the fallback for the parts of a batch that fail the batch equation.

mod odd_multiples;
#[cfg(test)]
mod tests;

use std::sync::LazyLock;

use k256::Scalar;

use self::odd_multiples::{Isomorphism, odd_multiples};
use crate::batch::coefficients::{parse_s, reduce};
use crate::field;
use crate::glv::{self, HalfScalar};
use crate::hash::Hasher;
use crate::point::{Affine, Jacobian};

/// The wNAF widths. A width of w takes a table of 2^(w - 2) points, and one addition for every
/// w + 1 bits. P's table is built for each signature. G's takes 16 kB.
const KEY_WIDTH: u32 = 5;
const GENERATOR_WIDTH: u32 = 10;

const KEY_MULTIPLES: usize = 1 << (KEY_WIDTH - 2);
const GENERATOR_MULTIPLES: usize = 1 << (GENERATOR_WIDTH - 2);

/// The digits of a half-length scalar, lowest first. A carry can add one to its 128 bits.
type Digits = [i16; 129];

static GENERATOR_TABLE: LazyLock<[Affine; GENERATOR_MULTIPLES]> = LazyLock::new(|| {
    let (multiples, z) = odd_multiples(&Affine::generator());
    let back = Isomorphism::new(&field::invert(&z).expect("no small multiple is the identity"));
    multiples.map(|multiple| back.map(&multiple))
});

/// Whether (r, s) is a valid signature of `message` by `key`.
pub(crate) fn verify(
    tagged: &Hasher,
    key: &Affine,
    message: &[u8],
    (r, s): (&[u8; 32], &[u8; 32]),
) -> bool {
    let (Some(x), Some(s)) = (field::parse(r), parse_s(s)) else { return false };
    let challenge = reduce(&tagged.digest([r.as_slice(), &field::bytes(&key.x), message]));
    sum(&s, key, &-challenge).has_x_and_even_y(&x)
}

/// Computes `of_generator` G + `of_key` P.
fn sum(of_generator: &Scalar, key: &Affine, of_key: &Scalar) -> Jacobian {
    let generator_table = &*GENERATOR_TABLE;
    let generator_digits = glv::split(of_generator).map(|half| wnaf(half, GENERATOR_WIDTH));
    let key_digits = glv::split(of_key).map(|half| wnaf(half, KEY_WIDTH));
    let (key_table, z) = odd_multiples::<KEY_MULTIPLES>(key);
    let key_tables = [key_table, key_table.map(|multiple| multiple.endomorphism())];
    let to_key_curve = Isomorphism::new(&z);
    let generator_maps = [to_key_curve, to_key_curve.with_endomorphism()];

    let mut total = Jacobian::IDENTITY;
    for position in (0..key_digits[0].len()).rev() {
        total = total.double();
        for (digits, table) in key_digits.iter().zip(&key_tables) {
            if let Some(multiple) = select(table, digits[position]) {
                total = total.add_affine(&multiple);
            }
        }
        for (digits, isomorphism) in generator_digits.iter().zip(&generator_maps) {
            if let Some(multiple) = select(generator_table, digits[position]) {
                total = total.add_affine(&isomorphism.map(&multiple));
            }
        }
    }
    total.with_z_times(&z)
}

/// Looks up a digit's multiple in a table of P, 3 P, 5 P, and so on. `None` for zero.
#[inline(always)]
fn select(table: &[Affine], digit: i16) -> Option<Affine> {
    let multiple = (digit != 0).then(|| &table[usize::from(digit.unsigned_abs() / 2)])?;
    Some(if digit < 0 { multiple.negate() } else { *multiple })
}

/// Recodes a scalar so that each digit is zero, or odd and below 2^(width - 1) in magnitude.
fn wnaf(scalar: HalfScalar, width: u32) -> Digits {
    let mut digits: Digits = [0; _];
    let (mut rest, mut position) = (scalar.magnitude, 0);
    while rest != 0 {
        position += rest.trailing_zeros() as usize;
        rest >>= rest.trailing_zeros();
        // Sign-extend the lowest `width` bits.
        let digit = (rest as i16) << (i16::BITS - width) >> (i16::BITS - width);
        digits[position] = if scalar.negative { -digit } else { digit };
        rest = rest.checked_sub_signed(digit.into()).expect("halves are bounded");
    }
    digits
}
