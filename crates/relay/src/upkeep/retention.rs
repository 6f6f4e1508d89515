//! Retention: removes events that are too old, and evicts events to stay within the size limit.
//!
//! `policy::Retention` decides whether an event may be removed. A [`Pass`] scans the store for such
//! events in batches. A relay's retention thread sends each batch to the admitter, whereas the
//! `retention` command removes or counts the events itself.
//!
//! ```text
//! thread ---------> Pass --> age rules
//!   schedule          +----> eviction --> rank_scan   yields one rank's events in order
//!   watermark         |         +-------> ranker      looks up arrivals and author activity
//!   history_span      |                     +-------> order, the pure ranking function
//!     +--> sample     +----> archive
//! ```

mod arrivals;
mod eviction;
mod history_span;
pub(crate) mod intake;
mod journal;
pub(crate) mod loads;
mod order;
mod priority_keys;
mod rank_scan;
mod ranker;
mod sample;
mod schedule;
pub(crate) mod size_limit;
#[cfg(test)]
mod tests;
mod thread;
mod user_data_allowance;
mod watermark;

use std::time::Duration;

use metrics::Counter;
use zeolite_policy::{Retention, RetentionClass};
use zeolite_proto::{EventRef, Seq, Timestamp};
use zeolite_store::{
    ArchivePart, ArchiveWalk, ReadError, Scan, ScanState, SliceBudget, Store, event_bytes,
};

use self::eviction::Evictor;
use self::journal::EvictionState;
pub use self::journal::settle_arrivals;
pub(crate) use self::journal::{ImportGuard, Journal};
pub(crate) use self::priority_keys::CollectedAuthors;
use self::priority_keys::PriorityKeys;
pub(crate) use self::thread::RetentionThread;
pub(crate) use self::watermark::EvictedIdsHandover;
use super::members::ContactLists;
use super::non_member_events::{NonMemberEvent, read_non_member_events};
use crate::config::Config;
use crate::data_dir::exempt;
use crate::data_dir::policy::PolicyState;
use crate::data_dir::watermark_file::EvictableSize;
use crate::limits::PURGE_BATCH_EVENTS;
use crate::metrics::Metrics;

/// The maximum work per batch. Each batch reads from a fresh snapshot.
const BATCH_BUDGET: SliceBudget =
    SliceBudget { events_max: PURGE_BATCH_EVENTS, time_max: Duration::from_millis(20) };

/// The inputs of one retention pass over a store.
pub struct Pass<'a> {
    pub store: &'a Store,
    pub retention: &'a Retention,
    pub now: Timestamp,
    /// Set for a dry run, in which the caller counts events without removing them.
    pub is_dry: bool,
}

/// Why a retention pass removes events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The events exceed the age limit of the retention rule at this index.
    Rule(usize),
    /// The store is too large.
    Size,
    /// The archived events exceed `store.archive_age_s_max`.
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

/// A batch of events to remove for the same cause.
pub struct Slice {
    pub cause: Cause,
    pub seqs: Vec<Seq>,
    pub archived: Vec<ArchivePart>,
    pub bytes: u64,
    /// The eviction watermark. Reject new events up to this `created_at`, as they'd be evicted too.
    pub watermark: Option<Timestamp>,
}

/// A callback that removes (or counts) a possibly empty batch, and blocks until it is committed. No
/// read transaction is open during the call. Returning false ends the pass.
type RemoveFn<'a> = dyn FnMut(Slice) -> anyhow::Result<bool> + 'a;

/// A callback that lists non-members' evictable events, in eviction order.
type ListNonMemberEvents<'a> = dyn Fn() -> anyhow::Result<Vec<NonMemberEvent>> + 'a;

/// A number of events and their total size.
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
    /// The size of all stored events before the pass.
    pub stored_bytes: u64,
    /// The size of the events that are exempt from the size limit, if there is one.
    pub exempt_bytes: Option<u64>,
    /// The eviction watermark: the `created_at` up to which this pass evicted events.
    pub watermark: Option<Timestamp>,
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
    /// The events in the order that the store takes them, which is last to first. A removal can span
    /// several commits, so a kill in between must find the oldest events removed.
    pub fn removal_stack(&self) -> Vec<Seq> {
        self.seqs.iter().rev().copied().collect()
    }

    fn new(cause: Cause) -> Self {
        Self { cause, seqs: Vec::new(), archived: Vec::new(), bytes: 0, watermark: None }
    }

    pub fn events(&self) -> usize {
        self.seqs.len() + self.archived.len()
    }

    fn push(&mut self, seq: Seq, event: EventRef<'_>) {
        self.seqs.push(seq);
        self.bytes += event_bytes(event);
    }
}

/// The inputs to a retention pass that differ between a running relay and the offline command.
struct Context<'a> {
    /// The current time, used to recognise new and future-dated events. [`Pass::now`] may lag
    /// behind it by months, so that a wrong clock doesn't expire events.
    present: Timestamp,
    non_member_events: &'a ListNonMemberEvents<'a>,
    evictor: &'a mut Evictor,
}

impl Pass<'_> {
    /// Runs the pass offline. It evicts in the same order as a relay with this configuration.
    pub fn run_for(&self, config: &Config, remove: &mut RemoveFn<'_>) -> anyhow::Result<Report> {
        let priority_keys = if let Some(collected) = CollectedAuthors::of(config) {
            let policy = PolicyState::open(config.rules(), self.store.dir())?;
            ContactLists::load(self.store, &policy)?;
            Some(PriorityKeys::read(self.store, &collected, &policy.current(), self.now)?)
        } else {
            None
        };
        let context = Context {
            present: self.now,
            non_member_events: &|| read_non_member_events(self.store, self.retention, self.now),
            evictor: &mut Evictor::new(EvictionState::read(self.store, self.now), priority_keys),
        };
        self.run_with(context, remove)
    }

    fn run_with(&self, context: Context<'_>, remove: &mut RemoveFn<'_>) -> anyhow::Result<Report> {
        let report = Report {
            rules: vec![Share::default(); self.retention.rules.len()],
            stored_bytes: self.store.stored_bytes()?,
            ..Report::default()
        };
        let mut run = PassRunner { pass: self, present: context.present, remove, report };
        run.report.is_cut_short = !run.run_steps(context)?;
        Ok(run.report)
    }
}

/// A retention pass in progress. Its methods return false if [`RemoveFn`] ended the pass.
struct PassRunner<'a, 'r> {
    pass: &'a Pass<'a>,
    present: Timestamp,
    remove: &'a mut RemoveFn<'r>,
    report: Report,
}

impl PassRunner<'_, '_> {
    fn run_steps(&mut self, mut context: Context<'_>) -> anyhow::Result<bool> {
        let age_checked_through = self.pass.store.snapshot()?.ceiling();
        for at in 0..self.pass.retention.rules.len() {
            if !self.apply_age_rule(at)? {
                return Ok(false);
            }
        }
        Ok(self.expire_archive()? && self.enforce_size_limit(&mut context, age_checked_through)?)
    }

    /// Repeatedly fills a batch and removes it, until `fill` returns false.
    fn remove_batches(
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

    /// Removes the events that exceed the age limit of the retention rule at index `at`.
    fn apply_age_rule(&mut self, at: usize) -> anyhow::Result<bool> {
        let Pass { store, retention, now, .. } = *self.pass;
        let Some(filter) = retention.rules[at].filter(now) else { return Ok(true) };
        let mut scan = Scan::of_everything(store, &[filter]);
        self.remove_batches(Cause::Rule(at), |slice, _| {
            let state = scan.slice(now, BATCH_BUDGET, &mut |seq, event| {
                if retention.classify(event, now) == RetentionClass::TooOld(at) {
                    slice.push(seq, event);
                }
                true
            })?;
            Ok(state == ScanState::More)
        })
    }

    /// Sums the size of over-age events that arrived after the rules were applied. The next pass
    /// will remove them, so nothing needs to be evicted on their account.
    fn too_old_bytes(&self, age_checked_through: Seq) -> Result<u64, ReadError> {
        let Pass { store, retention, now, is_dry, .. } = *self.pass;
        if is_dry || retention.rules.iter().all(|rule| rule.age_s_max.is_none()) {
            return Ok(0);
        }
        let through = store.snapshot()?.ceiling();
        let mut after = age_checked_through;
        let mut bytes = 0;
        loop {
            let reached = store.read_log(after, through, BATCH_BUDGET, &mut |_, event| {
                if matches!(retention.classify(event, now), RetentionClass::TooOld(_)) {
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

    /// Enforces the size limit. Evicts exactly the excess, so the result is independent of timing.
    fn enforce_size_limit(
        &mut self,
        context: &mut Context<'_>,
        age_checked_through: Seq,
    ) -> anyhow::Result<bool> {
        let Pass { store, retention, is_dry, .. } = *self.pass;
        let Some((exempt, bytes_max)) = exempt(retention).zip(retention.bytes_max) else {
            return Ok(true);
        };
        let too_old_bytes: u64 = self.report.rules.iter().map(|share| share.bytes).sum();
        let stored_bytes = match is_dry {
            true => self.report.stored_bytes.saturating_sub(too_old_bytes),
            false => store.stored_bytes()?,
        };
        // Read exempt and non-member events after the total, so none that it includes are missed.
        let exempt_bytes = store.exempt_bytes(&exempt)?;
        self.report.exempt_bytes = Some(exempt_bytes);
        let bytes = stored_bytes.saturating_sub(exempt_bytes);
        if bytes <= bytes_max {
            return Ok(true);
        }

        // Discount expired and vanished events, which are about to be removed anyway. Measure the
        // size again, in case some were removed in the meantime.
        let hidden_bytes = store.hidden_bytes(self.present, &exempt)?;
        let size = EvictableSize::new(store, retention);
        let bytes = bytes.min(size.bytes()?).saturating_sub(hidden_bytes);
        let bytes = bytes.saturating_sub(self.too_old_bytes(age_checked_through)?);
        let excess = bytes.saturating_sub(bytes_max);

        // Stop early if bans, deletions or expiry free space. New arrivals wait for the next pass.
        let needed = |evicted: u64| {
            Ok(excess.saturating_sub(evicted).min(size.bytes()?.saturating_sub(bytes_max)))
        };
        self.evict(context, &needed)
    }

    fn expire_archive(&mut self) -> anyhow::Result<bool> {
        let Pass { store, retention, now, .. } = *self.pass;
        if retention.archive_age_s_max.is_none() {
            return Ok(true);
        }
        let mut scan = ArchiveWalk::new(store);
        self.remove_batches(Cause::Archive, |slice, _| {
            scan.slice(BATCH_BUDGET, &mut |_, event| {
                if retention.is_archived_too_long(event, now) {
                    slice.archived.push(ArchivePart::Event(event.id()));
                    slice.bytes += event_bytes(event);
                }
                true
            })
        })
    }
}
