//! An event with its tokenised text, and the set of searchable kinds.

use std::cell::OnceCell;
use std::hash::Hash;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use zeolite_filter_index::EventValues;
use zeolite_proto::{EventRef, Kind, PrivateKinds};

use crate::limits::{TEXT_BYTES_MAX, TITLE_BYTES_MAX, TITLES_MAX, TOKENISED_BYTES_MAX};
use crate::searchable_fields::{SearchableStrings, read_strings};
use crate::text::{Text, WordParts};
use crate::text_cache::TextCache;
use crate::word_forms::stem;

/// How many times the words of a title count.
const TITLE_WEIGHT: usize = 3;

/// The set of searchable kinds, with a cache of tokenised events that searches share.
#[derive(Debug, Default)]
pub struct SearchKinds {
    /// The searchable kinds, as sorted inclusive ranges.
    pub(crate) runs: Vec<(u16, u16)>,
    pub(crate) private: Arc<PrivateKinds>,
    text_cache: TextCache,
    tokenised: AtomicU64,
}

impl SearchKinds {
    /// Builds the set from `kinds`, excluding private ones.
    pub fn new(kinds: impl IntoIterator<Item = Kind>, private: Arc<PrivateKinds>) -> Self {
        Self::from_kinds(&mut kinds.into_iter(), private)
    }

    /// Not generic, so that it is compiled once, and optimised in debug builds too.
    fn from_kinds(kinds: &mut dyn Iterator<Item = Kind>, private: Arc<PrivateKinds>) -> Self {
        let public = kinds.filter(|kind| !private.cover(*kind));
        let mut kinds: Vec<_> = public.map(|kind| kind.0).collect();
        kinds.sort_unstable();
        kinds.dedup();
        let runs = kinds.chunk_by(|kind, next| kind + 1 == *next);
        let runs = runs.map(|run| (run[0], run[run.len() - 1])).collect();
        Self { runs, private, ..Self::default() }
    }

    fn contain(&self, kind: Kind) -> bool {
        let run = self.runs.get(self.runs.partition_point(|(_, last)| *last < kind.0));
        run.is_some_and(|(first, _)| *first <= kind.0)
    }

    /// How many times an event was tokenised, for searches and for the index.
    pub fn tokenised(&self) -> u64 {
        self.tokenised.load(Ordering::Relaxed)
    }
}

/// An event and its text, which is tokenised when it is first needed.
pub struct Document<'a> {
    pub(crate) event: EventRef<'a>,
    pub(crate) kinds: &'a SearchKinds,
    is_shared: bool,
    fields: OnceCell<Option<Arc<Fields>>>,
}

#[derive(Default)]
pub(crate) struct Fields {
    /// All searchable text, with each title repeated `TITLE_WEIGHT` times.
    pub(crate) text: Text,
    /// The event's titles, or a profile's names.
    pub(crate) titles: Vec<Text>,
    /// The parts of compound words such as `BitcoinBob` in `text` and `titles`, respectively.
    pub(crate) parts: WordParts,
    pub(crate) title_parts: WordParts,
    /// See [`SearchableStrings::is_post`].
    pub(crate) is_post: bool,
    /// False for an event of an unknown kind that is encrypted or has no text.
    pub(crate) is_searchable: bool,
}

impl<'a> Document<'a> {
    pub fn new(event: EventRef<'a>, kinds: &'a SearchKinds) -> Self {
        Self { event, kinds, is_shared: false, fields: OnceCell::new() }
    }

    /// Like [`Self::new`], but caches the tokenised text for other live searches to reuse.
    pub fn shared(event: EventRef<'a>, kinds: &'a SearchKinds) -> Self {
        Self { is_shared: true, ..Self::new(event, kinds) }
    }

    /// Treats the event as having no searchable text.
    pub fn without_text(self) -> Self {
        Self { fields: None.into(), ..self }
    }

    pub fn has_searched_kind(&self) -> bool {
        self.kinds.contain(self.event.kind())
    }

    /// Tokenises the event on first use. Returns `None` if it is not searchable.
    pub(crate) fn fields(&self) -> Option<&Fields> {
        // A hidden match would displace other results, which tells the searcher what it contains.
        let has_text = || self.has_searched_kind() && !self.event.is_unpublished();
        let fields = self.fields.get_or_init(|| has_text().then(|| self.read()));
        fields.as_deref().filter(|fields| fields.is_searchable)
    }

    fn read(&self) -> Arc<Fields> {
        let tokenise = || {
            self.kinds.tokenised.fetch_add(1, Ordering::Relaxed);
            read_strings(self.event, TEXT_BYTES_MAX, Fields::new).unwrap_or_default()
        };
        if self.is_shared {
            self.kinds.text_cache.get_or_read(self.event.id(), tokenise)
        } else {
            Arc::new(tokenise())
        }
    }
}

impl Fields {
    pub(crate) fn memory_bytes(&self) -> usize {
        let titles: usize = self.titles.iter().map(Text::memory_bytes).sum();
        let parts = self.parts.memory_bytes() + self.title_parts.memory_bytes();
        self.text.memory_bytes() + titles + parts
    }

    fn new(strings: SearchableStrings<'_>) -> Self {
        let mut title_parts = WordParts::default();
        let titles = strings.titles.iter().take(TITLES_MAX);
        let titles =
            titles.map(|one| Text::with_parts(truncate(one, TITLE_BYTES_MAX), &mut title_parts));
        let mut titles: Vec<_> = titles.collect();
        titles.dedup();
        let mut text = Text::default();
        for _ in 0..TITLE_WEIGHT {
            titles.iter().for_each(|title| text.append(title));
        }
        let mut parts = title_parts.clone();
        let mut bytes_left = TEXT_BYTES_MAX;
        for field in strings.texts {
            let field = truncate(field, bytes_left);
            bytes_left -= field.len();
            if text.as_str().len() < TOKENISED_BYTES_MAX {
                text.append(&Text::with_parts(field, &mut parts));
            }
        }
        Self { text, titles, parts, title_parts, is_post: strings.is_post, is_searchable: true }
    }
}

fn truncate(text: &str, bytes_max: usize) -> &str {
    &text[..text.floor_char_boundary(bytes_max)]
}

impl EventValues for Document<'_> {
    fn id(&self) -> impl Hash {
        EventValues::id(&self.event)
    }

    fn author(&self) -> impl Hash {
        EventValues::author(&self.event)
    }

    fn kind(&self) -> impl Hash {
        EventValues::kind(&self.event)
    }

    fn tags(&self) -> impl Iterator<Item = (u8, impl Hash)> {
        EventValues::tags(&self.event)
    }

    fn words(&self) -> impl Iterator<Item = impl Hash> {
        self.fields().into_iter().flat_map(|Fields { text, parts, .. }| {
            let terms = text.terms().map(|(_, term)| term);
            terms.chain(text.bigram_chars()).chain(parts.words()).map(stem)
        })
    }
}

#[cfg(test)]
mod tests {
    use zeolite_proto::EventParser;
    use zeolite_testkit::Factory;

    use super::*;

    #[test]
    fn unpublished_event_has_no_searchable_text() {
        let json = Factory::new(1).draft(0).content("a secret word").json();
        let event = EventParser::new().parse(&json).expect("an event");
        let kinds = SearchKinds::new([Kind(1)], Arc::default());
        assert!(Document::new(event.view(), &kinds).fields().is_some());
        assert!(Document::new(event.unpublished().view(), &kinds).fields().is_none());
    }
}
