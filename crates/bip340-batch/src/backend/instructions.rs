//! The vector instructions of the back ends: the processor's, or in unit tests a model of them.
//!
//! So the unit tests run the source of every back end on any machine. For that, a function enables
//! processor features only outside of tests, or the compiler would use them on its own. One test
//! holds the model against the processor, and those in `tests/` run the back ends as users get them.

#[cfg(test)]
#[allow(unsafe_code, reason = "two instructions take pointers")]
mod emulated;
#[cfg(test)]
#[allow(unsafe_code, reason = "it calls the processor's instructions")]
mod tests;

#[cfg(not(test))]
pub(super) use std::arch::x86_64::*;

#[cfg(test)]
pub(super) use self::emulated::*;

#[cfg(not(test))]
pub(super) fn has_avx2() -> bool {
    zeolite_cpu::CpuFeature::Avx2.is_enabled()
}

#[cfg(not(test))]
pub(super) fn has_ifma() -> bool {
    zeolite_cpu::CpuFeature::Avx512Ifma.is_enabled()
}
