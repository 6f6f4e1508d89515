//! Encodes unfragmented frames into a caller's buffer.

use std::hash::{BuildHasher, Hasher, RandomState};

use crate::{CLOSE_NO_STATUS, COMPRESSED, CONTROL_BYTES_MAX, FIN, MASKED};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Opcode {
    Text = 1,
    /// Text whose payload the caller has compressed.
    CompressedText = 1 | COMPRESSED,
    Binary = 2,
    Close = 8,
    Ping = 9,
    /// Repeats the payload of a ping.
    Pong = 10,
}

/// Header size for payloads of 126 to 65,535 bytes, which covers nearly all messages.
const TYPICAL_HEADER_BYTES: usize = 4;

/// The longest header of an unmasked frame.
const HEADER_BYTES_MAX: usize = 10;

const MASK_KEY_BYTES: usize = 4;

/// Appends a server's text frame whose payload `encode` appends.
///
/// The payload length isn't known in advance, so this reserves the most likely header size, and
/// moves the payload in the rare case that the guess was wrong.
pub fn push_text(out: &mut Vec<u8>, encode: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend_from_slice(&[0; TYPICAL_HEADER_BYTES]);
    encode(out);
    let payload = out.len() - start - TYPICAL_HEADER_BYTES;
    if let Some(header) = typical_header(Opcode::Text, payload) {
        return out[start..][..TYPICAL_HEADER_BYTES].copy_from_slice(&header);
    }
    let (header, header_bytes) = encode_header(Opcode::Text, payload);
    if header_bytes > TYPICAL_HEADER_BYTES {
        out.resize(out.len() + header_bytes - TYPICAL_HEADER_BYTES, 0);
    }
    let from = start + TYPICAL_HEADER_BYTES;
    out.copy_within(from..from + payload, start + header_bytes);
    out.truncate(start + header_bytes + payload);
    out[start..start + header_bytes].copy_from_slice(&header[..header_bytes]);
}

/// Appends a server's frame. The payload is `parts`, one after the other.
///
/// # Panics
///
/// If the payload of a control frame is longer than [`CONTROL_BYTES_MAX`].
pub fn push_frame(out: &mut Vec<u8>, opcode: Opcode, parts: &[&[u8]]) {
    let payload = parts.iter().map(|part| part.len()).sum();
    out.reserve(HEADER_BYTES_MAX + payload);
    push_head(out, opcode, payload);
    for part in parts {
        out.extend_from_slice(part);
    }
}

/// Appends a server's close frame, truncating a long reason. Code 1005 sends an empty payload.
pub fn push_close(out: &mut Vec<u8>, code: u16, reason: &str) {
    if code == CLOSE_NO_STATUS {
        return push_frame(out, Opcode::Close, &[]);
    }
    let reason = &reason[..reason.floor_char_boundary(CONTROL_BYTES_MAX - 2)];
    push_frame(out, Opcode::Close, &[&code.to_be_bytes(), reason.as_bytes()]);
}

/// Appends a client's frame, masked with a new key.
///
/// # Panics
///
/// If the payload of a control frame is longer than [`CONTROL_BYTES_MAX`].
pub fn push_masked(out: &mut Vec<u8>, opcode: Opcode, payload: &[u8]) {
    let start = out.len();
    out.reserve(HEADER_BYTES_MAX + MASK_KEY_BYTES + payload.len());
    push_head(out, opcode, payload.len());
    out[start + 1] |= MASKED;
    let key = random_mask_key();
    out.extend_from_slice(&key);
    let start = out.len();
    out.extend_from_slice(payload);
    apply_mask(&mut out[start..], key);
}

/// Appends the header of a server's frame, for a payload of `payload` bytes.
pub fn push_head(out: &mut Vec<u8>, opcode: Opcode, payload: usize) {
    let (header, header_bytes) = encode_header(opcode, payload);
    out.extend_from_slice(&header[..header_bytes]);
}

/// Encodes an unmasked frame header. Returns the buffer and the header's length.
fn encode_header(opcode: Opcode, payload: usize) -> ([u8; HEADER_BYTES_MAX], usize) {
    let is_control = matches!(opcode, Opcode::Close | Opcode::Ping | Opcode::Pong);
    assert!(!is_control || payload <= CONTROL_BYTES_MAX, "peers refuse longer control frames");
    let mut header = [0; HEADER_BYTES_MAX];
    header[0] = FIN | opcode as u8;
    if payload <= 125 {
        header[1] = payload as u8;
        (header, 2)
    } else if let Some(typical) = typical_header(opcode, payload) {
        header[..TYPICAL_HEADER_BYTES].copy_from_slice(&typical);
        (header, TYPICAL_HEADER_BYTES)
    } else {
        header[1] = 127;
        header[2..10].copy_from_slice(&(payload as u64).to_be_bytes());
        (header, 10)
    }
}

/// The header, if the payload's length needs the 16-bit form.
#[inline]
fn typical_header(opcode: Opcode, payload: usize) -> Option<[u8; TYPICAL_HEADER_BYTES]> {
    let [high, low] = u16::try_from(payload).ok().filter(|bytes| *bytes > 125)?.to_be_bytes();
    Some([FIN | opcode as u8, 126, high, low])
}

/// Generates an unpredictable masking key, as RFC 6455 requires. Each `RandomState` has different
/// secret keys, so this needs neither a system call nor an RNG.
fn random_mask_key() -> [u8; 4] {
    (RandomState::new().build_hasher().finish() as u32).to_ne_bytes()
}

/// Masks or unmasks a client's payload in place (RFC 6455, section 5.3), eight bytes at a time.
pub(crate) fn apply_mask(bytes: &mut [u8], key: [u8; 4]) {
    let [a, b, c, d] = key;
    let wide = u64::from_ne_bytes([a, b, c, d, a, b, c, d]);
    let (chunks, rest) = bytes.as_chunks_mut::<8>();
    for chunk in chunks {
        *chunk = (u64::from_ne_bytes(*chunk) ^ wide).to_ne_bytes();
    }
    for (byte, key) in rest.iter_mut().zip(key.iter().cycle()) {
        *byte ^= key;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tests the boundaries of the three length encodings (RFC 6455, 5.2), in a non-empty buffer.
    #[test]
    fn length_takes_shortest_form() {
        for (payload, header) in [
            (0, &[0x81, 0][..]),
            (125, &[0x81, 125]),
            (126, &[0x81, 126, 0, 126]),
            (65_535, &[0x81, 126, 0xff, 0xff]),
            (65_536, &[0x81, 127, 0, 0, 0, 0, 0, 1, 0, 0]),
        ] {
            let text: Vec<u8> = (0..payload).map(|at| b'a' + (at % 26) as u8).collect();
            let expected = [b"before", header, &text].concat();
            let mut grown = b"before".to_vec();
            push_text(&mut grown, |out| out.extend_from_slice(&text));
            assert!(grown == expected, "{payload} bytes, length known last");
            let mut joined = b"before".to_vec();
            let (first, second) = text.split_at(payload / 2);
            push_frame(&mut joined, Opcode::Text, &[first, second]);
            assert!(joined == expected, "{payload} bytes, length known first");
        }
    }

    /// RFC 6455, 5.5: a control frame carries at most 125 bytes, and its text stays UTF-8.
    #[test]
    fn long_close_reason_is_cut_between_characters() {
        let mut out = Vec::new();
        push_close(&mut out, 1009, &"é".repeat(100));
        assert_eq!(out[..4], [0x88, 124, 0x03, 0xf1]);
        assert_eq!(std::str::from_utf8(&out[4..]).unwrap(), "é".repeat(61));
        out.clear();
        push_close(&mut out, 1000, "");
        assert_eq!(out, [0x88, 2, 0x03, 0xe8]);
    }

    /// RFC 6455, 5.3: each frame of a client has its own key.
    #[test]
    fn client_frames_are_masked_with_new_keys() {
        let mut keys = Vec::new();
        for _ in 0..2 {
            let mut out = Vec::new();
            push_masked(&mut out, Opcode::Text, b"hello, world");
            assert_eq!(out[..2], [0x81, 0x80 | 12]);
            let (key, payload) = out[2..].split_at(4);
            let text: Vec<_> = payload.iter().zip(key.iter().cycle()).map(|(a, b)| a ^ b).collect();
            assert_eq!(text, b"hello, world");
            keys.push(key.to_vec());
        }
        assert_ne!(keys[0], keys[1]);
    }
}
