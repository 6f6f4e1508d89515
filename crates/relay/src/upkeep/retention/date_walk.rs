//! Finds the oldest events that may go for the store's size, while others arrive with any date.
//!
//! The walk over the timeline resumes where it was, so that it does not read the exempt events
//! again. Imports, mirrors and other nodes store events behind it. The log shows those:
//!
//! ```text
//! timeline   ..x....x..|ooooooooo     x: late, taken first
//!                      time
//! log        ..........|oxooxo
//!                      seen
//! ```
//!
//! Invariant: a removable event up to `seen` is ahead of the walk, in `late`, or too new to go by date.

use std::collections::{BTreeSet, HashSet};

use zeolite_policy::{Fate, SizePlan, SizeStep};
use zeolite_proto::{EventRef, Seq, Timestamp};
use zeolite_store::{OldestFirst, ReadError, SliceBudget, event_bytes};

use super::{SLICE, SizeFates, Slice, Start};

/// Events behind the walk that are remembered, in 2 MB. For further ones the walk goes back.
pub(super) const LATE_EVENTS_MAX: usize = if cfg!(test) { 1 << 10 } else { 1 << 16 };

pub(super) struct DateWalk<'a> {
    fates: &'a SizeFates<'a>,
    /// `None` once it has ended.
    timeline: Option<OldestFirst>,
    /// The second that `timeline` has reached.
    time: Timestamp,
    seen: Seq,
    late: BTreeSet<(Timestamp, Seq)>,
    /// The earliest date of the events that were passed over as new. Gift wraps are dated back.
    earliest_new: Timestamp,
}

impl<'a> DateWalk<'a> {
    pub(super) fn new(fates: &'a SizeFates<'a>) -> Result<Self, ReadError> {
        let store = fates.pass.store;
        let Start { time, seen, .. } = fates.pass.from;
        Ok(Self {
            fates,
            timeline: Some(OldestFirst::new(store, time)),
            time,
            seen: if time == Timestamp(0) { store.snapshot()?.ceiling() } else { seen },
            late: BTreeSet::new(),
            earliest_new: Timestamp(u64::MAX),
        })
    }

    /// Adds the next events that `plan` removes by date. False if there are no more, until old ones
    /// arrive.
    pub(super) fn fill(
        &mut self,
        plan: &mut SizePlan,
        slice: &mut Slice,
    ) -> Result<bool, ReadError> {
        // A dry run leaves its events in the store, and would count some of them twice.
        if !self.fates.pass.is_dry && self.read_arrivals()? {
            return Ok(true);
        }
        self.fill_from_late(plan, slice)?;
        if !self.late.is_empty() {
            return Ok(!slice.seqs.is_empty());
        }
        self.fill_from_timeline(plan, slice)?;
        Ok(self.timeline.is_some())
    }

    /// Notes where the next walk begins.
    pub(super) fn save(&self, next: &mut Start) {
        let earliest_late = self.late.first().map_or(self.time, |(time, _)| *time);
        next.time = self.time.min(earliest_late).min(self.earliest_new);
        next.seen = self.seen;
    }

    /// True if the log has more.
    fn read_arrivals(&mut self) -> Result<bool, ReadError> {
        let fates = self.fates;
        let store = fates.pass.store;
        let through = store.snapshot()?.ceiling();
        let budget = SliceBudget { time_max: SLICE.time_max, ..SliceBudget::UNLIMITED };
        self.seen = store.read_log(self.seen, through, budget, &mut |seq, event| {
            let is_behind = self.timeline.is_none() || event.created_at() <= self.time;
            if is_behind && fates.of(event) == Fate::Free {
                self.add_late(seq, event);
            }
            true
        })?;
        Ok(self.seen < through)
    }

    fn add_late(&mut self, seq: Seq, event: EventRef<'_>) {
        if self.fates.is_new(event) {
            self.earliest_new = self.earliest_new.min(event.created_at());
            return;
        }
        self.late.insert((event.created_at(), seq));
        if self.late.len() > LATE_EVENTS_MAX
            && let Some((time, _)) = self.late.pop_last()
        {
            self.time = time;
            self.timeline = Some(OldestFirst::new(self.fates.pass.store, time));
        }
    }

    fn fill_from_late(&mut self, plan: &mut SizePlan, slice: &mut Slice) -> Result<(), ReadError> {
        let snapshot = self.fates.pass.store.snapshot()?;
        while slice.seqs.len() < SLICE.events_max
            && let Some(&(_, seq)) = self.late.first()
        {
            if let Some(event) = snapshot.get(seq)? {
                if plan.by_date(event, Fate::Free, event_bytes(event)) != SizeStep::Goes {
                    break;
                }
                slice.push(seq, event);
            }
            self.late.pop_first();
        }
        Ok(())
    }

    fn fill_from_timeline(
        &mut self,
        plan: &mut SizePlan,
        slice: &mut Slice,
    ) -> Result<(), ReadError> {
        let Some(timeline) = &mut self.timeline else { return Ok(()) };
        // A late event of the current second may also be ahead of the walk.
        let taken: HashSet<Seq> = slice.seqs.iter().copied().collect();
        let mut is_enough = false;
        let has_more = timeline.slice(SLICE, &mut |seq, event| {
            let fate = if taken.contains(&seq) { Fate::Kept } else { self.fates.of(event) };
            match plan.by_date(event, fate, event_bytes(event)) {
                SizeStep::Goes => slice.push(seq, event),
                SizeStep::Stays if fate == Fate::Free => {
                    self.earliest_new = self.earliest_new.min(event.created_at());
                }
                SizeStep::Stays => {}
                SizeStep::Enough => {
                    is_enough = true;
                    return false;
                }
            }
            self.time = event.created_at();
            true
        })?;
        if is_enough || !has_more {
            self.timeline = None;
        }
        Ok(())
    }
}
