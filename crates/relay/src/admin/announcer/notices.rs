//! The notices that a member was added (8000) or removed (8001). The newest about each key must be true.
//!
//! Members who are only followed get none: one contact list can bring thousands.

use std::collections::{BTreeSet, HashMap};

use serde_json::json;
use zeolite_policy::Policy;
use zeolite_proto::{EventRef, Kind, PubKey, Seq, TagStr, Timestamp};
use zeolite_store::{ReadError, SliceBudget, Store};

use super::Draft;
use super::lists::{filter, scan};
use crate::limits::NOTICES_PER_PASS;

const ADDED: Kind = Kind(8_000);
const REMOVED: Kind = Kind(8_001);
pub(super) const KINDS: [Kind; 2] = [ADDED, REMOVED];

/// The times of the newest notices about a key.
#[derive(Clone, Copy, Default)]
struct Announced {
    added: Option<Timestamp>,
    removed: Option<Timestamp>,
}

impl Announced {
    /// Clients order notices by their seconds, so two of one second say nothing.
    fn due(self, is_member: bool) -> Option<Kind> {
        match self {
            // It has an entry because it was a member, if only for a moment.
            Self { added: None, removed: None } => Some(ADDED),
            Self { added, removed } if is_member => (added <= removed).then_some(ADDED),
            Self { added, removed } => (removed <= added).then_some(REMOVED),
        }
    }
}

pub(super) struct Notices {
    author: PubKey,
    announced: HashMap<PubKey, Announced>,
    /// `announced` has the log up to here.
    read_through: Seq,
    /// The keys whose newest notice may be untrue.
    unchecked: BTreeSet<PubKey>,
}

impl Notices {
    pub(super) fn load(store: &Store, author: PubKey) -> Result<Self, ReadError> {
        let mut notices = Self {
            author,
            announced: HashMap::new(),
            read_through: store.snapshot()?.ceiling(),
            unchecked: BTreeSet::new(),
        };
        scan(store, &[filter(author, &KINDS)], |event| notices.add(event))?;
        Ok(notices)
    }

    /// Counts these members as announced if no notice about them is stored. A full store has evicted
    /// theirs, and signing them again would cost it other events at each start.
    pub(super) fn presume_added(&mut self, members: impl Iterator<Item = PubKey>) {
        for key in members {
            let evicted = Announced { added: Some(Timestamp(0)), removed: None };
            self.announced.entry(key).or_insert(evicted);
        }
    }

    /// Reads the notices that were stored since, by this node or another.
    pub(super) fn follow(&mut self, store: &Store) -> Result<(), ReadError> {
        let after = self.read_through;
        self.read_through =
            store.read_log(after, Seq(u64::MAX), SliceBudget::UNLIMITED, &mut |_, event| {
                if KINDS.contains(&event.kind()) && event.pubkey() == self.author {
                    self.add(event);
                }
                true
            })?;
        Ok(())
    }

    fn add(&mut self, notice: EventRef<'_>) {
        let Some(TagStr::Hex(key)) = notice.tag_value(b"p") else { return };
        let Announced { added, removed } = self.announced.entry(PubKey(*key)).or_default();
        let newest = if notice.kind() == ADDED { added } else { removed };
        *newest = Some(notice.created_at()).max(*newest);
        self.unchecked.insert(PubKey(*key));
    }

    /// Takes note of keys that are members, or have just been.
    pub(super) fn check_guests(&mut self, keys: impl IntoIterator<Item = PubKey>) {
        for key in keys {
            self.announced.entry(key).or_default();
            self.unchecked.insert(key);
        }
    }

    pub(super) fn check_all(&mut self, policy: &Policy) {
        for key in policy.named_members(usize::MAX) {
            self.announced.entry(key).or_default();
        }
        let is_due =
            |(key, said): &(&PubKey, &Announced)| said.due(policy.is_member(key)).is_some();
        self.unchecked.extend(self.announced.iter().filter(is_due).map(|(key, _)| *key));
    }

    /// The next notices. They count as announced when [`Self::follow`] finds them in the store.
    pub(super) fn take_due(&mut self, policy: &Policy, now: Timestamp) -> Vec<Draft> {
        let mut drafts = Vec::new();
        let mut deferred = Vec::new();
        while drafts.len() < NOTICES_PER_PASS
            && let Some(key) = self.unchecked.pop_first()
        {
            let announced = self.announced[&key];
            let Some(kind) = announced.due(policy.is_member(&key)) else { continue };
            match announced.added.max(announced.removed) {
                // One who keeps joining and leaving must not drive the times ahead of the clock.
                Some(newest) if newest == now => deferred.push(key),
                newest => {
                    let at = newest.map_or(now, |newest| now.max(newest.saturating_add(1)));
                    let tags = json!([["-"], ["p", key]]);
                    drafts.push(Draft { kind, tags, content: String::new(), at });
                }
            }
        }
        self.unchecked.extend(deferred);
        drafts
    }
}
