//! Per-event bookkeeping: why one side is missing an event, and which side it came from.

use std::collections::HashSet;
use std::time::Duration;

use zeolite_proto::{EventId, Timestamp};

use super::loss_detector::LossDetector;
use crate::machine::limits::{
    DISCOVERED_REJECTED_IDS_MAX, PRESENT_IDS_MAX, RECENT_IDS_MAX, REJECTED_IDS_MAX,
};
use crate::machine::recent_ids::RecentIds;
use crate::machine::sync_state::age_probes::AgeProbes;
use crate::machine::sync_state::floods::FloodDates;
use crate::machine::sync_state::record::{IdLists, IdsWithReason, PackedIds};
use crate::machine::sync_state::rejections::{Rejected, RejectionSample};

/// How long an ephemeral id is cached to prevent loops (in practice up to twice this). It far
/// exceeds the propagation time through any chain of relays.
const EPHEMERAL_TTL: Duration = Duration::from_secs(60);

/// How many withheld ids each catch-up retries. If still withheld, they cost only an `EOSE`.
const WITHHELD_SAMPLE_MAX: usize = 50;

/// Recent uploads kept for detecting upstream data loss. One suffices, unless it is hidden.
const LATEST_UPLOADS_MAX: usize = 4;

/// Why an event is on one side only.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::machine) enum Mark {
    /// The event is superseded, deleted or expired locally, or is stored but not listed. Also an event
    /// that can never be valid, or that lacks a tag of an `&t` filter.
    Outdated,
    /// The local policy rejects the event.
    Blocked,
    /// The upstream lists the event but does not serve it.
    Withheld,
    /// The event is skipped for the rest of this catch-up.
    Skipped,
    /// The upstream rejects the event, or accepts and silently drops it.
    Refused,
    /// The local side, or the upstream, rejects the event for its age, which only grows.
    TooOldHere,
    TooOldThere,
    /// The store's size limit has left the event out, until that limit is raised.
    OverBudget,
    /// The store has had this profile or list, so if the store is full and lacks it, it was evicted.
    Evictable,
    /// The upstream has the event but does not list it, or has superseded or deleted it.
    Unlisted,
    /// The upstream accepted the event during this catch-up, on this connection.
    Uploaded,
    /// The event is private, and so is not copied from one relay to the other.
    HeldBack,
    /// Uploading the event has failed since the latest audit.
    Failed,
    /// Since the latest audit, a relay has rejected the event, which is dated in the near future.
    Early,
    /// The local store listed the event but did not return it.
    Unread,
    /// The event arrived live or was uploaded during this comparison, so the sets may not show it yet.
    SeenLive,
    /// The event is ephemeral, and was recently forwarded in either direction.
    Ephemeral,
}

impl Mark {
    /// The marks that are saved across restarts. Those for age come early, so that clearing them in
    /// order empties the samples.
    pub(in crate::machine) const PERSISTED: [Self; 9] = [
        Self::OverBudget,
        Self::TooOldHere,
        Self::TooOldThere,
        Self::Evictable,
        Self::Outdated,
        Self::Blocked,
        Self::Withheld,
        Self::Refused,
        Self::Unlisted,
    ];
}

const MARK_COUNT: usize = Mark::Ephemeral as usize + 1;

#[derive(Debug, Default)]
pub(in crate::machine) struct Ledger {
    marks: [RecentIds; MARK_COUNT],
    /// Recently transferred ids, with value 0 for downloads and 1 for accepted uploads.
    recent: RecentIds,
    /// Prefixes of the ids that an upstream without NIP-77 has served or accepted.
    present: HashSet<u64>,
    /// Prefixes moved out of `present` to be rechecked in this catch-up.
    rechecking: HashSet<u64>,
    pub blocked_sample: RejectionSample,
    pub refused_sample: RejectionSample,
    pub withheld_sample: Vec<EventId>,
    age_probes: AgeProbes,
    pub flood_dates: FloodDates,
    /// The latest reason for each mark that has one.
    reasons: [String; MARK_COUNT],
    /// The latest uploads accepted by an upstream without NIP-77, oldest first, and a snapshot of
    /// them from the start of this connection. A relay that is rolled back loses these first.
    latest_uploads: Vec<EventId>,
    pub uploads_before_connection: Vec<EventId>,
    pub losses: LossDetector,
    /// Randomizes which ids are sampled.
    salt: u64,
    /// A counter that increases whenever the result of [`Ledger::to_saved_lists`] changes.
    changes: u64,
}

impl Ledger {
    pub(super) fn large() -> Self {
        Self::new(REJECTED_IDS_MAX, RECENT_IDS_MAX)
    }

    /// A ledger with lower limits, for an upstream discovered in a relay list.
    pub(in crate::machine) fn small() -> Self {
        Self::new(DISCOVERED_REJECTED_IDS_MAX, DISCOVERED_REJECTED_IDS_MAX)
    }

    fn new(refused_ids_max: usize, recent_ids_max: usize) -> Self {
        let is_large = |mark| mark <= Mark::Failed as usize && mark != Mark::Skipped as usize;
        let size = |mark| if is_large(mark) { refused_ids_max } else { recent_ids_max };
        Self {
            marks: std::array::from_fn(|mark| RecentIds::new(size(mark))),
            recent: RecentIds::new(recent_ids_max),
            ..Self::default()
        }
    }

    pub(super) fn mark(&mut self, id: &EventId, mark: Mark) {
        self.marks[mark as usize].insert(id, 0);
        self.changes += u64::from(Mark::PERSISTED.contains(&mark));
    }

    pub(in crate::machine) fn has(&self, id: &EventId, mark: Mark) -> bool {
        self.marks[mark as usize].contains(id)
    }

    pub(in crate::machine) fn count(&self, mark: Mark) -> u64 {
        self.marks[mark as usize].len() as u64
    }

    pub(in crate::machine) fn clear(&mut self, mark: Mark) {
        let ids = |mark: Mark| &self.marks[mark as usize];
        match mark {
            Mark::Blocked => self.blocked_sample.clear_except(ids(Mark::TooOldHere)),
            Mark::Refused => self.refused_sample.clear_except(ids(Mark::TooOldThere)),
            Mark::Unlisted => self.refused_sample.unlisted = None,
            Mark::Withheld => self.withheld_sample.clear(),
            Mark::OverBudget => self.flood_dates = FloodDates::default(),
            _ => {}
        }
        self.marks[mark as usize].clear();
        self.changes += u64::from(Mark::PERSISTED.contains(&mark));
    }

    pub(super) fn mark_with_reason(&mut self, id: &EventId, mark: Mark, reason: &str) {
        reason.clone_into(&mut self.reasons[mark as usize]);
        self.mark(id, mark);
    }

    pub(super) fn mark_over_budget(&mut self, event: Rejected, reason: &str, wall: Timestamp) {
        let ids = &mut self.marks[Mark::OverBudget as usize];
        if ids.is_full() {
            ids.clear();
            self.flood_dates.close_listed();
        }
        self.flood_dates.add(event.created_at, wall);
        self.mark_with_reason(&event.id, Mark::OverBudget, reason);
    }

    pub(super) fn unmark(&mut self, id: &EventId, mark: Mark) {
        if self.has(id, mark) {
            self.marks[mark as usize].remove(id);
            self.changes += u64::from(Mark::PERSISTED.contains(&mark));
        }
    }

    pub(in crate::machine) fn reason(&self, mark: Mark) -> String {
        self.reasons[mark as usize].clone()
    }

    /// Expires old `Ephemeral` marks.
    pub(in crate::machine) fn set_now(&mut self, now: Duration) {
        self.marks[Mark::Ephemeral as usize].forget_after(EPHEMERAL_TTL, now);
    }

    pub(in crate::machine) fn is_rejected_locally(&self, id: &EventId) -> bool {
        let marks =
            [Mark::Outdated, Mark::Evictable, Mark::Early, Mark::HeldBack, Mark::OverBudget];
        marks.into_iter().any(|mark| self.has(id, mark)) || self.is_blocked(id)
    }

    pub(super) fn is_blocked(&self, id: &EventId) -> bool {
        self.has(id, Mark::Blocked) || self.has(id, Mark::TooOldHere)
    }

    /// Whether the event's absence from the upstream has a known reason.
    pub(in crate::machine) fn has_upload_verdict(&self, id: &EventId) -> bool {
        self.is_upload_final(id) || self.has(id, Mark::Failed) || self.has(id, Mark::Early)
    }

    /// Whether another upload of this event is expected to change nothing.
    pub(super) fn is_upload_final(&self, id: &EventId) -> bool {
        let marks = [Mark::Refused, Mark::TooOldThere, Mark::Unlisted, Mark::HeldBack];
        marks.into_iter().any(|mark| self.has(id, mark))
    }

    /// Records that the upstream does not have an event that it has accepted.
    pub(super) fn mark_dropped(&mut self, id: &EventId) {
        self.marks[Mark::Unlisted as usize].remove(id);
        self.present.remove(&id_prefix(id));
        self.mark(id, Mark::Refused);
        self.refused_sample.set_dropped(id);
    }

    /// Whether the upstream has lost events. Call it after the uploads have been read back.
    pub(in crate::machine) fn take_data_loss(&mut self) -> bool {
        self.losses.take_resent().iter().any(|id| !self.has_upload_verdict(id))
    }

    pub(super) fn record_received(&mut self, id: &EventId) {
        if !self.recent.contains(id) {
            self.recent.insert(id, 0);
        }
    }

    pub(super) fn record_accepted(&mut self, id: &EventId) {
        self.recent.insert(id, 1);
        self.mark(id, Mark::SeenLive);
    }

    pub(super) fn record_upload(&mut self, id: EventId) {
        self.latest_uploads.retain(|earlier| *earlier != id);
        if self.latest_uploads.len() == LATEST_UPLOADS_MAX {
            self.latest_uploads.remove(0);
        }
        self.latest_uploads.push(id);
    }

    pub(in crate::machine) fn record_connection(&mut self) {
        self.clear(Mark::Uploaded);
        self.uploads_before_connection.clone_from(&self.latest_uploads);
    }

    /// Whether the event was recently transferred in either direction.
    pub(super) fn was_transferred(&self, id: &EventId) -> bool {
        self.recent.contains(id)
    }

    /// Whether a live event is the echo of a recent upload or forwarded ephemeral event.
    pub(super) fn is_echo(&self, id: &EventId) -> bool {
        self.recent.get(id).is_some_and(|accepted| accepted > 0) || self.has(id, Mark::Ephemeral)
    }

    pub(super) fn record_present(&mut self, id: &EventId) {
        if self.present.len() < PRESENT_IDS_MAX {
            self.changes += u64::from(self.present.insert(id_prefix(id)));
        }
    }

    pub(in crate::machine) fn present_count(&self) -> u64 {
        self.present.len() as u64
    }

    pub(in crate::machine) fn is_present(&self, id: &EventId) -> bool {
        self.present.contains(&id_prefix(id))
    }

    /// Schedules a presence recheck for every id prefix that matches the predicate.
    pub(in crate::machine) fn recheck_present(&mut self, needs_recheck: impl Fn(u64) -> bool) {
        self.rechecking.extend(self.present.extract_if(|id_prefix| needs_recheck(*id_prefix)));
    }

    pub(in crate::machine) fn recheck(&mut self, id: &EventId) {
        self.rechecking.extend(self.present.take(&id_prefix(id)));
    }

    pub(in crate::machine) fn needs_recheck(&self, id: &EventId) -> bool {
        self.rechecking.contains(&id_prefix(id))
    }

    /// Forgets which events the upstream has served or accepted.
    pub(in crate::machine) fn forget_present(&mut self) {
        self.present.clear();
        self.recent.clear();
        self.changes += 1;
    }

    pub(in crate::machine) fn reseed_samples(&mut self, salt: u64) {
        self.salt = salt;
        self.rechecking.clear();
    }

    /// A pseudorandom sort key. Samples keep the ids with the lowest ranks.
    pub(in crate::machine) fn sampling_rank(&self, id: &EventId) -> u64 {
        id_prefix(id) ^ self.salt
    }

    /// The events of `sample` to retry. Released age probes stand for all that were too old.
    pub(in crate::machine) fn draw(
        &self,
        sample: &RejectionSample,
        wall: Timestamp,
    ) -> Vec<EventId> {
        let mut drawn = sample.draw(wall, |id| self.sampling_rank(id));
        drawn.retain(|id| !(self.age_probes.are_released && self.is_too_old(id)));
        drawn
    }

    pub(in crate::machine) fn sample_withheld(&mut self, id: &EventId) {
        let place = usize::from(id.0[31]) % WITHHELD_SAMPLE_MAX;
        if self.withheld_sample.len() < WITHHELD_SAMPLE_MAX {
            if !self.withheld_sample.contains(id) {
                self.withheld_sample.push(*id);
            }
        } else if self.sampling_rank(id) < self.sampling_rank(&self.withheld_sample[place]) {
            self.withheld_sample[place] = *id;
        }
    }

    pub(in crate::machine) fn changes(&self) -> u64 {
        self.changes
    }

    /// Exports the part of the ledger that is saved across restarts.
    pub(in crate::machine) fn to_saved_lists(&self) -> IdLists {
        let ids = |mark: Mark| self.marks[mark as usize].to_bytes();
        let with_reason = |mark: Mark| IdsWithReason(PackedIds(ids(mark)), self.reason(mark));
        IdLists {
            outdated: ids(Mark::Outdated),
            withheld: ids(Mark::Withheld),
            blocked: ids(Mark::Blocked),
            refused: ids(Mark::Refused),
            too_old_here: with_reason(Mark::TooOldHere),
            too_old_there: with_reason(Mark::TooOldThere),
            age_probes: Some(self.age_probes.clone()),
            over_budget: with_reason(Mark::OverBudget),
            flood_dates: self.flood_dates.clone(),
            too_old: Vec::new(),
            evictable: ids(Mark::Evictable),
            unlisted: ids(Mark::Unlisted),
            witnesses: self.losses.save(),
            blocked_sample: self.blocked_sample.clone(),
            refused_sample: self.refused_sample.clone(),
            withheld_sample: self.withheld_sample.iter().flat_map(|id| id.0).collect(),
            present: self.present.iter().flat_map(|id_prefix| id_prefix.to_be_bytes()).collect(),
            latest_uploads: self.latest_uploads.iter().flat_map(|id| id.0).collect(),
        }
    }

    pub(in crate::machine) fn restore(&mut self, lists: &IdLists) {
        self.marks[Mark::Outdated as usize].extend_from_bytes(&lists.outdated);
        self.marks[Mark::Withheld as usize].extend_from_bytes(&lists.withheld);
        self.marks[Mark::Blocked as usize].extend_from_bytes(&lists.blocked);
        self.marks[Mark::Refused as usize].extend_from_bytes(&lists.refused);
        self.marks[Mark::Refused as usize].extend_from_bytes(&lists.too_old);
        let (here, there) = match lists.age_probes {
            Some(_) => (Mark::TooOldHere, Mark::TooOldThere),
            None => (Mark::Blocked, Mark::Refused),
        };
        self.age_probes = lists.age_probes.clone().unwrap_or_default();
        self.flood_dates = lists.flood_dates.clone();
        for (mark, IdsWithReason(ids, reason)) in [
            (here, &lists.too_old_here),
            (there, &lists.too_old_there),
            (Mark::OverBudget, &lists.over_budget),
        ] {
            self.marks[mark as usize].extend_from_bytes(&ids.0);
            self.reasons[mark as usize].clone_from(reason);
        }
        self.marks[Mark::Evictable as usize].extend_from_bytes(&lists.evictable);
        self.marks[Mark::Unlisted as usize].extend_from_bytes(&lists.unlisted);
        self.losses.restore(&lists.witnesses);
        self.blocked_sample = lists.blocked_sample.clone();
        self.refused_sample = lists.refused_sample.clone();
        let sample = lists.withheld_sample.as_chunks().0.iter().take(WITHHELD_SAMPLE_MAX);
        self.withheld_sample = sample.copied().map(EventId).collect();
        let uploads = lists.latest_uploads.as_chunks().0.iter().take(LATEST_UPLOADS_MAX);
        self.latest_uploads = uploads.copied().map(EventId).collect();
        let beginnings = lists.present.as_chunks().0.iter().take(PRESENT_IDS_MAX);
        self.present.extend(beginnings.map(|bytes| u64::from_be_bytes(*bytes)));
    }
}

/// The events that a relay has rejected for their age. They have the mark `TooOldThere`, or
/// `TooOldHere` if that is the `--into` relay.
impl Ledger {
    /// Returns false if no probe can stand for the event, so that its rejection must expire.
    pub(super) fn add_age_probe(&mut self, event: Rejected) -> bool {
        self.age_probes.add(event)
    }

    /// Makes the next comparison send the probes again.
    pub(in crate::machine) fn release_age_probes(&mut self) {
        self.age_probes.are_released = true;
        for id in self.age_probes.ids() {
            self.marks[Mark::TooOldHere as usize].remove(&id);
            self.marks[Mark::TooOldThere as usize].remove(&id);
        }
    }

    /// Returns true if a released probe was not rejected for its age again. Call it after the transfers.
    pub(in crate::machine) fn check_age_probes(&mut self) -> bool {
        let were_released = std::mem::take(&mut self.age_probes.are_released);
        were_released && !self.age_probes.ids().all(|id| self.is_too_old(&id))
    }

    fn is_too_old(&self, id: &EventId) -> bool {
        self.has(id, Mark::TooOldHere) || self.has(id, Mark::TooOldThere)
    }

    pub(in crate::machine) fn forget_age_probes(&mut self) {
        self.age_probes = AgeProbes::default();
        self.changes += 1;
    }
}

/// An id's first 8 bytes. The chance of a false match among two million ids is 1 in 10^13.
fn id_prefix(id: &EventId) -> u64 {
    u64::from_be_bytes(*id.0.first_chunk().expect("an id has 32 bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::plan::span::Span;

    #[test]
    fn flood_that_overflows_the_list_stays_known_by_its_dates() {
        let wall = Timestamp(1_000_000);
        let flood = (0..1_000_u64).map(|at| {
            let mut id = [0; 32];
            id[..8].copy_from_slice(&at.to_be_bytes());
            Rejected { created_at: 500_000 + 7 * at, ..Rejected::of_id(EventId(id)) }
        });
        let mut ledger = Ledger::new(100, 100);
        let from_the_future =
            Rejected { created_at: wall.0 + 9, ..Rejected::of_id(EventId([9; 32])) };
        ledger.mark_over_budget(from_the_future, "", wall);
        for (at, event) in flood.clone().enumerate() {
            assert_eq!(ledger.flood_dates.closed.is_empty(), at < 100, "{at}");
            ledger.mark_over_budget(event, "", wall);
            let saved = ledger.to_saved_lists();
            ledger = Ledger::new(100, 100);
            ledger.restore(&saved);
        }
        let closed = &ledger.flood_dates.closed;
        for event in flood {
            let is_listed = ledger.has(&event.id, Mark::OverBudget);
            assert!(is_listed || closed.covers(Span::second(event.created_at)));
        }
        assert!(closed.iter().all(|span| span.since >= 500_000 && span.until < 507_000));
    }
}
