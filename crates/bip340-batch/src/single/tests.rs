use k256::ProjectivePoint;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;
use crate::glv::HALF_SCALAR_MAX;
use crate::glv::tests::lambda;
use crate::point::tests::{random, to_k256};

#[test]
fn wnaf_digits_are_odd_sparse_and_sum_to_the_scalar() {
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let edges = (0..128).flat_map(|bit| [(1 << bit) - 1, 1 << bit]).chain([HALF_SCALAR_MAX]);
    let random = (0..2_000).map(|_| rng.random_range(0..=HALF_SCALAR_MAX));
    for magnitude in edges.chain(random) {
        for (width, negative) in [(KEY_WIDTH, false), (KEY_WIDTH, true), (GENERATOR_WIDTH, false)] {
            let digits = wnaf(HalfScalar { magnitude, negative }, width);
            let mut total = Scalar::ZERO;
            for digit in digits.iter().rev() {
                let value = Scalar::from(u32::from(digit.unsigned_abs()));
                total = total + total + if (*digit < 0) == negative { value } else { -value };
            }
            assert_eq!(total, Scalar::from(magnitude));
            assert!(
                digits.iter().all(|it| *it == 0 || (it % 2 != 0 && it.abs() < 1 << (width - 1)))
            );
            let mut windows = digits.windows(width as usize);
            assert!(windows.all(|window| window.iter().filter(|it| **it != 0).count() <= 1));
        }
    }
}

#[test]
fn generator_table_holds_the_odd_multiples() {
    let mut expected = ProjectivePoint::GENERATOR;
    for multiple in *GENERATOR_TABLE {
        assert_eq!(to_k256(&multiple.into()), expected);
        expected += ProjectivePoint::GENERATOR + ProjectivePoint::GENERATOR;
    }
}

/// With P a small multiple of G or of its image, the running sum meets equal and opposite table
/// entries, and passes through the identity.
#[test]
fn sum_matches_k256_when_the_key_is_related_to_the_generator() {
    let small = [1_u64, 2, 3, 15, 17, 511, 513].map(Scalar::from);
    let related: Vec<Scalar> =
        small.iter().flat_map(|k| [*k, -k, k * &lambda(), -k * lambda()]).collect();
    let scalars = [&related[..], &[Scalar::ZERO]].concat();
    let high = Scalar::from(1_u128 << 100);
    for secret in &related[..12] {
        let key_256 = ProjectivePoint::GENERATOR * secret;
        let key = Affine::from_k256(&key_256.to_affine());
        for of_key in &scalars {
            let cancelling = -(of_key * secret);
            for of_generator in [cancelling, -cancelling, cancelling + Scalar::ONE, *of_key] {
                for (s, e) in
                    [(of_generator, *of_key), (of_generator * high + Scalar::ONE, of_key * &high)]
                {
                    assert_eq!(
                        to_k256(&sum(&s, &key, &e)),
                        ProjectivePoint::GENERATOR * (s + e * secret)
                    );
                }
            }
        }
    }
}

#[test]
fn sum_matches_k256_for_random_inputs() {
    let mut rng = ChaCha8Rng::seed_from_u64(2);
    for _ in 0..300 {
        let (key, key_256) = random(&mut rng);
        let [s, e] = [(); 2].map(|()| reduce(&rng.random()));
        assert_eq!(to_k256(&sum(&s, &key, &e)), ProjectivePoint::GENERATOR * s + key_256 * e);
    }
}
