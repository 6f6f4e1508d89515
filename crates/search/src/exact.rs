//! Searches by which an operator selects events, for example to remove them.

use zeolite_proto::EventRef;

use crate::layout::read_strings;
use crate::syntax::clauses;
use crate::text::Text;

/// A search that finds only what is typed: whole words with their punctuation, in any case and
/// spelling. It needs no index. Neither the query nor the event is cut, and a key or id is text.
#[derive(Debug)]
pub struct ExactSearch {
    phrases: Vec<Text>,
    excluded: Vec<Text>,
}

/// A search that would select more than was meant.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ExactSearchError {
    #[error("`search` has no word to look for: give a word, a link or an emoji")]
    NoWords,
    #[error(
        "the extension `{0}` is not supported: leave it out, or put it in quotes to find it as text"
    )]
    Extension(String),
}

impl ExactSearch {
    pub fn parse(search: &str) -> Result<Self, ExactSearchError> {
        let mut exact = Self { phrases: Vec::new(), excluded: Vec::new() };
        let mut has_words = false;
        for clause in clauses(search) {
            if clause.is_extension() {
                // These two would leave out no event, so ignoring them selects no more.
                let text = clause.text.to_ascii_lowercase();
                if text.starts_with("include:") || text.starts_with("sort:") {
                    continue;
                }
                return Err(ExactSearchError::Extension(clause.text.to_owned()));
            }
            let phrase = Text::exact(clause.text);
            if phrase.is_empty() {
                continue;
            }
            if clause.is_excluded {
                exact.excluded.push(phrase);
            } else {
                has_words |= phrase.has_words();
                exact.phrases.push(phrase);
            }
        }
        if has_words { Ok(exact) } else { Err(ExactSearchError::NoWords) }
    }

    /// Whether the event has all phrases and no excluded one. The caller decides which kinds count.
    pub fn matches(&self, event: EventRef<'_>) -> bool {
        let is_match = read_strings(event, usize::MAX, |strings| {
            let fields = strings.titles.into_iter().chain(strings.texts);
            let fields: Vec<_> = fields.map(Text::exact).collect();
            let has = |phrase: &Text| fields.iter().any(|field| field.contains(phrase));
            self.phrases.iter().all(has) && !self.excluded.iter().any(has)
        });
        is_match == Some(true)
    }
}
