//! Generates adversarial signatures, and uses k256 as the oracle for their validity.
//!
//! Used by the tests, the differential example and the fuzz target. Shares no code with the crate:
//! all arithmetic is that of k256's group.
#![allow(dead_code, reason = "each user needs a part")]

use bip340_batch::SignedMessage;
use k256::elliptic_curve::ff::PrimeField;
use k256::elliptic_curve::ops::Reduce;
use k256::elliptic_curve::point::AffineCoordinates;
use k256::{FieldBytes, ProjectivePoint, Scalar, schnorr};
use rand::{Rng, RngExt};
use sha2::{Digest, Sha256};

/// Whether k256 accepts the signature.
pub(crate) fn expected((key, message, sig): &SignedMessage) -> bool {
    k256_accepts(key, message, sig)
}

/// Like [`expected`], for a message of any length.
pub(crate) fn k256_accepts(key: &[u8; 32], message: &[u8], sig: &[u8; 64]) -> bool {
    let (Ok(key), Ok(sig)) =
        (schnorr::VerifyingKey::from_bytes(&(*key).into()), schnorr::Signature::from_bytes(sig))
    else {
        return false;
    };
    key.verify_raw(message, &sig).is_ok()
}

/// The key, message, signature and expected result of each row in BIP-340's `test-vectors.csv`.
pub(crate) fn vectors() -> Vec<([u8; 32], Vec<u8>, [u8; 64], bool)> {
    let lines = include_str!("../data/bip340.csv").lines().skip(1);
    lines
        .map(|line| {
            let fields: Vec<&str> = line.split(',').collect();
            let array = "a key has 32 bytes, a signature 64";
            let key = hex(fields[2]).try_into().expect(array);
            let signature = hex(fields[5]).try_into().expect(array);
            (key, hex(fields[4]), signature, fields[6] == "TRUE")
        })
        .collect()
}

fn hex(digits: &str) -> Vec<u8> {
    let bytes = digits.as_bytes().chunks(2).map(|pair| std::str::from_utf8(pair).expect("ASCII"));
    bytes.map(|pair| u8::from_str_radix(pair, 16).expect("hex")).collect()
}

/// Whether the signer applies BIP-340's even-y rule correctly.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Parity {
    /// As BIP-340 says: the key and the nonce are negated when their points have an odd y.
    Correct,
    /// Signs with the negated nonce, so that R has an odd y.
    WrongNonce,
    /// Signs with the negated secret key, so that P has an odd y.
    WrongKey,
}

/// Signs with a chosen key and a chosen nonce.
pub(crate) fn sign(
    secret: Scalar,
    nonce: Scalar,
    message: [u8; 32],
    parity: Parity,
) -> SignedMessage {
    let signer = Signer::new(secret, nonce);
    let (nonce_factor, key_factor) = match parity {
        Parity::Correct => (1, 1),
        Parity::WrongNonce => (-1, 1),
        Parity::WrongKey => (1, -1),
    };
    (signer.key, message, signer.sign(&message, nonce_factor, key_factor))
}

/// A secret key d and a nonce k with their points, so that signing needs no curve arithmetic.
pub(crate) struct Signer {
    pub(crate) key: [u8; 32],
    secret: Scalar,
    r: [u8; 32],
    nonce: Scalar,
}

impl Signer {
    pub(crate) fn new(secret: Scalar, nonce: Scalar) -> Self {
        let ((secret, key), (nonce, r)) = (with_even_y(secret), with_even_y(nonce));
        Self { key, secret, r, nonce }
    }

    /// Signs with s = `nonce_factor` k + `key_factor` e d, which is valid if both factors are 1.
    ///
    /// With a `key_factor` of 1, the verifier's sum s G - e P is R times `nonce_factor`: the
    /// identity for 0, and the point with the right x but an odd y for -1.
    pub(crate) fn sign(&self, message: &[u8], nonce_factor: i8, key_factor: i8) -> [u8; 64] {
        let times = |factor: i8, value: Scalar| {
            let product = Scalar::from(u32::from(factor.unsigned_abs())) * value;
            if factor < 0 { -product } else { product }
        };
        let tag = Sha256::digest(b"BIP0340/challenge");
        let hash = Sha256::new().chain_update(tag).chain_update(tag).chain_update(self.r);
        let hash = hash.chain_update(self.key).chain_update(message).finalize();
        let challenge = <Scalar as Reduce<FieldBytes>>::reduce(&hash);
        let s = times(nonce_factor, self.nonce) + times(key_factor, challenge * self.secret);
        let mut signature = [0; 64];
        signature[..32].copy_from_slice(&self.r);
        signature[32..].copy_from_slice(&s.to_repr());
        signature
    }
}

/// Generates signers whose keys and nonces are random, or make the table entries of single
/// verification coincide: multiples of G at the edges of its windows, and their images.
pub(crate) fn edge_case_signers(rng: &mut impl Rng) -> Vec<Signer> {
    let half = Scalar::TWO_INV; // G / 2 has an x coordinate of only 166 bits.
    let mut scalars =
        vec![scalar(rng), half, lambda(), lambda() * lambda(), lambda() + Scalar::ONE];
    scalars.extend([1_u128, 2, 3, 15, 17, 511, 513, u128::MAX].map(Scalar::from));
    let nonces = [scalars[0], half, lambda(), Scalar::ONE];
    scalars.iter().flat_map(|secret| nonces.map(|nonce| Signer::new(*secret, nonce))).collect()
}

/// Negates k if k G has an odd y. Returns that scalar and the point's x coordinate.
fn with_even_y(k: Scalar) -> (Scalar, [u8; 32]) {
    let point = (ProjectivePoint::GENERATOR * k).to_affine();
    (if point.y_is_odd().into() { -k } else { k }, point.x().into())
}

pub(crate) fn scalar(rng: &mut impl Rng) -> Scalar {
    let bytes: [u8; 32] = rng.random();
    <Scalar as Reduce<FieldBytes>>::reduce(&bytes.into())
}

/// A cube root of one modulo the group's order: lambda P = (beta x, y).
fn lambda() -> Scalar {
    let bytes = [
        0x53, 0x63, 0xad, 0x4c, 0xc0, 0x5c, 0x30, 0xe0, 0xa5, 0x26, 0x1c, 0x02, 0x88, 0x12, 0x64,
        0x5a, 0x12, 0x2e, 0x22, 0xea, 0x20, 0x81, 0x66, 0x78, 0xdf, 0x02, 0x96, 0x7c, 0x1b, 0x23,
        0xbd, 0x72,
    ];
    Option::from(Scalar::from_repr(bytes.into())).expect("lambda is below the order")
}

/// Generates valid signatures. Half have unique keys, and the rest share five keys.
pub(crate) fn valid_items(rng: &mut impl Rng, count: usize) -> Vec<SignedMessage> {
    let few: Vec<Scalar> = (0..5).map(|_| scalar(rng)).collect();
    (0..count)
        .map(|index| {
            let secret = if index % 2 == 0 { scalar(rng) } else { few[index / 2 % few.len()] };
            sign(secret, scalar(rng), rng.random(), Parity::Correct)
        })
        .collect()
}

/// Generates valid and invalid signatures whose points coincide with each other, with the generator
/// or with partial sums, to hit the special cases of point addition.
pub(crate) fn crafted_items(rng: &mut impl Rng) -> Vec<SignedMessage> {
    let (secret, nonce, lambda) = (scalar(rng), scalar(rng), lambda());
    let mut items = Vec::new();
    // The same R under several messages and keys.
    for _ in 0..3 {
        items.push(sign(secret, nonce, rng.random(), Parity::Correct));
        items.push(sign(scalar(rng), nonce, rng.random(), Parity::Correct));
        items.push(sign(secret, nonce, rng.random(), Parity::WrongNonce));
        items.push(sign(secret, nonce, rng.random(), Parity::WrongKey));
    }
    // R is P, -P, G, -G or an endomorphism image of one. P is random or an image of G.
    for nonce in [secret, -secret, Scalar::ONE, -Scalar::ONE] {
        for image in [Scalar::ONE, lambda, lambda * lambda] {
            for parity in [Parity::Correct, Parity::WrongNonce] {
                items.push(sign(secret, nonce * image, rng.random(), parity));
                items.push(sign(image, nonce, rng.random(), parity));
            }
        }
    }
    // R and P are small multiples of G, so that partial sums coincide.
    for small in 1..40u64 {
        let secret = Scalar::from(small % 4 + 1);
        items.push(sign(secret, Scalar::from(small), rng.random(), Parity::Correct));
    }
    items.extend(items_with_cancelling_errors(rng));
    items
}

/// Generates pairs of invalid signatures whose errors would cancel under equal coefficients.
fn items_with_cancelling_errors(rng: &mut impl Rng) -> Vec<SignedMessage> {
    let (secret, error) = (scalar(rng), scalar(rng));
    [error, -error, error + error, -(error + error)]
        .map(|error| {
            let mut item = sign(secret, scalar(rng), rng.random(), Parity::Correct);
            let s: [u8; 32] = item.2[32..].try_into().expect("half of a signature");
            let s: Option<Scalar> = Scalar::from_repr(s.into()).into();
            let s = s.expect("s is below the order") + error;
            item.2[32..].copy_from_slice(&s.to_repr());
            item
        })
        .into()
}

/// Number of different mutations that [`corrupt`] can apply.
pub(crate) const CORRUPTIONS: u8 = 14;

/// The field's and the group's order.
pub(crate) const FIELD_ORDER: [u8; 32] = {
    let mut order = [0xff; 32];
    (order[27], order[30], order[31]) = (0xfe, 0xfc, 0x2f);
    order
};
pub(crate) const GROUP_ORDER: [u8; 32] = [
    0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xfe,
    0xba, 0xae, 0xdc, 0xe6, 0xaf, 0x48, 0xa0, 0x3b, 0xbf, 0xd2, 0x5e, 0x8c, 0xd0, 0x36, 0x41, 0x41,
];

/// Applies mutation number `mutation` to `item`. Some mutations copy parts of `other`.
pub(crate) fn corrupt(
    item: &mut SignedMessage,
    other: &SignedMessage,
    mutation: u8,
    rng: &mut impl Rng,
) {
    let (r, s) = item.2.split_at_mut(32);
    let bit = rng.random_range(0..256usize);
    let flip = |bytes: &mut [u8]| bytes[bit / 8] ^= 1 << (bit % 8);
    match mutation {
        0 => flip(&mut item.0),
        1 => flip(&mut item.1),
        2 => flip(r),
        3 => flip(s),
        4 => rng.fill_bytes(&mut item.0),
        5 => rng.fill_bytes(r),
        6 => rng.fill_bytes(s),
        7 => item.0 = boundary_value(rng),
        8 => r.copy_from_slice(&boundary_value(rng)),
        9 => s.copy_from_slice(&boundary_value(rng)),
        10 => item.2 = other.2,
        11 => r.copy_from_slice(&other.2[..32]),
        12 => item.0 = other.0,
        _ => {
            let negative: Option<Scalar> =
                Scalar::from_repr(FieldBytes::try_from(&*s).expect("32"))
                    .map(|s: Scalar| -s)
                    .into();
            s.copy_from_slice(&negative.unwrap_or(Scalar::ONE).to_repr());
        }
    }
}

/// Generates a boundary value near 0, 2^256, the field order or the group order.
fn boundary_value(rng: &mut impl Rng) -> [u8; 32] {
    let mut bytes = match rng.random_range(0..4) {
        0 => [0; 32],
        1 => [0xff; 32],
        2 => FIELD_ORDER,
        _ => GROUP_ORDER,
    };
    bytes[31] = bytes[31].wrapping_add(rng.random_range(0..5)).wrapping_sub(2);
    bytes
}

/// A batch of `len` items of the pool, some of them corrupted.
pub(crate) fn batch(rng: &mut impl Rng, pool: &[SignedMessage], len: usize) -> Vec<SignedMessage> {
    let mut items: Vec<SignedMessage> =
        (0..len).map(|_| pool[rng.random_range(0..pool.len())]).collect();
    let wrong = match rng.random_range(0..20) {
        0..9 => 0,
        9..13 => 1,
        13..17 => rng.random_range(0..5),
        17..19 => len / 20,
        _ => rng.random_range(0..=len),
    };
    for _ in 0..wrong.min(len) {
        let (position, other) = (rng.random_range(0..len), rng.random_range(0..pool.len()));
        corrupt(&mut items[position], &pool[other], rng.random_range(0..CORRUPTIONS), rng);
    }
    if len > 1 && rng.random_range(0..4) == 0 {
        let (one, two) = (rng.random_range(0..len), rng.random_range(0..len));
        let sig = items[one].2;
        items[one].2 = items[two].2;
        items[two].2 = sig;
    }
    items
}
