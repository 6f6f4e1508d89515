//! The record: an event in compact binary form, readable without parsing.
//!
//! ```text
//! offset  bytes  field
//!      0     32  id
//!     32     32  pubkey
//!     64     64  sig
//!    128      8  created_at, big-endian
//!    136      2  kind, big-endian
//!    138      1  flags: bit 0 = has an `expiration` tag, and is no deletion or request to vanish
//!                       bit 1 = the content is packed base64
//!                       bit 2 = unpublished: only the author may read this copy
//!    139      4  tags_len, big-endian: bytes of the tag section
//!    143      t  tags, see `record/tags.rs`
//!  143+t      *  content up to the end of the record: unescaped UTF-8, or see `record/content.rs`
//! ```

mod content;
mod expiration;
mod tags;

use std::borrow::Cow;

use self::content::Content;
pub(crate) use self::tags::TagsWriter;
pub use self::tags::{TagRef, TagStr, TagStrings, Tags};
use crate::canonical;
use crate::id_check::{id_matches, ids_match};
use crate::ids::{EventId, PubKey, Signature, Timestamp, decode_hex};
use crate::kind::{Kind, KindClass};
use crate::limits::BACKDATED_S_MAX;

const PUBKEY_OFFSET: usize = 32;
const SIG_OFFSET: usize = 64;
const CREATED_AT_OFFSET: usize = 128;
const KIND_OFFSET: usize = 136;
const FLAGS_OFFSET: usize = 138;
const TAGS_LEN_OFFSET: usize = 139;
const TAGS_OFFSET: usize = 143;

const FLAG_EXPIRATION: u8 = 1;
const FLAG_PACKED: u8 = 2;
const FLAG_UNPUBLISHED: u8 = 4;

/// A view of an event over the bytes of its record, in memory or in a store.
#[derive(Clone, Copy)]
pub struct EventRef<'a> {
    record: &'a [u8],
    tags_end: usize,
}

/// The error for a corrupt or truncated event record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("record is damaged: {0}")]
pub struct RecordError(&'static str);

const WRONG_ID: RecordError = RecordError("id is not the hash of the event");

impl<'a> EventRef<'a> {
    /// Wraps a record, validating only its header. Corrupt tags just end iteration early; use
    /// [`EventRef::check`] for full validation.
    pub fn new(record: &'a [u8]) -> Result<Self, RecordError> {
        let tags_len = record
            .get(TAGS_LEN_OFFSET..TAGS_OFFSET)
            .and_then(|bytes| bytes.first_chunk())
            .map(|bytes| u32::from_be_bytes(*bytes) as usize)
            .ok_or(RecordError("shorter than its fixed part"))?;
        let tags_end = TAGS_OFFSET + tags_len;
        if tags_end > record.len() {
            return Err(RecordError("tag section runs past the end"));
        }
        Ok(Self { record, tags_end })
    }

    /// Fully validates the record: the encoding of its tags, and its id.
    pub fn check(self) -> Result<(), RecordError> {
        self.tags().check()?;
        let is_hash = id_matches(self, &mut Vec::new());
        is_hash.then_some(()).ok_or(WRONG_ID)
    }

    /// [`Self::check`] for each event. It is faster on CPUs without SHA instructions.
    pub fn check_each(events: &[Self]) -> Vec<Result<(), RecordError>> {
        let mut results: Vec<_> = events.iter().map(|event| event.tags().check()).collect();
        let well_formed = events.iter().zip(&results).filter(|(_, result)| result.is_ok());
        let matches = ids_match(&well_formed.map(|(event, _)| *event).collect::<Vec<_>>());
        for (result, is_hash) in results.iter_mut().filter(|result| result.is_ok()).zip(matches) {
            *result = is_hash.then_some(()).ok_or(WRONG_ID);
        }
        results
    }

    /// The encoded record, which [`Self::new`] reads back.
    pub fn record(self) -> &'a [u8] {
        self.record
    }

    fn field<const N: usize>(self, at: usize) -> [u8; N] {
        *self.record[at..].first_chunk().expect("the fixed part is there")
    }

    /// The event id.
    pub fn id(self) -> EventId {
        EventId(self.field(0))
    }

    /// The author's public key.
    pub fn pubkey(self) -> PubKey {
        PubKey(self.field(PUBKEY_OFFSET))
    }

    /// The signature, which may not have been verified.
    pub fn sig(self) -> Signature {
        Signature(self.field(SIG_OFFSET))
    }

    /// False for an unsigned event, such as a NIP-59 rumor, whose signature is stored as zeros.
    #[inline]
    pub fn has_signature(self) -> bool {
        self.sig().0.iter().any(|byte| *byte != 0)
    }

    /// Whether only its author may publish the event (NIP-70).
    pub fn is_protected(self) -> bool {
        self.tags_named(b"-").next().is_some()
    }

    /// Whether this is a protected event in which a relay describes itself, and which therefore has no
    /// place on another relay: its members and roles (NIP-43), or the profile that zeolite signs.
    pub fn is_relay_announcement(self) -> bool {
        let is_own_profile = self.kind() == Kind::METADATA
            && self.tag_value(b"client") == Some(TagStr::Text(b"zeolite"));
        self.is_protected()
            && (is_own_profile || matches!(self.kind().0, 8_000 | 8_001 | 13_534 | 33_534))
    }

    /// Whether this copy is marked by [`Event::unpublished`](crate::Event::unpublished).
    pub fn is_unpublished(self) -> bool {
        self.record[FLAGS_OFFSET] & FLAG_UNPUBLISHED != 0
    }

    /// Whether this copy is hidden from the network whatever its kind: it is unsigned or unpublished.
    pub fn is_restricted(self) -> bool {
        self.is_unpublished() || !self.has_signature()
    }

    pub(crate) fn unpublished_record(self) -> Box<[u8]> {
        let mut record: Box<[u8]> = self.record.into();
        record[FLAGS_OFFSET] |= FLAG_UNPUBLISHED;
        record
    }

    /// When the author says the event was made.
    pub fn created_at(self) -> Timestamp {
        Timestamp(u64::from_be_bytes(self.field(CREATED_AT_OFFSET)))
    }

    /// The event kind.
    pub fn kind(self) -> Kind {
        Kind(u16::from_be_bytes(self.field(KIND_OFFSET)))
    }

    /// The content, unescaped. It is borrowed unless it is base64.
    pub fn content(self) -> Cow<'a, [u8]> {
        self.stored_content().unpack()
    }

    /// The length of [`Self::content`], without reading it.
    pub fn content_bytes(self) -> usize {
        self.stored_content().len()
    }

    pub(crate) fn stored_content(self) -> Content<'a> {
        Content::new(&self.record[self.tags_end..], self.record[FLAGS_OFFSET] & FLAG_PACKED != 0)
    }

    /// Iterates over all tags, in order, without allocating.
    pub fn tags(self) -> Tags<'a> {
        Tags::new(&self.record[TAGS_OFFSET..self.tags_end])
    }

    /// Iterates over the tags whose first element is `name`.
    pub fn tags_named(self, name: &[u8]) -> impl Iterator<Item = TagRef<'a>> {
        self.tags().filter(move |tag| tag.name() == Some(TagStr::Text(name)))
    }

    /// The value of the first tag of this name.
    pub fn tag_value(self, name: &[u8]) -> Option<TagStr<'a>> {
        self.tags_named(name).next()?.value()
    }

    /// The tag section's size in bytes, which bounds the number of tags without scanning them.
    pub(crate) fn tags_bytes(self) -> usize {
        self.tags_end - TAGS_OFFSET
    }

    /// The filterable tags, as (letter, first value): those with a one-letter name (NIP-01).
    pub fn letter_tags(self) -> impl Iterator<Item = (u8, TagStr<'a>)> {
        self.tags().filter_map(TagRef::letter_and_value)
    }

    /// Whether the event is more than `age_s` seconds old. Gift wraps get two extra days, because
    /// they are deliberately backdated (NIP-59).
    pub fn is_older(self, age_s: u64, now: Timestamp) -> bool {
        let grace_s = if self.kind().is_gift_wrap() { BACKDATED_S_MAX } else { 0 };
        self.created_at() < now.saturating_sub(age_s).saturating_sub(grace_s)
    }

    /// The address of a replaceable or addressable event; `None` for other kinds.
    pub fn address(self) -> Option<Address> {
        let d = match self.kind().class() {
            KindClass::Replaceable => TagStr::Text(b""),
            // Use the first `d` tag's value, or the empty string if there is none (NIP-01).
            KindClass::Addressable => self.tag_value(b"d").unwrap_or(TagStr::Text(b"")),
            KindClass::Regular | KindClass::Ephemeral => return None,
        };
        Some(Address { kind: self.kind(), author: self.pubkey(), d: d.to_bytes().into() })
    }

    /// Appends the event as JSON, the way every client receives it.
    pub fn push_json(self, out: &mut Vec<u8>) {
        canonical::push_event(self, out);
    }
}

impl std::fmt::Debug for EventRef<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut json = Vec::new();
        self.push_json(&mut json);
        f.write_str(&String::from_utf8_lossy(&json))
    }
}

/// The address that all versions of a replaceable or addressable event share: `kind:pubkey:d`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Address {
    pub kind: Kind,
    pub author: PubKey,
    /// The value of the `d` tag, empty for replaceable kinds.
    pub d: Box<[u8]>,
}

impl Address {
    /// Parses an `a` tag's value. `None` if it is malformed, or the kind has no address. For
    /// replaceable kinds, anything after the second colon is ignored.
    pub fn parse(value: TagStr<'_>) -> Option<Self> {
        let TagStr::Text(text) = value else { return None };
        let mut parts = text.splitn(3, |byte| *byte == b':');
        let digits = parts.next().filter(|d| !d.is_empty() && d.iter().all(u8::is_ascii_digit))?;
        let kind = Kind(std::str::from_utf8(digits).ok()?.parse().ok()?);
        let author = PubKey(decode_hex(parts.next()?).ok()?);
        let d = parts.next()?;
        let d: &[u8] = match kind.class() {
            KindClass::Replaceable => b"",
            KindClass::Addressable => d,
            KindClass::Regular | KindClass::Ephemeral => return None,
        };
        Some(Self { kind, author, d: d.into() })
    }
}

impl std::fmt::Display for Address {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}:{}", self.kind, self.author, String::from_utf8_lossy(&self.d))
    }
}

impl std::str::FromStr for Address {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::parse(TagStr::Text(text.as_bytes()))
            .ok_or("it is not the address of a replaceable or addressable event")
    }
}

/// Builds records from fields that arrive in any order. Reused from event to event.
#[derive(Default)]
pub(crate) struct RecordBuilder {
    pub(crate) id: [u8; 32],
    pub(crate) pubkey: [u8; 32],
    pub(crate) sig: [[u8; 32]; 2],
    pub(crate) created_at: u64,
    pub(crate) kind: u16,
    pub(crate) tags: TagsWriter,
    pub(crate) content: Vec<u8>,
    packed_content: Vec<u8>,
}

impl RecordBuilder {
    /// The capacity of the largest scratch buffer, in bytes.
    pub(crate) fn capacity(&self) -> usize {
        self.content.capacity().max(self.tags.section().capacity())
    }

    /// Encodes the record. Returns `None` if the tag section's length overflows a `u32`.
    pub(crate) fn finish(&mut self) -> Option<Box<[u8]>> {
        let tags = self.tags.section();
        let tags_len = u32::try_from(tags.len()).ok()?;
        // Deletions are permanent, so their requests never expire and can reach other relays.
        let removes_others = matches!(Kind(self.kind), Kind::DELETION | Kind::VANISH);
        let expires = if self.tags.has_expiration && !removes_others { FLAG_EXPIRATION } else { 0 };
        let (content, flags) = match content::pack(&self.content, &mut self.packed_content) {
            Some(packed) => (packed, expires | FLAG_PACKED),
            None => (&self.content[..], expires),
        };
        let mut record = Vec::with_capacity(TAGS_OFFSET + tags.len() + content.len());
        record.extend_from_slice(&self.id);
        record.extend_from_slice(&self.pubkey);
        record.extend_from_slice(self.sig.as_flattened());
        record.extend_from_slice(&self.created_at.to_be_bytes());
        record.extend_from_slice(&self.kind.to_be_bytes());
        record.push(flags);
        record.extend_from_slice(&tags_len.to_be_bytes());
        record.extend_from_slice(tags);
        record.extend_from_slice(content);
        Some(record.into_boxed_slice())
    }
}
