//! The store as `restore` sees it: only public events are in its sets, and only they can be read. So an
//! upstream learns not even the id of a private one.

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use tokio::sync::mpsc;
use zeolite_proto::{Event, EventId, EventRef, Filter, Outcome, Timestamp};
use zeolite_reconcile::{SetItem, SortedSet};
use zeolite_store::{Scan, SliceBudget};

use crate::machine::ReconcileError;
use crate::net::{LocalSet, LocalStore, Records};

/// Whether an event was written for everybody, and may be published by anybody.
fn is_public(event: EventRef<'_>) -> bool {
    let is_private_kind = matches!(
        event.kind().0,
        // Direct messages, seals, their contents and gift wraps (NIP-04, NIP-17, NIP-59).
        4 | 13 | 14 | 15 | 1059 | 1060
        // Messages of encrypted groups (NIP-EE).
        | 444 | 445
        // Wallets (NIP-60).
        | 7374
            ..=7376 | 17_375
        // Drafts and their relays (NIP-23, NIP-37, NIP-99), and the data of applications (NIP-78).
        | 1234 | 10_013 | 30_024 | 30_403 | 31_234 | 78 | 30_078
    );
    // An `h` tag binds an event to a group on one relay (NIP-29), and `-` protects it (NIP-70).
    let is_bound = [b"h", b"-"].iter().any(|name| event.tags_named(*name).next().is_some());
    !is_private_kind && !is_bound && !event.kind().is_ephemeral() && event.has_signature()
}

pub(super) struct PublicEvents<S> {
    pub store: Arc<S>,
    pub records: Records,
}

impl<S> PublicEvents<S> {
    fn may_leave(&self, event: EventRef<'_>) -> bool {
        is_public(event) && !self.records.store().options().private_kinds.contains(&event.kind())
    }
}

impl<S: LocalStore> LocalStore for PublicEvents<S> {
    /// A restore only uploads.
    async fn submit(
        &self,
        events: Vec<Event>,
    ) -> impl Future<Output = Vec<Outcome>> + Send + 'static {
        std::future::ready(vec![Outcome::Failed; events.len()])
    }

    fn fetch(&self, ids: &[EventId], bytes_max: usize) -> Result<Vec<Option<Event>>, String> {
        let found = self.store.fetch(ids, bytes_max)?.into_iter();
        Ok(found.map(|event| event.filter(|event| self.may_leave(event.view()))).collect())
    }

    fn set(&self, filter: &Filter) -> Result<LocalSet, ReconcileError> {
        let now = Timestamp(UNIX_EPOCH.elapsed().unwrap_or_default().as_secs());
        let mut items = Vec::new();
        let mut scan = Scan::of_everything(self.records.store(), std::slice::from_ref(filter));
        let scanned = scan.slice(now, SliceBudget::UNLIMITED, &mut |_, event| {
            if self.may_leave(event) {
                items.push(SetItem { timestamp: event.created_at().0, id: event.id().0 });
            }
            true
        });
        scanned.map_err(|error| ReconcileError::Failed(error.to_string()))?;
        let set = SortedSet::new(items);
        Ok(Box::new(move |step| step.over(&set)))
    }

    /// A restore ends when it has caught up.
    fn follow(&self, _: Filter, _: mpsc::Sender<Vec<Event>>) {}
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use zeolite_proto::EventParser;
    use zeolite_testkit::Factory;

    use super::*;

    #[test]
    fn only_events_for_everybody_are_public() {
        for (kind, tags, expected) in [
            (1, json!([["t", "h"]]), true),
            (5, json!([]), true),
            (10_002, json!([]), true),
            (4, json!([]), false),
            (14, json!([]), false),
            (1059, json!([]), false),
            (30_024, json!([["d", "draft"]]), false),
            (9, json!([["h", "group"]]), false),
            (1, json!([["-"]]), false),
        ] {
            let json = Factory::new(1).draft(0).kind(kind).tags(tags).json();
            let event = EventParser::new().parse(&json).expect("an event");
            assert_eq!(is_public(event.view()), expected, "{json}");
        }
    }
}
