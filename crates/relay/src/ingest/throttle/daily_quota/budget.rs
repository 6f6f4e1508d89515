//! The write budget of a store with a size limit. Eviction is oldest first, so every byte written
//! displaces a byte of history, sooner or later. The budget bounds how fast clients can cause that.
//!
//! It is a token bucket that holds 3/8 of the limit, and refills at twice the usual traffic. Anyone
//! may spend the first three quarters. The last quarter is rationed, with a reserve for each
//! [`Standing`], so that a flood runs dry before the regular users do:
//!
//! ```text
//! full                                          4/16    3/16          1/16        0
//!  |----------------- anyone --------------------|- new -|-- messages --|- regular -|
//! ```
//!
//! A rank spends its own reserve first, and then the reserves to its left. An IP address and an
//! author may each have used 1/600 of what is left to their rank. The 300 addresses of a flood
//! therefore take at most 1 - (1 - 1/600)^300 of it, which is 39 %.
//!
//! This is a pure state machine. The caller supplies the time, and looks up who is known.

#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};
use zeolite_proto::Timestamp;

use crate::ingest::throttle::usual_traffic::{DAY_S, WEEK_DAYS, accrued, idle_rate, sustained};

/// In the rationed quarter, an IP address or an author may have used 1/N of what is left to their rank.
const SHARE_DIVISOR: u64 = 600;

/// What a user writes on an ordinary day. 1/600 of a small budget is less than one event, so a share is
/// at least this, times the square of the fraction that is left of the rank's own reserve, or of all
/// that it may spend if that is more.
const ORDINARY_DAY_BYTES: f64 = 49_152.0;

/// Usage includes the days before a flood, so a busy regular user has more than that. They may use the
/// top fifth of the regulars' reserve: a share is at least this, times the eighth power of what is left of it.
const BUSY_USER_BYTES: f64 = 4.0 * ORDINARY_DAY_BYTES;

/// A flood can leave a share smaller than one event. Once nothing has been rejected for a while, a share
/// is at least a few events.
const CALM_SHARE_BYTES: u64 = 4_096;
const CALM_AFTER_S: u64 = 1_800;

/// The size of [`RecentBytes`], 1 MiB in all. One sender in two million collides in every row with a
/// flood of 600 keys from 300 addresses.
const COUNTERS: usize = 1 << 15;
const ROWS: usize = 4;

/// An event to be stored. Keys are hashes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Write {
    pub(super) bytes: u64,
    /// The client's IP address, or its connection if that is hidden. `None` for another cluster node,
    /// which has already acknowledged the event.
    pub(super) sender: Option<u64>,
    /// The author, or the recipient if the event has a one-time key.
    pub(super) party: u64,
    pub(super) is_message: bool,
    /// Set for deletion and vanish requests. They are never evicted, so they must not become usual
    /// traffic, or they could fill the disk.
    pub(super) is_request: bool,
}

/// Who an event is from, as far as the rationed quarter is concerned. Indexes the reserves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    Unknown,
    /// A message to a known recipient whose inbox is not being flooded.
    Message,
    /// A known author.
    Regular,
}

/// The events that were rejected since the bucket last went a day without rejecting any.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Rejected {
    pub(super) events: u64,
    /// How many of them were from or to regular users.
    pub(super) of_regulars: u64,
    bytes: u64,
    last_at: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Budget {
    /// The value of `store.events_bytes_max`.
    bytes_max: u64,
    /// The Unix time up to which the bucket has been refilled.
    at: u64,
    /// The used part of the first three quarters. Raising the limit therefore takes effect at once.
    spent: u64,
    /// The used part of each [`Standing`]'s reserve.
    reserves_spent: [u64; 3],
    /// The bytes paid from the bucket today (UTC), and on the preceding days, oldest first.
    today: u64,
    days: Vec<u64>,
    /// The daily volume of the stored history. It stands in for the days that are not recorded, and
    /// covers traffic that arrives less than daily.
    history_bytes_per_day: u64,
    /// The store's size when it was last observed, less what has been evicted since.
    stored_bytes: u64,
    rejected: Rejected,
    #[serde(skip)]
    recent: RecentBytes,
}

impl Budget {
    /// A full bucket, for a store that last received an event at `at`.
    pub(super) fn new(bytes_max: u64, at: Timestamp) -> Self {
        Self { bytes_max, at: at.0, ..Self::default() }
    }

    pub(super) fn set_limit(&mut self, bytes_max: u64) {
        if bytes_max > self.bytes_max {
            let rationed = std::mem::take(&mut self.reserves_spent);
            self.spent = rationed.into_iter().fold(self.spent, u64::saturating_add);
            self.rejected = Rejected::default();
        }
        self.bytes_max = bytes_max;
        self.spent = self.spent.min(self.unrationed_bytes());
        let reserves = self.reserves();
        for (spent, reserve) in self.reserves_spent.iter_mut().zip(reserves) {
            *spent = reserve.min(*spent);
        }
        // The excess may have been evicted since the budget was saved, which earns no refund.
        self.stored_bytes = self.stored_bytes.min(bytes_max);
    }

    pub(super) fn set_history(&mut self, bytes_per_day: u64) {
        self.history_bytes_per_day = bytes_per_day;
    }

    pub(super) fn capacity(&self) -> u64 {
        self.bytes_max / 8 * 3
    }

    pub(super) fn left(&self) -> u64 {
        self.unrationed_bytes() - self.spent + self.reserves_left().iter().sum::<u64>()
    }

    fn rationed_bytes(&self) -> u64 {
        self.capacity() / 4
    }

    fn unrationed_bytes(&self) -> u64 {
        self.capacity() - self.rationed_bytes()
    }

    fn reserves(&self) -> [u64; 3] {
        [1, 2, 1].map(|quarters| self.rationed_bytes() / 4 * quarters)
    }

    fn reserves_left(&self) -> [u64; 3] {
        let reserves = self.reserves();
        std::array::from_fn(|rank| reserves[rank] - self.reserves_spent[rank])
    }

    pub(super) fn usual_bytes_per_day(&self) -> u64 {
        let mut week = [self.history_bytes_per_day; WEEK_DAYS];
        for (day, bytes) in week.iter_mut().zip(&self.days) {
            *day = *bytes;
        }
        sustained(&week).max(self.history_bytes_per_day)
    }

    /// Refills the bucket, and returns whether a new day has begun. Follows the clock backwards.
    pub(super) fn advance(&mut self, Timestamp(now): Timestamp) -> bool {
        let since = std::mem::replace(&mut self.at, now);
        if now <= since {
            return false;
        }
        let rate = self.usual_bytes_per_day().max(idle_rate(self.bytes_max)).saturating_mul(2);
        self.refill(accrued(rate, since, now));

        let new_days = (now / DAY_S - since / DAY_S).min(WEEK_DAYS as u64);
        for _ in 0..new_days {
            self.days.push(std::mem::take(&mut self.today));
            self.recent.halve();
        }
        self.days.drain(..self.days.len().saturating_sub(WEEK_DAYS));
        if now.saturating_sub(self.rejected.last_at) > DAY_S {
            self.rejected = Rejected::default();
        }
        new_days > 0
    }

    /// Fills the bucket from the bottom, so that the regular users' reserve recovers first.
    fn refill(&mut self, mut bytes: u64) {
        for spent in self.reserves_spent.iter_mut().rev().chain([&mut self.spent]) {
            let part = bytes.min(*spent);
            *spent -= part;
            bytes -= part;
        }
    }

    /// Refunds the space that deletions, bans and expiry have freed, since filling it again
    /// displaces nothing.
    pub(super) fn observe_size(&mut self, stored_bytes: u64) {
        let freed = self.stored_bytes.saturating_sub(stored_bytes);
        self.stored_bytes = stored_bytes;
        self.refill(freed);
        if freed > 0 && self.left() >= self.capacity() / 2 {
            self.rejected = Rejected::default();
        }
    }

    /// Eviction shrinks the store too, but earns no refund.
    pub(super) fn on_evicted(&mut self, bytes: u64) {
        self.stored_bytes = self.stored_bytes.saturating_sub(bytes);
    }

    /// Whether a write of this size reaches the rationed quarter.
    pub(super) fn is_low(&self, bytes: u64) -> bool {
        self.unrationed_bytes() - self.spent < bytes
    }

    /// Returns the rank that pays for an event, or `None` to reject it. Follow with [`Self::pay`] or
    /// [`Self::reject`]. `is_known` says whether the event's party was here before any flood. It
    /// reads the store, so it is called only while events are rationed.
    pub(super) fn decide(&self, write: &Write, is_known: &dyn Fn() -> bool) -> Option<Standing> {
        let Some(sender) = write.sender.filter(|_| self.is_low(write.bytes)) else {
            return Some(Standing::Unknown);
        };
        let standing = self.standing(write, is_known);
        let (rank, left) = (standing as usize, self.reserves_left());
        let available = left[..=rank].iter().sum::<u64>().checked_sub(write.bytes)?;
        let reserves = self.reserves();
        let of_own = left[rank] as f64 / reserves[rank] as f64;
        let fraction_left =
            of_own.max(available as f64 / reserves[..=rank].iter().sum::<u64>() as f64);
        let if_busy = if standing == Standing::Regular { BUSY_USER_BYTES } else { 0.0 };
        let share_min =
            (ORDINARY_DAY_BYTES * fraction_left.powi(2)).max(if_busy * of_own.powi(8)) as u64;
        let is_calm = self.at.saturating_sub(self.rejected.last_at) >= CALM_AFTER_S;
        let share_min = share_min.max(if is_calm { CALM_SHARE_BYTES } else { 0 });
        let share = (available / SHARE_DIVISOR).max(share_min);
        // A message's party is its recipient, who has no say in how much arrives.
        let by_author = if write.is_message { 0 } else { self.recent.get(write.party) };
        (self.recent.get(sender).max(by_author) <= share).then_some(standing)
    }

    fn standing(&self, write: &Write, is_known: &dyn Fn() -> bool) -> Standing {
        // Only the inbox gives away a flood of messages that hides its IP addresses.
        let is_flooded_inbox =
            write.is_message && self.recent.get(write.party) > self.rationed_bytes() / 2;
        if is_flooded_inbox || !is_known() {
            Standing::Unknown
        } else if write.is_message {
            Standing::Message
        } else {
            Standing::Regular
        }
    }

    pub(super) fn pay(&mut self, write: &Write, standing: Standing, bytes: u64) {
        self.today = self.today.saturating_add(if write.is_request { 0 } else { bytes });
        let unrationed = bytes.min(self.unrationed_bytes() - self.spent);
        self.spent += unrationed;
        // What another node has accepted, such as an import, must not lock out this node's users.
        let Some(sender) = write.sender else { return };
        self.recent.update([sender, write.party], |used| used.saturating_add(bytes));
        let (mut due, left) = (bytes - unrationed, self.reserves_left());
        for rank in (0..=standing as usize).rev() {
            let part = due.min(left[rank]);
            self.reserves_spent[rank] += part;
            due -= part;
        }
    }

    /// Reverses [`Self::pay`] for a client's event that the store did not keep.
    pub(super) fn repay(&mut self, write: &Write, bytes: u64) {
        self.refill(bytes);
        self.today = self.today.saturating_sub(if write.is_request { 0 } else { bytes });
        self.recent.update(write.sender.into_iter().chain([write.party]), |used| {
            used.saturating_sub(bytes)
        });
    }

    pub(super) fn reject(&mut self, write: &Write, is_known: &dyn Fn() -> bool) {
        let of_regulars = u64::from(self.standing(write, is_known) != Standing::Unknown);
        // Otherwise a flood's addresses would look like ordinary users when they return.
        if let Some(sender) = write.sender {
            self.recent.update([sender], |used| used.saturating_add(write.bytes));
        }
        let rejected = self.rejected;
        self.rejected = Rejected {
            events: rejected.events.saturating_add(1),
            of_regulars: rejected.of_regulars.saturating_add(of_regulars),
            bytes: rejected.bytes.saturating_add(write.bytes),
            last_at: self.at,
        };
    }

    /// The recent rejections, and the size limit under which nothing would have been rationed.
    pub(super) fn shortfall(&self) -> Option<(Rejected, u64)> {
        let needed = self.capacity().saturating_add(self.rejected.bytes);
        // 9/32 of a limit is not rationed.
        (self.rejected.events > 0).then_some((self.rejected, (needed / 9).saturating_mul(32)))
    }
}

/// The bytes that each sender has sent lately, and each party has stored: a count-min sketch, which
/// is halved every day. It takes constant memory however many keys a flood uses.
#[derive(Clone, Debug)]
struct RecentBytes(Vec<u64>);

impl Default for RecentBytes {
    fn default() -> Self {
        Self(vec![0; ROWS * COUNTERS])
    }
}

impl RecentBytes {
    fn counters(key: u64) -> [usize; ROWS] {
        std::array::from_fn(|row| row * COUNTERS + (key >> (16 * row)) as usize % COUNTERS)
    }

    fn get(&self, key: u64) -> u64 {
        Self::counters(key).into_iter().map(|counter| self.0[counter]).fold(u64::MAX, u64::min)
    }

    fn update(&mut self, keys: impl IntoIterator<Item = u64>, change: impl Fn(u64) -> u64) {
        for counter in keys.into_iter().flat_map(Self::counters) {
            self.0[counter] = change(self.0[counter]);
        }
    }

    fn halve(&mut self) {
        for bytes in &mut self.0 {
            *bytes /= 2;
        }
    }
}
