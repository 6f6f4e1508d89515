//! The fields of the index, and how an event fills them. No text is stored.

use std::hash::Hasher;

use siphasher::sip::SipHasher13;
use tantivy::columnar::Column;
use tantivy::fieldnorm::FieldNormReader;
use tantivy::schema::{
    FAST, Field, IndexRecordOption, NumericOptions, Schema, TextFieldIndexing, TextOptions,
};
use tantivy::{SegmentReader, TantivyDocument, Term};
use zeolite_proto::{Kind, PubKey, Seq, TagStr};
use zeolite_store::{RemovedBlock, Store};

use super::followers::key_prefix;
use super::time_blocks::TimeBlocks;
use crate::document::{Document, Fields};
use crate::limits::{HASH_PREFIX_BYTES, LONG_TEXT_TERMS, POSITION_MODULUS, PREFIX_CHARS_MAX};
use crate::text::Text;

/// Increment this whenever a change to the tokeniser, `searchable_fields.rs` or this file affects
/// what is indexed. An index with a different version is rebuilt.
pub(super) const INDEX_VERSION: u32 = 4;

/// Terms with positions, see [`LengthClass`].
pub(super) const TEXT_FIELD: Field = Field::from_field_id(0);
/// Hashes of [`Key`].
pub(super) const KEYS_FIELD: Field = Field::from_field_id(1);
const SEQ_FIELD: Field = Field::from_field_id(2);
const TIME_FIELD: Field = Field::from_field_id(3);
/// The [`key_prefix`] of the author, for profiles only.
const PERSON_FIELD: Field = Field::from_field_id(4);

/// A placeholder that the schema requires. The [builder](super::builder) gets pre-tokenised text.
pub(super) const TOKENIZER: &str = "terms";

pub(super) fn schema() -> Schema {
    let indexing = TextFieldIndexing::default()
        .set_tokenizer(TOKENIZER)
        .set_index_option(IndexRecordOption::WithFreqsAndPositions);
    let mut builder = Schema::builder();
    let fields = [
        builder.add_text_field("text", TextOptions::default().set_indexing_options(indexing)),
        builder.add_u64_field("keys", NumericOptions::default().set_indexed()),
        builder.add_u64_field("seq", FAST),
        builder.add_u64_field("time", FAST),
        builder.add_u64_field("person", FAST),
    ];
    assert_eq!(fields, [TEXT_FIELD, KEYS_FIELD, SEQ_FIELD, TIME_FIELD, PERSON_FIELD]);
    builder.build()
}

/// Short and long texts use separate posting lists. tantivy bit-packs 128 positions at the width of
/// the largest, so one long text would inflate the positions of many short ones.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LengthClass {
    Short,
    Long,
}

impl LengthClass {
    pub(super) const ALL: [Self; 2] = [Self::Short, Self::Long];

    /// Classifies a term count. Gives the same result before and after field norm quantisation.
    pub(super) fn of(terms: u32) -> Self {
        let rounded = FieldNormReader::id_to_fieldnorm(FieldNormReader::fieldnorm_to_id(terms));
        if rounded < LONG_TEXT_TERMS { Self::Short } else { Self::Long }
    }

    pub(super) fn term(self, text: &str) -> Term {
        Term::from_field_text(
            TEXT_FIELD,
            &[hash_prefix(text).unwrap_or(text), self.suffix()].concat(),
        )
    }

    pub(super) fn stored_position(self, position: u32) -> u32 {
        if self == Self::Short { position % POSITION_MODULUS } else { position }
    }

    pub(super) fn suffix(self) -> &'static str {
        if self == Self::Short { "" } else { "+" }
    }
}

/// The indexed prefix of a long term with digits, such as a hash. Different terms may share it.
pub(super) fn hash_prefix(term: &str) -> Option<&str> {
    term.get(..HASH_PREFIX_BYTES).filter(|prefix| prefix.bytes().any(|byte| byte.is_ascii_digit()))
}

/// A tantivy segment with its fast field columns opened.
#[derive(Clone)]
pub(super) struct Segment {
    pub(super) reader: SegmentReader,
    pub(super) seqs: Column<u64>,
    pub(super) times: Column<u64>,
    pub(super) people: Column<u64>,
    pub(super) time_blocks: TimeBlocks,
}

impl Segment {
    pub(super) fn open(reader: &SegmentReader) -> tantivy::Result<Self> {
        let column = |field| -> tantivy::Result<_> {
            let column = reader.fast_fields().column_opt(reader.schema().get_field_name(field))?;
            Ok(column.unwrap_or_else(|| Column::build_empty_column(reader.max_doc())))
        };
        let (seqs, times, people) =
            (column(SEQ_FIELD)?, column(TIME_FIELD)?, column(PERSON_FIELD)?);
        Ok(Self { reader: reader.clone(), seqs, times, people, time_blocks: TimeBlocks::default() })
    }
}

/// The indexed form of one event.
pub(super) struct Entry<'a> {
    pub(super) text: &'a Text,
    /// The deduplicated hashes of the event's [`Key`]s.
    pub(super) keys: Vec<u32>,
    /// The values of the fast fields.
    pub(super) columns: TantivyDocument,
}

/// An event attribute that is indexed by hash, without positions.
#[derive(Clone, Copy)]
pub(super) enum Key<'a> {
    Kind(Kind),
    Author(&'a PubKey),
    Tag(u8, TagStr<'a>),
    /// A single character from a script that is indexed as bigrams, such as Chinese.
    Character(&'a str),
    /// A prefix of a term in a profile's name.
    NamePrefix(&'a str),
    WholeName(&'a str),
    /// Part of a compound word, such as `bob` in `BitcoinBob`.
    Part(&'a str),
    /// The event's [`RemovedBlock`] number, for deletion. Indexing `Seq` would add a term per
    /// event.
    Block(u64),
}

/// SipHash keyed with a per-store secret, so that collisions can't be crafted. An accidental
/// collision only costs one extra event read.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyHasher(SipHasher13);

impl KeyHasher {
    pub(super) fn new(store: &Store) -> Self {
        Self(SipHasher13::new_with_key(&store.id()))
    }

    pub(super) fn term(&self, key: Key<'_>) -> Term {
        Term::from_field_u64(KEYS_FIELD, self.hash(key).into())
    }

    fn hash(&self, key: Key<'_>) -> u32 {
        let (family, bytes): (u8, &[u8]) = match key {
            Key::Kind(kind) => (0, &kind.0.to_be_bytes()),
            Key::Author(author) => (1, &author.0),
            Key::Character(character) => (2, character.as_bytes()),
            Key::NamePrefix(prefix) => (3, prefix.as_bytes()),
            Key::WholeName(name) => (4, name.as_bytes()),
            Key::Block(number) => (5, &number.to_be_bytes()),
            Key::Part(part) => (6, part.as_bytes()),
            Key::Tag(letter, TagStr::Hex(value)) => (letter, value),
            Key::Tag(letter, TagStr::Text(value)) => (letter, value),
        };
        let mut hasher = self.0;
        hasher.write(bytes);
        hasher.write_u8(family);
        // Truncate to 24 bits to keep the term dictionary small.
        (hasher.finish() >> 40) as u32
    }

    /// Hashes kind and text for duplicate detection, ignoring case, punctuation and mentions.
    pub(super) fn hash_text(&self, kind: Kind, text: &Text) -> u64 {
        let mut hasher = self.0;
        hasher.write_u16(kind.0);
        hasher.write(text.as_str().as_bytes());
        hasher.finish()
    }

    /// Builds an event's index entry. Returns `None` if the event is not searchable.
    pub(super) fn entry<'d>(&self, seq: Seq, document: &'d Document<'_>) -> Option<Entry<'d>> {
        let event = document.event;
        let Fields { text, titles, parts, title_parts, .. } = document.fields()?;
        let mut columns = TantivyDocument::new();
        columns.add_u64(SEQ_FIELD, seq.0);
        columns.add_u64(TIME_FIELD, event.created_at().0);
        let author = event.pubkey();
        let block = RemovedBlock::number_of(seq);
        let mut keys = vec![Key::Kind(event.kind()), Key::Author(&author), Key::Block(block)];
        keys.extend(event.letter_tags().map(|(letter, value)| Key::Tag(letter, value)));
        keys.extend(text.bigram_chars().map(Key::Character));
        keys.extend(parts.words().map(Key::Part));
        if event.kind() == Kind::METADATA {
            columns.add_u64(PERSON_FIELD, key_prefix(&author.0));
            keys.extend(titles.iter().map(|name| Key::WholeName(name.as_str().trim())));
            let terms = titles.iter().flat_map(Text::terms);
            keys.extend(terms.flat_map(|(_, term)| name_prefixes(term)));
            keys.extend(title_parts.words().flat_map(name_prefixes));
        }
        let mut hashes: Vec<_> = keys.into_iter().map(|key| self.hash(key)).collect();
        hashes.sort_unstable();
        hashes.dedup();
        Some(Entry { text, keys: hashes, columns })
    }
}

/// The keys for a term's prefixes, shortest first.
pub(super) fn name_prefixes(term: &str) -> impl Iterator<Item = Key<'_>> {
    let characters = term.char_indices().take(PREFIX_CHARS_MAX);
    characters.map(|(at, last)| Key::NamePrefix(&term[..at + last.len_utf8()]))
}
