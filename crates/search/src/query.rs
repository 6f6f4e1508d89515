//! The syntax of `search`, and whether one event matches. Every text is a valid query.

use std::sync::OnceLock;

use zeolite_proto::{EventId, Filter, Kind, PubKey, decode_bech32, decode_bech32_tlv};

use crate::document::{Document, Fields};
use crate::limits::{QUERY_CHARS_MAX, QUERY_WORDS_MAX};
use crate::text::Text;

/// Phones replace the first by the others.
const QUOTES: [char; 4] = ['"', '“', '”', '„'];

#[derive(Debug, Default)]
pub(crate) struct Query {
    /// A word is a phrase too.
    pub(crate) phrases: Vec<Text>,
    pub(crate) excluded: Vec<Text>,
    /// If set, these events match instead of any text.
    pub(crate) references: Option<Vec<Reference>>,
    pub(crate) sorts_by_time: bool,
    /// The filter asks for profiles only.
    pub(crate) is_for_people: bool,
    /// Set by the search for stored events.
    pub(crate) rarest_term: OnceLock<String>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Reference {
    Event(EventId),
    Profile(PubKey),
    /// A key in a filter that does not ask for profiles.
    Author(PubKey),
}

/// How well an event matches, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Coverage {
    /// So many of the phrases.
    Partial(u8),
    Full,
    /// All phrases are in the names of a profile.
    Name,
}

impl Query {
    /// `None` if the filter has no `search`.
    pub(crate) fn parse(filter: &Filter) -> Option<Self> {
        let text = filter.search.as_deref()?;
        let is_for_people = filter.kinds.as_deref() == Some(&[Kind::METADATA]);
        let mut query = Self { is_for_people, ..Self::default() };
        let end = text.char_indices().nth(QUERY_CHARS_MAX).map_or(text.len(), |(at, _)| at);
        let mut rest = text[..end].trim_start();
        let (mut words_left, mut has_text) = (QUERY_WORDS_MAX, false);
        while !rest.is_empty() {
            let excluded = rest.strip_prefix('-');
            rest = excluded.unwrap_or(rest);
            let quoted = rest.strip_prefix(QUOTES);
            let (part, after) = match quoted {
                Some(quoted) => quoted.split_once(QUOTES).unwrap_or((quoted, "")),
                None => rest.split_once(char::is_whitespace).unwrap_or((rest, "")),
            };
            rest = after.trim_start();
            if quoted.is_none() && is_extension(part) {
                query.sorts_by_time |= part.eq_ignore_ascii_case("sort:recent");
                continue;
            }
            has_text = true;
            let words: Vec<_> = part.split_whitespace().take(words_left).collect();
            words_left -= words.len();
            let phrase = Text::new(&words.join(" "));
            let list = if excluded.is_some() { &mut query.excluded } else { &mut query.phrases };
            if !phrase.is_empty() && !list.contains(&phrase) {
                list.push(phrase);
            }
        }
        let references = references(text, filter);
        let has_no_words = has_text && query.phrases.is_empty() && query.excluded.is_empty();
        if has_no_words || !references.is_empty() {
            query = Self { references: Some(references), sorts_by_time: true, ..Self::default() };
        }
        Some(query)
    }

    /// Looks at `search` only, not at the rest of the filter.
    pub(crate) fn coverage(&self, document: &Document<'_>) -> Option<Coverage> {
        let event = document.event;
        if let Some(references) = &self.references {
            let is_meant = references.iter().any(|reference| match *reference {
                Reference::Event(id) => event.id() == id,
                Reference::Profile(key) => event.pubkey() == key && event.kind() == Kind::METADATA,
                Reference::Author(key) => event.pubkey() == key,
            });
            let is_public = !document.kinds.private.cover(event.kind());
            return (is_meant && is_public).then_some(Coverage::Full);
        }
        let Fields { text, titles } = document.fields()?;
        if self.excluded.iter().any(|phrase| text.contains(phrase)) {
            return None;
        }
        if self.is_for_people
            && let Some((last, others)) = self.phrases.split_last()
            && titles.iter().any(|name| name.contains_prefix(last))
            && others.iter().all(|phrase| titles.iter().any(|name| name.contains(phrase)))
        {
            return Some(Coverage::Name);
        }
        self.coverage_of(self.phrases.iter().filter(|phrase| text.contains(phrase)).count())
    }

    /// For a text that has so many of the phrases.
    pub(crate) fn coverage_of(&self, phrases: usize) -> Option<Coverage> {
        match phrases {
            _ if phrases == self.phrases.len() => Some(Coverage::Full),
            0 => None,
            _ => Some(Coverage::Partial(phrases as u8)),
        }
    }

    /// A term that every full match has: the rarest if that is known, else the longest.
    pub(crate) fn required_term(&self) -> Option<&str> {
        if self.is_for_people {
            return None;
        }
        let terms = self.phrases.iter().flat_map(Text::terms).map(|(_, term)| term);
        self.rarest_term.get().map(String::as_str).or_else(|| terms.max_by_key(|term| term.len()))
    }
}

/// Whether the word is `key:value` (NIP-50), and neither a URL nor a time of day.
fn is_extension(word: &str) -> bool {
    word.split_once(':').is_some_and(|(key, value)| {
        !["", "nostr"].contains(&key)
            && key.bytes().all(|byte| byte.is_ascii_alphabetic() || byte == b'_')
            && !value.is_empty()
            && !value.starts_with("//")
    })
}

/// What the text names, if it is one key or id. Hex may be either.
fn references(text: &str, filter: &Filter) -> Vec<Reference> {
    let words = text.split_whitespace().take(QUERY_WORDS_MAX);
    let mut words = words.filter(|word| !is_extension(word));
    let (Some(word), None) = (words.next(), words.next()) else { return Vec::new() };
    let word = word.trim_start_matches('@').trim_start_matches("nostr:");
    let decode = |bare, with_relays| {
        let hex = EventId::from_hex(&word.to_ascii_lowercase()).ok().map(|id| id.0);
        hex.or_else(|| decode_bech32(bare, word)).or_else(|| decode_bech32_tlv(with_relays, word))
    };
    let wants_profiles = filter.kinds.as_ref().is_none_or(|kinds| kinds.contains(&Kind::METADATA));
    let of_key = if wants_profiles { Reference::Profile } else { Reference::Author };
    let event = decode("note", "nevent").map(EventId).map(Reference::Event);
    event.into_iter().chain(decode("npub", "nprofile").map(PubKey).map(of_key)).collect()
}
