//! A DEFLATE encoder (RFC 1951) for short JSON messages with much hex in them.
//!
//! ```text
//! message --> matches --+--> literals --> mix --> prepared code --> block
//!                       +--> lengths and distances ------------------^
//! ```
//!
//! zlib searches for a repetition at every byte, and builds Huffman codes for every message. Ids,
//! keys and signatures have no repetitions, and most events need nearly the same codes. So this
//! encoder searches only where a string or a word begins, and builds a code once for each *mix* of
//! hex, words, base64 and scripts. `just bench-deflate` compares its time and size with zlib-rs.

mod block;
mod header;
mod huffman;
mod matches;
mod mix;
mod word_starts;

use self::block::BlockCode;
use self::matches::{MatchFinder, Tokens};
use self::mix::Mix;

/// The largest distance of a repetition in DEFLATE.
pub(crate) const WINDOW_BITS_MAX: u8 = 15;

const END_OF_BLOCK: usize = 256;
const LITERAL_SYMBOLS: usize = 286;
const DISTANCE_SYMBOLS: usize = 30;

/// Which Huffman codes a message gets.
#[derive(Clone, Copy)]
pub(crate) enum Codes {
    /// Prepared ones if any suit it.
    Prepared,
    /// Its own, for a message with many receivers. They take twice the time, but the message is a
    /// few percent shorter, and is inflated sooner.
    Own,
}

/// Compresses consecutive messages. Each may refer to the earlier ones.
pub(crate) struct Deflater {
    finder: MatchFinder,
    tokens: Tokens,
    /// Begins with the last compressed message.
    block: Vec<u8>,
}

impl Deflater {
    /// Has room for messages of `text_bytes` in all, and grows for more.
    pub(crate) fn new(window_bits: u8, text_bytes: usize) -> Self {
        let finder = MatchFinder::new(window_bits, text_bytes);
        Self { finder, tokens: Tokens::default(), block: Vec::new() }
    }

    /// The next message will not depend on earlier ones.
    pub(crate) fn reset(&mut self) {
        self.finder.reset();
    }

    /// Compresses the message that consists of `parts`. `None` if that is no shorter: then the
    /// message must be sent uncompressed.
    pub(crate) fn compress(&mut self, parts: &[&[u8]], codes: Codes) -> Option<&[u8]> {
        let Self { finder, tokens, block } = self;
        let text_bytes = finder.push(parts, tokens);
        let mix = match codes {
            Codes::Prepared => Mix::of(tokens),
            Codes::Own => None,
        };
        let block_bytes = match mix {
            Some(mix) => mix.code().write(tokens, block),
            None => BlockCode::fitted_to(tokens).write(tokens, block),
        };
        if block_bytes >= text_bytes {
            finder.take_back(text_bytes);
            return None;
        }
        Some(&block[..block_bytes])
    }
}
