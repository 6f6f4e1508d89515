//! What the budget needs to know from the store. It asks only while it is rationing.

use std::cell::RefCell;
use std::collections::HashMap;

use zeolite_policy::{has_own_key, own_address_filter};
use zeolite_proto::{EventId, EventRef, Filter, Kind, PubKey, Seq, TagStr};
use zeolite_store::{Scan, SliceBudget, Store, event_bytes};

use crate::system::clock;

/// Capacity of the cache of known parties, about 1 MB.
const CACHED_PARTIES_MAX: usize = 1 << 14;

/// How many of a request's targets are looked up.
const TARGETS_MAX: usize = 100;

/// A request that is this many times larger than what it removes is spam with a pretext.
const REQUEST_GROWTH_MAX: u64 = 16;

const CONTACT_LIST: u16 = 3;

/// Whose event it is, for the budget.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Party {
    Author(PubKey),
    /// The person or group chat that an event with a one-time key is for.
    Recipient(PubKey),
}

impl Party {
    pub(super) fn of(event: EventRef<'_>) -> Self {
        let recipient = has_own_key(event.kind()).then(|| recipient(event)).flatten();
        recipient.map_or(Self::Author(event.pubkey()), Self::Recipient)
    }
}

pub(super) struct Lookups {
    store: Store,
    /// The people whom these keys follow are known too, as a personal relay collects their events.
    admins: Vec<PubKey>,
    known: RefCell<HashMap<Party, bool>>,
}

impl Lookups {
    pub(super) fn new(store: &Store, admins: &[PubKey]) -> Self {
        Self { store: store.clone(), admins: admins.to_vec(), known: RefCell::default() }
    }

    /// Whether the party appears in the events up to `established`.
    pub(super) fn is_known(&self, party: Party, established: Seq) -> bool {
        let mut known = self.known.borrow_mut();
        if known.len() >= CACHED_PARTIES_MAX {
            known.clear();
        }
        let (Party::Author(key) | Party::Recipient(key)) = party;
        let has = |filter: Filter, through| self.matching_bytes(&[filter.limit(1)], through) > 0;
        let follows = || Filter::new().authors(self.admins.iter().copied()).kinds([CONTACT_LIST]);
        let is_tagged = |letter| has(Filter::new().tag(letter, [key]), established);
        *known.entry(party).or_insert_with(|| {
            has(Filter::new().authors([key]), established)
                || (party == Party::Recipient(key) && (is_tagged('p') || is_tagged('h')))
                || (!self.admins.is_empty()
                    && has(follows().tag('p', [key]), self.store.last_seq()))
        })
    }

    pub(super) fn clear_cache(&self) {
        self.known.take();
    }

    /// Whether a deletion or vanish request removes a fair amount of its author's stored events,
    /// or of the gift wraps that they have received.
    pub(super) fn removes_events(&self, request: EventRef<'_>) -> bool {
        let author = request.pubkey();
        let mut scopes = [
            Filter::new().authors([author]),
            Filter::new().kinds([Kind::GIFT_WRAP.0]).tag('p', [author]),
        ]
        .map(|filter| filter.limit(TARGETS_MAX as u64));
        let mut filters = Vec::new();
        if request.kind() == Kind::DELETION {
            let mut ids = Vec::new();
            for (letter, value) in request.letter_tags().take(TARGETS_MAX) {
                match (letter, value) {
                    (b'e', TagStr::Hex(id)) => ids.push(EventId(*id)),
                    (b'a', _) => filters.extend(own_address_filter(request, value)),
                    _ => {}
                }
            }
            scopes = scopes.map(|filter| filter.ids(ids.iter().copied()));
        } else {
            scopes = scopes.map(|filter| filter.until(request.created_at()));
        }
        filters.extend(scopes);
        let removed_bytes = self.matching_bytes(&filters, self.store.last_seq());
        event_bytes(request) <= REQUEST_GROWTH_MAX * removed_bytes
    }

    fn matching_bytes(&self, filters: &[Filter], through: Seq) -> u64 {
        let mut bytes = 0;
        let mut scan = Scan::of_everything(&self.store, filters).up_to(through);
        let scanned = scan.slice(clock::steady(), SliceBudget::UNLIMITED, &mut |_, event| {
            bytes += event_bytes(event);
            true
        });
        if let Err(error) = scanned {
            tracing::error!(%error, "query failed");
        }
        bytes
    }
}

/// The person or the group chat that a private message is for.
pub(crate) fn recipient(event: EventRef<'_>) -> Option<PubKey> {
    if !has_own_key(event.kind()) && event.kind() != Kind::DIRECT_MESSAGE {
        return None;
    }
    event.letter_tags().find_map(|tag| match tag {
        (b'p' | b'h', TagStr::Hex(key)) => Some(PubKey(*key)),
        _ => None,
    })
}
