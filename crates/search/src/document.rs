//! Which kinds are searched, and where their text is.

use std::cell::OnceCell;
use std::hash::Hash;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use serde_json::Value;
use zeolite_filter_index::EventValues;
use zeolite_proto::{EventRef, Kind, PrivateKinds, TagStr};

use crate::limits::{TEXT_BYTES_MAX, TITLE_BYTES_MAX, UNITS_BYTES_MAX};
use crate::recent::RecentTexts;
use crate::text::Text;

/// How many times the words of a title count.
const TITLE_WEIGHT: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Content {
    Text,
    /// An object, whose members are read instead of tags.
    Json,
    /// Empty or encrypted.
    Ignored,
}

struct Layout {
    kinds: &'static [u16],
    content: Content,
    /// Names of tags, or of members.
    titles: &'static [&'static str],
    texts: &'static [&'static str],
}

/// The first one also applies to kinds that the operator adds.
const LAYOUTS: [Layout; 3] = [
    // Notes, threads, pictures, videos, chat, files, polls, comments, highlights, articles,
    // classified listings, wiki pages, calendar events.
    Layout {
        kinds: &[1, 11, 20, 21, 22, 42, 1063, 1068, 1111, 9802, 30023, 30402, 30818, 31922, 31923],
        content: Content::Text,
        titles: &["title", "subject", "name"],
        texts: &["summary", "description", "comment", "location", "t"],
    },
    // Profiles, channels, stalls, products, applications.
    Layout {
        kinds: &[0, 40, 41, 30017, 30018, 31990],
        content: Content::Json,
        titles: &["name", "display_name", "displayName"],
        texts: &["about", "description", "nip05"],
    },
    // Sets of people, bookmarks and emoji, badges, streams, repositories, communities, groups,
    // starter packs.
    Layout {
        kinds: &[30000, 30003, 30009, 30030, 30311, 30617, 34550, 39000, 39089],
        content: Content::Ignored,
        titles: &["title", "name"],
        texts: &["summary", "description", "about", "d", "t"],
    },
];

pub fn default_kinds() -> Vec<u16> {
    let mut kinds = LAYOUTS.map(|layout| layout.kinds).concat();
    kinds.sort_unstable();
    kinds
}

/// The kinds whose text is searched, and the texts that the searches in them share.
#[derive(Debug, Default)]
pub struct SearchKinds {
    /// Sorted.
    pub(crate) kinds: Vec<u16>,
    pub(crate) private: Arc<PrivateKinds>,
    recent: RecentTexts,
    tokenised: AtomicU64,
}

impl SearchKinds {
    /// Leaves out private kinds.
    pub fn new(kinds: impl IntoIterator<Item = Kind>, private: Arc<PrivateKinds>) -> Self {
        let public = kinds.into_iter().filter(|kind| !private.cover(*kind));
        let mut kinds: Vec<_> = public.map(|kind| kind.0).collect();
        kinds.sort_unstable();
        Self { kinds, private, ..Self::default() }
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

pub(crate) struct Fields {
    /// The titles, repeated by their weight, and all other text.
    pub(crate) text: Text,
    /// The names, if it is a profile.
    pub(crate) titles: Vec<Text>,
}

impl<'a> Document<'a> {
    pub fn new(event: EventRef<'a>, kinds: &'a SearchKinds) -> Self {
        Self { event, kinds, is_shared: false, fields: OnceCell::new() }
    }

    /// For a new event, which other live searches are about to match too. Its text is kept for them.
    pub fn shared(event: EventRef<'a>, kinds: &'a SearchKinds) -> Self {
        Self { is_shared: true, ..Self::new(event, kinds) }
    }

    /// The same event, as if its kind were not searched.
    pub fn without_text(self) -> Self {
        Self { fields: None.into(), ..self }
    }

    pub fn has_searched_kind(&self) -> bool {
        self.kinds.kinds.binary_search(&self.event.kind().0).is_ok()
    }

    /// `None` if its kind is not searched.
    pub(crate) fn fields(&self) -> Option<&Fields> {
        self.fields.get_or_init(|| self.has_searched_kind().then(|| self.read())).as_deref()
    }

    fn read(&self) -> Arc<Fields> {
        let tokenise = || {
            self.kinds.tokenised.fetch_add(1, Ordering::Relaxed);
            Fields::read(self.event)
        };
        if self.is_shared {
            self.kinds.recent.get_or_read(self.event.id(), tokenise)
        } else {
            Arc::new(tokenise())
        }
    }
}

impl Fields {
    pub(crate) fn memory_bytes(&self) -> usize {
        self.text.memory_bytes() + self.titles.iter().map(Text::memory_bytes).sum::<usize>()
    }

    fn read(event: EventRef<'_>) -> Self {
        let layout = LAYOUTS.iter().find(|layout| layout.kinds.contains(&event.kind().0));
        let layout = layout.unwrap_or(&LAYOUTS[0]);
        let content = event.content();
        let content = str::from_utf8(&content).unwrap_or_default();
        let json: Value;
        let named: Vec<(&str, &str)> = if layout.content == Content::Json {
            json = serde_json::from_str(cut(content, TEXT_BYTES_MAX)).unwrap_or_default();
            let members = json.as_object().into_iter().flatten();
            members.filter_map(|(name, value)| Some((name.as_str(), value.as_str()?))).collect()
        } else {
            event.tags().filter_map(|tag| as_text(tag.name()?).zip(as_text(tag.value()?))).collect()
        };
        let values = |names: &'static [&'static str]| {
            named.iter().filter(move |(name, _)| names.contains(name)).map(|(_, value)| *value)
        };

        let titles = values(layout.titles).take(layout.titles.len());
        let mut titles: Vec<_> = titles.map(|one| Text::new(cut(one, TITLE_BYTES_MAX))).collect();
        titles.dedup();
        let mut text = Text::new("");
        for _ in 0..TITLE_WEIGHT {
            titles.iter().for_each(|title| text.append(title));
        }
        let mut bytes_left = TEXT_BYTES_MAX;
        let content = (layout.content == Content::Text).then_some(content);
        for field in values(layout.texts).chain(content) {
            let field = cut(field, bytes_left);
            bytes_left -= field.len();
            if text.as_str().len() < UNITS_BYTES_MAX {
                text.append(&Text::new(field));
            }
        }
        Self { text, titles }
    }
}

fn cut(text: &str, bytes_max: usize) -> &str {
    &text[..text.floor_char_boundary(bytes_max)]
}

fn as_text(string: TagStr<'_>) -> Option<&str> {
    match string {
        TagStr::Text(text) => str::from_utf8(text).ok(),
        TagStr::Hex(_) => None,
    }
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
        self.fields().into_iter().flat_map(|Fields { text, .. }| {
            text.terms().map(|(_, term)| term).chain(text.paired_characters())
        })
    }
}
