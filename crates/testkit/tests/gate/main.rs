//! What makes a green run trustworthy: no test is left out in silence, and every dependency has a
//! licence that the project can use.

#![allow(missing_docs, reason = "a test crate has no callers")]

mod hidden_tests;
mod licences;
mod seeds;
mod skips;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
