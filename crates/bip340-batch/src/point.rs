//! Points of the curve y^2 = x^3 + 7.

use k256::AffinePoint;
use k256::elliptic_curve::point::{AffineCoordinates, DecompactPoint};

use crate::field::{self, Fe};
use crate::glv;

/// A point in affine coordinates, which cannot represent the identity.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Affine {
    pub(crate) x: Fe,
    pub(crate) y: Fe,
}

/// A point as (X / Z^2, Y / Z^3). The identity has Z = 0.
///
/// Addition is complete: it handles equal points, opposite points and the identity.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Jacobian {
    x: Fe,
    y: Fe,
    z: Fe,
    identity: bool,
}

impl Affine {
    pub(crate) fn generator() -> Self {
        Self::from_k256(&AffinePoint::GENERATOR)
    }

    /// Converts a k256 point, which must not be the identity.
    pub(crate) fn from_k256(point: &AffinePoint) -> Self {
        let [x, y] = [point.x(), point.y()]
            .map(|bytes| field::parse(&bytes.into()).expect("coordinates of a point are below p"));
        Self { x, y }
    }

    /// BIP-340's `lift_x`, by k256: the point with this x coordinate and an even y, if there is one.
    pub(crate) fn lift(x: &[u8; 32]) -> Option<Self> {
        let point: Option<AffinePoint> = AffinePoint::decompact(&(*x).into()).into();
        point.map(|point| Self::from_k256(&point))
    }

    /// Like [`Affine::lift`], given the candidate `root` = c^((p + 1) / 4), where c = x^3 + 7.
    ///
    /// If `root` squares to c, it is y. If it squares to -c, then c has no root, because -1 is not
    /// a square. Anything else is a miscalculation and falls back to k256, so a bug in the square
    /// root code cannot change a result.
    pub(crate) fn with_root(x_bytes: &[u8; 32], root: &Fe) -> Option<Self> {
        let x = field::parse(x_bytes)?;
        let (square, c) = (root.square(), curve_rhs(&x));
        if (c - square).is_zero() {
            let y = if root.is_odd() { -*root } else { *root };
            return Some(Self { x, y });
        }
        if (c + square).is_zero() {
            return None;
        }
        Self::lift(x_bytes)
    }

    #[inline]
    pub(crate) fn negate(&self) -> Self {
        Self { x: self.x, y: -self.y }
    }

    /// Multiplies the point by lambda (see [`crate::glv`]), using one field multiplication.
    pub(crate) fn endomorphism(&self) -> Self {
        Self { x: self.x.mul(&glv::BETA), y: self.y }
    }

    /// The sum with `other`, given the slope of the line through both.
    #[inline(always)]
    pub(crate) fn add_with_slope(&self, other: &Self, slope: &Fe) -> Self {
        let x = slope.square() - self.x - other.x;
        let y = slope.mul(&(self.x - x)) - self.y;
        Self { x, y }
    }
}

/// The right-hand side of the curve equation, x^3 + 7.
pub(crate) fn curve_rhs(x: &Fe) -> Fe {
    x.square().mul(x) + Fe::from_u64(7)
}

impl Jacobian {
    pub(crate) const IDENTITY: Self = Self { x: Fe::ONE, y: Fe::ONE, z: Fe::ZERO, identity: true };

    /// Converts from projective (X : Y : Z), meaning (X / Z, Y / Z). The identity is (0 : Y : 0)
    /// with Y != 0. Returns `None` for anything else with Z = 0: a miscalculation can yield (0 : 0
    /// : 0), and treating that as the identity would accept the whole batch.
    #[cfg(any(target_arch = "x86_64", test))]
    pub(crate) fn from_homogeneous(x: &Fe, y: &Fe, z: &Fe) -> Option<Self> {
        if !z.is_zero() {
            return Some(Self { x: x.mul(z), y: y.mul(&z.square()), z: *z, identity: false });
        }
        (x.is_zero() && !y.is_zero()).then_some(Self::IDENTITY)
    }

    pub(crate) fn is_identity(&self) -> bool {
        self.identity
    }

    pub(crate) fn negate(&self) -> Self {
        Self { y: -self.y, ..*self }
    }

    /// X and Y, which are a point of the curve y^2 = x^3 + 7 Z^6, and Z. Not for the identity.
    pub(crate) fn into_parts(self) -> (Affine, Fe) {
        debug_assert!(!self.identity, "the identity has no affine form");
        (Affine { x: self.x, y: self.y }, self.z)
    }

    /// Maps a point of the curve y^2 = x^3 + 7 z^6 back to ours.
    pub(crate) fn with_z_times(&self, z: &Fe) -> Self {
        Self { z: self.z.mul(z), ..*self }
    }

    /// Whether it is a point with this x coordinate and an even y.
    pub(crate) fn has_x_and_even_y(&self, x: &Fe) -> bool {
        !self.identity
            && (x.mul(&self.z.square()) - self.x).is_zero()
            && field::invert(&self.z)
                .is_some_and(|inverse| !self.y.mul(&inverse.square().mul(&inverse)).is_odd())
    }

    /// Twice the point. No point of this curve has y = 0: the group's order is odd.
    pub(crate) fn double(&self) -> Self {
        if self.identity {
            return *self;
        }
        // The usual formula with Z halved, which saves most of its multiplications by 2, 4 and 8.
        let xx = self.x.square();
        let yy = self.y.square();
        let z = self.y.mul(&self.z);
        let s = self.x.mul(&yy);
        let m = xx + xx.half();
        let x = m.square() - s.double();
        let y = m.mul(&(s - x)) - yy.square();
        Self { x, y, z, identity: false }
    }

    pub(crate) fn add_affine(&self, other: &Affine) -> Self {
        if self.identity {
            return Self::from(*other);
        }
        let zz = self.z.square();
        let u = other.x.mul(&zz);
        let s = other.y.mul(&zz.mul(&self.z));
        self.finish_add([self.x, u], [self.y, s], &self.z)
    }

    pub(crate) fn add(&self, other: &Self) -> Self {
        if self.identity {
            return *other;
        }
        if other.identity {
            return *self;
        }
        let [zz1, zz2] = [self.z.square(), other.z.square()];
        let us = [self.x.mul(&zz2), other.x.mul(&zz1)];
        let ss = [self.y.mul(&zz2.mul(&other.z)), other.y.mul(&zz1.mul(&self.z))];
        self.finish_add(us, ss, &self.z.mul(&other.z))
    }

    /// `us` and `ss` are both points' X and Y over the common denominator `z`.
    fn finish_add(&self, us: [Fe; 2], ss: [Fe; 2], z: &Fe) -> Self {
        let h = us[1] - us[0];
        let r = ss[1] - ss[0];
        if h.is_zero() {
            return if r.is_zero() { self.double() } else { Self::IDENTITY };
        }
        let hh = h.square();
        let hhh = h.mul(&hh);
        let v = us[0].mul(&hh);
        let x = r.square() - hhh - v.double();
        let y = r.mul(&(v - x)) - ss[0].mul(&hhh);
        Self { x, y, z: z.mul(&h), identity: false }
    }
}

impl From<Affine> for Jacobian {
    fn from(point: Affine) -> Self {
        Self { x: point.x, y: point.y, z: Fe::ONE, identity: false }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use k256::{ProjectivePoint, Scalar};
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    /// Converts a point to k256's type, for comparison.
    pub(crate) fn to_k256(sum: &Jacobian) -> ProjectivePoint {
        if sum.is_identity() {
            return ProjectivePoint::IDENTITY;
        }
        let inverse = field::invert(&sum.z).expect("the identity is flagged");
        let squared = inverse.square();
        let x = sum.x.mul(&squared);
        let y = sum.y.mul(&squared.mul(&inverse));
        let [x, y] = [x, y].map(|value| field::bytes(&value).into());
        ProjectivePoint::from(AffinePoint::from_coordinates(&x, &y).expect("a point"))
    }

    /// Generates a random point, in both our representation and k256's.
    pub(crate) fn random(rng: &mut ChaCha8Rng) -> (Affine, ProjectivePoint) {
        let point = ProjectivePoint::GENERATOR * Scalar::from(rng.random::<u128>() | 1);
        (Affine::from_k256(&point.to_affine()), point)
    }

    #[test]
    fn addition_matches_k256_for_equal_opposite_and_identity_points() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let (a, a_256) = random(&mut rng);
        let (b, b_256) = random(&mut rng);
        // Doubling gives a point whose Z is not 1.
        let doubled = Jacobian::from(a).double();
        let named = [
            (Jacobian::IDENTITY, ProjectivePoint::IDENTITY),
            (Jacobian::from(a), a_256),
            (Jacobian::from(a.negate()), -a_256),
            (Jacobian::from(b), b_256),
            (doubled, a_256.double()),
            (doubled.negate(), -a_256.double()),
            (doubled.add_affine(&a.negate()), a_256),
            (doubled.add_affine(&b), a_256.double() + b_256),
        ];
        for (left, left_256) in &named {
            assert_eq!(to_k256(left), *left_256);
            assert_eq!(to_k256(&left.double()), left_256.double());
            for (right, right_256) in &named {
                assert_eq!(to_k256(&left.add(right)), left_256 + right_256);
            }
            for (point, point_256) in [(a, a_256), (a.negate(), -a_256), (b, b_256)] {
                assert_eq!(to_k256(&left.add_affine(&point)), *left_256 + point_256);
            }
        }
    }

    /// Whether two `lift_x` results are equal.
    pub(crate) fn is_same_point(left: &Option<Affine>, right: &Option<Affine>) -> bool {
        let coordinates = |point: &Affine| (field::bytes(&point.x), field::bytes(&point.y));
        left.as_ref().map(coordinates) == right.as_ref().map(coordinates)
    }

    #[test]
    fn incorrect_square_root_falls_back_to_k256() {
        let mut rng = ChaCha8Rng::seed_from_u64(4);
        for wrong in 1..50 {
            let x: [u8; 32] = rng.random();
            let point = Affine::with_root(&x, &Fe::from_u64(wrong));
            assert!(is_same_point(&point, &Affine::lift(&x)));
        }
    }

    #[test]
    fn homogeneous_coordinates_are_converted_only_if_they_are_a_point() {
        let (point, point_256) = random(&mut ChaCha8Rng::seed_from_u64(2));
        let z = Fe::from_u64(12_345);
        let converted = Jacobian::from_homogeneous(&point.x.mul(&z), &point.y.mul(&z), &z);
        assert_eq!(to_k256(&converted.unwrap()), point_256);
        let zero = z - z;
        assert!(Jacobian::from_homogeneous(&zero, &z, &zero).unwrap().is_identity());
        for (x, y) in [(zero, zero), (z, zero), (z, z)] {
            assert!(Jacobian::from_homogeneous(&x, &y, &zero).is_none());
        }
    }
}
