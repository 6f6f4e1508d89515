//! The write budget of a store with a size limit. Eviction is oldest first, so every byte written
//! displaces a byte of history, sooner or later. The budget bounds how fast that can happen.
//!
//! It is a token bucket that holds 3/8 of the limit, and refills at twice the usual traffic. Anyone
//! may spend the first three quarters. The last quarter is rationed by [`Standing`], so that a flood
//! runs dry before the regular users do:
//!
//! ```text
//! full                                          4/16    3/16          1/16        0
//!  |----------------- anyone --------------------|- new -|-- messages --|- regular -|
//! ```
//!
//! Catching up after an outage is paid from the *arrears*: the usual traffic that has not arrived.
//!
//! This is a pure state machine. The caller supplies the time, and looks up who is known.

#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};
use zeolite_proto::Timestamp;

use super::kept_out::{KeptOut, Period};

pub(super) const DAY_S: u64 = 86_400;

const WEEK_DAYS: usize = 7;

/// Traffic becomes usual once it has lasted this many days in a row. A median would not do: two
/// short floods that each cross midnight also touch four days.
const USUAL_AFTER_DAYS: usize = 4;

/// A run of this many days may wrap around the week, so that a quiet weekend does not split it. A
/// shorter one would join two floods at opposite ends of the week.
const WORKING_DAYS: usize = 5;

/// An idle relay's bucket refills as if its traffic filled the store in this many days.
const IDLE_FILL_DAYS: u64 = 365;

/// In the rationed quarter, a key or an IP address may have used 1/N of what is open to it.
const SHARE_DIVISOR: u64 = 2;

/// A sender of messages gets a smaller share, since only the IP address tells spam apart. It shrinks
/// with the square of what is left, so N addresses that take theirs in turn leave 40/(N + 40).
const MESSAGE_SHARE_DIVISOR: u64 = 40;

/// The width of [`RecentBytes`], 256 KiB per row. One sender in 10,000 collides in both rows with a
/// flood from 300 addresses.
const COUNTERS: usize = 1 << 15;

/// An event to be stored. Keys are hashes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Write {
    pub(super) bytes: u64,
    pub(super) route: Route,
    pub(super) created_at: Timestamp,
    /// The author, or the recipient if the event has a one-time key.
    pub(super) party: u64,
    pub(super) is_message: bool,
    /// Set if the event was created over an hour ago.
    pub(super) is_late: bool,
    /// Set for deletion and vanish requests. They are never evicted, so they must not become usual
    /// traffic or be paid from the arrears, or they could fill the disk.
    pub(super) is_request: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Route {
    /// A client, by its IP address, or by its connection if that is hidden.
    Client(u64),
    Mirror {
        upstream: u64,
        /// Set during an initial sync, and the backfill after a limit or rule was relaxed.
        is_backfill: bool,
    },
    /// Another cluster node, which has already acknowledged the event.
    #[default]
    Node,
}

/// Who an event is from, as far as the rationed quarter is concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    /// A known author within their share.
    Regular,
    /// A message to a known recipient whose inbox is within its share.
    Message,
    Unknown,
}

/// What an accepted event is paid from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Account {
    Bucket,
    Arrears,
    Free,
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
    /// How far the bucket is from full. Raising the limit therefore takes effect at once.
    spent: u64,
    arrears: u64,
    /// The bytes paid from the bucket today (UTC), and on the preceding days, oldest first.
    today: u64,
    days: Vec<u64>,
    /// The daily volume of the stored history. It stands in for the days that are not recorded, and
    /// covers traffic that arrives less than daily.
    history_bytes_per_day: u64,
    /// The store's size when it was last observed, less what has been evicted since.
    stored_bytes: u64,
    rejected: Rejected,
    kept_out: KeptOut,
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
            self.kept_out.reopen();
            self.rejected = Rejected::default();
        }
        self.bytes_max = bytes_max;
        self.spent = self.spent.min(self.capacity());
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
        self.capacity().saturating_sub(self.spent)
    }

    fn rationed_bytes(&self) -> u64 {
        self.capacity() / 4
    }

    pub(super) fn usual_bytes_per_day(&self) -> u64 {
        let mut week = [self.history_bytes_per_day; WEEK_DAYS];
        for (day, bytes) in week.iter_mut().zip(&self.days) {
            *day = *bytes;
        }
        let sustained = week.windows(USUAL_AFTER_DAYS).filter_map(|run| run.iter().min());
        let on_working_days = (0..WEEK_DAYS)
            .filter_map(|first| week.iter().cycle().skip(first).take(WORKING_DAYS).min());
        sustained.chain(on_working_days).copied().fold(self.history_bytes_per_day, u64::max)
    }

    /// Refills the bucket, and returns whether a new day has begun. Follows the clock backwards.
    pub(super) fn advance(&mut self, Timestamp(now): Timestamp) -> bool {
        let since = std::mem::replace(&mut self.at, now);
        if now <= since {
            return false;
        }
        let usual = self.usual_bytes_per_day();
        let refill = usual.max(self.bytes_max / IDLE_FILL_DAYS).saturating_mul(2);
        self.spent = self.spent.saturating_sub(accrued(refill, since, now));

        let new_days = (now / DAY_S - since / DAY_S).min(WEEK_DAYS as u64);
        // A day that is short by less than a quarter was no outage: the bucket covers that much.
        if new_days > 0 && self.today >= usual - usual / 4 {
            self.arrears = 0;
        }
        // Allow a quarter more, too, since `usual` is an estimate and its error adds up in an outage.
        // A young store's daily volume is extrapolated from hours, and must not be banked for days.
        let expected = usual.saturating_add(usual / 4).min(self.stored_bytes);
        self.arrears = self.arrears.saturating_add(accrued(expected, since, now));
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

    /// Refunds the space that deletions, bans and expiry have freed, since filling it again
    /// displaces nothing. The surplus lets mirrors bring back what the store has lost.
    pub(super) fn observe_size(&mut self, stored_bytes: u64) {
        let freed = self.stored_bytes.saturating_sub(stored_bytes);
        self.stored_bytes = stored_bytes;
        self.arrears = self.arrears.saturating_add(freed.saturating_sub(self.spent));
        self.spent = self.spent.saturating_sub(freed);
        if freed > 0 && self.left() >= self.capacity() / 2 {
            self.rejected = Rejected::default();
        }
    }

    /// Eviction shrinks the store too, but earns no refund.
    pub(super) fn on_evicted(&mut self, bytes: u64, watermark: Option<Timestamp>) {
        self.stored_bytes = self.stored_bytes.saturating_sub(bytes);
        self.kept_out.forget_through(watermark.unwrap_or_default());
    }

    pub(super) fn has_rejected_from(&self, upstream: u64) -> bool {
        self.kept_out.has_upstream(upstream)
    }

    /// Whether a write of this size reaches the rationed quarter.
    pub(super) fn is_low(&self, bytes: u64) -> bool {
        self.left() < self.rationed_bytes().saturating_add(bytes)
    }

    /// Decides on an event, and returns `None` to reject it. Follow with [`Self::pay`] or
    /// [`Self::reject`]. `is_known` says whether the event's party was here before any flood. It
    /// reads the store, so it is called only while events are rationed.
    pub(super) fn decide(&self, write: &Write, is_known: &dyn Fn() -> bool) -> Option<Account> {
        let is_arrear = write.is_late && !write.is_request && write.bytes <= self.arrears;
        let sender = match write.route {
            Route::Node if is_arrear => return Some(Account::Arrears),
            Route::Node => return Some(Account::Bucket),
            Route::Client(sender) => Some(sender),
            Route::Mirror { upstream, is_backfill } => {
                match self.kept_out.period(upstream, write.created_at, Timestamp(self.at)) {
                    Period::Open if is_backfill => return Some(Account::Free),
                    Period::Open if is_arrear => return Some(Account::Arrears),
                    Period::Closed if self.standing(write, is_known) != Standing::Regular => {
                        return None;
                    }
                    Period::Open | Period::Rationed | Period::Closed => None,
                }
            }
        };
        if write.bytes == 0 || !self.is_low(write.bytes) {
            return Some(Account::Bucket);
        }

        let quarter = self.rationed_bytes() / 4;
        let left = self.left().checked_sub(write.bytes)?;
        let by_sender = sender.map_or(0, |sender| self.recent.get(sender));
        let fits = |floor: u64, used: u64, divisor: u64| {
            left.checked_sub(floor).is_some_and(|available| used <= available / divisor)
        };
        let is_accepted = match self.standing(write, is_known) {
            Standing::Regular => true,
            Standing::Message => {
                let divisor = quarter.saturating_mul(2 * MESSAGE_SHARE_DIVISOR)
                    / left.saturating_sub(quarter).max(1);
                fits(3 * quarter, by_sender, SHARE_DIVISOR)
                    || fits(quarter, by_sender, divisor.max(MESSAGE_SHARE_DIVISOR))
            }
            Standing::Unknown if write.is_message => {
                fits(3 * quarter, by_sender, MESSAGE_SHARE_DIVISOR)
            }
            Standing::Unknown => {
                fits(3 * quarter, by_sender.max(self.recent.get(write.party)), SHARE_DIVISOR)
            }
        };
        is_accepted.then_some(Account::Bucket)
    }

    fn standing(&self, write: &Write, is_known: &dyn Fn() -> bool) -> Standing {
        // An inbox's share doesn't shrink with the bucket, since its owner has no say in its use.
        let (standing, open) = if write.is_message {
            (Standing::Message, self.rationed_bytes())
        } else {
            (Standing::Regular, self.rationed_bytes().min(self.left()))
        };
        let is_in_share = self.recent.get(write.party) <= open / SHARE_DIVISOR;
        if is_in_share && is_known() { standing } else { Standing::Unknown }
    }

    pub(super) fn pay(&mut self, write: &Write, account: Account, bytes: u64) {
        if account == Account::Free {
            return;
        }
        self.arrears = self.arrears.saturating_sub(bytes);
        if account == Account::Bucket {
            // An import on another node must not lock out this node's regular users.
            let spared =
                if matches!(write.route, Route::Node) { self.rationed_bytes() / 4 } else { 0 };
            self.spend(bytes.min(self.left().saturating_sub(spared)));
            self.today = self.today.saturating_add(if write.is_request { 0 } else { bytes });
            self.recent.update(write, |used| used.saturating_add(bytes));
        }
    }

    /// Takes bytes from the bucket without attributing them to anyone.
    pub(super) fn spend(&mut self, bytes: u64) {
        self.spent = self.spent.saturating_add(bytes).min(self.capacity());
    }

    /// Reverses [`Self::pay`] for an event that the store did not keep.
    pub(super) fn repay(&mut self, write: &Write, account: Account, bytes: u64) {
        match account {
            Account::Free => {}
            Account::Arrears => self.arrears = self.arrears.saturating_add(bytes),
            Account::Bucket => {
                self.spent = self.spent.saturating_sub(bytes);
                self.today = self.today.saturating_sub(if write.is_request { 0 } else { bytes });
                self.recent.update(write, |used| used.saturating_sub(bytes));
            }
        }
    }

    pub(super) fn reject(&mut self, write: &Write, is_known: &dyn Fn() -> bool) {
        if let Route::Mirror { upstream, .. } = write.route {
            let now = Timestamp(self.at);
            // A flood that is offered again is no news.
            if self.kept_out.period(upstream, write.created_at, now) == Period::Closed {
                return;
            }
            self.kept_out.add(upstream, write.created_at, now);
        }
        let of_regulars = u64::from(self.standing(write, is_known) != Standing::Unknown);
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

/// What accrues between two times. It rounds the totals, so short steps add up to the full rate.
fn accrued(bytes_per_day: u64, since: u64, now: u64) -> u64 {
    let total = |time: u64| u128::from(bytes_per_day) * u128::from(time) / u128::from(DAY_S);
    u64::try_from(total(now) - total(since)).unwrap_or(u64::MAX)
}

/// The bytes that each sender and party has written lately: a count-min sketch with two rows, which
/// is halved every day. It takes constant memory however many keys a flood uses.
#[derive(Clone, Debug)]
struct RecentBytes(Vec<u64>);

impl Default for RecentBytes {
    fn default() -> Self {
        Self(vec![0; 2 * COUNTERS])
    }
}

impl RecentBytes {
    fn counters(key: u64) -> [usize; 2] {
        [key as usize % COUNTERS, COUNTERS + (key >> 32) as usize % COUNTERS]
    }

    fn get(&self, key: u64) -> u64 {
        let [first, second] = Self::counters(key);
        self.0[first].min(self.0[second])
    }

    fn update(&mut self, write: &Write, change: impl Fn(u64) -> u64) {
        let mut update_key = |key| {
            for counter in Self::counters(key) {
                self.0[counter] = change(self.0[counter]);
            }
        };
        update_key(write.party);
        if let Route::Client(sender) = write.route {
            update_key(sender);
        }
    }

    fn halve(&mut self) {
        for bytes in &mut self.0 {
            *bytes /= 2;
        }
    }
}
