//! Portable arithmetic in secp256k1's base field.
//!
//! Multiplication is twice as fast as in `k256`, and dominates batch verification on CPUs without
//! SIMD. Every operation is tested against `k256`.

use std::hint::{cold_path, select_unpredictable};
use std::ops::{Add, Neg, Sub};

use k256::Secp256k1;
use k256::elliptic_curve::hazmat::FieldArithmetic;

/// 2^256 modulo p, where p = 2^256 - 2^32 - 977. Overflow is reduced by adding multiples of this.
pub(crate) const FOLD_256: u64 = 0x1_0000_03d1;

/// A field element, as four little-endian words. It is not fully reduced: a value below [`FOLD_256`] may
/// also be represented with p added.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fe([u64; 4]);

impl Fe {
    pub(crate) const ZERO: Self = Self::from_u64(0);
    pub(crate) const ONE: Self = Self::from_u64(1);

    pub(crate) const fn from_u64(value: u64) -> Self {
        Self([value, 0, 0, 0])
    }

    /// Wraps four little-endian words, which need not be reduced modulo p.
    pub(crate) const fn from_words(words: [u64; 4]) -> Self {
        Self(words)
    }

    #[cfg(any(target_arch = "x86_64", test))]
    pub(crate) fn unreduced_words(&self) -> &[u64; 4] {
        &self.0
    }

    /// The canonical (fully reduced) value, as little-endian words.
    pub(crate) fn words(&self) -> [u64; 4] {
        match self.0 {
            [word, u64::MAX, u64::MAX, u64::MAX] if word >= FOLD_256.wrapping_neg() => {
                [word.wrapping_add(FOLD_256), 0, 0, 0]
            }
            words => words,
        }
    }

    pub(crate) fn is_zero(&self) -> bool {
        self.words() == [0; 4]
    }

    /// Compares modulo p. Exits early unless the top words are equal, or inverted as in x, x + p.
    #[inline]
    pub(crate) fn equals(&self, other: &Self) -> bool {
        matches!(self.0[3] ^ other.0[3], 0 | u64::MAX) && self.words() == other.words()
    }

    pub(crate) fn is_odd(&self) -> bool {
        self.words()[0] & 1 == 1
    }

    #[inline(always)]
    pub(crate) fn mul(&self, other: &Self) -> Self {
        let mut product = [0; 8];
        for (i, word) in self.0.iter().enumerate() {
            add_product(&mut product[i..], other.0, *word);
        }
        Self::reduce(product)
    }

    /// Needs 10 word multiplications instead of 16, because each cross term occurs twice.
    #[inline(always)]
    pub(crate) fn square(&self) -> Self {
        let [a, b, c, d] = self.0;
        let mut mixed = [0; 8];
        add_product(&mut mixed[1..], [b, c, d], a);
        add_product(&mut mixed[3..], [c, d], b);
        add_product(&mut mixed[5..], [d], c);
        let mut squares = [0; 8];
        for (i, word) in self.0.iter().enumerate() {
            (squares[2 * i], squares[2 * i + 1]) = word.carrying_mul(*word, 0);
        }
        Self::reduce(plus(&plus(&squares, &mixed).0, &mixed).0)
    }

    #[inline(always)]
    fn reduce([a, b, c, d, high @ ..]: [u64; 8]) -> Self {
        let mut sum = [a, b, c, d, 0];
        add_product(&mut sum, high, FOLD_256);
        let [words @ .., carry] = sum;
        Self::plus_small(&words, carry.carrying_mul(FOLD_256, 0).into())
    }

    #[inline]
    pub(crate) fn double(&self) -> Self {
        *self + *self
    }

    /// Divides by two. An odd value is first made even by adding p.
    #[inline]
    pub(crate) fn half(&self) -> Self {
        let if_odd = (self.0[0] & 1).wrapping_neg();
        let ([a, b, c, d], carry) =
            plus(&self.0, &[FOLD_256.wrapping_neg() & if_odd, if_odd, if_odd, if_odd]);
        Self([
            a >> 1 | b << 63,
            b >> 1 | c << 63,
            c >> 1 | d << 63,
            d >> 1 | u64::from(carry) << 63,
        ])
    }

    /// Adds a number below 2^68 to `words`, modulo p.
    #[inline]
    fn plus_small(words: &[u64; 4], [low, high]: [u64; 2]) -> Self {
        let (mut sum, wrapped) = plus(words, &[low, high, 0, 0]);
        if wrapped {
            cold_path();
            // The wrapped sum is below 2^68, so this addition cannot overflow again.
            (sum, _) = plus(&sum, &[FOLD_256, 0, 0, 0]);
        }
        Self(sum)
    }
}

impl Add for Fe {
    type Output = Self;

    #[inline]
    fn add(self, other: Self) -> Self {
        let (sum, wrapped) = plus(&self.0, &other.0);
        Self::plus_small(&sum, [select_unpredictable(wrapped, FOLD_256, 0), 0])
    }
}

impl Sub for Fe {
    type Output = Self;

    #[inline]
    fn sub(self, other: Self) -> Self {
        // A borrow adds 2^256, so compensate by subtracting `FOLD_256`. If that borrows too, the low
        // word is at least 2^64 - `FOLD_256`, so subtracting it once more cannot borrow.
        let (difference, wrapped) = minus(&self.0, &other.0);
        let (mut words, wrapped) =
            minus(&difference, &[select_unpredictable(wrapped, FOLD_256, 0), 0, 0, 0]);
        if wrapped {
            cold_path();
            words[0] -= FOLD_256;
        }
        Self(words)
    }
}

/// Adds `words` times `factor` to the first N words of `sum`, and sets the word after them.
///
/// All products come first: a multiplication between two additions would overwrite the carry flag.
#[inline(always)]
fn add_product<const N: usize>(sum: &mut [u64], words: [u64; N], factor: u64) {
    let (mut lows, mut highs) = ([0; N], [0; N]);
    for i in 0..N {
        (lows[i], highs[i]) = words[i].carrying_mul(factor, 0);
    }
    let mut carry = false;
    for i in 1..N {
        (lows[i], carry) = lows[i].carrying_add(highs[i - 1], carry);
    }
    let top = highs[N - 1] + u64::from(carry);
    carry = false;
    for i in 0..N {
        (sum[i], carry) = sum[i].carrying_add(lows[i], carry);
    }
    sum[N] = top + u64::from(carry);
}

/// Multi-word addition. Returns the wrapped sum and the carry.
#[inline]
fn plus<const N: usize>(a: &[u64; N], b: &[u64; N]) -> ([u64; N], bool) {
    let (mut sum, mut carry) = ([0; N], false);
    for i in 0..N {
        (sum[i], carry) = a[i].carrying_add(b[i], carry);
    }
    (sum, carry)
}

/// Multi-word subtraction. Returns the difference modulo 2^256 and the borrow.
#[inline]
fn minus(a: &[u64; 4], b: &[u64; 4]) -> ([u64; 4], bool) {
    let (mut difference, mut borrow) = ([0; 4], false);
    for i in 0..4 {
        (difference[i], borrow) = a[i].borrowing_sub(b[i], borrow);
    }
    (difference, borrow)
}

impl Neg for Fe {
    type Output = Self;

    #[inline]
    fn neg(self) -> Self {
        Self::ZERO - self
    }
}

/// Reads a big-endian number below p.
pub(crate) fn parse(bytes: &[u8; 32]) -> Option<Fe> {
    let value = Fe(to_words(bytes));
    (value.words() == value.0).then_some(value)
}

/// The canonical big-endian encoding of `value`.
pub(crate) fn bytes(value: &Fe) -> [u8; 32] {
    from_words(&value.words())
}

/// The 64-bit words of a big-endian number, least significant first.
pub(crate) fn to_words(bytes: &[u8; 32]) -> [u64; 4] {
    let (chunks, _) = bytes.as_chunks();
    std::array::from_fn(|index| u64::from_be_bytes(chunks[3 - index]))
}

/// The inverse of [`to_words`].
pub(crate) fn from_words(words: &[u64; 4]) -> [u8; 32] {
    let mut bytes = [0; 32];
    for (chunk, word) in bytes.as_chunks_mut().0.iter_mut().zip(words.iter().rev()) {
        *chunk = word.to_be_bytes();
    }
    bytes
}

/// The multiplicative inverse, or `None` for zero.
pub(crate) fn invert(value: &Fe) -> Option<Fe> {
    parse(&to_k256(value).invert_vartime().into_option()?.to_bytes().into())
}

type K256Fe = <Secp256k1 as FieldArithmetic>::FieldElement;

fn to_k256(value: &Fe) -> K256Fe {
    K256Fe::from_bytes(&bytes(value).into()).expect("below p")
}

/// Returns the square root of each value, or of its negation if the value is not a square.
///
/// This raises to the power (p + 1) / 4. Several values are interleaved to hide the latency of the
/// dependent squarings.
pub(crate) fn roots<const N: usize>(values: &[Fe; N]) -> [Fe; N] {
    let power = sqrt_addition_chain(values, square_and_mul);
    power.map(|power| power.square().square())
}

/// Raises x to the power (p + 1) / 16 with an addition chain. `square_and_mul(a, n, b)` must return
/// `a^(2^n) * b`.
pub(crate) fn sqrt_addition_chain<T>(x: &T, square_and_mul: impl Fn(&T, usize, &T) -> T) -> T {
    let x2 = square_and_mul(x, 1, x);
    let x3 = square_and_mul(&x2, 1, x);
    let x6 = square_and_mul(&x3, 3, &x3);
    let x9 = square_and_mul(&x6, 3, &x3);
    let x11 = square_and_mul(&x9, 2, &x2);
    let x22 = square_and_mul(&x11, 11, &x11);
    let x44 = square_and_mul(&x22, 22, &x22);
    let x88 = square_and_mul(&x44, 44, &x44);
    let x176 = square_and_mul(&x88, 88, &x88);
    let x220 = square_and_mul(&x176, 44, &x44);
    let x223 = square_and_mul(&x220, 3, &x3);
    square_and_mul(&square_and_mul(&x223, 23, &x22), 6, &x2)
}

fn square_and_mul<const N: usize>(base: &[Fe; N], squares: usize, factor: &[Fe; N]) -> [Fe; N] {
    let mut powers = *base;
    for _ in 0..squares {
        for power in &mut powers {
            *power = power.square();
        }
    }
    std::array::from_fn(|index| powers[index].mul(&factor[index]))
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;
    use crate::backend::test_cases::field_elements;

    /// Inputs include unreduced values, results of earlier operations, and long carry chains.
    #[test]
    fn field_operations_match_k256() {
        let rng = &mut ChaCha8Rng::seed_from_u64(1);
        let mut elements: Vec<_> =
            field_elements(rng, 2_000).iter().map(|bytes| Fe(to_words(bytes))).collect();
        let gaps = [0, 1, 2, FOLD_256 - 1, FOLD_256, FOLD_256 + 1, 2 * FOLD_256, u64::MAX];
        elements.extend(gaps.map(|gap| Fe([gap.wrapping_neg(), u64::MAX, u64::MAX, u64::MAX])));
        for round in 0..400_000 {
            let [a, b] = std::array::from_fn(|_| elements[rng.random_range(0..elements.len())]);
            let [a_256, b_256] = [to_k256(&a), to_k256(&b)];
            for (name, result, expected) in [
                ("a b", a.mul(&b), a_256.mul(&b_256)),
                ("a^2", a.square(), a_256.square()),
                ("a + b", a + b, a_256 + b_256),
                ("a - b", a - b, a_256 + b_256.negate(1)),
                ("-a", -a, a_256.negate(1)),
                ("2 a", a.double(), a_256.double()),
                ("a / 2 + a / 2", a.half().double(), a_256),
            ] {
                let expected = expected.normalize();
                assert_eq!(
                    bytes(&result),
                    <[u8; 32]>::from(expected.to_bytes()),
                    "{name} of {a:x?}, {b:x?}"
                );
                assert_eq!(result.is_zero(), bool::from(expected.is_zero()));
                if round % 50 == 0 {
                    elements.push(result);
                }
            }
            if round % 100 == 0 {
                let product = invert(&a).map(|inverse| bytes(&inverse.mul(&a)));
                assert_eq!(product, (!a.is_zero()).then(|| bytes(&Fe::ONE)));
            }
        }
    }

    #[test]
    fn reduced_and_unreduced_values_compare_equal() {
        let five_plus_p = Fe([FOLD_256.wrapping_neg() + 5, u64::MAX, u64::MAX, u64::MAX]);
        let elements = [Fe::from_u64(5), five_plus_p, Fe::from_u64(6), Fe([5, 0, 0, 1]), -Fe::ONE];
        for (a, b) in elements.iter().flat_map(|a| elements.iter().map(move |b| (a, b))) {
            assert_eq!(a.equals(b), bytes(a) == bytes(b), "{a:x?}, {b:x?}");
        }
        assert!(five_plus_p.equals(&Fe::from_u64(5)));
    }

    #[test]
    fn parse_rejects_values_at_or_above_modulus() {
        assert!(
            parse(&from_words(&[FOLD_256.wrapping_neg() - 1, u64::MAX, u64::MAX, u64::MAX]))
                .is_some()
        );
        for word in [FOLD_256.wrapping_neg(), u64::MAX] {
            assert!(parse(&from_words(&[word, u64::MAX, u64::MAX, u64::MAX])).is_none());
        }
    }
}
