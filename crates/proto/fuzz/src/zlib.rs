//! The C library zlib as the receiver of `permessage-deflate` messages (RFC 7692).

use flate2::{Decompress, FlushDecompress, Status};

pub const WINDOW_BITS_MAX: u8 = 15;

/// flate2 does not accept 8, so a window of 256 bytes is only checked against 512.
const WINDOW_BITS_MIN: u8 = 9;

/// Senders strip these bytes from every message (RFC 7692, 7.2.1).
const TRAILER: [u8; 4] = [0, 0, 0xff, 0xff];

/// An empty stored block that is marked as the last one.
const FINAL_BLOCK: [u8; 5] = [1, 0, 0, 0xff, 0xff];

pub struct Zlib {
    stream: Decompress,
    /// The size of the output buffer for one call.
    step_bytes: usize,
}

impl Zlib {
    pub fn new(window_bits: u8) -> Self {
        let stream = Decompress::new_with_window_bits(false, window_bits.max(WINDOW_BITS_MIN));
        // zlib lets a match reach back over the window plus the output of the current call. Asking
        // for one byte at a time enforces a small window exactly.
        let step_bytes = if window_bits < WINDOW_BITS_MAX { 1 } else { 4096 };
        Self { stream, step_bytes }
    }

    /// Inflates the next message. `None` if it is invalid or longer than `bytes_max`.
    pub fn inflate(&mut self, payload: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
        let input = [payload, &TRAILER].concat();
        let mut unread = &input[..];
        let mut buffer = vec![0; self.step_bytes];
        let mut text = Vec::new();
        loop {
            let (in_before, out_before) = (self.stream.total_in(), self.stream.total_out());
            let status = self.stream.decompress(unread, &mut buffer, FlushDecompress::Sync).ok()?;
            let written = (self.stream.total_out() - out_before) as usize;
            unread = &unread[(self.stream.total_in() - in_before) as usize..];
            text.extend_from_slice(&buffer[..written]);
            if text.len() > bytes_max {
                return None;
            }
            if status == Status::StreamEnd {
                self.stream.reset(false);
                return Some(text);
            }
            if written < buffer.len() {
                return Some(text);
            }
        }
    }

    /// Whether the last message ended on a block boundary, so that another could follow it.
    pub fn is_between_blocks(mut self) -> bool {
        let out_before = self.stream.total_out();
        let status = self.stream.decompress(&FINAL_BLOCK, &mut [0], FlushDecompress::Sync);
        matches!(status, Ok(Status::StreamEnd)) && self.stream.total_out() == out_before
    }
}
