//! Finds referenced notes and profiles that are not stored yet, and the relays that may have them.
//!
//! Only references from the people's events that match the filters are followed, one level deep.
//! Their authors are not collected, so the requests to remove them are searched for in the same way.

mod references;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use zeolite_proto::{Address, Event, EventId, EventRef, Filter, Kind, PubKey, Seq, Timestamp};
use zeolite_store::{ReadError, Scan, ScanState, SliceBudget};

use self::references::{REFERRING_KINDS, references};
use super::lists::{PROFILE, PersonLists, RELAY_LIST};
use super::own_events::OwnEvents;
use crate::machine::address_tag_value;
use crate::net::READ_SLICE;

/// Maximum pending targets. At 200 bytes each, including hints, they take 40 MB.
const TARGETS_MAX: usize = 200_000;

/// Maximum relay hints and candidate authors per target, and write relays tried per author.
const HINTS_MAX: usize = 3;

/// Maximum addresses per filter, which matches the cross product of their authors and `d` tags.
const FILTER_ADDRESSES_MAX: usize = 20;

/// Maximum notes per filter for removal requests. Nearly every relay accepts lists of this length.
const FILTER_REMOVALS_MAX: usize = 100;

/// Mention kinds whose authors' profiles are fetched. Excludes gift wraps and zap receipts.
const USER_SIGNED_MENTION_KINDS: [u16; 7] = [1, 6, 7, 16, 1111, 9802, 30_023];

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum ContextTarget {
    Note(EventId),
    /// The newest version of an article, or of another addressable event.
    Addressable(Address),
    /// A profile. The relay list is fetched with it, to locate the author's notes.
    Profile(PubKey),
    /// The requests that remove a stored note. The event address is given if it can be sent.
    Removals {
        author: PubKey,
        id: EventId,
        address: Option<String>,
    },
}

/// Hints about which relays may have a referenced event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct LocationHints {
    /// Unparsed relay hints from the referring events.
    hints: Vec<String>,
    /// The target's author if known, otherwise likely candidates.
    authors: Vec<PubKey>,
    /// The author of the referring event. Clients also publish a parent to the replier's relays.
    referrer: Option<PubKey>,
}

/// A target that is not stored, with unparsed URLs of relays that may have it, likeliest first.
pub(super) struct MissingTarget {
    pub target: ContextTarget,
    pub relays: Vec<String>,
}

pub(super) struct ContextReader {
    own: Arc<OwnEvents>,
    wanted: BTreeMap<ContextTarget, LocationHints>,
    /// The position up to which the store's log has been scanned for `people`.
    scanned_seq: Seq,
    people: BTreeSet<PubKey>,
}

impl ContextReader {
    pub(super) fn new(own: Arc<OwnEvents>) -> Self {
        Self { own, wanted: BTreeMap::new(), scanned_seq: Seq::ZERO, people: BTreeSet::new() }
    }

    pub(super) fn clear_targets(&mut self) {
        self.wanted.clear();
    }

    /// Scans new events for references, and returns all targets that are still missing. With
    /// `seeks_removals`, those include the removal requests for all stored ones. Blocks.
    pub(super) fn read(
        &mut self,
        everybody: &[PubKey],
        now: Timestamp,
        seeks_removals: bool,
    ) -> Result<Vec<MissingTarget>, ReadError> {
        if seeks_removals {
            self.people.clear();
        }
        self.read_new_events(everybody, now)?;
        self.drop_stored(seeks_removals)?;
        self.missing_targets()
    }

    /// Scans all events of newly added people, and everyone else's events since the last call.
    fn read_new_events(&mut self, everybody: &[PubKey], now: Timestamp) -> Result<(), ReadError> {
        let store = self.own.store.clone();
        let ceiling = store.snapshot()?.ceiling();
        let (known, new): (Vec<PubKey>, Vec<PubKey>) =
            everybody.iter().partition(|person| self.people.contains(person));
        self.people = everybody.iter().copied().collect();
        if !new.is_empty() {
            let mut scan = Scan::of_everything(&store, &referring_event_filters(&new));
            let mut take = |_, event: EventRef<'_>| {
                self.add_references(event);
                true
            };
            while scan.slice(now, READ_SLICE, &mut take)? == ScanState::More {}
        }
        if !known.is_empty() {
            let filters = referring_event_filters(&known);
            store.read_log(
                self.scanned_seq,
                ceiling,
                SliceBudget::UNLIMITED,
                &mut |_, event| {
                    if filters.iter().any(|filter| filter.matches(event)) {
                        self.add_references(event);
                    }
                    true
                },
            )?;
        }
        self.scanned_seq = ceiling;
        Ok(())
    }

    fn add_references(&mut self, event: EventRef<'_>) {
        // Skip decrypted messages and protected notes: requesting their references would leak part of
        // their content.
        if event.is_restricted()
            || !self.own.templates.iter().any(|template| template.matches(event))
        {
            return;
        }
        let event = Event::from_stored(event);
        if self.people.contains(&event.pubkey()) {
            references(&event)
                .into_iter()
                .for_each(|(target, location)| self.add_target(target, location));
        } else {
            let mut mentioned = event.tag_values("p").filter_map(|key| PubKey::from_hex(key).ok());
            let referrer = mentioned.find(|person| self.people.contains(person));
            self.add_profile_target(
                event.pubkey(),
                &LocationHints { referrer, ..LocationHints::default() },
            );
        }
    }

    fn add_target(&mut self, target: ContextTarget, location: LocationHints) {
        if self.wanted.len() < TARGETS_MAX {
            let known = self.wanted.entry(target).or_default();
            merge_hints(&mut known.hints, location.hints);
            merge_hints(&mut known.authors, location.authors);
            known.referrer = known.referrer.or(location.referrer);
        }
    }

    /// Requests an author's profile, reusing the location hints of one of their notes.
    fn add_profile_target(&mut self, author: PubKey, location: &LocationHints) {
        self.add_target(
            ContextTarget::Profile(author),
            LocationHints { authors: vec![author], ..location.clone() },
        );
    }

    /// Drops targets that are already stored, and adds their authors' missing profiles.
    fn drop_stored(&mut self, seeks_removals: bool) -> Result<(), ReadError> {
        for (target, location) in std::mem::take(&mut self.wanted) {
            if matches!(target, ContextTarget::Profile(_) | ContextTarget::Removals { .. }) {
                self.add_target(target, location);
            } else if let Some(event) = self.stored_event(&target)? {
                let (author, id) = (event.pubkey(), event.id());
                self.add_profile_target(author, &location);
                if seeks_removals && !self.people.contains(&author) {
                    let address = event.view().address().filter(|it| !it.kind.is_confidential());
                    let address = address.as_ref().and_then(address_tag_value);
                    let location = LocationHints { authors: vec![author], ..location };
                    self.add_target(ContextTarget::Removals { author, id, address }, location);
                }
            } else {
                location
                    .authors
                    .iter()
                    .for_each(|author| self.add_profile_target(*author, &location));
                self.add_target(target, location);
            }
        }
        let stored = Filter::new()
            .authors(self.wanted.keys().filter_map(ContextTarget::profile))
            .kinds([PROFILE]);
        self.own.scan(&[stored], |profile| {
            self.wanted.remove(&ContextTarget::Profile(profile.pubkey()));
        })
    }

    fn stored_event(&self, target: &ContextTarget) -> Result<Option<Event>, ReadError> {
        self.own.find_map(&filters(std::slice::from_ref(target)), |event| {
            Some(Event::from_stored(event))
        })
    }

    fn missing_targets(&self) -> Result<Vec<MissingTarget>, ReadError> {
        let people = self
            .wanted
            .values()
            .flat_map(|location| location.authors.iter().chain(&location.referrer));
        let filter = Filter::new().authors(people).kinds([RELAY_LIST]);
        let mut lists: HashMap<PubKey, PersonLists> = HashMap::new();
        self.own.scan(&[filter], |list| {
            lists.entry(list.pubkey()).or_default().add(&Event::from_stored(list));
        })?;
        let missing = self.wanted.iter().map(|(target, location)| {
            let people = location.authors.iter().chain(&location.referrer);
            let listed = people
                .filter_map(|person| lists.get(person))
                .flat_map(|list| list.write.iter().take(HINTS_MAX));
            MissingTarget {
                target: target.clone(),
                relays: location.hints.iter().chain(listed).cloned().collect(),
            }
        });
        Ok(missing.collect())
    }
}

impl ContextTarget {
    pub(super) fn profile(&self) -> Option<&PubKey> {
        if let Self::Profile(author) = self { Some(author) } else { None }
    }
}

fn merge_hints<T: PartialEq>(known: &mut Vec<T>, further: Vec<T>) {
    for clue in further {
        if known.len() < HINTS_MAX && !known.contains(&clue) {
            known.push(clue);
        }
    }
}

fn referring_event_filters(people: &[PubKey]) -> [Filter; 2] {
    [
        Filter::new().authors(people).kinds(REFERRING_KINDS),
        Filter::new().tag('p', people).kinds(USER_SIGNED_MENTION_KINDS),
    ]
}

/// Builds the filters that request these targets from a relay.
pub(super) fn filters(targets: &[ContextTarget]) -> Vec<Filter> {
    let mut ids = Vec::new();
    let mut profiles = Vec::new();
    let mut addresses = Vec::new();
    let mut removable = Vec::new();
    for target in targets {
        match target {
            ContextTarget::Note(id) => ids.push(id),
            ContextTarget::Profile(author) => profiles.push(author),
            ContextTarget::Addressable(address) => addresses.push(address),
            ContextTarget::Removals { author, id, address } => {
                removable.push((author, id, address))
            }
        }
    }
    let mut filters =
        vec![Filter::new().ids(ids), Filter::new().authors(profiles).kinds([PROFILE, RELAY_LIST])];
    for of_kind in addresses.chunk_by(|one, other| one.kind == other.kind) {
        for batch in of_kind.chunks(FILTER_ADDRESSES_MAX) {
            let authors = batch.iter().map(|address| address.author);
            let identifiers = batch.iter().map(|address| String::from_utf8_lossy(&address.d));
            filters.push(
                Filter::new().kinds([batch[0].kind.0]).authors(authors).tag('d', identifiers),
            );
        }
    }
    for batch in removable.chunks(FILTER_REMOVALS_MAX) {
        let requests = |kind: Kind| {
            Filter::new().kinds([kind.0]).authors(batch.iter().map(|(author, ..)| *author))
        };
        let addresses = batch.iter().filter_map(|(.., address)| address.as_ref());
        filters.push(requests(Kind::DELETION).tag('e', batch.iter().map(|(_, id, _)| id)));
        filters.extend([requests(Kind::DELETION).tag('a', addresses), requests(Kind::VANISH)]);
    }
    filters.retain(|filter| !filter.matches_nothing());
    filters
}
