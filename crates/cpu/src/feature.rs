//! Run-time CPU feature detection, with an environment variable to disable features.

use std::env;
use std::sync::LazyLock;

/// An optional x86-64 instruction set extension. Never enabled on other architectures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CpuFeature {
    /// `sha`: the SHA extensions, also known as SHA-NI.
    Sha,
    /// `avx2`: integer vectors of 256 bits.
    Avx2,
    /// `bmi2`: BMI2 with the older bit instructions BMI1, LZCNT and POPCNT.
    Bmi2,
    /// `avx512ifma`: AVX-512F with the 52-bit multiply-add.
    Avx512Ifma,
}

const NAMES: [(&str, CpuFeature); 4] = [
    ("sha", CpuFeature::Sha),
    ("avx2", CpuFeature::Avx2),
    ("bmi2", CpuFeature::Bmi2),
    ("avx512ifma", CpuFeature::Avx512Ifma),
];

/// One bit for each enabled feature.
static ENABLED: LazyLock<u32> = LazyLock::new(|| {
    let off = env::var_os(CpuFeature::OFF_VARIABLE).unwrap_or_default();
    enabled_bits(&off.to_string_lossy(), CpuFeature::is_present)
});

impl CpuFeature {
    /// The environment variable with a comma-separated list of features to disable. It is read
    /// once, and doesn't affect libraries that do their own feature detection.
    pub const OFF_VARIABLE: &'static str = "ZEOLITE_CPU_FEATURES_OFF";

    /// Whether the CPU has the feature, and [`Self::OFF_VARIABLE`] doesn't disable it.
    #[inline]
    pub fn is_enabled(self) -> bool {
        *ENABLED & self.bit() != 0
    }

    /// The names that [`Self::OFF_VARIABLE`] may list.
    pub fn names() -> impl Iterator<Item = &'static str> {
        NAMES.into_iter().map(|(name, _)| name)
    }

    /// Returns the unrecognised names in a value of [`Self::OFF_VARIABLE`]. They have no effect.
    pub fn unknown_names(list: &str) -> impl Iterator<Item = &str> {
        entries(list).filter(|entry| !Self::names().any(|name| entry.eq_ignore_ascii_case(name)))
    }

    #[cfg(target_arch = "x86_64")]
    pub(crate) fn is_present(self) -> bool {
        use std::arch::is_x86_feature_detected as has;
        match self {
            Self::Sha => has!("sha"),
            Self::Avx2 => has!("avx2"),
            Self::Bmi2 => has!("bmi1") && has!("bmi2") && has!("lzcnt") && has!("popcnt"),
            Self::Avx512Ifma => has!("avx512f") && has!("avx512ifma"),
        }
    }

    #[cfg(not(target_arch = "x86_64"))]
    pub(crate) fn is_present(self) -> bool {
        false
    }

    #[inline]
    fn bit(self) -> u32 {
        1 << self as u32
    }
}

fn entries(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|entry| !entry.is_empty())
}

fn enabled_bits(off: &str, is_present: impl Fn(CpuFeature) -> bool) -> u32 {
    let mut bits = 0;
    for (name, feature) in NAMES {
        if is_present(feature) && !entries(off).any(|entry| entry.eq_ignore_ascii_case(name)) {
            bits |= feature.bit();
        }
    }
    bits
}

#[cfg(test)]
mod tests {
    use super::CpuFeature::*;
    use super::*;

    #[test]
    fn feature_is_enabled_if_present_and_not_listed() {
        let cases: [(&str, &[CpuFeature]); 5] = [
            ("", &[Sha, Avx2, Bmi2]),
            ("sha", &[Avx2, Bmi2]),
            (" AVX2 , sha,", &[Bmi2]),
            ("avx,bmi2", &[Sha, Avx2]),
            ("avx512ifma", &[Sha, Avx2, Bmi2]),
        ];
        for (off, enabled) in cases {
            let expected: u32 = enabled.iter().map(|feature| feature.bit()).sum();
            assert_eq!(enabled_bits(off, |feature| feature != Avx512Ifma), expected, "{off}");
        }
    }

    #[test]
    fn unknown_feature_names_are_reported() {
        let unknown: Vec<_> = CpuFeature::unknown_names("SHA, avx,,bmi2,sha avx2").collect();
        assert_eq!(unknown, ["avx", "sha avx2"]);
    }
}
