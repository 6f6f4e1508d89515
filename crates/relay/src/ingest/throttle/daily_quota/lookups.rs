//! What the budget needs to know from the store. It asks only while it is rationing.

use std::cell::RefCell;
use std::collections::HashMap;

use zeolite_policy::has_own_key;
use zeolite_proto::{EventRef, Filter, Kind, PubKey, Seq, TagStr};
use zeolite_store::{Scan, SliceBudget, Store};

use crate::system::clock;

/// Capacity of the cache of known parties, about 1 MB.
const CACHED_PARTIES_MAX: usize = 1 << 14;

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
        let has = |filter: Filter, through| self.has_match(filter, through);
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

    fn has_match(&self, filter: Filter, through: Seq) -> bool {
        let mut is_found = false;
        let mut scan = Scan::of_everything(&self.store, &[filter.limit(1)]).up_to(through);
        let scanned = scan.slice(clock::steady(), SliceBudget::UNLIMITED, &mut |_, _| {
            is_found = true;
            true
        });
        if let Err(error) = scanned {
            tracing::error!(%error, "query failed");
        }
        is_found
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
