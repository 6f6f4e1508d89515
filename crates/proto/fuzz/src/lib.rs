//! What the fuzz targets share: seed inputs and reference implementations.

pub mod reference;
pub mod seeds;
pub mod zlib;
