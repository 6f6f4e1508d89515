//! Computes the events that a relay has after a whole corpus, by NIPs 01, 09, 40 and 62.
//!
//! It uses the whole corpus at once, so that the order of arrival does not matter, and shares no
//! code with the store. The rules:
//!
//! 1. Ephemeral events are never held, and expired ones have no effect: they were refused.
//! 2. A request to vanish from `ALL_RELAYS` removes its author's events up to and including its
//!    time, and the gift wraps for the author. The request itself stays.
//! 3. A deletion removes what it names by id, whatever its time, if it is by the author or by the
//!    recipient of a gift wrap. It removes the versions of its author's addresses up to and
//!    including its own time. It acts even if a request to vanish removes it. Kinds 5 and 62 cannot
//!    be deleted.
//! 4. A version that is deleted by id takes the older versions of its address with it.
//! 5. Of the remaining versions the newest is held; in one second, the one with the lowest id.
//!
//! Where the NIPs say SHOULD or nothing, a check also accepts a relay that holds:
//!
//! - the other of two versions in one second, or an older version than one that was deleted by id;
//! - a replaceable event that was deleted by address;
//! - a gift wrap whose recipient deleted it or vanished, or the events of an author who vanished;
//! - the targets of a deletion with an unreadable `e` tag, instead of that deletion.
//!
//! strfry lets one deletion delete another, so the last exception also covers a deleted deletion.

use std::cmp::Reverse;

use rustc_hash::FxHashMap;
use zeolite_proto::{Address, EventId, EventRef, Kind, KindClass, PubKey, TagStr, Timestamp};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// Every relay holds it.
    Held,
    /// It is held, but a relay may have refused it, or have kept another version of the same second
    /// (NIP-01).
    MayBeMissing,
    /// It is not held, but a relay may hold it, as the NIPs say SHOULD or nothing.
    MayBeHeld,
    /// No relay holds it.
    Gone,
}

/// The relevant facts about one event.
struct Fact {
    id: EventId,
    time: Timestamp,
    author: PubKey,
    kind: Kind,
    /// It asks all relays to forget its author.
    is_vanish_request: bool,
    /// A deletion that names something that is no id. Some relays refuse it.
    is_malformed: bool,
    address: Option<Address>,
    /// Whom a gift wrap is for: only they may remove it.
    recipients: Vec<PubKey>,
}

/// Takes the events of a corpus in any order.
#[derive(Default)]
pub struct EffectiveBuilder {
    now: Timestamp,
    facts: Vec<Fact>,
    absent: Vec<EventId>,
    /// By target and requester, the ids of the deletions that are not malformed.
    deleted: FxHashMap<(EventId, PubKey), Vec<EventId>>,
    /// Versions up to this time are deleted, by this deletion.
    deleted_addresses: FxHashMap<Address, (Timestamp, EventId)>,
    vanished: FxHashMap<PubKey, Timestamp>,
}

/// The events that a relay has in the end, and the fate of every event of the corpus.
pub struct EffectiveSet {
    /// In order.
    pub held: Vec<(Timestamp, EventId)>,
    pub fates: FxHashMap<EventId, Fate>,
}

impl EffectiveBuilder {
    /// Events that have expired at `now` were refused.
    pub fn new(now: Timestamp) -> Self {
        Self { now, ..Self::default() }
    }

    /// Takes one valid event; repeats do no harm.
    pub fn add(&mut self, event: EventRef<'_>) {
        if event.kind().class() == KindClass::Ephemeral || event.is_expired(self.now) {
            self.absent.push(event.id());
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
        let is_vanish_request = asks_all_relays_to_forget(event);
        if is_vanish_request {
            let until = self.vanished.entry(author).or_default();
            *until = time.max(*until);
        }
        self.facts.push(Fact {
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

    /// The set, once all events were added.
    pub fn finish(mut self) -> EffectiveSet {
        let mut facts = std::mem::take(&mut self.facts);
        // The versions of an address lie side by side, the newest first (NIP-01: in one second, the
        // one with the lowest id).
        facts.sort_by(|a, b| {
            (&a.address, Reverse(a.time), a.id).cmp(&(&b.address, Reverse(b.time), b.id))
        });
        facts.dedup_by_key(|fact| fact.id);
        let mut fates: FxHashMap<_, _> = self.absent.iter().map(|id| (*id, Fate::Gone)).collect();
        let mut held = Vec::new();
        for versions in facts.chunk_by(|a, b| a.address.is_some() && a.address == b.address) {
            let (mut winner, mut is_newer_deleted) = (None::<&Fact>, false);
            for fact in versions {
                let fate = match (self.fate_alone(fact), winner) {
                    // A relay that took the older version after the deletion holds it.
                    (Fate::Held, _) if is_newer_deleted => Fate::MayBeHeld,
                    (Fate::Held, Some(newer)) if newer.time == fact.time => {
                        fates.insert(newer.id, Fate::MayBeMissing);
                        Fate::MayBeHeld
                    }
                    (Fate::Held, Some(_)) => Fate::Gone,
                    (fate, _) => fate,
                };
                if fate == Fate::Held {
                    winner = Some(fact);
                    held.push((fact.time, fact.id));
                }
                is_newer_deleted |= self.deletion(fact, fact.author).is_some();
                // Many relays let the author of a gift wrap remove it too, and some a deletion.
                let is_disputed = fact.is_malformed
                    || self.is_named(fact.id, fact.author)
                    || (!fact.recipients.is_empty() && self.is_removed_by(fact, &fact.author));
                let may_be_refused = fate == Fate::Held && is_disputed;
                fates.insert(fact.id, if may_be_refused { Fate::MayBeMissing } else { fate });
            }
        }
        held.sort_unstable();
        EffectiveSet { held, fates }
    }

    /// Other versions of its address aside.
    fn fate_alone(&self, fact: &Fact) -> Fate {
        if !fact.recipients.is_empty() {
            let is_removed = fact.recipients.iter().any(|key| self.is_removed_by(fact, key));
            return if is_removed { Fate::MayBeHeld } else { Fate::Held };
        }
        // The latest request to vanish stays, as the proof.
        let is_proof =
            fact.is_vanish_request && self.vanished.get(&fact.author) == Some(&fact.time);
        match self.deletion(fact, fact.author) {
            Some(true) => return Fate::Gone,
            Some(false) => return Fate::MayBeHeld,
            None => {}
        }
        // Relays need not support requests to vanish.
        if self.has_vanished(fact, &fact.author) && !is_proof {
            return Fate::MayBeHeld;
        }
        let until = fact.address.as_ref().and_then(|address| self.deleted_addresses.get(address));
        match until {
            Some((until, deletion)) if fact.time <= *until => match fact.kind.class() {
                KindClass::Addressable if !self.is_named(*deletion, fact.author) => Fate::Gone,
                // Some relays delete only addressable kinds by address.
                _ => Fate::MayBeHeld,
            },
            _ => Fate::Held,
        }
    }

    fn has_vanished(&self, fact: &Fact, key: &PubKey) -> bool {
        self.vanished.get(key).is_some_and(|until| fact.time <= *until)
    }

    fn is_removed_by(&self, fact: &Fact, key: &PubKey) -> bool {
        self.has_vanished(fact, key) || self.deletion(fact, *key).is_some()
    }

    /// Whether somebody's deletion names the event: true if no relay refuses it.
    fn deletion(&self, fact: &Fact, by: PubKey) -> Option<bool> {
        let can_be_deleted = !matches!(fact.kind, Kind::DELETION | Kind::VANISH);
        let deletions = self.deleted.get(&(fact.id, by)).filter(|_| can_be_deleted)?;
        Some(deletions.iter().any(|deletion| !self.is_named(*deletion, by)))
    }

    /// Whether a deletion by this key names the event, whatever its kind.
    fn is_named(&self, id: EventId, by: PubKey) -> bool {
        self.deleted.contains_key(&(id, by))
    }
}

/// Requests to a single relay are to others: a corpus knows no relay's name.
fn asks_all_relays_to_forget(event: EventRef<'_>) -> bool {
    event.kind() == Kind::VANISH
        && event.tags().any(|tag| {
            tag.name() == Some(TagStr::Text(b"relay"))
                && tag.value() == Some(TagStr::Text(b"ALL_RELAYS"))
        })
}
