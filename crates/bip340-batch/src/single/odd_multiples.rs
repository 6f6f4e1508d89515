//! Tables of a point's odd multiples, built without an inversion.

use crate::field::Fe;
use crate::glv;
use crate::point::{Affine, Jacobian};

/// The map (x, y) -> (z^2 x, z^3 y), from y^2 = x^3 + b to y^2 = x^3 + b z^6. It preserves sums.
#[derive(Clone, Copy)]
pub(super) struct Isomorphism {
    of_x: Fe,
    of_y: Fe,
}

impl Isomorphism {
    /// `z` must not be zero.
    pub(super) fn new(z: &Fe) -> Self {
        let of_x = z.square();
        Self { of_x, of_y: of_x.mul(z) }
    }

    /// This map, followed by [`Affine::endomorphism`] at no further cost.
    pub(super) fn with_endomorphism(&self) -> Self {
        Self { of_x: self.of_x.mul(&glv::BETA), of_y: self.of_y }
    }

    pub(super) fn map(&self, point: &Affine) -> Affine {
        Affine { x: point.x.mul(&self.of_x), y: point.y.mul(&self.of_y) }
    }
}

/// Returns P, 3 P, 5 P and so on as Jacobian X and Y, and the Z that they share.
///
/// The group's order is prime, so none of them is the identity, and no Z is zero.
pub(super) fn odd_multiples<const N: usize>(point: &Affine) -> ([Affine; N], Fe) {
    // Work on the curve where 2 P is affine, so that all additions are mixed ones.
    let (step, step_z) = Jacobian::from(*point).double().into_parts();
    let mut multiple = Jacobian::from(Isomorphism::new(&step_z).map(point));
    let mut parts = [multiple.into_parts(); N];
    for part in &mut parts[1..] {
        multiple = multiple.add_affine(&step);
        *part = multiple.into_parts();
    }
    // The shared Z is the product of all. Scale each point by the Zs before it and after it.
    let mut before = [Fe::ONE; N];
    for at in 1..N {
        before[at] = before[at - 1].mul(&parts[at - 1].1);
    }
    let mut multiples = [*point; N];
    let mut after = Fe::ONE;
    for (at, (point, z)) in parts.iter().enumerate().rev() {
        multiples[at] = Isomorphism::new(&before[at].mul(&after)).map(point);
        after = after.mul(z);
    }
    (multiples, after.mul(&step_z))
}
