//! The two JSON forms of an event: the preimage of its id and the form that clients receive.

#[cfg(target_arch = "x86_64")]
#[allow(unsafe_code, reason = "vector instructions; see the module's justification")]
mod avx2;
#[cfg(test)]
mod tests;
mod writer;

pub(crate) use self::writer::ControlChars;
use self::writer::{Chunk, Json};
use crate::record::EventRef;

/// Overwrites `out` with the id preimage, `[0,pubkey,created_at,kind,tags,content]`. Returns true
/// if the event contains a control character that has no short escape.
pub(crate) fn push_preimage(
    event: EventRef<'_>,
    controls: ControlChars,
    out: &mut Vec<u8>,
) -> bool {
    out.clear();
    #[cfg(target_arch = "x86_64")]
    if let Some(has_controls) = avx2::try_push_preimage(event, controls, out) {
        return has_controls;
    }
    push_portably(Json::Preimage(event, controls), out)
}

/// Appends the event as a JSON object.
pub(crate) fn push_event(event: EventRef<'_>, out: &mut Vec<u8>) {
    #[cfg(target_arch = "x86_64")]
    if avx2::try_push_event(event, out) {
        return;
    }
    push_portably(Json::Event(event), out);
}

/// Appends `text` as a JSON string with its quotes.
pub(crate) fn push_json_string(text: &str, out: &mut Vec<u8>) {
    push_portably(Json::String(text), out);
}

fn push_portably(json: Json<'_>, out: &mut Vec<u8>) -> bool {
    let hex = |bytes: &Chunk| {
        let mut digits = [Chunk::default(); 2];
        faster_hex::hex_encode(bytes, digits.as_flattened_mut()).expect("two digits for a byte");
        digits
    };
    json.push(out, hex, |chunk: &Chunk| find_escapable(chunk).unwrap_or(chunk.len()))
}

/// The index of the first byte that must be escaped in a JSON string.
#[inline]
pub(crate) fn find_escapable(text: &[u8]) -> Option<usize> {
    // Test 16 bytes at a time, which the compiler auto-vectorises.
    let (chunks, rest) = text.as_chunks::<16>();
    for (at, chunk) in chunks.iter().enumerate() {
        if chunk.iter().fold(false, |any, byte| any | is_escapable(byte)) {
            return Some(16 * at + first_escapable(chunk));
        }
    }
    rest.iter().position(is_escapable).map(|at| 16 * chunks.len() + at)
}

#[inline(always)]
fn is_escapable(byte: &u8) -> bool {
    (*byte < 0x20) | (*byte == b'"') | (*byte == b'\\')
}

/// Finds the first byte to escape, using the branchless SWAR test for a byte below a bound.
#[inline(never)]
fn first_escapable(chunk: &[u8; 16]) -> usize {
    let bytes = u128::from_le_bytes(*chunk);
    let each = |byte: u8| u128::from_le_bytes([byte; 16]);
    let below = |bytes: u128, bound: u8| bytes.wrapping_sub(each(bound)) & !bytes & each(0x80);
    let found = below(bytes, 0x20) | below(bytes ^ each(b'"'), 1) | below(bytes ^ each(b'\\'), 1);
    found.trailing_zeros() as usize / 8
}
