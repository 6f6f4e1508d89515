//! Whole sessions. Tests that count allocations or read the fuzzer's files are programs of their own.

mod conformance;
mod cut_frames;
mod expected;
mod intermediary;
mod properties;
#[path = "../support/mod.rs"]
mod support;
mod vectors;
