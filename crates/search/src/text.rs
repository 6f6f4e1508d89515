//! The tokeniser, for events and queries alike.
//!
//! A text becomes *units* with a space on both sides: words, and single characters of the scripts
//! that do not separate words. So a phrase is in a text exactly if it is a substring. The index holds
//! *terms*, in which such a character is paired with the next one.
//!
//! ```text
//! text   Café in 東京都、大阪
//! units  cafe  in  東    京    都  |  大    阪
//! terms  cafe  in  東 京  京 都  都     大 阪  阪
//! ```

use memchr::memmem;
use unicode_normalization::char::{decompose_canonical, is_combining_mark};
use unicode_normalization::{IsNormalized, UnicodeNormalization, is_nfkc_quick};

use crate::limits::{OCCURRENCES_MAX, UNITS_BYTES_MAX, WORD_CHARS_MAX};

/// The unit between two fields, and between paired characters that were not adjacent.
const BREAK: char = '|';

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Text(String);

impl Text {
    pub(crate) fn new(text: &str) -> Self {
        let mut units = String::with_capacity(text.len() + 2);
        units.push(' ');
        let mut tokeniser = Tokeniser { units, word_chars: 0, previous: Previous::Other };
        let mut rest = text;
        while let Some((before, host, after)) = split_url(rest) {
            tokeniser.push_str(before);
            tokeniser.push_str(host);
            rest = after;
        }
        tokeniser.push_str(rest);
        Self(tokeniser.units)
    }

    /// Adds another field. No phrase of words spans both.
    pub(crate) fn append(&mut self, field: &Self) {
        if !field.is_empty() {
            self.0.push(BREAK);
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

    /// Whether it contains the phrase, whose last word may be unfinished.
    pub(crate) fn contains_prefix(&self, phrase: &Self) -> bool {
        self.0.contains(phrase.0.trim_end())
    }

    pub(crate) fn occurrences(&self, phrase: &Self) -> usize {
        let (finder, mut rest) = (memmem::Finder::new(&phrase.0), self.0.as_bytes());
        let found = std::iter::from_fn(|| finder.find(rest).map(|at| rest = &rest[at + 1..]));
        found.take(OCCURRENCES_MAX).count()
    }

    pub(crate) fn terms(&self) -> Terms<'_> {
        Terms::new(&self.0)
    }

    /// The terms that every text with this phrase has. A paired character at the end is none: the
    /// text may continue after it.
    pub(crate) fn phrase_terms(&self) -> impl Iterator<Item = (u32, &str)> {
        let is_open = self.0.trim_end().ends_with(is_paired);
        self.terms().take(self.terms().count() - usize::from(is_open))
    }

    /// Each is a word that can be searched for.
    pub(crate) fn paired_characters(&self) -> impl Iterator<Item = &str> {
        let units = if self.0.is_ascii() { "" } else { &self.0 };
        units.matches(is_paired)
    }
}

/// The terms of a text, with their positions.
pub(crate) struct Terms<'a> {
    rest: &'a str,
    position: u32,
}

impl<'a> Terms<'a> {
    /// `units` comes from [`Text::as_str`].
    pub(crate) fn new(units: &'a str) -> Self {
        Self { rest: &units[1..], position: 0 }
    }
}

impl<'a> Iterator for Terms<'a> {
    type Item = (u32, &'a str);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let text = self.rest;
            let mut end = text.bytes().position(|byte| byte == b' ')?;
            self.rest = &text[end + 1..];
            self.position += 1;
            if text.starts_with(is_paired)
                && let Some(next) = self.rest.chars().next().filter(|next| is_paired(*next))
            {
                end += 1 + next.len_utf8();
            }
            if !text.starts_with(BREAK) {
                return Some((self.position - 1, &text[..end]));
            }
        }
    }
}

struct Tokeniser {
    units: String,
    /// Of the word that is not finished.
    word_chars: usize,
    previous: Previous,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Previous {
    Paired,
    /// A paired character, and then a separator.
    PairedApart,
    Other,
}

impl Tokeniser {
    fn push_str(&mut self, text: &str) {
        if text.is_ascii() || is_nfkc_quick(text.chars()) == IsNormalized::Yes {
            text.chars().for_each(|character| self.push(character));
        } else {
            // These Arabic ligatures are whole phrases, and would make a text 11 times as long.
            let characters = text.chars().filter(|one| !matches!(one, '\u{fdfa}' | '\u{fdfb}'));
            for character in characters.nfkc() {
                if self.units.len() >= UNITS_BYTES_MAX {
                    break;
                }
                self.push(character);
            }
        }
        self.separate();
    }

    #[inline]
    fn push(&mut self, character: char) {
        match character {
            'a'..='z' | 'A'..='Z' | '0'..='9' => self.push_letter(character.to_ascii_lowercase()),
            '\0'..='\x7f' => self.separate(),
            _ => self.push_non_ascii(character),
        }
    }

    fn push_non_ascii(&mut self, character: char) {
        if is_paired(character) {
            self.end_word();
            if self.previous == Previous::PairedApart {
                self.units.extend([BREAK, ' ']);
            }
            self.units.extend([character, ' ']);
            self.previous = Previous::Paired;
        } else if is_invisible(character) {
            // The word continues.
        } else if is_combining_mark(character) {
            // After a Latin letter it is an accent. In Indic scripts it is a vowel.
            if !self.units.ends_with(|last: char| last.is_ascii()) {
                self.push_letter(character);
            }
        } else if character.is_alphanumeric() {
            match character.to_lowercase().next().unwrap_or(character) {
                'ß' => "ss".chars().for_each(|letter| self.push_letter(letter)),
                letter => self.push_letter(base_letter(letter)),
            }
        } else {
            self.separate();
        }
    }

    fn push_letter(&mut self, letter: char) {
        if self.word_chars < WORD_CHARS_MAX {
            self.units.push(letter);
            self.word_chars += 1;
        }
        self.previous = Previous::Other;
    }

    fn separate(&mut self) {
        self.end_word();
        if self.previous == Previous::Paired {
            self.previous = Previous::PairedApart;
        }
    }

    fn end_word(&mut self) {
        if std::mem::take(&mut self.word_chars) > 0 {
            self.units.push(' ');
        }
    }
}

/// The text before the first URL, its host, and the text after it. A mention (NIP-27) has no host.
fn split_url(text: &str) -> Option<(&str, &str, &str)> {
    let mut colons = memchr::memchr_iter(b':', text.as_bytes());
    let is_mention = |at: usize| text[..at].ends_with("nostr") && text[at..].starts_with(":n");
    let at = colons.find(|at| text[*at..].starts_with("://") || is_mention(*at))?;
    if is_mention(at) {
        let after = text[at + 1..].trim_start_matches(|next: char| next.is_ascii_alphanumeric());
        return Some((&text[..at - "nostr".len()], "", after));
    }
    let before = text[..at].trim_end_matches(|scheme: char| scheme.is_ascii_alphabetic());
    let rest = &text[at + "://".len()..];
    // Japanese continues without a space, and Markdown after a bracket.
    let end = rest.find(|next: char| !next.is_ascii_graphic() || "\")>]".contains(next));
    let (url, after) = rest.split_at(end.unwrap_or(rest.len()));
    let host = url.split(['/', '?', '#', ':']).next()?;
    Some((before, host.trim_start_matches("www."), after))
}

/// A lower-case letter without its accent, if it is a Latin one.
fn base_letter(letter: char) -> char {
    let mut base = None;
    if matches!(letter, '\u{c0}'..='\u{24f}' | '\u{1e00}'..='\u{1eff}') {
        decompose_canonical(letter, |part| _ = base.get_or_insert(part));
    }
    match base.unwrap_or(letter) {
        'ø' => 'o',
        'ł' => 'l',
        'đ' => 'd',
        'ħ' => 'h',
        'ı' => 'i',
        // The form at the end of a word, which capitals do not have.
        'ς' => 'σ',
        letter => letter,
    }
}

/// Whether the character belongs to a script in which spaces do not delimit words.
fn is_paired(character: char) -> bool {
    !character.is_ascii()
        && matches!(
            u32::from(character),
            0x0e01..=0x0e3a | 0x0e40..=0x0eff // Thai, Lao
            | 0x1000..=0x1049 | 0x1050..=0x109f // Burmese
            | 0x1780..=0x17d3 // Khmer
            | 0x3041..=0x3096 | 0x309d..=0x309f | 0x30a1..=0x30fa | 0x30fc..=0x30ff // kana
            | 0x3005..=0x3007 | 0x3400..=0x4dbf | 0x4e00..=0x9fff | 0xf900..=0xfaff // Han
            | 0x2_0000..=0x3_ffff // rare Han
            | 0xac00..=0xd7a3 // Hangul: Korean attaches particles to words
        )
}

/// Soft hyphens, characters without width, and variation selectors.
fn is_invisible(character: char) -> bool {
    matches!(
        u32::from(character),
        0xad | 0x200b..=0x200f | 0x2060 | 0xfe00..=0xfe0f | 0xfeff | 0xe_0100..=0xe_01ef
    )
}
