//! Splits a message into keys, repetitions of earlier text, and the literal bytes between them.
//!
//! ```text
//! ","pubkey":"  7e7e..4e  ","created_at":1735689600,"kind":7,"tags":[["e","  5c83..a1  "],["p","
//!    joint        key                         words                            key       joint
//! ```
//!
//! A key is looked up once, and so is a *joint*, the short text between two keys. Only what is left
//! is searched word by word.

use super::buffer::{Buffer, PIECE_BYTES};
use super::tokens::{KEY_BYTES, MATCH_BYTES_MAX, MATCH_BYTES_MIN, SEQUENCES_MAX, Sequence, Tokens};
use super::vectors::{CHUNK_BYTES, Vectors};

/// A window of 32 kB holds about 2,000 different strings and words.
const HASH_BITS: u32 = 12;

/// The bytes that are hashed.
const WORD_BYTES: usize = 8;

/// A repetition often ends with the opening quote of a string that is repeated too. So the search goes on
/// this far before its end.
const OVERLAP_BYTES: usize = WORD_BYTES - MATCH_BYTES_MIN;

/// After this much text the finder begins anew.
const TEXT_BYTES: usize = 128 << 10;

pub(super) type Window = Buffer<{ TEXT_BYTES + PIECE_BYTES }>;

pub(super) struct MatchFinder {
    distance_max: usize,
    /// The receiver has `text[start..end]`.
    start: usize,
    end: usize,
    /// The last place for each hash. Only a hint: the bytes are compared.
    places: [u32; 1 << HASH_BITS],
    text: Window,
}

impl MatchFinder {
    pub(super) fn new() -> Box<Self> {
        Box::new(Self { distance_max: 0, start: 0, end: 0, places: [0; _], text: Buffer([0; _]) })
    }

    pub(super) fn text(&self) -> &Window {
        &self.text
    }

    /// Begins with the text of another receiver.
    pub(super) fn begin(&mut self, window_bits: u8) {
        self.distance_max = 1 << window_bits;
        self.clear();
    }

    /// The next text will not depend on earlier ones.
    pub(super) fn reset(&mut self) {
        self.start = self.end;
    }

    /// Before a message of several blocks: where it runs out of room must not depend on forgotten text.
    pub(super) fn drop_forgotten(&mut self) {
        if self.start == self.end {
            self.clear();
        }
    }

    fn clear(&mut self) {
        // A chunk can be read before each text.
        self.start = CHUNK_BYTES;
        self.end = CHUNK_BYTES;
        self.places.fill(0);
    }

    /// Adds the text of one block, and fills `tokens` with it.
    #[inline(always)]
    pub(super) fn push(&mut self, vectors: impl Vectors, text: &[u8], tokens: &mut Tokens) {
        if self.end + text.len() + KEY_BYTES > TEXT_BYTES {
            self.clear();
        }
        let covered = self.end;
        self.end += text.len();
        self.text.0[covered..self.end].copy_from_slice(text);
        // No key goes beyond the end.
        self.text.set(self.end, &[0; CHUNK_BYTES]);
        tokens.start = covered;
        tokens.keys = 0;
        tokens.literal_bytes = 0;
        Splitter { vectors, finder: self, tokens, sequences: 0, covered }.split();
    }
}

struct Splitter<'a, V> {
    vectors: V,
    finder: &'a mut MatchFinder,
    tokens: &'a mut Tokens,
    sequences: usize,
    /// The tokens stand for the text before this place.
    covered: usize,
}

impl<V: Vectors> Splitter<'_, V> {
    #[inline(always)]
    fn split(mut self) {
        let end = self.finder.end;
        let mut is_repeated = false;
        loop {
            let key = self.next_key(end);
            if is_repeated {
                self.extend_last(key);
            }
            if self.lacks_sequence(key) && !self.split_joint(key) {
                self.split_words(key);
                if self.lacks_sequence(key) {
                    self.push(key, 0, 0);
                }
            }
            if key == end {
                break;
            }
            is_repeated = self.split_key();
        }
        self.tokens.sequence_count = self.sequences;
        self.tokens.literals.set(self.tokens.literal_bytes, &[b' '; CHUNK_BYTES]);
    }

    /// Whether no sequence ends at this place.
    #[inline(always)]
    fn lacks_sequence(&self, end: usize) -> bool {
        self.covered < end || self.sequences == 0
    }

    /// The place of the next key, or `end`. A key fills at least one chunk, wherever chunks begin.
    #[inline(always)]
    fn next_key(&self, end: usize) -> usize {
        let text = &self.finder.text;
        let mut at = self.covered + CHUNK_BYTES;
        while at < end {
            if self.vectors.is_hex(text.get(at)) {
                let key = at - self.vectors.hex_suffix(text.get(at - CHUNK_BYTES));
                if self.vectors.is_hex(text.get(key + CHUNK_BYTES)) {
                    return key;
                }
            }
            at += CHUNK_BYTES;
        }
        end
    }

    /// Covers the text before `end`, if it is a known joint.
    #[inline(always)]
    fn split_joint(&mut self, end: usize) -> bool {
        let start = self.covered;
        let bytes = end - start;
        if !(WORD_BYTES..=CHUNK_BYTES).contains(&bytes) {
            return false;
        }
        let ends = self.word(start) ^ self.word(end - WORD_BYTES).rotate_left(5);
        let earlier = self.replace_place(ends, start);
        let is_known = self.common_chunk(start, earlier) >= bytes && self.is_near(start, earlier);
        if is_known {
            self.push(start, bytes, start - earlier);
        }
        is_known
    }

    /// Covers the key that comes next. True if it is repeated.
    #[inline(always)]
    fn split_key(&mut self) -> bool {
        let key = self.covered;
        let Some(earlier) = self.find_key(key) else {
            self.last().keys += 1;
            self.tokens.keys += 1;
            self.covered += KEY_BYTES;
            return false;
        };
        // One repetition can often stand for the last one and the key.
        let last = *self.last();
        let before = usize::from(last.match_bytes);
        let distance = key - earlier;
        let is_one = if usize::from(last.distance) == distance {
            before + KEY_BYTES <= MATCH_BYTES_MAX
        } else {
            earlier >= self.finder.start + before
                && self.common_chunk(key - before, earlier - before) >= before
        };
        if is_one && last.keys == 0 {
            self.last().match_bytes += KEY_BYTES as u8;
            self.last().distance = distance as u16;
            self.covered += KEY_BYTES;
        } else {
            self.push(key, KEY_BYTES, distance);
        }
        true
    }

    /// Extends the repetition of a key by what follows it, unless that cuts a word or a joint.
    #[inline(always)]
    fn extend_last(&mut self, limit: usize) {
        let last = *self.last();
        let earlier = self.covered - usize::from(last.distance);
        let room = limit - self.covered;
        let bytes = self.common_chunk(self.covered, earlier).min(room);
        let is_whole = bytes == room || (bytes >= WORD_BYTES && room > CHUNK_BYTES);
        if is_whole && usize::from(last.match_bytes) + bytes <= MATCH_BYTES_MAX {
            self.last().match_bytes += bytes as u8;
            self.covered += bytes;
        }
    }

    /// The place of an earlier copy.
    #[inline(always)]
    fn find_key(&mut self, key: usize) -> Option<usize> {
        let earlier = self.find_word(key)?;
        let text = &self.finder.text;
        (text.get::<KEY_BYTES>(key) == text.get(earlier)).then_some(earlier)
    }

    /// Finds the repetitions before `end` that include a quote or a space, and seven bytes after it.
    #[inline(always)]
    fn split_words(&mut self, end: usize) {
        let mut block = self.covered;
        while block + WORD_BYTES <= end {
            let mut starts = self.word_starts(block, end);
            while starts != 0 {
                let at = block + starts.trailing_zeros() as usize;
                starts &= starts - 1;
                if let Some(earlier) = self.find_word(at) {
                    self.push_repetition(at, earlier, end);
                    starts &= u64::MAX.unbounded_shl((self.covered - OVERLAP_BYTES - block) as u32);
                }
            }
            block = (block + 2 * CHUNK_BYTES).max(self.covered - OVERLAP_BYTES);
        }
    }

    /// A bit for each quote and space of two chunks, if a whole word fits before `end`.
    #[inline(always)]
    fn word_starts(&self, at: usize, end: usize) -> u64 {
        let starts = self.vectors.word_starts(self.finder.text.get(at));
        starts & u64::MAX >> 63_usize.saturating_sub(end - WORD_BYTES - at)
    }

    /// The place of an earlier copy of the [`WORD_BYTES`] at this one.
    #[inline(always)]
    fn find_word(&mut self, at: usize) -> Option<usize> {
        let word = self.word(at);
        let earlier = self.replace_place(word, at);
        (self.word(earlier) == word && self.is_near(at, earlier)).then_some(earlier)
    }

    /// Extends a repeated word: back by a chunk at most, and forward up to `limit`.
    #[inline(always)]
    fn push_repetition(&mut self, word: usize, earlier: usize, limit: usize) {
        let distance = word - earlier;
        let mut end = word + WORD_BYTES;
        loop {
            let common = self.common_chunk(end, end - distance);
            end += common;
            if common < CHUNK_BYTES || end >= limit {
                break;
            }
        }
        let end = end.min(limit);
        let text = &self.finder.text;
        let before = self
            .vectors
            .common_suffix(text.get(word - CHUNK_BYTES), text.get(earlier - CHUNK_BYTES));
        let before = before.min(earlier - self.finder.start);
        let mut start = (word - before).max(self.covered);
        while end - start > MATCH_BYTES_MAX {
            self.push(start, MATCH_BYTES_MAX - MATCH_BYTES_MIN, distance);
            start = self.covered;
        }
        self.push(start, end - start, distance);
    }

    /// Adds the literals before `start`, and a repetition that begins there.
    #[inline(always)]
    fn push(&mut self, start: usize, bytes: usize, distance: usize) {
        let tokens = &mut *self.tokens;
        let literal_bytes = start - self.covered;
        // Most runs are short, and a call for each would take longer.
        let mut copied = 0;
        while copied < literal_bytes {
            let piece = self.finder.text.get::<{ 2 * CHUNK_BYTES }>(self.covered + copied);
            tokens.literals.set(tokens.literal_bytes + copied, piece);
            copied += piece.len();
        }
        tokens.literal_bytes += literal_bytes;
        self.sequences += 1;
        *self.last() = Sequence {
            literal_bytes: literal_bytes as u16,
            match_bytes: bytes as u8,
            distance: distance as u16,
            keys: 0,
        };
        self.covered = start + bytes;
    }

    #[inline(always)]
    fn last(&mut self) -> &mut Sequence {
        &mut self.tokens.sequences[(self.sequences - 1) % SEQUENCES_MAX]
    }

    /// Returns the place that the hash of `word` had.
    #[inline(always)]
    fn replace_place(&mut self, word: u64, at: usize) -> usize {
        let hash = word.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (64 - HASH_BITS);
        std::mem::replace(&mut self.finder.places[hash as usize], at as u32) as usize
    }

    /// Whether the receiver has the earlier place in its window.
    #[inline(always)]
    fn is_near(&self, at: usize, earlier: usize) -> bool {
        earlier >= self.finder.start && at.wrapping_sub(earlier + 1) < self.finder.distance_max
    }

    #[inline(always)]
    fn common_chunk(&self, at: usize, earlier: usize) -> usize {
        self.vectors.common_prefix(self.finder.text.get(at), self.finder.text.get(earlier))
    }

    #[inline(always)]
    fn word(&self, at: usize) -> u64 {
        u64::from_le_bytes(*self.finder.text.get(at))
    }
}
