//! The processor features that zeolite uses, and SHA-256 for processors without SHA instructions.
//!
//! All code that has several paths asks [`CpuFeature::is_enabled`], so that one environment variable
//! selects the path to measure or to test. [`Sha256Lanes`] hashes eight messages at once.

#![warn(missing_docs)]
#![deny(unsafe_code)]

mod feature;
mod sha256;

pub use feature::CpuFeature;
pub use sha256::Sha256Lanes;
