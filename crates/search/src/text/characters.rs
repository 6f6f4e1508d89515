//! Classifies and folds characters for the tokeniser, based on their Unicode properties.
//!
//! | script | spelled alike | different |
//! |---|---|---|
//! | all | capitals and small letters; the digits of a value | |
//! | Latin, Greek | a letter with and without marks | |
//! | Cyrillic | stress marks; `ё` and `е` | `й` and `и`, `ї` and `і` |
//! | Arabic, Hebrew, Syriac | vowel points; Arabic and Persian forms of a letter | |
//! | kana | hiragana and katakana | `か` and `が` |
//! | others, such as Devanagari and Thai | | vowel signs and tones |

use std::sync::OnceLock;

use icu_properties::props::{
    DefaultIgnorableCodePoint, EmojiModifier, ExtendedPictographic, GeneralCategory,
    RegionalIndicator, Script,
};
use icu_properties::{CodePointMapData, CodePointSetData};
use unicode_normalization::char::{
    canonical_combining_class, decompose_canonical, is_combining_mark,
};
use unicode_normalization::{IsNormalized, is_nfkc_quick};

/// Character properties are cached lazily, in pages of this many code points. The cache covers the
/// first two Unicode planes, and takes at most 2 MiB.
const PAGE_CHARS: usize = 256;
const PAGES: usize = 512;

pub(crate) const HALF_SPACE: char = '\u{200c}';

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    /// A letter or digit, folded to one or two characters: `ß` becomes `ss`.
    Letter(char, Option<char>, Case),
    /// A character from a script without word spacing, indexed as bigrams. See [`is_bigram_char`].
    Bigram(char),
    /// A combining mark that is significant, such as a Devanagari vowel sign.
    Mark,
    /// An accent or invisible character, which is dropped without ending the word.
    Ignored,
    /// An emoji, which is a token of its own and is not normalised.
    Emoji,
    /// A symbol such as `₿` or `✓`, which is a token of its own.
    Sign,
    SkinTone,
    /// The zero-width joiner, which combines two emoji into one.
    Joiner,
    /// The zero-width non-joiner, or Persian half-space, which divides a word into parts.
    HalfSpace,
    /// A regional indicator. Two of them form a country's flag.
    RegionalIndicator,
    /// A tag character. After a black flag emoji, these spell out a region.
    FlagTag,
    /// The combining keycap, which turns the preceding digit into an emoji.
    Keycap,
    Separator,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Case {
    Upper,
    /// Lower case, or a letter that has no case.
    Lower,
    Digit,
    /// Not a letter's case: a half-space has ended the part, so that any letter begins a new one.
    Break,
}

#[derive(Clone, Copy)]
struct CharProperties {
    class: Class,
    is_stable: bool,
}

impl CharProperties {
    #[inline]
    fn of(character: char) -> Self {
        static TABLE: [OnceLock<Box<[CharProperties]>>; PAGES] = [const { OnceLock::new() }; PAGES];
        let number = character as usize / PAGE_CHARS;
        let Some(page) = TABLE.get(number) else { return Self::look_up(character) };
        let page = page.get_or_init(|| {
            let codes = number * PAGE_CHARS..(number + 1) * PAGE_CHARS;
            let characters = codes.map(|code| char::from_u32(code as u32).unwrap_or_default());
            characters.map(Self::look_up).collect()
        });
        page[character as usize % PAGE_CHARS]
    }

    #[cold]
    fn look_up(character: char) -> Self {
        let is_stable = canonical_combining_class(character) == 0
            && is_nfkc_quick(std::iter::once(character)) == IsNormalized::Yes;
        Self { class: Class::look_up(character), is_stable }
    }
}

/// The quick check for NFKC (UAX #15). Most words have only stable characters, which need no context.
pub(super) fn is_normalised(word: &str) -> bool {
    word.is_ascii()
        || word.chars().all(|character| CharProperties::of(character).is_stable)
        || is_nfkc_quick(word.chars()) == IsNormalized::Yes
}

impl Class {
    #[inline]
    pub(super) fn of(character: char) -> Self {
        CharProperties::of(character).class
    }

    fn look_up(character: char) -> Self {
        match character {
            HALF_SPACE => Self::HalfSpace,
            '\u{200d}' => Self::Joiner,
            '\u{20e3}' => Self::Keycap,
            '\u{e0020}'..='\u{e007f}' => Self::FlagTag,
            // NFKC would spell these Arabic ligatures out, and make a text 11 times as long.
            '\u{fdfa}' | '\u{fdfb}' => Self::Emoji,
            // The tatweel only stretches an Arabic word.
            '\u{640}' => Self::Ignored,
            // Apostrophes that Unicode classifies as letters, but that users type as `'`.
            '\u{2bb}' | '\u{2bc}' => Self::Separator,
            _ if character.is_ascii_punctuation() => Self::Separator,
            _ if is_bigram_char(character) => Self::Bigram(to_hiragana(character)),
            _ if CodePointSetData::new::<DefaultIgnorableCodePoint>().contains(character) => {
                Self::Ignored
            }
            _ if CodePointSetData::new::<EmojiModifier>().contains(character) => Self::SkinTone,
            _ if CodePointSetData::new::<RegionalIndicator>().contains(character) => {
                Self::RegionalIndicator
            }
            _ if CodePointSetData::new::<ExtendedPictographic>().contains(character) => Self::Emoji,
            _ if is_combining_mark(character) => Self::of_mark(character),
            _ => match category(character) {
                GeneralCategory::DecimalNumber => {
                    Self::Letter(fold_digit(character), None, Case::Digit)
                }
                GeneralCategory::OtherSymbol | GeneralCategory::CurrencySymbol => Self::Sign,
                _ if character.is_alphanumeric() => Self::of_letter(character),
                _ => Self::Separator,
            },
        }
    }

    fn of_mark(mark: char) -> Self {
        match script(mark) {
            Script::Inherited
            | Script::Cyrillic
            | Script::Arabic
            | Script::Hebrew
            | Script::Syriac => Self::Ignored,
            _ => Self::Mark,
        }
    }

    fn of_letter(letter: char) -> Self {
        let case = if letter.is_uppercase() { Case::Upper } else { Case::Lower };
        // A round trip through upper case unifies `ς` and `σ`, `ı` and `i`, `ß` and `ss`.
        let capitals = without_marks(letter).to_lowercase().flat_map(char::to_uppercase);
        let mut folded = capitals.flat_map(char::to_lowercase);
        match folded.next().unwrap_or(letter) {
            'æ' => Self::Letter('a', Some('e'), case),
            'œ' => Self::Letter('o', Some('e'), case),
            first => Self::Letter(fold_letter(first), folded.next(), case),
        }
    }
}

/// Whether the character belongs to a script in which spaces do not delimit words.
pub(super) fn is_bigram_char(character: char) -> bool {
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

fn script(character: char) -> Script {
    CodePointMapData::<Script>::new().get(character)
}

fn category(character: char) -> GeneralCategory {
    CodePointMapData::<GeneralCategory>::new().get(character)
}

fn without_marks(letter: char) -> char {
    let mut base = None;
    if matches!(script(letter), Script::Latin | Script::Greek) {
        decompose_canonical(letter, |part| _ = base.get_or_insert(part));
    }
    base.unwrap_or(letter)
}

/// Folds lower-case letters that users often substitute, where stripping marks doesn't cover it.
fn fold_letter(letter: char) -> char {
    match letter {
        'ø' => 'o',
        'ł' => 'l',
        'đ' => 'd',
        'ħ' => 'h',
        'ŧ' => 't',
        // Other Cyrillic letters with diacritics are distinct letters, and are not folded.
        'ё' | 'ѐ' => 'е',
        'ѝ' => 'и',
        // Alef with madda, hamza or wasla.
        '\u{622}' | '\u{623}' | '\u{625}' | '\u{671}' => '\u{627}',
        // Yeh without dots, and the Persian one.
        '\u{649}' | '\u{6cc}' => '\u{64a}',
        // Teh marbuta, and the Persian heh with hamza.
        '\u{629}' | '\u{6c0}' => '\u{647}',
        // The Persian kaf.
        '\u{6a9}' => '\u{643}',
        letter => letter,
    }
}

/// Converts any decimal digit to ASCII. Unicode encodes digits in consecutive runs from 0 to 9.
fn fold_digit(digit: char) -> char {
    let before = ('\0'..digit).rev();
    let place = before.take_while(|one| category(*one) == GeneralCategory::DecimalNumber).count();
    char::from(b'0' + (place % 10) as u8)
}

/// Converts katakana to hiragana. Unicode encodes both in the same order.
fn to_hiragana(character: char) -> char {
    const KATAKANA_OFFSET: u32 = 'ア' as u32 - 'あ' as u32;
    match character {
        'ァ'..='ヶ' | 'ヽ' | 'ヾ' => {
            char::from_u32(u32::from(character) - KATAKANA_OFFSET).unwrap_or(character)
        }
        _ => character,
    }
}
