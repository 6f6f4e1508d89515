//! GLV decomposition: splits a scalar into two scalars of half the length.
//!
//! lambda (x, y) is (beta x, y), where beta^3 = 1 in the field and lambda^3 = 1 modulo the group's order n.
//! The short vectors (a1, b1) and (a2, b2) of the lattice of pairs for zero (Gallant, Lambert, Vanstone,
//! 2001) give k1 + k2 lambda = k with both halves below 2^127.4.

use k256::Scalar;
use k256::elliptic_curve::bigint::{U128, U256};

use crate::field::Fe;

/// A half-length (128-bit) scalar in sign-magnitude form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HalfScalar {
    pub(crate) magnitude: u128,
    pub(crate) negative: bool,
}

/// Upper bound on a half-length scalar. Rounding to the nearest lattice point leaves at most (a1 +
/// a2) / 2 for k1 and (-b1 + b2) / 2 for k2; this is slightly more than either.
pub(crate) const HALF_SCALAR_MAX: u128 = 0xa3 << 120;

/// The GLV lattice basis: a1 (which equals b2) and -b1. Their sum is a2.
const A1: U128 = U128::from_be_hex("3086d221a7d46bcde86c90e49284eb15");
const MINUS_B1: U128 = U128::from_be_hex("e4437ed6010e88286f547fa90abfe4c3");

/// Precomputed to avoid dividing by n: round(2^384 b2 / n) and round(2^384 -b1 / n).
const G1: U256 =
    U256::from_be_hex("3086d221a7d46bcde86c90e49284eb153daa8a1471e8ca7fe893209a45dbb031");
const G2: U256 =
    U256::from_be_hex("e4437ed6010e88286f547fa90abfe4c4221208ac9df506c61571b4ae8ac47f71");

/// A cube root of one in the field.
pub(crate) const BETA: Fe = Fe::from_words([
    0xc139_6c28_7195_01ee,
    0x9cf0_4975_12f5_8995,
    0x6e64_479e_ac34_34e9,
    0x7ae9_6a2b_657c_0710,
]);

/// Returns `[k1, k2]` such that `scalar = k1 + k2 * lambda` modulo the group order.
pub(crate) fn split(scalar: &Scalar) -> [HalfScalar; 2] {
    let k = U256::from(scalar);
    let [c1, c2] = [&G1, &G2].map(|g| mul_shift_384(&k, g));
    // Compute k1 = k - c1 a1 - c2 a2 and k2 = -c1 b1 - c2 b2.
    let c2_b2: U256 = c2.concatenating_mul(&A1);
    let first = k.wrapping_sub(&c1.concatenating_mul(&A1)).wrapping_sub(&c2_b2);
    let first = first.wrapping_sub(&c2.concatenating_mul(&MINUS_B1));
    let second = c1.concatenating_mul(&MINUS_B1).wrapping_sub(&c2_b2);
    [to_half_scalar(&first), to_half_scalar(&second)]
}

/// round(a b / 2^384).
fn mul_shift_384(a: &U256, b: &U256) -> U128 {
    let (_, high) = a.widening_mul(b);
    let (rest, quotient) = high.split();
    quotient.wrapping_add(&U128::from_u8(rest.bit_vartime(127).into()))
}

/// Converts from two's complement to sign and magnitude.
fn to_half_scalar(value: &U256) -> HalfScalar {
    let negative = value.bit_vartime(255);
    let absolute = if negative { value.wrapping_neg() } else { *value };
    debug_assert!(absolute.bit_width_vartime() <= 128, "halves are bounded");
    HalfScalar { magnitude: absolute.resize::<{ U128::LIMBS }>().into(), negative }
}

#[cfg(test)]
pub(crate) mod tests {
    use k256::elliptic_curve::ops::Reduce;
    use k256::{FieldBytes, ProjectivePoint};
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;
    use crate::point::tests::to_k256;
    use crate::point::{Affine, Jacobian};

    fn scalar(half: HalfScalar) -> Scalar {
        let magnitude = Scalar::from(half.magnitude);
        if half.negative { -magnitude } else { magnitude }
    }

    /// The cube root of one modulo the group's order with lambda (x, y) = (beta x, y).
    pub(crate) fn lambda() -> Scalar {
        let lambda = "5363ad4cc05c30e0a5261c028812645a122e22ea20816678df02967c1b23bd72";
        let lambda = <Scalar as Reduce<U256>>::reduce(&U256::from_be_hex(lambda));
        let image = Jacobian::from(Affine::generator().endomorphism());
        assert_eq!(ProjectivePoint::GENERATOR * lambda, to_k256(&image));
        lambda
    }

    #[test]
    fn split_scalar_recombines_to_original() {
        let lambda = lambda();
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let edges = [0, 1, 2, u128::MAX, 1 << 127, 1 << 64].map(Scalar::from);
        let edges = edges.into_iter().flat_map(|k| [k, -k, k * lambda, -(k * lambda)]);
        let random = (0..20_000).map(|_| {
            let bytes: [u8; 32] = rng.random();
            <Scalar as Reduce<FieldBytes>>::reduce(&bytes.into())
        });
        for k in edges.chain(random) {
            let [k1, k2] = split(&k).map(scalar);
            assert_eq!(k1 + k2 * lambda, k);
        }
    }
}
