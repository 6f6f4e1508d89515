//! Charges events to the storage limits: the non-member quota, the daily quota, the write budget and
//! the loads.
//!
//! Whatever these limits say, the stored targets of a deletion or vanish request are removed. The
//! request itself is never evicted, so it passes a limit only if it removes a fair amount. A key
//! without write access may delete too, but only what is stored.

use std::cell::LazyCell;

use crossbeam_channel::bounded;
use zeolite_policy::Policy;
use zeolite_proto::{EventRef, Kind, Reason};
use zeolite_store::{Removal, RequestEffect, Store, event_bytes};

use super::AdmitterStage;
use super::batch::{AdmitBatch, Entry, EventState};
use crate::ingest::origin::Origin;
use crate::ingest::replaced_version::Replacement;
use crate::ingest::throttle::Offer;
use crate::ingest::throttle::daily_quota::Debit;
use crate::ingest::throttle::loads::Ticket;

/// A request that is this many times larger than what it removes is spam with a pretext.
const REQUEST_GROWTH_MAX: u64 = 16;

impl AdmitterStage {
    /// Charges an event provisionally. Call [`Self::settle`] once the batch has been admitted.
    pub(super) fn charge(
        &mut self,
        batch: &mut AdmitBatch,
        origin: &Origin,
        event: EventRef<'_>,
        policy: &Policy,
        replacement: impl FnOnce(&Store) -> Option<Replacement>,
    ) -> Result<(Option<Debit>, Option<Ticket>), Reason> {
        let Self { membership_check, daily_quota, loads, verifiers, removals, .. } = self;
        let AdmitBatch { began, entries, reservations, charged } = batch;
        let store = &verifiers.store;
        let effect = LazyCell::new(|| effect_of(store, event, entries));
        let removes_events = || event_bytes(event) <= REQUEST_GROWTH_MAX * effect.bytes;
        let offer = Offer { origin, event, policy, now: *began, removes_events: &removes_events };

        if event.kind() == Kind::DELETION && origin.needs_write_access(policy) {
            policy.judge(event, *began, &[], |_| effect.bytes > 0)?;
        }

        let charge_all = || {
            if let Some(membership_check) = membership_check {
                membership_check.reserve(&offer)?;
            }
            if let Some((loads, source)) = loads.as_ref().zip(origin.load_source()) {
                let budget = daily_quota.as_ref().and_then(|quota| quota.budget.as_ref());
                let is_regular = || {
                    origin.responsible_member(event, policy).is_some()
                        || budget.is_some_and(|budget| budget.is_known(event))
                };
                let ticket = loads.charge(source, event, charged, &is_regular, &removes_events)?;
                return Ok((None, ticket));
            }
            let Some(quota) = daily_quota else { return Ok((None, None)) };
            Ok((quota.charge(&offer, || replacement(store), reservations)?, None))
        };
        charge_all().map_err(|reason: Reason| {
            if effect.tombstones.is_empty() {
                return reason;
            }
            removals.log.iter().for_each(|log| log.add(&effect.tombstones));
            let (done, _nobody_waits) = bounded(1);
            let removal = Removal::Tombstones(effect.tombstones.clone(), *began);
            removals.backlog.push_removal(removal, done);
            let text =
                format!("its stored targets are removed, but it is not kept: {}", reason.text);
            Reason { text: text.into(), ..reason }
        })
    }

    /// Adjusts the charges to what the store has accepted. Call this before the commit.
    pub(super) fn settle(&mut self, batch: &AdmitBatch) {
        if let Some(membership_check) = &mut self.membership_check {
            membership_check.settle(
                batch.candidates().map(|(origin, candidate)| (origin.id, &candidate.outcome)),
            );
        }
        if let Some(quota) = &self.daily_quota {
            let debits =
                batch.candidates().filter_map(|(_, it)| Some((it.debit.as_ref()?, &it.outcome)));
            quota.settle(debits);
        }
        if let Some(loads) = &self.loads {
            for (origin, candidate) in batch.candidates() {
                if let Some((source, ticket)) = origin.load_source().zip(candidate.ticket.as_ref())
                {
                    loads.settle(source, ticket, candidate.outcome.as_ref());
                }
            }
            loads.save_if_due();
        }
    }
}

/// What the event would remove from the store, and from the entries ahead of it in its batch.
fn effect_of(store: &Store, event: EventRef<'_>, ahead: &[Entry]) -> RequestEffect {
    let ahead = ahead.iter().filter_map(|entry| match &entry.state {
        EventState::Candidate(candidate) => Some(candidate.event.as_ref()?.view()),
        _ => None,
    });
    store.effect_of(event, ahead).unwrap_or_else(|error| {
        tracing::error!(%error, "cannot look up a request's targets");
        RequestEffect::default()
    })
}
