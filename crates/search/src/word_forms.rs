//! The related forms of a word: English plurals, and the Arabic and Hebrew definite article. They are
//! expanded at query time, so they take no space in the index.

use std::ops::RangeInclusive;

use crate::limits::WORD_CHARS_MAX;

/// The articles that are written as a prefix, each with the Unicode block of its script.
const ARTICLES: [(&str, RangeInclusive<char>); 2] =
    [(ARABIC_ARTICLE, '\u{600}'..='\u{6ff}'), (HEBREW_ARTICLE, '\u{590}'..='\u{5ff}')];
const ARABIC_ARTICLE: &str = "ال";
const HEBREW_ARTICLE: &str = "ה";

/// The shortest noun that takes an article.
const NOUN_CHARS_MIN: usize = 2;

/// "God" and "now", which would otherwise match the very common "to him" and "that".
const INSEPARABLE_WORDS: [&str; 2] = ["الله", "الان"];

/// Shorter words aren't pluralised, because they would match unrelated ones: `hi` and `his`.
const SINGULAR_CHARS_MIN: usize = 3;

/// After these endings the plural has `es`.
const SIBILANT_ENDINGS: [&str; 5] = ["s", "x", "z", "ch", "sh"];

/// Up to three other forms of a case-folded word. Guesses that aren't real words simply match
/// nothing.
pub(crate) fn other_forms(word: &str) -> Vec<String> {
    match ARTICLES.iter().find(|(_, script)| word.chars().all(|one| script.contains(&one))) {
        Some((article, _)) => article_forms(word, article),
        None => english_forms(word),
    }
}

/// The word with and without the article. A noun may itself begin with the article's letters.
fn article_forms(word: &str, article: &str) -> Vec<String> {
    let takes_article = |noun: &str| {
        let definite = format!("{article}{noun}");
        noun.chars().count() >= NOUN_CHARS_MIN
            && definite.chars().count() <= WORD_CHARS_MAX
            && !INSEPARABLE_WORDS.contains(&definite.as_str())
    };
    let definite = takes_article(word).then(|| format!("{article}{word}"));
    let indefinite = word.strip_prefix(article).filter(|noun| takes_article(noun));
    definite.into_iter().chain(indefinite.map(str::to_owned)).collect()
}

fn english_forms(word: &str) -> Vec<String> {
    let is_english = word.bytes().all(|byte| byte.is_ascii_lowercase());
    if !is_english || word.len() < SINGULAR_CHARS_MIN || matches!(word, "new" | "news") {
        return Vec::new();
    }
    let mut forms = plurals(word);
    let singulars = [
        word.strip_suffix('s').map(str::to_owned),
        word.strip_suffix("es").map(str::to_owned),
        word.strip_suffix("ies").map(|stem| format!("{stem}y")),
    ];
    for singular in singulars.into_iter().flatten() {
        if singular.len() >= SINGULAR_CHARS_MIN && plurals(&singular).iter().any(|one| one == word)
        {
            forms.push(singular);
        }
    }
    forms
}

fn plurals(word: &str) -> Vec<String> {
    if SIBILANT_ENDINGS.iter().any(|ending| word.ends_with(ending)) {
        return vec![format!("{word}es")];
    }
    let mut plurals = vec![format!("{word}s")];
    if word.ends_with('o') {
        plurals.push(format!("{word}es"));
    } else if let Some(stem) = word.strip_suffix('y')
        && !stem.ends_with(['a', 'e', 'i', 'o', 'u'])
    {
        plurals.push(format!("{stem}ies"));
    }
    plurals
}

/// The part that a term shares with its [`other_forms`]. Live searches are indexed under it.
pub(crate) fn stem(term: &str) -> &str {
    let noun = term.trim_start_matches(ARABIC_ARTICLE).trim_start_matches(HEBREW_ARTICLE);
    noun.trim_end_matches(['s', 'e', 'i', 'y'])
}
