//! The scalars of the equation: random coefficients, and what BIP-340 reads from a signature.
//!
//! The first coefficient is 1, the others are random numbers from -2^127 to 2^127 - 1: as many as
//! from 0 to 2^128 - 1, but one bit shorter to multiply with, because signs are free.

use k256::elliptic_curve::ff::PrimeField;
use k256::elliptic_curve::ops::Reduce;
use k256::{FieldBytes, Scalar};
use rand_chacha::ChaCha20Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

/// The generator is seeded with a hash of the whole batch, as BIP-340 says: the author of a batch
/// cannot choose it after having seen its coefficients.
pub(super) struct Coefficients {
    generator: ChaCha20Rng,
    is_first: bool,
}

impl Coefficients {
    pub(super) fn new(seed: [u8; 32]) -> Self {
        Self { generator: ChaCha20Rng::from_seed(seed), is_first: true }
    }

    pub(super) fn next(&mut self) -> i128 {
        if std::mem::take(&mut self.is_first) {
            return 1;
        }
        let [low, high] = [self.generator.next_u64(), self.generator.next_u64()];
        (u128::from(high) << 64 | u128::from(low)).cast_signed()
    }
}

/// A coefficient modulo the group's order.
pub(super) fn scalar(coefficient: i128) -> Scalar {
    let magnitude = Scalar::from(coefficient.unsigned_abs());
    if coefficient < 0 { -magnitude } else { magnitude }
}

/// The challenge e with this hash.
pub(crate) fn reduce(hash: &[u8; 32]) -> Scalar {
    <Scalar as Reduce<FieldBytes>>::reduce(&FieldBytes::from(*hash))
}

/// Reads s. Zero is refused, as by k256: no valid signature with it can be found.
pub(crate) fn parse_s(bytes: &[u8; 32]) -> Option<Scalar> {
    let s: Option<Scalar> = Scalar::from_repr(FieldBytes::from(*bytes)).into();
    s.filter(|s| !bool::from(s.is_zero()))
}
