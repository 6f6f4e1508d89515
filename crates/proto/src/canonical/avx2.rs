//! Serialises events with AVX2, if the CPU supports it.
//!
//! JUSTIFICATION for `unsafe` in this module: there is no safe way to call a function that needs a
//! CPU feature. Everything else is safe code without pointers. A library that dispatches on every
//! call takes twice as long, since most strings in an event are short.

use std::arch::x86_64::*;

use zeolite_cpu::CpuFeature;

use super::writer::{Chunk, ControlChars, Json};
use crate::record::EventRef;

/// Appends the event's JSON. Returns false, writing nothing, if AVX2 is unavailable.
pub(super) fn try_push_event(event: EventRef<'_>, out: &mut Vec<u8>) -> bool {
    if !CpuFeature::Avx2.is_enabled() {
        return false;
    }
    // SAFETY: the CPU has AVX2.
    unsafe { push_event(event, out) };
    true
}

#[target_feature(enable = "avx2")]
fn push_event(event: EventRef<'_>, out: &mut Vec<u8>) {
    Json::Event(event).push(out, |bytes| hex(bytes), |bytes| first_escapable(bytes));
}

/// Appends the id preimage as [`Json::push`] does. Returns `None` if AVX2 is unavailable.
pub(super) fn try_push_preimage(
    event: EventRef<'_>,
    controls: ControlChars,
    out: &mut Vec<u8>,
) -> Option<bool> {
    // SAFETY: the CPU has AVX2.
    CpuFeature::Avx2.is_enabled().then(|| unsafe { push_preimage(event, controls, out) })
}

#[target_feature(enable = "avx2")]
fn push_preimage(event: EventRef<'_>, controls: ControlChars, out: &mut Vec<u8>) -> bool {
    Json::Preimage(event, controls).push(out, |bytes| hex(bytes), |bytes| first_escapable(bytes))
}

#[inline]
#[target_feature(enable = "avx2")]
fn hex(bytes: &Chunk) -> [Chunk; 2] {
    let digits = load(b"0123456789abcdef0123456789abcdef");
    // Unpacking works within 128-bit halves, so swap the two middle quarters first.
    let bytes = _mm256_permute4x64_epi64::<0b11_01_10_00>(load(bytes));
    let digit =
        |values| _mm256_shuffle_epi8(digits, _mm256_and_si256(values, _mm256_set1_epi8(15)));
    let high = digit(_mm256_srli_epi16::<4>(bytes));
    let low = digit(bytes);
    [store(_mm256_unpacklo_epi8(high, low)), store(_mm256_unpackhi_epi8(high, low))]
}

#[inline]
#[target_feature(enable = "avx2")]
fn first_escapable(bytes: &Chunk) -> usize {
    let bytes = load(bytes);
    let equal = |byte: u8| _mm256_cmpeq_epi8(bytes, _mm256_set1_epi8(byte as i8));
    let controls = _mm256_cmpeq_epi8(bytes, _mm256_min_epu8(bytes, _mm256_set1_epi8(0x1f)));
    let special = _mm256_or_si256(controls, _mm256_or_si256(equal(b'"'), equal(b'\\')));
    _mm256_movemask_epi8(special).trailing_zeros() as usize
}

#[inline(always)]
fn load(bytes: &Chunk) -> __m256i {
    // SAFETY: both types have 32 bytes, and any bits are valid.
    unsafe { std::mem::transmute(*bytes) }
}

#[inline(always)]
fn store(vector: __m256i) -> Chunk {
    // SAFETY: both types have 32 bytes, and any bits are valid.
    unsafe { std::mem::transmute(vector) }
}
