//! Retention: removes events that are too old or too many.
//!
//! `policy::Retention` decides the fate of an event. A [`Pass`] finds events by scans and walks
//! over the store, in slices. The thread of a running relay sends them to the admitter; the
//! `retention` command removes them itself, or counts them.

mod date_walk;
mod floor;
mod pace;
#[cfg(test)]
mod tests;
mod thread;

use std::collections::HashSet;
use std::time::Duration;

use metrics::Counter;
use zeolite_policy::{Fate, Retention, SizePlan, SizeStep};
use zeolite_proto::{EventId, EventRef, Seq, Timestamp};
use zeolite_store::{
    ArchivePart, ArchiveWalk, OldestFirst, ReadError, Scan, ScanState, SliceBudget, Store,
    event_bytes,
};

use self::date_walk::DateWalk;
pub(crate) use self::thread::RetentionThread;
use super::strangers::{Listed, listed_in_file};
use crate::data_dir::exempt;
use crate::data_dir::retention_floor::BoundedSize;
use crate::ingest::Permanence;
use crate::limits::PURGE_SLICE_EVENTS;
use crate::metrics::Metrics;

/// Work between two fresh snapshots.
const SLICE: SliceBudget =
    SliceBudget { events_max: PURGE_SLICE_EVENTS, time_max: Duration::from_millis(20) };

/// An event that is dated further ahead than this is postdated: no wrong time zone explains it.
const POSTDATED_S: u64 = 86_400;

/// Postdated events never become the oldest, so they could occupy a full store for good. Those
/// beyond this fraction of `store.events_bytes_max` are removed before any others.
const POSTDATED_FRACTION: u64 = 4;

pub struct Pass<'a> {
    pub store: &'a Store,
    pub retention: &'a Retention,
    /// The start of the search for events to remove because of the store's size.
    pub from: Start,
    pub now: Timestamp,
    /// Whether slices are only counted.
    pub is_dry: bool,
}

/// Before these there is nothing that may go for the store's size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Start {
    /// By `created_at`, among the events up to `seen`. Later arrivals may have any date.
    time: Timestamp,
    seen: Seq,
    /// By arrival.
    after: Seq,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// They are too old by this rule, counted from 0.
    Rule(usize),
    /// The store is too large.
    Size,
    /// They were archived for long enough.
    Archive,
}

impl Cause {
    pub(crate) fn counter(self, metrics: &Metrics) -> Counter {
        let label = match self {
            Self::Rule(at) => &(at + 1).to_string(),
            Self::Size => "size",
            Self::Archive => "archive",
        };
        metrics.counter(&metrics.retention_removed, &[("rule", label)])
    }
}

pub struct Slice {
    pub cause: Cause,
    pub seqs: Vec<Seq>,
    pub archived: Vec<ArchivePart>,
    pub bytes: u64,
    /// New events up to this `created_at` would go as well, so they are to be refused.
    pub floor: Option<Timestamp>,
}

/// Removes the events of a slice, which may be none, or counts them. Returns when they are gone from
/// the disk; no read transaction is open meanwhile. False ends the pass.
type Remove<'a> = dyn FnMut(Slice) -> anyhow::Result<bool> + 'a;

/// Gives the stored events of non-members that may be removed, the first to go first.
type Strangers<'a> = dyn Fn() -> anyhow::Result<Vec<Listed>> + 'a;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Share {
    pub events: u64,
    pub bytes: u64,
}

/// Counts the events that a pass removed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    pub rules: Vec<Share>,
    pub size: Share,
    pub archive: Share,
    /// Of all stored events, before the pass.
    pub stored_bytes: u64,
    /// Of those that never go, if the size is bounded.
    pub exempt_bytes: Option<u64>,
    /// The time up to which events went for the store's size.
    pub floor: Option<Timestamp>,
    /// Where the next pass may begin.
    pub next: Start,
    pub is_cut_short: bool,
}

impl Report {
    pub fn total(&self) -> Share {
        let shares = self.rules.iter().chain([&self.size, &self.archive]);
        shares.fold(Share::default(), |sum, share| Share {
            events: sum.events + share.events,
            bytes: sum.bytes + share.bytes,
        })
    }

    fn share(&mut self, cause: Cause) -> &mut Share {
        match cause {
            Cause::Rule(at) => &mut self.rules[at],
            Cause::Size => &mut self.size,
            Cause::Archive => &mut self.archive,
        }
    }
}

impl Slice {
    fn new(cause: Cause) -> Self {
        Self { cause, seqs: Vec::new(), archived: Vec::new(), bytes: 0, floor: None }
    }

    pub fn events(&self) -> usize {
        self.seqs.len() + self.archived.len()
    }

    fn push(&mut self, seq: Seq, event: EventRef<'_>) {
        self.seqs.push(seq);
        self.bytes += event_bytes(event);
    }
}

impl Pass<'_> {
    pub fn run(&self, remove: &mut Remove<'_>) -> anyhow::Result<Report> {
        self.run_with(self.now, &|| listed_in_file(self.store, self.retention, self.now), remove)
    }

    /// `present` tells new and postdated events from old ones. `now` may lag behind it by months, so
    /// that a wrong clock lets nothing expire.
    fn run_with(
        &self,
        present: Timestamp,
        strangers: &Strangers<'_>,
        remove: &mut Remove<'_>,
    ) -> anyhow::Result<Report> {
        let report = Report {
            rules: vec![Share::default(); self.retention.rules.len()],
            stored_bytes: self.store.stored_bytes()?,
            next: self.from,
            ..Report::default()
        };
        let mut run = Run { pass: self, present, remove, report };
        run.report.is_cut_short = !run.all(strangers)?;
        Ok(run.report)
    }
}

/// Tells which events may go for the store's size, after those of non-members.
struct SizeFates<'a> {
    pass: &'a Pass<'a>,
    present: Timestamp,
    /// The events of non-members that a dry run has counted, and still finds.
    counted: HashSet<EventId>,
}

impl SizeFates<'_> {
    /// Expired events are removed elsewhere, and do not count.
    fn of(&self, event: EventRef<'_>) -> Fate {
        let Pass { retention, now, .. } = *self.pass;
        match event.is_expired(self.present) || self.counted.contains(&event.id()) {
            true => Fate::Kept,
            false => retention.fate(event, now),
        }
    }

    /// Whether the event is too new to go by its date.
    fn is_new(&self, event: EventRef<'_>) -> bool {
        SizePlan::new(u64::MAX, self.present).by_date(event, Fate::Free, 0) != SizeStep::Goes
    }
}

/// Its functions return false if [`Remove`] ended the pass.
struct Run<'a, 'r> {
    pass: &'a Pass<'a>,
    present: Timestamp,
    remove: &'a mut Remove<'r>,
    report: Report,
}

impl Run<'_, '_> {
    fn all(&mut self, strangers: &Strangers<'_>) -> anyhow::Result<bool> {
        let ruled_through = self.pass.store.snapshot()?.ceiling();
        for at in 0..self.pass.retention.rules.len() {
            if !self.rule(at)? {
                return Ok(false);
            }
        }
        Ok(self.size(strangers, ruled_through)? && self.archive()?)
    }

    /// Removes slices until `fill` finds no more.
    fn slices(
        &mut self,
        cause: Cause,
        mut fill: impl FnMut(&mut Slice, &mut Report) -> Result<bool, ReadError>,
    ) -> anyhow::Result<bool> {
        loop {
            let mut slice = Slice::new(cause);
            let has_more = fill(&mut slice, &mut self.report)?;
            let share = self.report.share(cause);
            share.events += slice.events() as u64;
            share.bytes += slice.bytes;
            if !(self.remove)(slice)? {
                return Ok(false);
            }
            if !has_more {
                return Ok(true);
            }
        }
    }

    /// Removes what is too old by one rule.
    fn rule(&mut self, at: usize) -> anyhow::Result<bool> {
        let Pass { store, retention, now, .. } = *self.pass;
        let Some(filter) = retention.rules[at].filter(now) else { return Ok(true) };
        let mut scan = Scan::of_everything(store, &[filter]);
        self.slices(Cause::Rule(at), |slice, _| {
            let state = scan.slice(now, SLICE, &mut |seq, event| {
                if retention.fate(event, now) == Fate::TooOld(at) {
                    slice.push(seq, event);
                }
                true
            })?;
            Ok(state == ScanState::More)
        })
    }

    /// The bytes of the events that are too old for a rule, and came after it was applied. The next pass
    /// removes them, so nothing has to go in their place.
    fn too_old_bytes(&self, ruled_through: Seq) -> Result<u64, ReadError> {
        let Pass { store, retention, now, is_dry, .. } = *self.pass;
        if is_dry || retention.rules.iter().all(|rule| rule.age_s_max.is_none()) {
            return Ok(0);
        }
        let through = store.snapshot()?.ceiling();
        let mut after = ruled_through;
        let mut bytes = 0;
        loop {
            let reached = store.read_log(after, through, SLICE, &mut |_, event| {
                if matches!(retention.fate(event, now), Fate::TooOld(_)) {
                    bytes += event_bytes(event);
                }
                true
            })?;
            // After a failed commit the log can end before `through`.
            if reached >= through || reached == after {
                return Ok(bytes);
            }
            after = reached;
        }
    }

    fn size(&mut self, strangers: &Strangers<'_>, ruled_through: Seq) -> anyhow::Result<bool> {
        let Pass { store, retention, is_dry, .. } = *self.pass;
        let Some(exempt) = exempt(retention) else { return Ok(true) };
        let stored_bytes = match is_dry {
            true => self.report.stored_bytes.saturating_sub(self.report.total().bytes),
            false => store.stored_bytes()?,
        };
        // The exempt events and the strangers' are read after the size, so none that it counts is missed.
        let exempt_bytes = store.exempt_bytes(&exempt)?;
        self.report.exempt_bytes = Some(exempt_bytes);
        let bytes = stored_bytes.saturating_sub(exempt_bytes);
        if retention.excess_bytes(bytes) == 0 {
            return Ok(true);
        }

        // Expired and vanished events make room by themselves. The size is read again for those
        // that have gone meanwhile.
        let hidden_bytes = store.hidden_bytes(self.present, &exempt)?;
        let bytes =
            bytes.min(BoundedSize::new(store, retention).bytes()?).saturating_sub(hidden_bytes);
        let bytes = bytes.saturating_sub(self.too_old_bytes(ruled_through)?);

        let mut strangers = strangers()?;
        strangers.retain(|found| found.charge.permanence == Permanence::Removable);
        let strangers_bytes: u64 = strangers.iter().map(|found| found.charge.bytes).sum();
        if !self.size_of_strangers(&strangers, retention.excess_bytes(bytes))? {
            return Ok(false);
        }
        // Members lose events only if their own exceed the bound.
        let bytes = bytes.saturating_sub(strangers_bytes);
        let excess = retention.excess_bytes(bytes);
        if excess == 0 {
            return Ok(true);
        }

        let mut fates =
            SizeFates { pass: self.pass, present: self.present, counted: HashSet::new() };
        if is_dry {
            fates.counted.extend(strangers.iter().map(|found| found.charge.entry.id));
        }
        let mut plan = SizePlan::new(excess, self.present);
        let cutoff = self.postdated_cutoff(&fates)?;
        if let Some(cutoff) = cutoff
            && !self.size_of_postdated(&mut plan, &fates, cutoff)?
        {
            return Ok(false);
        }
        Ok(plan.left_bytes() == 0
            || self.size_of_oldest(&mut plan, &fates, cutoff, bytes - excess)?)
    }

    /// Removes events of non-members in their order, until `excess` bytes are free.
    fn size_of_strangers(&mut self, strangers: &[Listed], mut excess: u64) -> anyhow::Result<bool> {
        let mut strangers = strangers.iter();
        self.slices(Cause::Size, |slice, _| {
            while excess > 0 && slice.seqs.len() < SLICE.events_max {
                let Some(found) = strangers.next() else { return Ok(false) };
                slice.seqs.push(found.seq);
                slice.bytes += found.charge.bytes;
                excess = excess.saturating_sub(found.charge.bytes);
            }
            Ok(excess > 0)
        })
    }

    /// The date from which postdated events exceed their part of the store, if they do.
    fn postdated_cutoff(&self, fates: &SizeFates<'_>) -> Result<Option<Timestamp>, ReadError> {
        let pass = self.pass;
        let bytes_max = pass.retention.bytes_max.unwrap_or(u64::MAX) / POSTDATED_FRACTION;
        let mut walk = OldestFirst::new(pass.store, self.present.saturating_add(POSTDATED_S));
        let mut bytes = 0;
        let mut cutoff = None;
        loop {
            let has_more = walk.slice(SLICE, &mut |_, event| {
                if fates.of(event) == Fate::Free {
                    bytes += event_bytes(event);
                }
                cutoff = (bytes > bytes_max).then(|| event.created_at());
                cutoff.is_none()
            })?;
            if cutoff.is_some() || !has_more {
                return Ok(cutoff);
            }
        }
    }

    /// Removes events that are dated at `cutoff` or later.
    fn size_of_postdated(
        &mut self,
        plan: &mut SizePlan,
        fates: &SizeFates<'_>,
        cutoff: Timestamp,
    ) -> anyhow::Result<bool> {
        let pass = self.pass;
        let mut walk = OldestFirst::new(pass.store, cutoff);
        self.slices(Cause::Size, |slice, _| {
            let has_more = walk.slice(SLICE, &mut |seq, event| {
                if plan.by_arrival(event, fates.of(event), event_bytes(event)) {
                    slice.push(seq, event);
                }
                plan.left_bytes() > 0
            })?;
            Ok(has_more && plan.left_bytes() > 0)
        })
    }

    /// Removes the oldest events that are not new, and while there are none, the new ones that came
    /// first. Those from `cutoff` on are counted already, but a dry run still finds them.
    fn size_of_oldest(
        &mut self,
        plan: &mut SizePlan,
        fates: &SizeFates<'_>,
        cutoff: Option<Timestamp>,
        wanted_bytes: u64,
    ) -> anyhow::Result<bool> {
        let pass = self.pass;
        let through = pass.store.snapshot()?.ceiling();
        let mut walk = DateWalk::new(fates)?;
        let size = BoundedSize::new(pass.store, pass.retention);
        self.slices(Cause::Size, |slice, report| {
            if !pass.is_dry {
                // Bans, deletions and expiry make room too.
                plan.reduce_to(size.bytes()?.saturating_sub(wanted_bytes));
            }
            let has_more = walk.fill(plan, slice)?;
            walk.save(&mut report.next);
            report.floor = report.floor.max(plan.floor());
            slice.floor = report.floor;
            if has_more || plan.left_bytes() == 0 {
                return Ok(has_more);
            }
            let after = report.next.after;
            report.next.after = pass.store.read_log(after, through, SLICE, &mut |seq, event| {
                let is_counted = pass.is_dry && cutoff.is_some_and(|at| event.created_at() >= at);
                if !is_counted && plan.by_arrival(event, fates.of(event), event_bytes(event)) {
                    slice.push(seq, event);
                }
                plan.left_bytes() > 0
            })?;
            Ok(plan.left_bytes() > 0 && report.next.after < through)
        })
    }

    fn archive(&mut self) -> anyhow::Result<bool> {
        let Pass { store, retention, now, .. } = *self.pass;
        if retention.archive_age_s_max.is_none() {
            return Ok(true);
        }
        let mut walk = ArchiveWalk::new(store);
        self.slices(Cause::Archive, |slice, _| {
            walk.slice(SLICE, &mut |_, event| {
                if retention.is_archived_too_long(event, now) {
                    slice.archived.push(ArchivePart::Event(event.id()));
                    slice.bytes += event_bytes(event);
                }
                true
            })
        })
    }
}
