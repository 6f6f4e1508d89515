//! The state machine that splits text into normalised tokens, one character at a time.

use std::hint::select_unpredictable;

use unicode_normalization::UnicodeNormalization;

use super::characters::{Case, Class, is_normalised};
use super::{PHRASE_BOUNDARY, find_space};
use crate::limits::{TOKENISED_BYTES_MAX, WORD_CHARS_MAX, WORD_PART_CHARS_MIN, WORD_PARTS_MAX};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// Truncates long words and texts, and treats punctuation as a separator.
    Bounded,
    /// Truncates nothing, and emits each punctuation mark as a token.
    Exact,
}

pub(super) struct Tokeniser {
    mode: Mode,
    pub(super) units: String,
    /// The parts of words such as `BitcoinBob`, each followed by a space.
    pub(super) parts: String,
    /// Where the last word or symbol begins in `units`.
    start: usize,
    /// The number of characters in the current word so far.
    word_chars: usize,
    /// The case of the current word's last letter.
    case: Case,
    /// The character offset in the current word at which the case last changed.
    case_start: usize,
    /// The offsets in `units` at which the current word splits into parts.
    part_starts: Vec<usize>,
    previous: PreviousChar,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PreviousChar {
    Bigram,
    /// A bigram character followed by a separator.
    SeparatedBigram,
    Symbol,
    /// A symbol, and then a joiner.
    Joiner,
    /// The first of a flag emoji's two regional indicators.
    RegionalIndicator,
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
            part_starts: Vec::new(),
            previous: PreviousChar::Other,
        }
    }

    /// Tokenises `text`. NFKC is slow but never spans a space, so it runs only on words that need
    /// it.
    pub(super) fn push_str(&mut self, mut text: &str) {
        while !text.is_empty() && self.bytes_left() > 0 {
            text = self.push_plain_words(text);
            let end = find_space(text).map_or(text.len(), |at| at + 1);
            let (word, rest) = text.split_at(end);
            if is_normalised(word) {
                self.push_up_to_limit(word.chars());
            } else {
                self.push_normalised(word);
            }
            text = rest;
        }
        self.separate();
    }

    /// Fast path: copies leading lower-case ASCII words unchanged, and returns the remaining text.
    fn push_plain_words<'t>(&mut self, text: &'t str) -> &'t str {
        let mut end = 0;
        for (at, byte) in text.bytes().take(self.bytes_left()).enumerate() {
            // Avoid short-circuit operators, which would cause a branch misprediction per word.
            let ends_word = (byte == b' ') & (1..=WORD_CHARS_MAX).contains(&(at - end));
            if u8::from(byte.is_ascii_lowercase()) + u8::from(ends_word) == 0 {
                break;
            }
            end = select_unpredictable(ends_word, at + 1, end);
        }
        let (words, rest) = text.split_at(end);
        if !words.is_empty() {
            self.units += words;
            self.previous = PreviousChar::Other;
        }
        rest
    }

    fn push_normalised(&mut self, word: &str) {
        // NFKC would turn emoji such as `™` into letters of the word before them.
        let is_emoji = |one: char| Class::of(one) == Class::Emoji;
        for piece in word.split_inclusive(is_emoji) {
            let (before, emoji) = piece.split_at(piece.trim_end_matches(is_emoji).len());
            self.push_up_to_limit(before.nfkc());
            self.push_up_to_limit(emoji.chars());
        }
    }

    fn push_up_to_limit(&mut self, characters: impl Iterator<Item = char>) {
        for character in characters {
            if self.bytes_left() == 0 {
                break;
            }
            self.push(character);
        }
    }

    /// How many more bytes of output are allowed.
    fn bytes_left(&self) -> usize {
        match self.mode {
            Mode::Bounded => TOKENISED_BYTES_MAX.saturating_sub(self.units.len()),
            Mode::Exact => usize::MAX,
        }
    }

    #[inline(always)]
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
            Class::Bigram(character) => {
                self.end_word();
                if self.previous == PreviousChar::SeparatedBigram {
                    self.units.extend([PHRASE_BOUNDARY, ' ']);
                }
                self.units.push(character);
                self.units.push(' ');
                self.previous = PreviousChar::Bigram;
            }
            // Drop a mark that follows a Latin letter or no letter, since it is only decorative.
            Class::Mark if self.units.ends_with(|last: char| last.is_ascii()) => {}
            Class::Mark => self.push_letter(character, self.case),
            Class::Emoji if self.previous == PreviousChar::Joiner => {
                self.extend_symbol(character);
            }
            Class::SkinTone if self.previous == PreviousChar::Symbol => {}
            Class::Emoji | Class::Sign | Class::SkinTone => self.push_symbol(character),
            Class::Joiner if self.previous == PreviousChar::Symbol => {
                self.previous = PreviousChar::Joiner
            }
            Class::RegionalIndicator if self.previous == PreviousChar::RegionalIndicator => {
                self.extend_symbol(character);
            }
            Class::RegionalIndicator => {
                self.push_symbol(character);
                self.previous = PreviousChar::RegionalIndicator;
            }
            Class::FlagTag if self.follows_black_flag() => self.extend_symbol(character),
            // After a mark, as in Indic scripts, it only changes how two consonants are drawn.
            Class::HalfSpace if self.units.ends_with(|last| Class::of(last) == Class::Mark) => {}
            Class::HalfSpace => self.case = Case::Break,
            Class::Keycap => self.push_keycap(character),
            Class::Ignored | Class::Joiner | Class::FlagTag => {}
            Class::Separator => self.push_separator(character),
        }
    }

    #[inline(always)]
    fn push_letter(&mut self, letter: char, case: Case) {
        if self.word_chars == 0 {
            self.start = self.units.len();
            self.case = case;
            self.case_start = 0;
            self.previous = PreviousChar::Other;
        } else if case != self.case {
            self.change_case(letter, case);
        }
        self.units.push(letter);
        self.word_chars += 1;
    }

    /// Records compound word boundaries: `Bitcoin|Bob`, `bob|21`, `HTTP|Server`, but not `UR|Ls`.
    fn change_case(&mut self, letter: char, case: Case) {
        let before = std::mem::replace(&mut self.case, case);
        let since = std::mem::replace(&mut self.case_start, self.word_chars);
        if self.part_starts.len() >= WORD_PARTS_MAX {
            return;
        }
        if (before, case) != (Case::Upper, Case::Lower) {
            self.part_starts.push(self.units.len());
        } else if self.word_chars - since > WORD_PART_CHARS_MIN && letter != 's' {
            self.part_starts.push(self.units.floor_char_boundary(self.units.len() - 1));
        }
    }

    fn push_symbol(&mut self, symbol: char) {
        self.end_word();
        self.start = self.units.len();
        self.units.extend([symbol, ' ']);
        self.previous = PreviousChar::Symbol;
    }

    /// Appends a character to the last token, which must be a symbol.
    fn extend_symbol(&mut self, character: char) {
        if self.units.len() - self.start < WORD_CHARS_MAX * char::MAX.len_utf8() {
            self.units.pop();
            self.units.extend([character, ' ']);
        }
        self.previous = PreviousChar::Symbol;
    }

    fn follows_black_flag(&self) -> bool {
        self.previous == PreviousChar::Symbol && self.units[self.start..].starts_with('🏴')
    }

    /// Emits a keycap emoji. Its digit becomes a separate token from any letters before it.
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
        self.previous = PreviousChar::Other;
    }

    #[inline]
    fn separate(&mut self) {
        self.end_word();
        self.previous = match self.previous {
            PreviousChar::Bigram | PreviousChar::SeparatedBigram => PreviousChar::SeparatedBigram,
            _ => PreviousChar::Other,
        };
    }

    #[inline]
    fn end_word(&mut self) {
        let chars = std::mem::take(&mut self.word_chars);
        if chars == 0 {
            return;
        }
        if !self.part_starts.is_empty() {
            self.save_word_parts();
        }
        if chars > WORD_CHARS_MAX
            && self.mode == Mode::Bounded
            && let Some((end, _)) = self.units[self.start..].char_indices().nth(WORD_CHARS_MAX)
        {
            self.units.truncate(self.start + end);
        }
        self.units.push(' ');
    }

    /// Saves the word's parts, unless many parts or several numbers suggest a key or hash.
    fn save_word_parts(&mut self) {
        let starts = std::iter::once(&self.start).chain(&self.part_starts);
        let ends = self.part_starts.iter().copied().chain([self.units.len()]);
        let parts = starts.zip(ends).map(|(start, end)| &self.units[*start..end]);
        let is_number = |part: &&str| part.starts_with(|first: char| first.is_ascii_digit());
        if self.part_starts.len() < WORD_PARTS_MAX && parts.clone().filter(is_number).count() <= 1 {
            for part in parts.filter(|part| !is_number(part)) {
                if (WORD_PART_CHARS_MIN..=WORD_CHARS_MAX).contains(&part.chars().count()) {
                    self.parts.extend([part, " "]);
                }
            }
        }
        self.part_starts.clear();
    }
}

#[cfg(test)]
mod tests {
    use rand::RngExt;
    use zeolite_testkit::for_seeds;

    use super::*;

    #[test]
    fn fast_paths_produce_same_tokens_as_full_normalisation() {
        const TEXT_FRAGMENTS: [&str; 20] = [
            " ",
            " ",
            " ",
            "a",
            "the ",
            "abcdefghijkl",
            "Bob",
            "7",
            "|",
            "\n",
            "é",
            "\u{301}",
            "ﬁ",
            "™",
            "東",
            "ｶ",
            "\u{200d}",
            "🇩",
            "\u{20e3}",
            "\u{93e}",
        ];
        for_seeds(200, |rng| {
            let text: String = (0..300).map(|_| TEXT_FRAGMENTS[rng.random_range(0..20)]).collect();
            let units = crate::text::Text::new(&text);
            assert_eq!(units.term_count(), units.terms().count());
            for (at, _) in text.char_indices() {
                assert_eq!(find_space(&text[at..]), text[at..].find(' '));
            }
            for mode in [Mode::Bounded, Mode::Exact] {
                let (mut fast, mut slow) = (Tokeniser::new(mode, 0), Tokeniser::new(mode, 0));
                fast.push_str(&text);
                slow.push_normalised(&text);
                slow.separate();
                assert_eq!((fast.units, fast.parts), (slow.units, slow.parts), "{text:?}");
            }
        });
    }
}
