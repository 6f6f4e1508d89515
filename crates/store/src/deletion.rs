//! Which events a deletion request (NIP-09) or a request to vanish (NIP-62) covers, and which of
//! two versions of an address is the newer one. Nothing here reads the store.

use std::cmp::Reverse;

use zeolite_proto::{
    Address, EventId, EventRef, Kind, PubKey, TagStr, Timestamp, normalise_relay_url,
};

use crate::op_counters::Step;

/// A marker that stops deleted events from being stored again, in a form that another store can
/// [import](crate::Admitter::add_tombstones).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Tombstone {
    /// Covers one event, if `deleter` is its author or, for a gift wrap with recipients, a
    /// recipient.
    Event { id: EventId, deleter: PubKey },
    /// The version of an address with this time and id, and all older ones.
    Versions { address: Address, created_at: Timestamp, id: EventId },
    /// Covers the same events as a request to vanish (NIP-62) by `author`, created at `until`.
    Vanish { author: PubKey, until: Timestamp },
}

impl Tombstone {
    pub(crate) fn of_versions(address: Address, through: Version) -> Self {
        Self::Versions { address, created_at: through.time, id: through.id }
    }
}

/// A target of a deletion request.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Target {
    Event(EventId),
    /// Every version of an address up to the time of the request.
    Address(Address),
}

/// The targets of a deletion request, sorted and deduplicated.
pub(crate) fn targets(request: EventRef<'_>) -> Vec<Target> {
    let mut targets: Vec<_> = named_targets(request).collect();
    targets.sort_unstable();
    targets.dedup();
    targets
}

/// A deletion request's targets in tag order, except for event addresses of other authors.
pub(crate) fn named_targets(request: EventRef<'_>) -> impl Iterator<Item = Target> {
    let deleter = request.pubkey();
    counted_tags(request).filter_map(move |(letter, value)| match (letter, value) {
        (b'e', TagStr::Hex(id)) => Some(Target::Event(EventId(*id))),
        (b'a', value) => {
            Address::parse(value).filter(|address| address.author == deleter).map(Target::Address)
        }
        _ => None,
    })
}

pub(crate) fn counted_tags(event: EventRef<'_>) -> impl Iterator<Item = (u8, TagStr<'_>)> {
    event.letter_tags().inspect(|_| Step::Tag.count(1))
}

/// Whether a deletion request covers the event, or a request to vanish does at the relays that it names.
pub fn removes(request: EventRef<'_>, event: EventRef<'_>) -> bool {
    let is_older = event.created_at() <= request.created_at();
    let is_target = |target| match target {
        Target::Event(id) => id == event.id(),
        Target::Address(address) => is_older && event.address() == Some(address),
    };
    may_delete(&request.pubkey(), event)
        && match request.kind() {
            Kind::DELETION => named_targets(request).any(is_target),
            kind => kind == Kind::VANISH && is_older,
        }
}

pub(crate) fn may_delete(deleter: &PubKey, event: EventRef<'_>) -> bool {
    can_be_deleted(event.kind()) && owners(event).any(|owner| owner == *deleter)
}

/// False for deletion requests and requests to vanish, which cannot be undone (NIP-09).
pub(crate) fn can_be_deleted(kind: Kind) -> bool {
    kind != Kind::DELETION && kind != Kind::VANISH
}

/// The keys that may delete an event: a gift wrap's recipients (NIP-59), or otherwise the author. A
/// group may sign all of its gift wraps with one shared key (Concord), and one member must not be
/// able to erase the others' messages.
pub(crate) fn owners(event: EventRef<'_>) -> impl Iterator<Item = PubKey> {
    let mut recipients = recipients(event).peekable();
    let author = recipients.peek().is_none().then(|| event.pubkey());
    recipients.chain(author)
}

/// The keys in the `p` tags of a gift wrap; none for other kinds.
pub(crate) fn recipients(event: EventRef<'_>) -> impl Iterator<Item = PubKey> {
    let tags = (event.kind() == Kind::GIFT_WRAP).then(|| counted_tags(event));
    tags.into_iter().flatten().filter_map(|(letter, value)| match value {
        TagStr::Hex(key) if letter == b'p' => Some(PubKey(*key)),
        _ => None,
    })
}

/// A request to vanish (NIP-62) that is addressed to this relay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Vanish {
    pub(crate) author: PubKey,
    /// The time of the request.
    pub(crate) until: Timestamp,
}

/// Whether an [owner](owners) of the event asked to vanish at or after its `created_at`. `requests`
/// must be sorted by author. The request itself is kept as proof, and so is any other request to
/// vanish with the same timestamp, so that arrival order does not matter.
pub(crate) fn is_vanished(requests: &[Vanish], event: EventRef<'_>, own_urls: &OwnUrls) -> bool {
    let time = event.created_at();
    let covers = |owner: PubKey| {
        let found = requests.binary_search_by_key(&owner, |request| request.author);
        let Ok(at) = found else { return false };
        let until = requests[at].until;
        time < until || (time == until && !own_urls.is_vanish_addressed_here(event))
    };
    !requests.is_empty() && owners(event).any(covers)
}

/// The URLs of this relay, to which requests to vanish are addressed.
pub(crate) enum OwnUrls {
    Known(Vec<String>),
    /// The URLs are not known, so every request may be addressed to this relay.
    Unknown,
}

impl OwnUrls {
    pub(crate) fn new(urls: &[String]) -> Self {
        Self::Known(urls.iter().filter_map(|url| normalise_relay_url(url)).collect())
    }

    /// Whether the event is a request to vanish that is addressed to this relay.
    pub(crate) fn is_vanish_addressed_here(&self, event: EventRef<'_>) -> bool {
        let relay = TagStr::Text(b"relay");
        event.kind() == Kind::VANISH
            && event
                .tags()
                .filter(|tag| tag.name() == Some(relay))
                .filter_map(|tag| tag.value())
                .any(|value| self.contain(value))
    }

    fn contain(&self, value: TagStr<'_>) -> bool {
        let Self::Known(urls) = self else { return true };
        let TagStr::Text(text) = value else { return false };
        text == b"ALL_RELAYS"
            || std::str::from_utf8(text)
                .ok()
                .and_then(normalise_relay_url)
                .is_some_and(|url| urls.contains(&url))
    }
}

/// Identifies a version of a replaceable event. The later timestamp wins, then the lower id
/// (NIP-01).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Version {
    pub(crate) time: Timestamp,
    pub(crate) id: EventId,
}

impl Version {
    pub(crate) fn of(event: EventRef<'_>) -> Self {
        Self { time: event.created_at(), id: event.id() }
    }

    /// A sentinel that is newer than every event created at or before `time`.
    pub(crate) fn newest_at(time: Timestamp) -> Self {
        Self { time, id: EventId([0; 32]) }
    }

    pub(crate) fn is_newer_than(&self, other: &Self) -> bool {
        (self.time, Reverse(self.id)) > (other.time, Reverse(other.id))
    }
}

/// Blocks all versions of a replaceable or addressable event, up to and including `through`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AddressTombstone {
    pub(crate) through: Version,
    /// Set on legacy tombstones that older releases wrote for expired events. These are ignored.
    pub(crate) is_obsolete: bool,
}

impl AddressTombstone {
    pub(crate) const BYTES: usize = 41;

    pub(crate) fn covers(&self, version: &Version) -> bool {
        !version.is_newer_than(&self.through)
    }

    /// Encodes as: time, 8 bytes | id, 32 bytes | `is_obsolete`, 1 byte.
    pub(crate) fn to_bytes(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[..8].copy_from_slice(&self.through.time.0.to_be_bytes());
        bytes[8..40].copy_from_slice(&self.through.id.0);
        bytes[40] = self.is_obsolete.into();
        bytes
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (time, rest) = bytes.split_first_chunk()?;
        let (id, cause) = rest.split_first_chunk()?;
        let is_obsolete = match cause {
            [0] => false,
            [1] => true,
            _ => return None,
        };
        let time = Timestamp(u64::from_be_bytes(*time));
        Some(Self { through: Version { time, id: EventId(*id) }, is_obsolete })
    }
}
