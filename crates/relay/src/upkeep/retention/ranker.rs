//! Ranks events for eviction, by looking up their arrival time and their author's activity.

use zeolite_policy::{Retention, RetentionClass, user_data};
use zeolite_proto::{EventRef, Filter, KindClass, Seq, Timestamp};
use zeolite_store::{ReadError, Scan, SliceBudget, Store};

use super::arrivals::{ArrivalSource, Arrivals};
use super::order::{EvictionKey, RankInputs, eviction_key};
use super::priority_keys::PriorityKeys;
use super::user_data_allowance::Allowances;

pub(super) struct Ranker<'a> {
    pub(super) store: &'a Store,
    pub(super) retention: &'a Retention,
    /// The time used for age limits. It may lag behind `present` after starting with a wrong clock.
    pub(super) now: Timestamp,
    pub(super) present: Timestamp,
    pub(super) arrivals: &'a Arrivals,
    /// The keys whose events are evicted last. Set only on a personal relay.
    pub(super) priority_keys: Option<&'a PriorityKeys>,
    pub(super) allowances: Allowances<'a>,
}

impl<'a> Ranker<'a> {
    /// Creates a ranker that uses `now` for both of its clocks.
    pub(super) fn new(
        store: &'a Store,
        retention: &'a Retention,
        arrivals: &'a Arrivals,
        now: Timestamp,
    ) -> Self {
        Self {
            store,
            retention,
            now,
            present: now,
            arrivals,
            priority_keys: None,
            allowances: Allowances::new(store, retention, now),
        }
    }

    /// Returns the event's position in the eviction order, or `None` if it must not be evicted.
    pub(super) fn eviction_key(
        &self,
        seq: Seq,
        event: EventRef<'_>,
    ) -> Result<Option<EvictionKey>, ReadError> {
        if !self.may_evict(event) {
            return Ok(None);
        }
        let author = event.pubkey();
        let mut inputs = RankInputs {
            now: self.present,
            arrival: self.arrival(seq).0,
            is_non_member: self
                .priority_keys
                .is_some_and(|priority_keys| !priority_keys.contains(&author)),
            author_last_active: None,
        };
        if is_replaceable(event) || self.allowances.covers(event)? {
            let newest = self.newest_match(Filter::new().authors([author]))?;
            inputs.author_last_active = newest.map(|(seq, date)| date.min(self.arrival(seq).0));
        }
        Ok(Some(eviction_key(event, inputs)))
    }

    /// Whether the event is evictable. Expired and over-age events aren't: other steps remove them.
    pub(super) fn may_evict(&self, event: EventRef<'_>) -> bool {
        self.retention.classify(event, self.now) == RetentionClass::Free
            && !event.is_expired(self.present)
    }

    pub(super) fn arrival(&self, seq: Seq) -> (Timestamp, ArrivalSource) {
        self.arrivals.of(seq).unwrap_or((self.present, ArrivalSource::Network))
    }

    /// Returns the `Seq` and `created_at` of the newest event that matches.
    pub(super) fn newest_match(
        &self,
        filter: Filter,
    ) -> Result<Option<(Seq, Timestamp)>, ReadError> {
        let scan = Scan::of_everything(self.store, &[filter.limit(1)]);
        let mut scan = scan.up_to(self.store.last_seq());
        let mut newest = None;
        scan.slice(self.present, SliceBudget::UNLIMITED, &mut |seq, event| {
            newest = Some((seq, event.created_at()));
            true
        })?;
        Ok(newest)
    }
}

pub(super) fn is_replaceable(event: EventRef<'_>) -> bool {
    event.kind().class() == KindClass::Replaceable
}

pub(super) fn is_user_data(event: EventRef<'_>) -> bool {
    user_data::group(event.kind()).is_some()
}
