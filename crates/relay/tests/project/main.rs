//! The structure of the sources and of the manual.

#![allow(missing_docs, reason = "a test crate has no callers")]

mod architecture;
mod circles;
mod manual;
