//! The client's side of `permessage-deflate`.
//!
//! One [`Inflater`](super::Inflater) for the whole connection reads whatever a server may send, with
//! or without a sliding window. What the client sends never refers to an earlier message.

use super::{MESSAGE_BYTES_MIN, NAME, parameter, window_bits};
use crate::deflate::{Codes, Deflater, WINDOW_BITS_MAX};
use crate::{FIN, Opcode, push_masked};

/// The longest payload whose length fits the first two bytes of a frame.
const SHORT_FRAME_BYTES_MAX: usize = 125;

/// Compresses the messages of a client, within the limits that the server has answered with.
pub struct ClientCompression {
    window_bits: u8,
}

impl ClientCompression {
    /// The `Sec-WebSocket-Extensions` header of the request. Browsers send the same, so servers are
    /// tested with it.
    pub const OFFER: &str = "permessage-deflate; client_max_window_bits";

    /// Reads the `Sec-WebSocket-Extensions` header of the answer to [`Self::OFFER`]. `None` means that
    /// it is invalid, and that the connection must not be used (RFC 7692, 5).
    pub fn from_answer(header: &str) -> Option<Self> {
        let mut parameters = header.split(';').map(str::trim);
        parameters.next().filter(|name| name.eq_ignore_ascii_case(NAME))?;
        let mut own_window_bits = WINDOW_BITS_MAX;
        let mut seen = Vec::new();
        for (name, value) in parameters.filter(|text| !text.is_empty()).map(parameter) {
            match (name, value) {
                _ if seen.contains(&name) => return None,
                ("client_max_window_bits", Some(bits)) => own_window_bits = window_bits(bits)?,
                ("server_max_window_bits", Some(bits)) => _ = window_bits(bits)?,
                ("server_no_context_takeover" | "client_no_context_takeover", None) => {}
                // A server that repeats the offer sets no limit.
                ("client_max_window_bits", None) => {}
                _ => return None,
            }
            seen.push(name);
        }
        Some(Self { window_bits: own_window_bits })
    }

    /// Appends a masked text message, compressed if that makes it shorter.
    pub fn push_text(&mut self, out: &mut Vec<u8>, text: &[u8]) {
        if text.len() < MESSAGE_BYTES_MIN {
            return push_masked(out, Opcode::Text, text);
        }
        Deflater::with(self.window_bits, |deflater| {
            match deflater.compress(text, Codes::Prepared) {
                Some(payload) => push_compressed(out, &payload),
                None => push_masked(out, Opcode::Text, text),
            }
        });
    }
}

/// uWebSockets, which strfry uses, drops the connection if a read ends within the long header of a frame
/// that is marked as compressed. Only the first frame of a message has that mark, so it is kept short.
fn push_compressed(out: &mut Vec<u8>, payload: &[u8]) {
    if payload.len() <= SHORT_FRAME_BYTES_MAX {
        return push_masked(out, Opcode::CompressedText, payload);
    }
    let (first, rest) = payload.split_at(SHORT_FRAME_BYTES_MAX);
    let first_at = out.len();
    push_masked(out, Opcode::CompressedText, first);
    out[first_at] &= !FIN;
    let rest_at = out.len();
    push_masked(out, Opcode::Text, rest);
    // The opcode of a continuation is 0.
    out[rest_at] = FIN;
}
