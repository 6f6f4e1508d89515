//! Searches for events that cost much for each byte that a client sends.
#![no_main]

#[path = "../input.rs"]
mod input;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let cost = input::cost(data);
    assert!(cost.is_as_promised(), "{cost:?}");
    reward(64 * cost.total / cost.bytes.max(1));
});

/// The fuzzer keeps inputs that run code more often than others did, and counts up to 128 in powers of two.
#[inline(never)]
fn reward(times: u64) {
    for time in 0..times.min(255) {
        std::hint::black_box(time);
    }
}
