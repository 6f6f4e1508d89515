//! Tells a mirror's usual traffic from its loads. This is a pure state machine.
//!
//! While a mirror is not caught up, it earns credit at 1.5 times its usual rate, which pays for a
//! nightly run or for the catch-up after an outage. Any other event begins a [`Load`], or continues
//! the current one. Whenever the mirror has caught up, the unused credit restores the load's allowance.
//! A live mirror is caught up all the time, so its usual traffic is a series of tiny loads.
//!
//! A load ends only when the mirror has caught up, so a rerun continues it, and only if:
//!
//! - the usual traffic explains all of it;
//! - the operator asked for it, and it fitted; or
//! - it has not grown for a day, and either it fitted or its allowance is whole again.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::History;
use super::load::{Claim, Cost, Load, Write};
use crate::ingest::throttle::usual_traffic::{DAY_S, WEEK_DAYS, accrued, idle_rate, sustained};

/// An event counts as new if it is dated at most this long before the mirror was last caught up.
const LATE_S_MAX: u64 = 3_600;

/// A flood is still going on unless it has paused for this long. A nightly run starts after that.
const FLOOD_PAUSE_S_MAX: u64 = DAY_S / 2;

/// Unless the operator asked for it, a load may bring events that are never evicted up to 1/N of the
/// size limit, or as much as it brings of others. A flood of them would fill the disk for good.
const NEVER_EVICTED_DIVISOR: u64 = 4;

/// Why the current or next load is one that the operator asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Request {
    /// An import, an initial sync, a wider time range, or `--full`.
    Run,
    RaisedLimit,
}

/// The traffic of one mirror or import. Times are Unix times.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Account {
    /// When the mirror was last caught up. `None` during its initial sync.
    pub(super) synced_at: Option<u64>,
    /// The earliest `since` with which it has run.
    since: Option<u64>,
    /// Its usual bytes per day, as of `synced_at`.
    usual: u64,
    /// The evictable bytes that it has offered, by the day of their creation.
    offered: BTreeMap<u64, u64>,
    /// The credit that it has used since `synced_at`, likewise.
    credit_used: BTreeMap<u64, u64>,
    pub(super) request: Option<Request>,
    pub(super) load: Option<Load>,
}

/// The store that an event is offered to.
pub(super) struct Room<'a> {
    pub(super) history: &'a History,
    pub(super) bytes_max: u64,
    pub(super) free_bytes: u64,
    pub(super) now: u64,
}

impl Account {
    /// `synced_at` is `None` for a source that has never run.
    pub(super) fn new(synced_at: Option<u64>) -> Self {
        Self { synced_at, request: synced_at.is_none().then_some(Request::Run), ..Self::default() }
    }

    /// Starts a new load if the run reaches further back than any before, or rereads everything.
    pub(super) fn begin_run(&mut self, since: u64, is_full: bool) {
        let is_wider = self.since.is_some_and(|before| since < before);
        self.since = Some(since.min(self.since.unwrap_or(since)));
        if is_wider || is_full {
            self.load = None;
            self.request = Some(Request::Run);
        }
    }

    /// Raises the estimate of the usual traffic. It never falls during a catch-up, which may evict the
    /// history that it was made from.
    pub(super) fn estimate_usual(&mut self, history: &History, bytes_max: u64) {
        let Some(synced_at) = self.synced_at else { return };
        let first_day = (synced_at / DAY_S).saturating_sub(WEEK_DAYS as u64);
        let offered_on = |nth| self.offered.get(&(first_day + nth as u64)).copied().unwrap_or(0);
        let own = sustained(&std::array::from_fn(offered_on));
        let of_store = history.bytes_per_day(synced_at);
        self.usual = self.usual.max(own).max(of_store).max(idle_rate(bytes_max));
    }

    fn earned(&self, since: u64, now: u64) -> u64 {
        accrued(self.usual.saturating_add(self.usual / 2), since, now)
    }

    fn earned_during_load(&self, now: u64) -> u64 {
        self.load.as_ref().map_or(0, |load| self.earned(load.began_at, now))
    }

    fn credit(&self, now: u64) -> u64 {
        let earned = self.synced_at.map_or(0, |synced_at| self.earned(synced_at, now));
        earned.saturating_sub(self.credit_used.values().sum())
    }

    fn is_new(&self, write: &Write) -> bool {
        let latest = write.created_at.saturating_add(write.backdated_s + LATE_S_MAX);
        self.synced_at.is_some_and(|synced_at| latest.0 >= synced_at)
    }

    /// The day whose traffic an event belongs to. A late event counts on the day of its arrival, or a
    /// backdated flood would look like weeks of usual traffic.
    fn day_of(&self, write: &Write, now: u64) -> u64 {
        let is_late = self.synced_at.is_some() && !self.is_new(write);
        (if is_late { now } else { write.created_at.0.min(now) }) / DAY_S
    }

    /// Counts an event as offered, whatever becomes of it.
    pub(super) fn record(&mut self, write: &Write, now: u64) {
        let (day, is_new) = (self.day_of(write, now), self.is_new(write));
        let is_recent = day + WEEK_DAYS as u64 >= now / DAY_S;
        if is_recent && !write.is_never_evicted {
            *self.offered.entry(day).or_default() += write.bytes;
        }
        let earned = self.earned_during_load(now);
        let Some(load) = &mut self.load else { return };
        load.offered_bytes += write.bytes;
        load.new_bytes += if is_new { write.bytes } else { 0 };
        if load.offered_bytes.saturating_sub(earned) > load.peak_bytes {
            load.peak_bytes = load.offered_bytes - earned;
            load.peak_at = now;
        }
    }

    /// Pays for an event from the credit, if it can. No day gets more than twice the usual, so that a
    /// flood during an outage does not take the credit of the other days.
    fn use_credit(&mut self, write: &Write, now: u64) -> bool {
        let day = self.day_of(write, now);
        let used = self.credit_used.get(&day).copied().unwrap_or(0) + write.bytes;
        // The regular users' reserve is restored first, or a flood would take all of the credit.
        let flood = self.load.as_ref().filter(|load| now < load.peak_at + FLOOD_PAUSE_S_MAX);
        let is_usual = (self.is_new(write) || self.request != Some(Request::Run))
            && write.bytes + flood.map_or(0, Load::reserve_used) <= self.credit(now)
            && used <= self.usual.saturating_mul(2);
        if is_usual {
            self.credit_used.insert(day, used);
        }
        is_usual
    }

    pub(super) fn begin_load(&mut self, room: &Room<'_>) {
        self.load.get_or_insert_with(|| Load::begin(room.history, room.now));
    }

    /// Books an event, or returns `None` to leave it out. The two closures read the store, so they are
    /// called only once the load has stopped.
    pub(super) fn charge(
        &mut self,
        write: &Write,
        room: &Room<'_>,
        is_regular: &dyn Fn() -> bool,
        removes_events: &dyn Fn() -> bool,
    ) -> Option<Cost> {
        if self.use_credit(write, room.now) {
            self.record(write, room.now);
            let free = if write.is_never_evicted { 0 } else { write.bytes.min(room.free_bytes) };
            return Some(Cost { free, ..Cost::default() });
        }
        self.begin_load(room);
        self.record(write, room.now);
        let is_new = self.is_new(write);
        let load = self.load.as_mut()?;
        let cost = load.cost(write, room.free_bytes);
        let is_allowed = if write.is_never_evicted {
            let bytes = load.never_evicted_bytes + write.bytes;
            let others = (load.offered_bytes - bytes).min(room.bytes_max);
            self.request == Some(Request::Run)
                || bytes <= room.bytes_max / NEVER_EVICTED_DIVISOR
                || (bytes <= others && load.left_out_events == 0)
        } else {
            load.allows(&cost, if is_new { Claim::New } else { Claim::History })
                || (is_new && load.allows(&cost, Claim::Regular) && is_regular())
        };
        if is_allowed || removes_events() {
            load.book(&cost, u64::saturating_add);
            return Some(cost);
        }
        load.left_out_events += 1;
        None
    }

    /// Call this whenever the mirror is caught up. `ends_run` is set the first time in each run, since
    /// another run of the same mirror may be live meanwhile.
    pub(super) fn on_caught_up(&mut self, room: &Room<'_>, ends_run: bool) {
        let now = room.now;
        // Credit from before the load began would let a flood go on after an idle period.
        let earned = self.earned_during_load(now);
        let refund = self.credit(now).min(earned);
        let is_request_done = match self.request {
            Some(Request::Run) => ends_run,
            Some(Request::RaisedLimit) => self.load.is_some(),
            None => false,
        };
        self.request.take_if(|_| is_request_done);
        self.synced_at = Some(now);
        self.credit_used.clear();
        self.offered.retain(|day, _| day + WEEK_DAYS as u64 >= now / DAY_S);
        self.usual = 0;
        self.estimate_usual(room.history, room.bytes_max);

        let earned = self.earned_during_load(now);
        self.load.take_if(|load| {
            load.displaced_bytes = load.displaced_bytes.saturating_sub(refund);
            let has_fitted = load.left_out_events == 0;
            let is_quiet = now >= load.peak_at + DAY_S;
            load.offered_bytes <= earned
                || (is_request_done && has_fitted)
                || (is_quiet && (has_fitted || load.displaced_bytes == 0))
        });
    }
}
