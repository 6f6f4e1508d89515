//! Batches in safe code, one product at a time. Additions of points share their divisions.

use super::buckets::{Buckets, SetAside, sum_by_digit};
use super::windows::Windows;
use super::{Arithmetic, Term};
use crate::field::{self, Fe};
use crate::point::{Affine, Jacobian, curve};

/// Additions that share one inversion: enough to make it cheap, few enough for the cache.
const ADDITIONS_MAX: usize = 2048;

/// Points that are sorted into buckets at once, in several windows when there are few terms.
const GROUP_POINTS: usize = 6144;

/// Square roots side by side.
const ROOTS: usize = 4;

#[derive(Default)]
pub(crate) struct Portable {
    buckets: Buckets,
    lists: Lists,
    set_aside: SetAside,
    window_sums: Vec<Jacobian>,
}

impl Arithmetic for Portable {
    fn lift(&mut self, xs: &[[u8; 32]], points: &mut Vec<Option<Affine>>) {
        points.clear();
        for xs in xs.chunks(ROOTS) {
            let mut cubes = [Fe::ONE; ROOTS];
            for (cube, x) in cubes.iter_mut().zip(xs) {
                // An x above p has no point, whatever the root.
                *cube = field::parse(x).map_or(Fe::ONE, |x| curve(&x));
            }
            let roots = field::roots(&cubes);
            points.extend(xs.iter().zip(&roots).map(|(x, root)| Affine::with_root(x, root)));
        }
    }

    fn sum(&mut self, terms: &[Term]) -> Jacobian {
        // Measured.
        let windows = match terms.len() {
            0..=60 => 32,
            61..=300 => 24,
            301..=500 => 20,
            501..=3000 => 16,
            _ => 13,
        };
        self.sum_in(terms, Windows::new(windows), GROUP_POINTS)
    }
}

impl Portable {
    fn sum_in(&mut self, terms: &[Term], windows: Windows, group_points: usize) -> Jacobian {
        self.buckets.start(terms, windows);
        self.set_aside.clear();
        self.window_sums.clear();
        for group in windows.groups(terms.len(), group_points) {
            let first_bucket = group.start * windows.digits();
            self.buckets.fill(windows, group);
            self.lists.fill(terms, &self.buckets);
            self.lists.reduce(first_bucket, &mut self.set_aside);
            let Lists { lists, points, .. } = &self.lists;
            self.window_sums.extend(lists.chunks(windows.digits()).map(|lists| {
                sum_by_digit(lists, |sum, list| match list.len {
                    0 => *sum,
                    _ => sum.add_affine(&points[list.start]),
                })
            }));
        }
        self.set_aside.add_to(windows, &mut self.window_sums);
        windows.combine(&self.window_sums)
    }
}

/// Lists of points that are to be summed, one for each bucket.
#[derive(Default)]
struct Lists {
    points: Vec<Affine>,
    lists: Vec<List>,
    additions: Vec<Addition>,
}

#[derive(Clone, Copy)]
struct List {
    start: usize,
    len: usize,
}

/// A planned addition of a point and the one after it.
struct Addition {
    index: usize,
    dx: Fe,
    /// The product of all `dx` before this one.
    before: Fe,
}

impl Lists {
    fn fill(&mut self, terms: &[Term], buckets: &Buckets) {
        self.points.clear();
        self.lists.clear();
        for bucket in 0..buckets.count() {
            let (start, members) = (self.points.len(), buckets.members(bucket));
            self.lists.push(List { start, len: members.len() });
            self.points.extend(members.iter().map(|member| {
                let point = &terms[member.index()].point;
                if member.is_negative() { point.negate() } else { *point }
            }));
        }
    }

    /// Sums each list into its first point. Neighbours are added in pairs, level by level.
    fn reduce(&mut self, first_bucket: usize, set_aside: &mut SetAside) {
        while self.lists.iter().any(|list| list.len > 1) {
            self.add_pairs(first_bucket, set_aside);
            for list in &mut self.lists {
                let halved = list.len.div_ceil(2);
                for index in 1..halved {
                    self.points[list.start + index] = self.points[list.start + 2 * index];
                }
                list.len = halved;
            }
        }
    }

    /// Adds to every other point of each list the one after it.
    fn add_pairs(&mut self, first_bucket: usize, set_aside: &mut SetAside) {
        let mut product = Fe::ONE;
        for (bucket, list) in self.lists.iter().enumerate() {
            for pair in 0..list.len / 2 {
                let index = list.start + 2 * pair;
                let [left, right] = [&self.points[index], &self.points[index + 1]];
                let dx = right.x - left.x;
                if dx.is_zero() {
                    set_aside.push(first_bucket + bucket, *right);
                    continue;
                }
                self.additions.push(Addition { index, dx, before: product });
                product = product.mul(&dx);
                if self.additions.len() == ADDITIONS_MAX {
                    add_all(&mut self.points, &mut self.additions, &product);
                    product = Fe::ONE;
                }
            }
        }
        add_all(&mut self.points, &mut self.additions, &product);
    }
}

/// Performs the planned additions; `product` is that of all their `dx`.
fn add_all(points: &mut [Affine], additions: &mut Vec<Addition>, product: &Fe) {
    let mut inverse = field::invert(product).expect("no dx is zero");
    for Addition { index, dx, before } in additions.drain(..).rev() {
        let dx_inverse = inverse.mul(&before);
        inverse = inverse.mul(&dx);
        points[index] = points[index].add_with(&points[index + 1], &dx_inverse);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::test_cases::{check_lifting, check_sums};

    #[test]
    fn lifts_as_k256_does() {
        check_lifting(&mut Portable::default());
    }

    #[test]
    fn sums_are_k256s_with_every_count_and_grouping() {
        let mut portable = Portable::default();
        check_sums(GROUP_POINTS, |terms, windows, group_points| {
            let sum = portable.sum_in(terms, windows, group_points);
            (sum, portable.set_aside.len())
        });
    }
}
