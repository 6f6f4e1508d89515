//! Differential fuzzing of single and batch verification against k256.
#![no_main]

#[path = "../../tests/adversary/mod.rs"]
mod adversary;
#[path = "../input.rs"]
mod input;

use bip340_batch::Backend;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    // The length selects the backend, so that an input pays for only one.
    let backends: Vec<Backend> = Backend::ALL.into_iter().filter(|it| it.is_available()).collect();
    input::check(data, backends[data.len() % backends.len()]);
});
