//! Evicts events rank by rank, until there is enough space.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashSet};

use zeolite_proto::{EventRef, Seq};
use zeolite_store::ReadError;

use super::journal::EvictionState;
use super::order::Rank;
use super::priority_keys::PriorityKeys;
use super::rank_scan::RankScan;
use super::ranker::{Ranker, is_replaceable, is_user_data};
use super::{BATCH_BUDGET, Cause, Context, PassRunner};
use crate::ingest::Permanence;
use crate::upkeep::non_member_events::NonMemberEvent;

/// A batch may overshoot by 1/N of the store's size, to also evict old events that arrived late.
const LATE_OVERSHOOT_DIVISOR: u64 = 64;

/// Non-members' events are evicted first only while they exceed 1/N of the size limit.
const NON_MEMBER_SHARE_DIVISOR: u64 = 10;

/// A callback that maps the bytes evicted so far to the bytes that still need evicting.
pub(super) type BytesToEvict<'a> = dyn Fn(u64) -> Result<u64, ReadError> + 'a;

/// Eviction state that persists from one pass to the next.
#[derive(Default)]
pub(super) struct Evictor {
    pub(super) record: EvictionState,
    /// The keys whose events are evicted last. Set only on a personal relay.
    priority_keys: Option<PriorityKeys>,
    /// Resumable scans, so that the next pass doesn't reread the events that were retained.
    scans: BTreeMap<Rank, RankScan>,
}

impl Evictor {
    pub(super) fn new(record: EvictionState, priority_keys: Option<PriorityKeys>) -> Self {
        Self { record, priority_keys, ..Self::default() }
    }

    /// Updates the key set. Restarts the non-member scans, which may have skipped an unfollowed
    /// key.
    pub(super) fn set_priority_keys(&mut self, priority_keys: PriorityKeys) {
        if self
            .priority_keys
            .as_ref()
            .is_some_and(|former| former.follows() != priority_keys.follows())
        {
            self.scans.retain(|rank, _| *rank == Rank::Regular);
        }
        self.priority_keys = Some(priority_keys);
    }

    /// Restarts all scans. Call this if selected events may not have been removed.
    pub(super) fn reset_scans(&mut self) {
        self.scans.clear();
    }
}

impl PassRunner<'_, '_> {
    /// Evicts non-member quota events first, then others by rank. Returns false if the pass ended.
    pub(super) fn evict(
        &mut self,
        context: &mut Context<'_>,
        needed: &BytesToEvict<'_>,
    ) -> anyhow::Result<bool> {
        let mut non_member_events = (context.non_member_events)()?;
        let evictor = &mut *context.evictor;
        // Non-members' lists don't count towards the size limit, so evicting them won't help.
        non_member_events.retain(|found| found.charge.permanence == Permanence::Removable);
        let mut share = self.non_member_share();
        while let Some(spared) = non_member_events.pop_if(|last| last.charge.bytes <= share) {
            share -= spared.charge.bytes;
        }
        Ok(self.evict_non_member_events(&non_member_events, needed)?
            && self.evict_by_rank(evictor, &non_member_events, needed)?)
    }

    fn non_member_share(&self) -> u64 {
        self.pass.retention.bytes_max.unwrap_or(u64::MAX) / NON_MEMBER_SHARE_DIVISOR
    }

    /// How many bytes of `rank` may be evicted ahead of older events. Private messages and other
    /// non-member events each keep half of the non-member share, so neither crowds out the other.
    fn evictable_bytes(
        &self,
        ranker: &Ranker<'_>,
        rank: Rank,
        counted: &HashSet<Seq>,
    ) -> Result<u64, ReadError> {
        let (Rank::NonMember | Rank::NonMemberMessage, Some(priority_keys)) =
            (rank, ranker.priority_keys)
        else {
            return Ok(u64::MAX);
        };
        let mut sample = ranker.sample()?;
        sample.retain(|it| !priority_keys.contains(&it.author) && !counted.contains(&it.seq));
        let all: u64 = sample.iter().map(|event| event.bytes).sum();
        sample.retain(|event| event.is_message == (rank == Rank::NonMemberMessage));
        let of_rank: u64 = sample.iter().map(|event| event.bytes).sum();
        let share = self.non_member_share();
        Ok(all.saturating_sub(share).min(of_rank.saturating_sub(share / 2)))
    }

    fn evict_non_member_events(
        &mut self,
        non_member_events: &[NonMemberEvent],
        needed: &BytesToEvict<'_>,
    ) -> anyhow::Result<bool> {
        let mut non_member_events = non_member_events.iter();
        self.remove_batches(Cause::Size, |slice, report| {
            let bytes = needed(report.size.bytes)?;
            while slice.bytes < bytes && slice.seqs.len() < BATCH_BUDGET.events_max {
                let Some(found) = non_member_events.next() else { return Ok(false) };
                slice.seqs.push(found.seq);
                slice.bytes += found.charge.bytes;
            }
            Ok(bytes > 0)
        })
    }

    fn evict_by_rank(
        &mut self,
        evictor: &mut Evictor,
        non_member_events: &[NonMemberEvent],
        needed: &BytesToEvict<'_>,
    ) -> anyhow::Result<bool> {
        if needed(self.report.size.bytes)? == 0 {
            return Ok(true);
        }
        let pass = self.pass;
        let Evictor { record, priority_keys, scans, .. } = evictor;
        let ranker = Ranker::new(pass.store, pass.retention, &record.arrivals, self.present);
        let ranker = Ranker { now: pass.now, priority_keys: priority_keys.as_ref(), ..ranker };

        // A dry run removes nothing, so track events to avoid counting them under two ranks.
        let counted = non_member_events.iter().filter(|_| pass.is_dry).map(|found| found.seq);
        let mut counted: HashSet<Seq> = counted.collect();
        for rank in Rank::ALL {
            if rank != Rank::Regular && ranker.priority_keys.is_none() {
                continue;
            }
            let scan = match scans.entry(rank) {
                Entry::Occupied(scan) => scan.into_mut(),
                Entry::Vacant(none) => {
                    none.insert(RankScan::new(pass.store, self.present, pass.is_dry)?)
                }
            };
            let evictable = self.evictable_bytes(&ranker, rank, &counted)?;
            let end = self.report.size.bytes.saturating_add(evictable);
            let needed_of_rank = |evicted| Ok(needed(evicted)?.min(end.saturating_sub(evicted)));
            if !self.evict_rank(&ranker, rank, scan, &mut counted, &needed_of_rank)? {
                return Ok(false);
            }
            if needed(self.report.size.bytes)? == 0 {
                break;
            }
        }
        Ok(true)
    }

    fn evict_rank(
        &mut self,
        ranker: &Ranker<'_>,
        rank: Rank,
        scan: &mut RankScan,
        counted: &mut HashSet<Seq>,
        needed: &BytesToEvict<'_>,
    ) -> anyhow::Result<bool> {
        let is_dry = self.pass.is_dry;
        self.remove_batches(Cause::Size, |slice, report| {
            let bytes = needed(report.size.bytes)?;
            if bytes == 0 {
                return Ok(false);
            }
            let time_of = |seq: Seq, event: EventRef<'_>| {
                let eviction_key =
                    ranker.eviction_key(seq, event)?.filter(|_| !counted.contains(&seq));
                Ok(eviction_key
                    .filter(|eviction_key| rank.includes(eviction_key.rank))
                    .map(|eviction_key| eviction_key.time))
            };
            // Allow overshoot, so a small, old, late arrival can't outlive newer evicted events.
            let late_bytes = if rank == Rank::Regular {
                report.stored_bytes / LATE_OVERSHOOT_DIVISOR
            } else {
                0
            };
            let mut reached = None;
            let has_more =
                scan.advance(ranker.present, &time_of, &mut |seq, event, time, is_next_late| {
                    slice.push(seq, event);
                    // These kinds are ordered by author activity, so they don't move the watermark.
                    let stays_with_author = is_replaceable(event) || is_user_data(event);
                    if rank == Rank::Regular && !stays_with_author {
                        reached = Some(time);
                    }
                    slice.bytes < bytes + if is_next_late { late_bytes } else { 0 }
                })?;

            // The watermark covers whole seconds, so keep it below a partly evicted second.
            let watermark =
                reached.map(|time| time.saturating_sub(scan.has_more_through(time).into()));
            report.watermark = report.watermark.max(watermark);
            slice.watermark = report.watermark;
            if is_dry && rank != Rank::Regular {
                counted.extend(&slice.seqs);
            }
            Ok(has_more)
        })
    }
}
