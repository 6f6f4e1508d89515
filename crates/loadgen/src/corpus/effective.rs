//! Computes which events a relay should store after receiving a corpus (NIPs 01, 09, 40 and 62).
//!
//! This oracle evaluates the whole corpus together, so arrival order doesn't matter. It shares no
//! code with the store. The rules are:
//!
//! 1. Ephemeral events are never stored. Expired events are rejected, and have no effect.
//! 2. A request to vanish from `ALL_RELAYS` removes its author's events, and gift wraps addressed
//!    to the author, up to and including its timestamp. The request itself is retained.
//! 3. A deletion by id removes its target regardless of timestamps, if signed by the target's
//!    author or, for a gift wrap, its recipient. A deletion by address removes the author's
//!    versions up to and including its timestamp. Deletions still apply after their author
//!    vanishes. Kinds 5 and 62 cannot be deleted.
//! 4. Deleting a version by id also removes all older versions of the same address.
//! 5. The newest remaining version is stored, and the lowest id breaks a tie.
//!
//! Where the NIPs say SHOULD or are silent, the checks also allow a relay to store:
//!
//! - the loser of a timestamp tie, or a version older than one that was deleted by id;
//! - a replaceable event that was deleted by address;
//! - a gift wrap whose recipient deleted it or vanished, or the events of an author who vanished;
//! - the targets of a deletion with a malformed `e` tag, instead of the deletion itself.
//!
//! strfry lets one deletion delete another, so the last exception also covers a deleted deletion.

use std::cmp::Reverse;

use rustc_hash::FxHashMap;
use zeolite_proto::{Address, EventId, EventRef, Kind, KindClass, PubKey, TagStr, Timestamp};

/// The expected outcome for an event: whether a relay must, may or must not store it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// Every relay must store the event.
    Held,
    /// The event should be stored, but a relay may reject or delete it, or prefer another version
    /// with the same timestamp.
    MayBeMissing,
    /// The event should be removed, but the NIPs allow a relay to keep it.
    MayBeHeld,
    /// No relay may store the event.
    Gone,
}

/// The properties of an event that determine whether a relay stores it.
struct EventInfo {
    id: EventId,
    time: Timestamp,
    author: PubKey,
    kind: Kind,
    /// Whether this is a NIP-62 request addressed to `ALL_RELAYS`.
    is_vanish_request: bool,
    /// Whether this is a deletion with an invalid `e` tag, which some relays reject.
    is_malformed: bool,
    address: Option<Address>,
    /// A gift wrap's recipients, who are the only ones allowed to delete it.
    recipients: Vec<PubKey>,
}

/// Builds an [`EffectiveSet`] from events added in any order.
#[derive(Default)]
pub struct EffectiveBuilder {
    now: Timestamp,
    events: Vec<EventInfo>,
    never_stored: Vec<EventId>,
    /// Maps (target id, deletion author) to the ids of the well-formed deletion requests.
    deleted: FxHashMap<(EventId, PubKey), Vec<EventId>>,
    /// Timestamp and id of the newest deletion request for each event address.
    deleted_addresses: FxHashMap<Address, (Timestamp, EventId)>,
    vanished: FxHashMap<PubKey, Timestamp>,
}

/// The events that a relay should store after receiving a whole corpus.
pub struct EffectiveSet {
    /// The stored events, sorted by `(created_at, id)`.
    pub held: Vec<(Timestamp, EventId)>,
    /// The expected outcome for every event in the corpus.
    pub fates: FxHashMap<EventId, Fate>,
}

impl EffectiveBuilder {
    /// Creates a builder that treats events as rejected if they have expired by `now`.
    pub fn new(now: Timestamp) -> Self {
        Self { now, ..Self::default() }
    }

    /// Adds a valid event. Duplicates are ignored.
    pub fn add(&mut self, event: EventRef<'_>) {
        if event.kind().class() == KindClass::Ephemeral || event.is_expired(self.now) {
            self.never_stored.push(event.id());
            return;
        }
        let (author, time) = (event.pubkey(), event.created_at());
        let mut recipients = Vec::new();
        let is_malformed = event.kind() == Kind::DELETION
            && event.letter_tags().any(|(name, id)| name == b'e' && !matches!(id, TagStr::Hex(_)));
        for (letter, value) in event.letter_tags() {
            match (event.kind(), letter, value) {
                (Kind::GIFT_WRAP, b'p', TagStr::Hex(key)) => recipients.push(PubKey(*key)),
                (Kind::DELETION, b'e', TagStr::Hex(id)) => {
                    let deletions = self.deleted.entry((EventId(*id), author)).or_default();
                    deletions.extend((!is_malformed).then(|| event.id()));
                }
                (Kind::DELETION, b'a', value) => {
                    let address = Address::parse(value).filter(|address| address.author == author);
                    if let Some(address) = address {
                        let deletion = (time, event.id());
                        let latest = self.deleted_addresses.entry(address).or_insert(deletion);
                        *latest = deletion.max(*latest);
                    }
                }
                _ => {}
            }
        }
        let is_vanish_request = is_global_vanish_request(event);
        if is_vanish_request {
            let until = self.vanished.entry(author).or_default();
            *until = time.max(*until);
        }
        self.events.push(EventInfo {
            id: event.id(),
            time,
            author,
            kind: event.kind(),
            is_vanish_request,
            is_malformed,
            address: event.address(),
            recipients,
        });
    }

    /// Applies deletions and replacements to the added events, and returns the result.
    pub fn finish(mut self) -> EffectiveSet {
        let mut events = std::mem::take(&mut self.events);
        // Group the versions of each address, newest first. The lowest id wins a tie (NIP-01).
        events.sort_by(|a, b| {
            (&a.address, Reverse(a.time), a.id).cmp(&(&b.address, Reverse(b.time), b.id))
        });
        events.dedup_by_key(|info| info.id);
        let mut fates: FxHashMap<_, _> =
            self.never_stored.iter().map(|id| (*id, Fate::Gone)).collect();
        let mut held = Vec::new();
        for versions in events.chunk_by(|a, b| a.address.is_some() && a.address == b.address) {
            let (mut winner, mut is_newer_deleted) = (None::<&EventInfo>, false);
            for info in versions {
                let fate = match (self.fate_ignoring_versions(info), winner) {
                    // A relay may store an older version that arrives after the deletion.
                    (Fate::Held, _) if is_newer_deleted => Fate::MayBeHeld,
                    (Fate::Held, Some(newer)) if newer.time == info.time => {
                        fates.insert(newer.id, Fate::MayBeMissing);
                        Fate::MayBeHeld
                    }
                    (Fate::Held, Some(_)) => Fate::Gone,
                    (fate, _) => fate,
                };
                if fate == Fate::Held {
                    winner = Some(info);
                    held.push((info.time, info.id));
                }
                is_newer_deleted |= self.deletion_by_id(info, info.author).is_some();
                // Many relays let the author delete a gift wrap, and some even a deletion request.
                // A relay may reject a request to vanish from another relay.
                let is_disputed = info.is_malformed
                    || (info.kind == Kind::VANISH && !info.is_vanish_request)
                    || self.is_deletion_target(info.id, info.author)
                    || (!info.recipients.is_empty() && self.is_removed_by(info, &info.author));
                let may_be_missing = fate == Fate::Held && is_disputed;
                fates.insert(info.id, if may_be_missing { Fate::MayBeMissing } else { fate });
            }
        }
        held.sort_unstable();
        EffectiveSet { held, fates }
    }

    /// Determines whether an event is stored, without considering other versions of its address.
    fn fate_ignoring_versions(&self, info: &EventInfo) -> Fate {
        if !info.recipients.is_empty() {
            let is_removed = info.recipients.iter().any(|key| self.is_removed_by(info, key));
            return if is_removed { Fate::MayBeHeld } else { Fate::Held };
        }
        // The newest request to vanish is retained, as proof of the request.
        let is_proof =
            info.is_vanish_request && self.vanished.get(&info.author) == Some(&info.time);
        match self.deletion_by_id(info, info.author) {
            Some(true) => return Fate::Gone,
            Some(false) => return Fate::MayBeHeld,
            None => {}
        }
        // Relays need not support requests to vanish.
        if self.has_vanished(info, &info.author) && !is_proof {
            return Fate::MayBeHeld;
        }
        let until = info.address.as_ref().and_then(|address| self.deleted_addresses.get(address));
        match until {
            Some((until, deletion)) if info.time <= *until => match info.kind.class() {
                KindClass::Addressable if !self.is_deletion_target(*deletion, info.author) => {
                    Fate::Gone
                }
                // Some relays delete only addressable kinds by address.
                _ => Fate::MayBeHeld,
            },
            _ => Fate::Held,
        }
    }

    fn has_vanished(&self, info: &EventInfo, key: &PubKey) -> bool {
        self.vanished.get(key).is_some_and(|until| info.time <= *until)
    }

    fn is_removed_by(&self, info: &EventInfo, key: &PubKey) -> bool {
        self.has_vanished(info, key) || self.deletion_by_id(info, *key).is_some()
    }

    /// `None` unless `by` deleted the event by id, else whether all relays must honour that.
    fn deletion_by_id(&self, info: &EventInfo, by: PubKey) -> Option<bool> {
        let can_be_deleted = !matches!(info.kind, Kind::DELETION | Kind::VANISH);
        let deletions = self.deleted.get(&(info.id, by)).filter(|_| can_be_deleted)?;
        Some(deletions.iter().any(|deletion| !self.is_deletion_target(*deletion, by)))
    }

    /// Whether a deletion signed by `by` references this id, even if that event is undeletable.
    fn is_deletion_target(&self, id: EventId, by: PubKey) -> bool {
        self.deleted.contains_key(&(id, by))
    }
}

/// Ignores requests to vanish from a specific relay, because a corpus is not tied to a relay URL.
fn is_global_vanish_request(event: EventRef<'_>) -> bool {
    event.kind() == Kind::VANISH
        && event.tags().any(|tag| {
            tag.name() == Some(TagStr::Text(b"relay"))
                && tag.value() == Some(TagStr::Text(b"ALL_RELAYS"))
        })
}
