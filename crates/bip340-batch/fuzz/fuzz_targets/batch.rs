//! Differential fuzzing of single and batch verification against k256.
#![no_main]

#[path = "../../tests/adversary/mod.rs"]
mod adversary;
#[path = "../input.rs"]
mod input;

libfuzzer_sys::fuzz_target!(|data: &[u8]| input::check(data));
