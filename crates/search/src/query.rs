//! Parses a client's search and grades how well an event matches it. Any string is a valid query.

use std::sync::OnceLock;

use zeolite_proto::{EventId, Filter, Kind, PubKey, decode_bech32, decode_bech32_tlv};

use crate::document::{Document, Fields};
use crate::limits::{QUERY_CHARS_MAX, QUERY_WORDS_MAX};
use crate::syntax::{clauses, is_extension};
use crate::text::{HALF_SPACE, Text, is_separator};
use crate::word_forms::{other_forms, stem};

#[derive(Debug, Default)]
pub(crate) struct Query {
    /// The required phrases. A single word counts as a phrase.
    pub(crate) phrases: Vec<Phrase>,
    pub(crate) excluded: Vec<Text>,
    /// Set for an id or key lookup. Other events match only through `phrases`, if there are any.
    pub(crate) references: Option<Vec<Reference>>,
    pub(crate) sorts_by_time: bool,
    /// Whether the filter requests only profiles (kind 0).
    pub(crate) is_profile_search: bool,
    /// Found while searching stored events, and then used to index the live subscription.
    pub(crate) rarest_term: OnceLock<String>,
}

#[derive(Debug)]
pub(crate) struct Phrase {
    pub(crate) text: Text,
    /// For an unquoted word: the word itself, followed by its related forms. Each form also matches
    /// as part of a compound word. A word with half-spaces has a form that is a phrase of its parts.
    pub(crate) forms: Vec<Text>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Reference {
    Event(EventId),
    Profile(PubKey),
    /// All events by this key. Used when the filter excludes profiles.
    Author(PubKey),
}

/// How well an event matches, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MatchQuality {
    /// Only this many of the phrases match.
    Partial(u8),
    /// All phrases, but some only as a related form or a part of a word.
    Variant,
    Full,
    /// All phrases are in the names of a profile, or the query is the event's id or the profile's key.
    Name,
}

impl Phrase {
    fn new(typed: &str, is_quoted: bool) -> Self {
        let text = Text::new(typed);
        let mut forms = Vec::new();
        if !is_quoted && let Some(word) = text.as_word() {
            forms.push(text.clone());
            forms.extend(other_forms(word).iter().map(|form| Text::new(form)));
            if typed.contains(HALF_SPACE) {
                let spaced = Text::new(&typed.replace(HALF_SPACE, " "));
                forms.extend(Some(spaced).filter(|spaced| spaced.as_word().is_none()));
            }
        }
        Self { text, forms }
    }

    /// Whether every match has a term with the stem of each of this phrase's terms.
    pub(crate) fn has_common_stems(&self) -> bool {
        self.forms.iter().all(|form| form.as_word().is_some())
    }

    /// Whether the event contains this word as a related form, or as part of a compound word.
    pub(crate) fn has_word_variant_in(&self, fields: &Fields) -> bool {
        // Parts have no positions, so a form of several words cannot match among them.
        let mut words = self.forms.iter().filter(|form| form.as_word().is_some());
        self.forms.iter().skip(1).any(|form| fields.text.contains(form))
            || words.any(|word| fields.parts.contains(word))
    }

    /// The maximum number of passes over an event's text needed to match this phrase.
    pub(crate) fn walks(&self) -> usize {
        (2 * self.forms.len()).max(1)
    }
}

impl Query {
    /// `None` if the filter has no `search`.
    pub(crate) fn parse(filter: &Filter) -> Option<Self> {
        let text = filter.search.as_deref()?;
        let is_profile_search = filter.kinds.as_deref() == Some(&[Kind::METADATA]);
        let mut query = Self { is_profile_search, ..Self::default() };
        let mut words_left = QUERY_WORDS_MAX;
        let mut has_text = false;
        for clause in clauses(truncate_query(text)) {
            if clause.is_extension() {
                query.sorts_by_time |= clause.text.eq_ignore_ascii_case("sort:recent");
                continue;
            }
            has_text = true;
            let words = without_scheme(clause.text).split_whitespace();
            let words: Vec<_> = words.take(words_left).collect();
            words_left -= words.len();
            let phrase = Phrase::new(&words.join(" "), clause.is_quoted);
            if phrase.text.is_empty() {
                continue;
            }
            if !clause.is_excluded {
                query.require(phrase);
            } else if !query.excluded.contains(&phrase.text) {
                query.excluded.push(phrase.text);
            }
        }
        let references = references(text, filter);
        let has_no_words = has_text && query.phrases.is_empty() && query.excluded.is_empty();
        if has_no_words || !references.is_empty() {
            // Hex could also be a file or payment hash quoted in a note, so search for it too.
            let mut phrases = query.phrases;
            phrases.retain(|one| {
                one.text.as_str().trim().bytes().all(|byte| byte.is_ascii_hexdigit())
            });
            let references = Some(references);
            query = Self { phrases, references, sorts_by_time: true, ..Self::default() };
        }
        Some(query)
    }

    fn require(&mut self, phrase: Phrase) {
        if self.phrases.iter().all(|other| other.text != phrase.text) {
            self.phrases.push(phrase);
        }
    }

    /// Whether this is purely an id or key lookup, with no text to search for.
    pub(crate) fn is_id_or_key_lookup(&self) -> bool {
        self.references.is_some() && self.phrases.is_empty()
    }

    /// Grades an event against `search`, ignoring the rest of the filter. `None` means no match.
    pub(crate) fn quality(&self, document: &Document<'_>) -> Option<MatchQuality> {
        let event = document.event;
        let is_meant = |reference: &&Reference| match **reference {
            Reference::Event(id) => event.id() == id,
            Reference::Profile(key) => event.pubkey() == key && event.kind() == Kind::METADATA,
            Reference::Author(key) => event.pubkey() == key,
        };
        match self.references.iter().flatten().find(is_meant) {
            Some(_) if document.kinds.private.cover(event.kind()) => return None,
            Some(Reference::Author(_)) => return Some(MatchQuality::Full),
            Some(_) => return Some(MatchQuality::Name),
            None if self.is_id_or_key_lookup() => return None,
            None => {}
        }
        let fields = document.fields()?;
        if self.excluded.iter().any(|phrase| fields.text.contains(phrase)) {
            return None;
        }
        if self.is_profile_search && self.is_in_names(fields) {
            return Some(MatchQuality::Name);
        }
        let (mut exact, mut related) = (0, 0);
        for phrase in &self.phrases {
            if fields.text.contains(&phrase.text) {
                exact += 1;
            } else if phrase.has_word_variant_in(fields) {
                related += 1;
            }
        }
        self.quality_from_counts(exact, related)
    }

    /// Whether the profile's names contain all phrases. The last phrase may match as a prefix.
    fn is_in_names(&self, Fields { titles, title_parts, .. }: &Fields) -> bool {
        let Some((last, others)) = self.phrases.split_last() else { return false };
        let has = |phrase: &Phrase| {
            titles.iter().any(|name| name.contains(&phrase.text))
                || phrase.forms.first().is_some_and(|word| title_parts.contains(word))
        };
        let has_last = titles.iter().any(|name| name.contains_prefix(&last.text))
            || last.forms.first().is_some_and(|word| title_parts.contains_prefix(word));
        has_last && others.iter().all(has)
    }

    /// Grades a text that contains `exact` phrases verbatim, and `related` more only as variants.
    pub(crate) fn quality_from_counts(&self, exact: usize, related: usize) -> Option<MatchQuality> {
        match exact + related {
            _ if exact == self.phrases.len() => Some(MatchQuality::Full),
            found if found == self.phrases.len() => Some(MatchQuality::Variant),
            0 => None,
            found => Some(MatchQuality::Partial(found as u8)),
        }
    }

    /// The stem of a term that every full match must contain: the rarest term if known, otherwise
    /// the longest.
    pub(crate) fn required_stem(&self) -> Option<&str> {
        if self.is_profile_search || self.references.is_some() {
            return None;
        }
        let phrases = self.phrases.iter().filter(|phrase| phrase.has_common_stems());
        let terms = phrases.flat_map(|phrase| phrase.text.terms());
        let longest = || terms.map(|(_, term)| term).max_by_key(|term| term.len());
        self.rarest_term.get().map(String::as_str).or_else(longest).map(stem)
    }
}

/// Truncates a query at a word boundary, since half a word, emoji or mention would never match.
fn truncate_query(text: &str) -> &str {
    let Some((end, _)) = text.char_indices().nth(QUERY_CHARS_MAX) else { return text };
    let whole_words = text[..end].trim_end_matches(|last| !is_separator(last));
    let whole_words = whole_words.strip_suffix("nostr:").unwrap_or(whole_words);
    if whole_words.is_empty() { &text[..end] } else { whole_words }
}

/// Strips `http(s)://` and `www.` from a URL, since browsers and clients often add or hide them.
fn without_scheme(text: &str) -> &str {
    let link = text.strip_prefix("https://").or(text.strip_prefix("http://")).unwrap_or(text);
    let link = link.strip_prefix("www.").unwrap_or(link);
    if link.starts_with(char::is_alphanumeric) { link } else { text }
}

/// Parses a query that consists of a single key or event id. Hex is looked up as both.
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
