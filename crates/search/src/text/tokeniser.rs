//! Writes the units of a text, character by character.

use unicode_normalization::{IsNormalized, UnicodeNormalization, is_nfkc_quick};

use super::BREAK;
use super::characters::{Case, Class};
use crate::limits::{PART_CHARS_MIN, PARTS_MAX, UNITS_BYTES_MAX, WORD_CHARS_MAX};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// Long words and texts are cut, and punctuation only separates.
    Bounded,
    /// Nothing is cut, and each punctuation mark is a unit.
    Exact,
}

pub(super) struct Tokeniser {
    mode: Mode,
    pub(super) units: String,
    /// The parts of words such as `BitcoinBob`, each followed by a space.
    pub(super) parts: String,
    /// Where the last word or symbol begins in `units`.
    start: usize,
    /// The characters of the word that is not finished.
    word_chars: usize,
    /// The case of that word's last letter.
    case: Case,
    /// The characters of that word before it changed to this case.
    case_start: usize,
    /// Where in `units` the second and later parts of that word begin.
    cuts: Vec<usize>,
    previous: Previous,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Previous {
    Paired,
    /// A paired character, and then a separator.
    PairedApart,
    Symbol,
    /// A symbol, and then a joiner.
    Joiner,
    /// The first letter of a flag.
    FlagLetter,
    Other,
}

impl Tokeniser {
    pub(super) fn new(mode: Mode, text_bytes: usize) -> Self {
        let mut units = String::with_capacity(text_bytes + 2);
        units.push(' ');
        Self {
            mode,
            units,
            parts: String::new(),
            start: 0,
            word_chars: 0,
            case: Case::Lower,
            case_start: 0,
            cuts: Vec::new(),
            previous: Previous::Other,
        }
    }

    pub(super) fn push_str(&mut self, text: &str) {
        if text.is_ascii() || is_nfkc_quick(text.chars()) == IsNormalized::Yes {
            text.chars().for_each(|character| self.push(character));
        } else {
            // NFKC would turn emoji such as `™` into letters of the word before them.
            let is_emoji = |one: char| Class::of(one) == Class::Emoji;
            for piece in text.split_inclusive(is_emoji) {
                let (before, emoji) = piece.split_at(piece.trim_end_matches(is_emoji).len());
                self.push_normalised(before);
                emoji.chars().for_each(|character| self.push(character));
            }
        }
        self.separate();
    }

    /// Nothing composes across a space, so the many ASCII words of a text can skip the slow normaliser.
    fn push_normalised(&mut self, text: &str) {
        for word in text.split_inclusive(' ') {
            if word.is_ascii() {
                self.push_while_there_is_room(word.chars());
            } else {
                self.push_while_there_is_room(word.nfkc());
            }
        }
    }

    fn push_while_there_is_room(&mut self, characters: impl Iterator<Item = char>) {
        for character in characters {
            if self.units.len() >= UNITS_BYTES_MAX && self.mode == Mode::Bounded {
                break;
            }
            self.push(character);
        }
    }

    #[inline]
    fn push(&mut self, character: char) {
        match character {
            'a'..='z' => self.push_letter(character, Case::Lower),
            'A'..='Z' => self.push_letter(character.to_ascii_lowercase(), Case::Upper),
            '0'..='9' => self.push_letter(character, Case::Digit),
            '\0'..='\x7f' => self.push_separator(character),
            _ => self.push_non_ascii(character),
        }
    }

    fn push_non_ascii(&mut self, character: char) {
        match Class::of(character) {
            Class::Letter(first, second, case) => {
                self.push_letter(first, case);
                if let Some(second) = second {
                    self.push_letter(second, case);
                }
            }
            Class::Paired(character) => {
                self.end_word();
                if self.previous == Previous::PairedApart {
                    self.units.extend([BREAK, ' ']);
                }
                self.units.extend([character, ' ']);
                self.previous = Previous::Paired;
            }
            // After a Latin letter, or without a letter, it is a decoration.
            Class::Mark if self.units.ends_with(|last: char| last.is_ascii()) => {}
            Class::Mark => self.push_letter(character, self.case),
            Class::Emoji if self.previous == Previous::Joiner => {
                self.extend_symbol(character);
            }
            Class::SkinTone if self.previous == Previous::Symbol => {}
            Class::Emoji | Class::Sign | Class::SkinTone => self.push_symbol(character),
            Class::Joiner if self.previous == Previous::Symbol => self.previous = Previous::Joiner,
            Class::FlagLetter if self.previous == Previous::FlagLetter => {
                self.extend_symbol(character);
            }
            Class::FlagLetter => {
                self.push_symbol(character);
                self.previous = Previous::FlagLetter;
            }
            Class::FlagTag if self.follows_black_flag() => self.extend_symbol(character),
            Class::Keycap => self.push_keycap(character),
            Class::Ignored | Class::Joiner | Class::FlagTag => {}
            Class::Separator => self.push_separator(character),
        }
    }

    #[inline]
    fn push_letter(&mut self, letter: char, case: Case) {
        if self.word_chars == 0 {
            self.start = self.units.len();
            self.case = case;
            self.case_start = 0;
            self.previous = Previous::Other;
        } else if case != self.case {
            self.change_case(letter, case);
        }
        self.units.push(letter);
        self.word_chars += 1;
    }

    /// Notes where parts begin: `Bitcoin|Bob`, `bob|21`, `HTTP|Server`, but not `UR|Ls`.
    fn change_case(&mut self, letter: char, case: Case) {
        let before = std::mem::replace(&mut self.case, case);
        let since = std::mem::replace(&mut self.case_start, self.word_chars);
        if self.cuts.len() >= PARTS_MAX {
            return;
        }
        if (before, case) != (Case::Upper, Case::Lower) {
            self.cuts.push(self.units.len());
        } else if self.word_chars - since > PART_CHARS_MIN && letter != 's' {
            self.cuts.push(self.units.floor_char_boundary(self.units.len() - 1));
        }
    }

    fn push_symbol(&mut self, symbol: char) {
        self.end_word();
        self.start = self.units.len();
        self.units.extend([symbol, ' ']);
        self.previous = Previous::Symbol;
    }

    /// Adds to the last unit, which is a symbol.
    fn extend_symbol(&mut self, character: char) {
        if self.units.len() - self.start < WORD_CHARS_MAX * char::MAX.len_utf8() {
            self.units.pop();
            self.units.extend([character, ' ']);
        }
        self.previous = Previous::Symbol;
    }

    fn follows_black_flag(&self) -> bool {
        self.previous == Previous::Symbol && self.units[self.start..].starts_with('🏴')
    }

    /// The digit stays a word, apart from the letters before it.
    fn push_keycap(&mut self, keycap: char) {
        if self.word_chars > 1
            && self.case == Case::Digit
            && let Some(digit) = self.units.pop()
        {
            self.word_chars -= 1;
            self.end_word();
            self.push_letter(digit, Case::Digit);
        }
        self.push_symbol(keycap);
    }

    #[inline]
    fn push_separator(&mut self, character: char) {
        if self.mode == Mode::Bounded || character.is_whitespace() {
            return self.separate();
        }
        self.end_word();
        let is_apostrophe = matches!(character, '‘' | '’' | '\u{2bb}' | '\u{2bc}');
        self.units.extend([if is_apostrophe { '\'' } else { character }, ' ']);
        self.previous = Previous::Other;
    }

    #[inline]
    fn separate(&mut self) {
        self.end_word();
        self.previous = match self.previous {
            Previous::Paired | Previous::PairedApart => Previous::PairedApart,
            _ => Previous::Other,
        };
    }

    #[inline]
    fn end_word(&mut self) {
        let chars = std::mem::take(&mut self.word_chars);
        if chars == 0 {
            return;
        }
        if !self.cuts.is_empty() {
            self.keep_parts();
        }
        if chars > WORD_CHARS_MAX
            && self.mode == Mode::Bounded
            && let Some((end, _)) = self.units[self.start..].char_indices().nth(WORD_CHARS_MAX)
        {
            self.units.truncate(self.start + end);
        }
        self.units.push(' ');
    }

    /// A word with very many parts, or with several numbers, is a key or a hash.
    fn keep_parts(&mut self) {
        let starts = std::iter::once(&self.start).chain(&self.cuts);
        let ends = self.cuts.iter().copied().chain([self.units.len()]);
        let parts = starts.zip(ends).map(|(start, end)| &self.units[*start..end]);
        let is_number = |part: &&str| part.starts_with(|first: char| first.is_ascii_digit());
        if self.cuts.len() < PARTS_MAX && parts.clone().filter(is_number).count() <= 1 {
            for part in parts.filter(|part| !is_number(part)) {
                if (PART_CHARS_MIN..=WORD_CHARS_MAX).contains(&part.chars().count()) {
                    self.parts.extend([part, " "]);
                }
            }
        }
        self.cuts.clear();
    }
}
