//! What the collected events refer to and the store lacks, and where it may be.
//!
//! Only events of the people that match the filters count as referring, so the context is one step deep.

mod references;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use zeolite_proto::{Address, Event, EventId, EventRef, Filter, PubKey, Seq, Timestamp};
use zeolite_store::{ReadError, Scan, ScanState, SliceBudget};

use self::references::{REFERRING_KINDS, references};
use super::lists::{PROFILE, PersonLists, RELAYS};
use super::own_events::OwnEvents;
use crate::net::READ_SLICE;

/// Targets that are looked for at one time: 200 bytes each with their clues, 40 MB.
const TARGETS_MAX: usize = 200_000;

/// Hints and people that are kept for one target, and write relays that count for each of the people.
const CLUES_MAX: usize = 3;

/// Addresses in one filter, which matches each of their authors with each of their identifiers.
const FILTER_ADDRESSES_MAX: usize = 20;

/// Mentions whose authors readers see. Those of gift wraps and zap receipts are no people.
const SIGNED_MENTION_KINDS: [u16; 7] = [1, 6, 7, 16, 1111, 9802, 30_023];

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Target {
    Note(EventId),
    /// The newest version of an article, or of another addressable event.
    Version(Address),
    /// A profile. The relay list comes with it, and leads to the author's notes.
    Profile(PubKey),
}

/// Where a target may be.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Clues {
    /// Relays, as the referring events write them.
    hints: Vec<String>,
    /// The author, or people who may be.
    authors: Vec<PubKey>,
    /// Apps send a parent to the relays of the person who answers it, too.
    referrer: Option<PubKey>,
}

/// A target that the store lacks, and entries for the relays that may have it, the likeliest first.
pub(super) struct Missing {
    pub target: Target,
    pub relays: Vec<String>,
}

pub(super) struct ContextReader {
    own: Arc<OwnEvents>,
    wanted: BTreeMap<Target, Clues>,
    /// The log was read up to here, for these people.
    checked: Seq,
    people: BTreeSet<PubKey>,
}

impl ContextReader {
    pub(super) fn new(own: Arc<OwnEvents>) -> Self {
        Self { own, wanted: BTreeMap::new(), checked: Seq::ZERO, people: BTreeSet::new() }
    }

    /// Gives up the targets that are still missing.
    pub(super) fn forget(&mut self) {
        self.wanted.clear();
    }

    /// Blocks.
    pub(super) fn read(
        &mut self,
        everybody: &[PubKey],
        now: Timestamp,
    ) -> Result<Vec<Missing>, ReadError> {
        self.read_new_events(everybody, now)?;
        self.drop_stored()?;
        self.missing()
    }

    /// Reads all events of new people, and those of the others that have come since the last call.
    fn read_new_events(&mut self, everybody: &[PubKey], now: Timestamp) -> Result<(), ReadError> {
        let store = self.own.store.clone();
        let ceiling = store.snapshot()?.ceiling();
        let (known, new): (Vec<PubKey>, Vec<PubKey>) =
            everybody.iter().partition(|person| self.people.contains(person));
        self.people = everybody.iter().copied().collect();
        if !new.is_empty() {
            let mut scan = Scan::of_everything(&store, &source_filters(&new));
            let mut take = |_, event: EventRef<'_>| {
                self.take(event);
                true
            };
            while scan.slice(now, READ_SLICE, &mut take)? == ScanState::More {}
        }
        if !known.is_empty() {
            let filters = source_filters(&known);
            store.read_log(self.checked, ceiling, SliceBudget::UNLIMITED, &mut |_, event| {
                if filters.iter().any(|filter| filter.matches(event)) {
                    self.take(event);
                }
                true
            })?;
        }
        self.checked = ceiling;
        Ok(())
    }

    fn take(&mut self, event: EventRef<'_>) {
        // A request for what a decrypted message refers to would give away part of it.
        if !event.has_signature()
            || !self.own.templates.iter().any(|template| template.matches(event))
        {
            return;
        }
        let event = Event::from_stored(event);
        if self.people.contains(&event.pubkey()) {
            references(&event).into_iter().for_each(|(target, clues)| self.want(target, clues));
        } else {
            let mut mentioned = event.tag_values("p").filter_map(|key| PubKey::from_hex(key).ok());
            let referrer = mentioned.find(|person| self.people.contains(person));
            self.want_profile(event.pubkey(), &Clues { referrer, ..Clues::default() });
        }
    }

    fn want(&mut self, target: Target, clues: Clues) {
        if self.wanted.len() < TARGETS_MAX {
            let known = self.wanted.entry(target).or_default();
            add_clues(&mut known.hints, clues.hints);
            add_clues(&mut known.authors, clues.authors);
            known.referrer = known.referrer.or(clues.referrer);
        }
    }

    /// `clues` are those of one of the author's notes.
    fn want_profile(&mut self, author: PubKey, clues: &Clues) {
        self.want(Target::Profile(author), Clues { authors: vec![author], ..clues.clone() });
    }

    /// A note that is stored leaves the wish for its author's profile.
    fn drop_stored(&mut self) -> Result<(), ReadError> {
        for (target, clues) in std::mem::take(&mut self.wanted) {
            if matches!(target, Target::Profile(_)) {
                self.want(target, clues);
            } else if let Some(author) = self.stored_author(&target)? {
                self.want_profile(author, &clues);
            } else {
                clues.authors.iter().for_each(|author| self.want_profile(*author, &clues));
                self.want(target, clues);
            }
        }
        let stored =
            Filter::new().authors(self.wanted.keys().filter_map(Target::profile)).kinds([PROFILE]);
        self.own.scan(&[stored], |profile| {
            self.wanted.remove(&Target::Profile(profile.pubkey()));
        })
    }

    fn stored_author(&self, target: &Target) -> Result<Option<PubKey>, ReadError> {
        self.own.find_map(&filters(std::slice::from_ref(target)), |event| Some(event.pubkey()))
    }

    fn missing(&self) -> Result<Vec<Missing>, ReadError> {
        let people =
            self.wanted.values().flat_map(|clues| clues.authors.iter().chain(&clues.referrer));
        let filter = Filter::new().authors(people).kinds([RELAYS]);
        let mut lists: HashMap<PubKey, PersonLists> = HashMap::new();
        self.own.scan(&[filter], |list| {
            lists.entry(list.pubkey()).or_default().add(&Event::from_stored(list));
        })?;
        let missing = self.wanted.iter().map(|(target, clues)| {
            let people = clues.authors.iter().chain(&clues.referrer);
            let listed = people
                .filter_map(|person| lists.get(person))
                .flat_map(|list| list.write.iter().take(CLUES_MAX));
            Missing {
                target: target.clone(),
                relays: clues.hints.iter().chain(listed).cloned().collect(),
            }
        });
        Ok(missing.collect())
    }
}

impl Target {
    pub(super) fn profile(&self) -> Option<&PubKey> {
        if let Self::Profile(author) = self { Some(author) } else { None }
    }
}

fn add_clues<T: PartialEq>(known: &mut Vec<T>, further: Vec<T>) {
    for clue in further {
        if known.len() < CLUES_MAX && !known.contains(&clue) {
            known.push(clue);
        }
    }
}

fn source_filters(people: &[PubKey]) -> [Filter; 2] {
    [
        Filter::new().authors(people).kinds(REFERRING_KINDS),
        Filter::new().tag('p', people).kinds(SIGNED_MENTION_KINDS),
    ]
}

/// The filters that ask a relay for these targets.
pub(super) fn filters(targets: &[Target]) -> Vec<Filter> {
    let mut ids = Vec::new();
    let mut profiles = Vec::new();
    let mut addresses = Vec::new();
    for target in targets {
        match target {
            Target::Note(id) => ids.push(id),
            Target::Profile(author) => profiles.push(author),
            Target::Version(address) => addresses.push(address),
        }
    }
    let mut filters =
        vec![Filter::new().ids(ids), Filter::new().authors(profiles).kinds([PROFILE, RELAYS])];
    for of_kind in addresses.chunk_by(|one, other| one.kind == other.kind) {
        for batch in of_kind.chunks(FILTER_ADDRESSES_MAX) {
            let authors = batch.iter().map(|address| address.author);
            let identifiers = batch.iter().map(|address| String::from_utf8_lossy(&address.d));
            filters.push(
                Filter::new().kinds([batch[0].kind.0]).authors(authors).tag('d', identifiers),
            );
        }
    }
    filters.retain(|filter| !filter.matches_nothing());
    filters
}
