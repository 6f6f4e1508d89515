//! Works out what a deletion request or a request to vanish would remove, without storing it.

use zeolite_proto::{EventRef, Filter, Kind, Timestamp};

use crate::deletion::{Target, Tombstone, Version, may_delete, removes, targets};
use crate::error::ReadError;
use crate::{Scan, SliceBudget, Store, event_bytes};

/// A request to vanish is measured by this many of its author's events and gift wraps.
const VANISHED_EVENTS_MAX: u64 = 100;

/// What a request would remove from a store.
#[derive(Debug, Default)]
pub struct RequestEffect {
    /// The size of those events. For a request to vanish, it is a lower bound.
    pub bytes: u64,
    /// Tombstones that remove the same events. Targets that are not stored have none.
    pub tombstones: Vec<Tombstone>,
}

impl RequestEffect {
    fn add(&mut self, request: EventRef<'_>, event: EventRef<'_>) {
        self.bytes += event_bytes(event);
        let deleter = request.pubkey();
        if request.kind() == Kind::VANISH {
            self.tombstones =
                vec![Tombstone::Vanish { author: deleter, until: request.created_at() }];
        } else if let Some(address) = event.address() {
            self.tombstones.push(Tombstone::of_versions(address, Version::of(event)));
        } else {
            self.tombstones.push(Tombstone::Event { id: event.id(), deleter });
        }
    }
}

impl Store {
    /// What `request` would remove from the stored events, and from the `pending` ones that are about
    /// to be stored. The effect of any other kind of event is empty.
    pub fn effect_of<'a>(
        &self,
        request: EventRef<'_>,
        pending: impl Iterator<Item = EventRef<'a>>,
    ) -> Result<RequestEffect, ReadError> {
        let mut effect = RequestEffect::default();
        let author = request.pubkey();
        if request.kind() == Kind::DELETION {
            let snapshot = self.snapshot()?;
            let targets = targets(request);
            for target in &targets {
                let found = match target {
                    Target::Event(id) => snapshot.by_id(id)?.map(|(_, event)| event),
                    Target::Address(address) => snapshot
                        .current_version(address)?
                        .filter(|event| event.created_at() <= request.created_at()),
                };
                if let Some(event) = found.filter(|event| may_delete(&author, *event)) {
                    effect.add(request, event);
                }
            }
            // Unlike `removes`, this does not read the request's tags again for each event.
            let is_named = |target| targets.binary_search(&target).is_ok();
            for event in pending.filter(|event| may_delete(&author, *event)) {
                let address =
                    event.address().filter(|_| event.created_at() <= request.created_at());
                if is_named(Target::Event(event.id()))
                    || address.map(Target::Address).is_some_and(is_named)
                {
                    effect.add(request, event);
                }
            }
        } else if self.0.own_urls.is_vanish_addressed_here(request) {
            let filters = [
                Filter::new().authors([author]),
                Filter::new().kinds([Kind::GIFT_WRAP.0]).tag('p', [author]),
            ]
            .map(|filter| filter.until(request.created_at()).limit(VANISHED_EVENTS_MAX));
            let mut scan = Scan::of_everything(self, &filters).up_to(self.last_seq());
            scan.slice(Timestamp(0), SliceBudget::UNLIMITED, &mut |_, event| {
                if removes(request, event) {
                    effect.add(request, event);
                }
                true
            })?;
            for event in pending.filter(|event| removes(request, *event)) {
                effect.add(request, event);
            }
        }
        Ok(effect)
    }
}
