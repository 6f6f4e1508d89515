//! Splits the text of `search` into words, phrases and extensions.

/// The kinds of quotes. A phrase ends at the next quote of the kind that began it, so that pasted text
/// may contain the others. Phone keyboards substitute typographic quotes for `"`.
const QUOTES: [&[char]; 6] = [
    &['"', '“', '”', '„', '＂'],
    &['«', '»'],
    &['‹', '›'],
    &['「', '」', '｢', '｣'],
    &['『', '』'],
    &['〝', '〞', '〟'],
];

/// The NIP-50 extension names, one from an earlier draft that clients still send, and our own
/// `sort`. Any other `word:word` is searched for as text.
const EXTENSIONS: [&str; 7] =
    ["include", "domain", "language", "sentiment", "nsfw", "autocomplete", "sort"];

pub(crate) struct Clause<'a> {
    pub(crate) text: &'a str,
    pub(crate) is_quoted: bool,
    pub(crate) is_excluded: bool,
}

impl Clause<'_> {
    pub(crate) fn is_extension(&self) -> bool {
        !self.is_quoted && is_extension(self.text)
    }
}

pub(crate) fn clauses(search: &str) -> impl Iterator<Item = Clause<'_>> {
    let mut rest = search.trim_start();
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        // A single `-` excludes a clause, but `--force` is ordinary text.
        let excluded = rest.strip_prefix('-').filter(|after| !after.starts_with('-'));
        rest = excluded.unwrap_or(rest);
        let quoted = QUOTES.into_iter().find_map(|kind| Some((rest.strip_prefix(kind)?, kind)));
        let (text, after) = match quoted {
            Some((quoted, kind)) => quoted.split_once(kind).unwrap_or((quoted, "")),
            None => rest.split_once(char::is_whitespace).unwrap_or((rest, "")),
        };
        rest = after.trim_start();
        Some(Clause { text, is_quoted: quoted.is_some(), is_excluded: excluded.is_some() })
    })
}

pub(crate) fn is_extension(word: &str) -> bool {
    word.split_once(':').is_some_and(|(key, value)| {
        !value.is_empty() && EXTENSIONS.iter().any(|known| known.eq_ignore_ascii_case(key))
    })
}
