//! The arithmetic that takes nearly all the time of a batch, for three kinds of processors.
//!
//! All back ends use Pippenger's method: [`windows`] cuts the scalars into windows, [`buckets`]
//! sorts the points of each window by digit, and the back end sums them. [`portable`] is the plain
//! one, against which the tests hold the others.

#[cfg(any(target_arch = "x86_64", test))]
#[allow(unsafe_code, reason = "vector instructions; see the module's justification")]
#[cfg_attr(test, allow(unused_unsafe, reason = "emulated instructions need no features"))]
mod avx2;
mod buckets;
#[cfg(any(target_arch = "x86_64", test))]
#[allow(unsafe_code, reason = "vector instructions; see the module's justification")]
#[cfg_attr(test, allow(unused_unsafe, reason = "emulated instructions need no features"))]
mod ifma;
#[cfg(any(target_arch = "x86_64", test))]
mod instructions;
mod portable;
#[cfg(test)]
pub(crate) mod test_cases;
pub(crate) mod windows;

use self::portable::{Plain, Portable};
use crate::glv::Half;
use crate::point::{Affine, Jacobian};

/// The instructions that batches are verified with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backend {
    /// Portable code. 6 to 10 ns a product.
    Portable,
    /// Four products at once in AVX2 registers. Intel since 2013, AMD since 2015.
    Avx2,
    /// Eight products at once in AVX-512 registers, by the 52-bit multiply-add instructions (IFMA).
    /// Intel since Ice Lake (2019), AMD since Zen 4 (2022).
    Ifma,
}

impl Backend {
    /// From the slowest to the fastest.
    pub const ALL: [Self; 3] = [Self::Portable, Self::Avx2, Self::Ifma];

    /// The fastest one that this processor has.
    pub fn best() -> Self {
        Self::ALL.into_iter().rfind(|backend| backend.is_available()).unwrap_or(Self::Portable)
    }

    /// Whether this processor has it, and the variable `ZEOLITE_CPU_FEATURES_OFF` does not turn it off.
    pub fn is_available(self) -> bool {
        match self {
            Self::Portable => true,
            #[cfg(any(target_arch = "x86_64", test))]
            Self::Avx2 => avx2::Avx2::new().is_some(),
            #[cfg(any(target_arch = "x86_64", test))]
            Self::Ifma => ifma::Ifma::new().is_some(),
            #[cfg(not(any(target_arch = "x86_64", test)))]
            Self::Avx2 | Self::Ifma => false,
        }
    }

    /// The portable one if the processor lacks this one.
    pub(crate) fn arithmetic(self) -> Box<dyn Arithmetic> {
        #[cfg(any(target_arch = "x86_64", test))]
        if self == Self::Ifma
            && let Some(ifma) = ifma::Ifma::new()
        {
            return Box::new(ifma);
        }
        #[cfg(any(target_arch = "x86_64", test))]
        if self == Self::Avx2
            && let Some(avx2) = avx2::Avx2::new()
        {
            return Box::new(Portable::new(avx2));
        }
        Box::new(Portable::new(Plain::default()))
    }
}

/// A point and the scalar that it is multiplied with.
#[derive(Clone, Copy)]
pub(crate) struct Term {
    pub(crate) point: Affine,
    pub(crate) scalar: Half,
}

/// A back end with its buffers: nothing is allocated once they have grown.
pub(crate) trait Arithmetic: Send {
    /// Writes BIP-340's `lift_x` of each x coordinate, in order.
    fn lift(&mut self, xs: &[[u8; 32]], points: &mut Vec<Option<Affine>>);

    /// The sum of all products. Right for any terms: also for equal and opposite points, and for
    /// sums that vanish on the way.
    fn sum(&mut self, terms: &[Term]) -> Jacobian;
}
