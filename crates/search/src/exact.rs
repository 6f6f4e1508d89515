//! Exact-match search, which operators use to select events, for example for deletion.

use serde_json::Value;
use zeolite_proto::EventRef;

use crate::searchable_fields::read_strings;
use crate::syntax::clauses;
use crate::text::Text;

/// A literal search for whole words and their punctuation, ignoring case and accents. It needs no
/// index, truncates neither the query nor the event, and treats keys and ids as plain text.
///
/// The search reads the fields that clients can search. With `include:all` it reads the whole content and all tags.
#[derive(Debug)]
pub struct ExactSearch {
    phrases: Vec<Text>,
    excluded: Vec<Text>,
    reads_all: bool,
}

/// Why a query was rejected: it would select more events than the operator intended.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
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
        let mut exact = Self { phrases: Vec::new(), excluded: Vec::new(), reads_all: false };
        let mut has_words = false;
        for clause in clauses(search) {
            if clause.is_extension() {
                let text = clause.text.to_ascii_lowercase();
                exact.reads_all |= text == "include:all" && !clause.is_excluded;
                // `include:` and `sort:` never narrow a search, so they are safe to ignore.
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

    /// Whether the event contains all required phrases and no excluded one, whatever its kind.
    pub fn matches(&self, event: EventRef<'_>) -> bool {
        if self.reads_all {
            return self.matches_fields(&all_fields(event));
        }
        let is_match = read_strings(event, usize::MAX, |strings| {
            let fields = strings.titles.into_iter().chain(strings.texts);
            self.matches_fields(&fields.map(Text::exact).collect::<Vec<_>>())
        });
        is_match == Some(true)
    }

    /// Whether the query has `include:all`, which searches the whole content and all tags.
    pub fn reads_all(&self) -> bool {
        self.reads_all
    }

    fn matches_fields(&self, fields: &[Text]) -> bool {
        let has = |phrase: &Text| fields.iter().any(|field| field.contains(phrase));
        self.phrases.iter().all(has) && !self.excluded.iter().any(has)
    }
}

/// Tokenises the content and tag values. JSON content is also decoded, as escapes can hide a word.
fn all_fields(event: EventRef<'_>) -> Vec<Text> {
    let text = |bytes: &[u8]| Text::exact(&String::from_utf8_lossy(bytes));
    let content = event.content();
    let mut fields = vec![text(&content)];
    let values = event.tags().flat_map(|tag| tag.strings().skip(1));
    fields.extend(values.map(|value| text(&value.to_bytes())));
    let mut unread = Vec::from_iter(serde_json::from_slice::<Value>(&content).ok());
    while let Some(value) = unread.pop() {
        match value {
            Value::String(string) => fields.push(Text::exact(&string)),
            Value::Array(values) => unread.extend(values),
            Value::Object(members) => unread.extend(members.into_values()),
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }
    fields
}
