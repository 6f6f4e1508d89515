//! The tokeniser, for events and queries alike.
//!
//! Text is split into space-delimited *units* (tokens): words, emoji, and single characters of
//! scripts without word spacing. URLs are split into words. Phrase matching is then a substring
//! search. The index holds *terms*, in which those single characters are *paired* into bigrams.
//!
//! ```text
//! text   Café in 東京都、大阪
//! units  cafe  in  東    京    都  |  大    阪
//! terms  cafe  in  東 京  京 都  都     大 阪  阪
//! ```

mod characters;
mod tokeniser;

use memchr::memmem;

pub(crate) use self::characters::HALF_SPACE;
use self::characters::{Class, is_bigram_char};
use self::tokeniser::{Mode, Tokeniser};
use crate::limits::OCCURRENCES_MAX;

/// The prefixes of NIP-19 keys and ids.
const NIP19_PREFIXES: [&str; 6] = ["npub1", "nprofile1", "note1", "nevent1", "naddr1", "nrelay1"];

/// A token that stops phrases from spanning two fields, or non-adjacent bigram characters.
const PHRASE_BOUNDARY: char = '|';

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Text(String);

impl Default for Text {
    fn default() -> Self {
        Self(" ".to_owned())
    }
}

impl Text {
    pub(crate) fn new(text: &str) -> Self {
        Self::with_parts(text, &mut WordParts::default())
    }

    /// Tokenises `text`, and appends the parts of its compound words to `parts`.
    pub(crate) fn with_parts(text: &str, parts: &mut WordParts) -> Self {
        let mut tokeniser = Tokeniser::new(Mode::Bounded, text.len());
        let mut rest = text;
        while let Some((before, after)) = split_at_mention(rest) {
            tokeniser.push_str(before);
            rest = after;
        }
        tokeniser.push_str(rest);
        parts.extend(&tokeniser.parts);
        Self(tokeniser.units)
    }

    /// Tokenises all of `text`, keeping punctuation and mentions. The result is not for indexing.
    pub(crate) fn exact(text: &str) -> Self {
        let mut tokeniser = Tokeniser::new(Mode::Exact, text.len());
        tokeniser.push_str(text);
        Self(tokeniser.units)
    }

    /// Whether the text contains anything other than punctuation.
    pub(crate) fn has_words(&self) -> bool {
        !self.0.chars().all(is_separator)
    }

    /// The word, if the text is a single one in a script that separates words.
    pub(crate) fn as_word(&self) -> Option<&str> {
        let word = self.0.trim();
        let is_letter = |first| matches!(Class::of(first), Class::Letter(..));
        let is_word = !word.contains(' ') && word.starts_with(is_letter);
        is_word.then_some(word)
    }

    /// Appends another field after a break, so that no phrase can match across the two.
    pub(crate) fn append(&mut self, field: &Self) {
        if !field.is_empty() {
            self.0.push(PHRASE_BOUNDARY);
            self.0 += &field.0;
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.len() == 1
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.0.capacity()
    }

    pub(crate) fn contains(&self, phrase: &Self) -> bool {
        memmem::find(self.0.as_bytes(), phrase.0.as_bytes()).is_some()
    }

    /// Whether the text contains the phrase, allowing its last word to match as a prefix.
    pub(crate) fn contains_prefix(&self, phrase: &Self) -> bool {
        self.0.contains(phrase.0.trim_end())
    }

    pub(crate) fn occurrences(&self, phrase: &Self) -> usize {
        let (finder, mut rest) = (memmem::Finder::new(&phrase.0), self.0.as_bytes());
        let found = std::iter::from_fn(|| finder.find(rest).map(|at| rest = &rest[at + 1..]));
        found.take(OCCURRENCES_MAX).count()
    }

    pub(crate) fn terms(&self) -> Terms<'_> {
        Terms { rest: &self.0[1..], position: 0 }
    }

    /// The number of [terms](Self::terms): one for each unit that is not a break.
    pub(crate) fn term_count(&self) -> usize {
        let count = |byte| memchr::memchr_iter(byte, self.0.as_bytes()).count();
        count(b' ') - 1 - count(PHRASE_BOUNDARY as u8)
    }

    /// The terms that any text containing this phrase must have. A trailing bigram character is
    /// omitted, because in the text it may be paired with the character that follows.
    pub(crate) fn phrase_terms(&self) -> impl Iterator<Item = (u32, &str)> {
        let is_open = self.0.trim_end().ends_with(is_bigram_char);
        self.terms().take(self.term_count() - usize::from(is_open))
    }

    /// The characters from bigram scripts such as Chinese, each of which is searchable by itself.
    pub(crate) fn bigram_chars(&self) -> impl Iterator<Item = &str> {
        let units = if self.0.is_ascii() { "" } else { &self.0 };
        units.matches(is_bigram_char)
    }
}

/// The space-delimited parts of compound words like `BitcoinBob`. Usually empty and unallocated.
#[derive(Clone, Debug, Default)]
pub(crate) struct WordParts(String);

impl WordParts {
    fn extend(&mut self, parts: &str) {
        if self.0.is_empty() && !parts.is_empty() {
            self.0.push(' ');
        }
        self.0 += parts;
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.0.capacity()
    }

    pub(crate) fn contains(&self, word: &Text) -> bool {
        memmem::find(self.0.as_bytes(), word.0.as_bytes()).is_some()
    }

    /// As [`Text::contains_prefix`].
    pub(crate) fn contains_prefix(&self, word: &Text) -> bool {
        self.0.contains(word.0.trim_end())
    }

    pub(crate) fn words(&self) -> impl Iterator<Item = &str> {
        self.0.split_ascii_whitespace()
    }
}

/// The terms of a text, with their positions.
pub(crate) struct Terms<'a> {
    rest: &'a str,
    position: u32,
}

impl<'a> Iterator for Terms<'a> {
    type Item = (u32, &'a str);

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let text = self.rest;
            let mut end = find_space(text)?;
            self.rest = &text[end + 1..];
            self.position += 1;
            if text.starts_with(is_bigram_char)
                && let Some(next) = self.rest.chars().next().filter(|next| is_bigram_char(*next))
            {
                end += 1 + next.len_utf8();
            }
            if !text.starts_with(PHRASE_BOUNDARY) {
                return Some((self.position - 1, &text[..end]));
            }
        }
    }
}

/// The first 16 bytes as a little-endian number, padded with zeros.
#[inline]
pub(crate) fn first_bytes(bytes: &[u8]) -> u128 {
    u128::from_le_bytes(bytes.first_chunk().copied().unwrap_or_else(|| {
        let mut padded = [0; 16];
        padded[..bytes.len()].copy_from_slice(bytes);
        padded
    }))
}

/// Tests the first 16 bytes at once (SWAR), since a loop would mispredict the length of each word.
#[inline]
fn find_space(text: &str) -> Option<usize> {
    const ONES: u128 = u128::MAX / 0xff;
    let zero_at_spaces = first_bytes(text.as_bytes()) ^ (ONES * u128::from(b' '));
    match zero_at_spaces.wrapping_sub(ONES) & !zero_at_spaces & (ONES << 7) {
        0 => memchr::memchr(b' ', text.as_bytes()),
        spaces => Some(spaces.trailing_zeros() as usize / 8),
    }
}

/// Whether the character is whitespace or punctuation.
pub(crate) fn is_separator(character: char) -> bool {
    Class::of(character) == Class::Separator
}

/// Splits the text around its first `nostr:` mention (NIP-27), which clients don't display as text.
fn split_at_mention(text: &str) -> Option<(&str, &str)> {
    memchr::memchr_iter(b':', text.as_bytes()).find_map(|colon| {
        let before = text[..colon].strip_suffix("nostr")?;
        let entity = &text[colon + 1..];
        let is_mention = NIP19_PREFIXES.iter().any(|start| entity.starts_with(start));
        is_mention
            .then(|| (before, entity.trim_start_matches(|one: char| one.is_ascii_alphanumeric())))
    })
}
