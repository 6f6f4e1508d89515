//! The owned [`Event`] type, and the [`Verified`] wrapper for events with a checked signature.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use serde::ser::{Serialize, SerializeStruct, Serializer};

use crate::ids::{EventId, PubKey, Timestamp};
use crate::kind::Kind;
use crate::record::{EventRef, TagStr};

/// An immutable event whose id is the hash of its content. Cheap to clone.
///
/// An event is held as a binary [record](EventRef). Its JSON is generated on first use, and cached.
#[derive(Clone)]
pub struct Event(Arc<Inner>);

struct Inner {
    record: Box<[u8]>,
    json: OnceLock<Box<[u8]>>,
    decoded: OnceLock<Box<Decoded>>,
}

/// Lazily decoded tags and content for the application-facing accessors. Unused by the relay.
#[derive(Default)]
struct Decoded {
    tags: OnceLock<Box<[Vec<String>]>>,
    content: OnceLock<Box<[u8]>>,
}

impl Event {
    /// Wraps a record whose id has already been verified.
    pub(crate) fn from_checked(record: Box<[u8]>) -> Self {
        Self(Arc::new(Inner { record, json: OnceLock::new(), decoded: OnceLock::new() }))
    }

    /// Copies a stored record without rechecking its id, which was verified on insertion.
    pub fn from_stored(event: EventRef<'_>) -> Self {
        Self::from_checked(event.record().into())
    }

    /// Marks a copy of an event that its author has not published here. A relay serves it to the author
    /// alone, and never uploads or replicates it. The mark is stored in the record, but not in the JSON.
    #[must_use]
    pub fn unpublished(&self) -> Self {
        Self::from_checked(self.view().unpublished_record())
    }

    /// Borrows the event as an [`EventRef`], for filter matching and zero-copy field access.
    pub fn view(&self) -> EventRef<'_> {
        EventRef::new(&self.0.record).expect("an event's record is well formed")
    }

    /// The event as compact JSON, cached after the first call.
    pub fn json(&self) -> &[u8] {
        self.0.json.get_or_init(|| {
            let mut json = Vec::new();
            self.view().push_json(&mut json);
            json.into_boxed_slice()
        })
    }

    /// The `["EVENT",<event>]` message that a client sends to publish this event.
    pub fn message(&self) -> String {
        let message = [b"[\"EVENT\",", self.json(), b"]"].concat();
        // Only a corrupt record has invalid UTF-8. Its id is wrong, so the receiver rejects it.
        String::from_utf8(message)
            .unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned())
    }

    /// This clone's share of the memory: the record and cached JSON, over the reference count.
    pub fn shared_bytes(&self) -> usize {
        let json = self.0.json.get().map_or(0, |json| json.len());
        (self.record_bytes() + json) / Arc::strong_count(&self.0)
    }

    /// Bytes this event occupies in memory, without its JSON.
    pub fn record_bytes(&self) -> usize {
        self.0.record.len()
    }
}

/// Convenience accessors. [`Event::view`] reads the same fields without decoding strings.
impl Event {
    /// The event id, which has been checked against the other fields.
    pub fn id(&self) -> EventId {
        self.view().id()
    }

    /// The author's public key.
    pub fn pubkey(&self) -> PubKey {
        self.view().pubkey()
    }

    /// The creation time claimed by the author.
    pub fn created_at(&self) -> Timestamp {
        self.view().created_at()
    }

    /// The event kind.
    pub fn kind(&self) -> Kind {
        self.view().kind()
    }

    /// The content, unescaped.
    pub fn content(&self) -> &str {
        let content = match self.view().stored_content().as_text() {
            Some(text) => text,
            None => self.decoded().content.get_or_init(|| self.view().content().into()),
        };
        // Only a corrupt record has invalid UTF-8.
        str::from_utf8(content).unwrap_or_default()
    }

    /// The tags, each starting with its name. They are decoded on first use, and cached.
    pub fn tags(&self) -> &[Vec<String>] {
        let text = |string: TagStr<'_>| String::from_utf8(string.to_bytes()).unwrap_or_default();
        let tags = self.view().tags().map(|tag| tag.strings().map(text).collect());
        self.decoded().tags.get_or_init(|| tags.collect())
    }

    fn decoded(&self) -> &Decoded {
        self.0.decoded.get_or_init(Box::default)
    }

    /// The first value of each tag with this name.
    pub fn tag_values(&self, name: &str) -> impl Iterator<Item = &str> {
        self.tags().iter().filter_map(move |tag| match &tag[..] {
            [first, value, ..] if first == name => Some(value.as_str()),
            _ => None,
        })
    }

    /// See [`EventRef::has_signature`].
    pub fn has_signature(&self) -> bool {
        self.view().has_signature()
    }
}

impl fmt::Debug for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.view().fmt(f)
    }
}

/// Writes the event's JSON.
impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from_utf8_lossy(self.json()))
    }
}

/// Compares id and signature. The id covers the other fields, whose encoding varies by version.
impl PartialEq for Event {
    fn eq(&self, other: &Self) -> bool {
        (self.id(), self.view().sig()) == (other.id(), other.view().sig())
    }
}

impl Eq for Event {}

impl Hash for Event {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.id().hash(state);
    }
}

/// Serialises as a NIP-01 event object. [`Event::json`] writes the same fields faster.
impl Serialize for Event {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut object = to.serialize_struct("Event", 7)?;
        object.serialize_field("id", &self.id())?;
        object.serialize_field("pubkey", &self.pubkey())?;
        object.serialize_field("created_at", &self.created_at().0)?;
        object.serialize_field("kind", &self.kind().0)?;
        object.serialize_field("tags", self.tags())?;
        object.serialize_field("content", self.content())?;
        object.serialize_field("sig", &self.view().sig().to_string())?;
        object.end()
    }
}

/// The input to a BIP-340 verifier: (public key, event id, signature).
pub type SignedId = ([u8; 32], [u8; 32], [u8; 64]);

/// A value whose signature was checked. The store admits only verified events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verified<T>(T);

impl Verified<Event> {
    /// Verifies the signatures in one batch. Results are in input order, with `Err(event)` for an
    /// invalid signature.
    pub fn check_all(
        events: Vec<Event>,
        verify_batch: impl FnOnce(&[SignedId]) -> Vec<bool>,
    ) -> Vec<Result<Self, Event>> {
        let signed = events.iter().map(|event| {
            let view = event.view();
            (view.pubkey().0, view.id().0, view.sig().0)
        });
        let answers = verify_batch(&signed.collect::<Vec<_>>());
        assert_eq!(answers.len(), events.len(), "one answer for each event");
        let sorted = events.into_iter().zip(answers);
        sorted.map(|(event, good)| if good { Ok(Self(event)) } else { Err(event) }).collect()
    }

    /// Marks an event as verified without checking it. Use this only for events read back from a
    /// store, or received from an upstream that the operator trusts.
    pub fn trusted(event: Event) -> Self {
        Self(event)
    }
}

impl<T> Verified<T> {
    /// Unwraps the value.
    pub fn into_inner(self) -> T {
        self.0
    }
}

impl<T> Deref for Verified<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}
