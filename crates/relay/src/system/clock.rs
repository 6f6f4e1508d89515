//! The wall clock, and derived clocks that are protected against clock jumps.
//!
//! | purpose | clock | effect of a forward jump |
//! |---|---|---|
//! | reading, limits on `created_at` | [`now`] | events are hidden or rejected as expired |
//! | expiry and age of new events | [`steady`] | nothing, if the clock was right at the start |
//! | deletion | [`DeletionClock`] | nothing |

use std::sync::LazyLock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use zeolite_proto::{Filter, Timestamp};
use zeolite_store::{ReadError, Scan, SliceBudget, Store};

use crate::limits::{CLOCK_JUMP_MIN, CLOCK_SETTLE_TIME, TRUSTED_CLOCK_GAP_MAX};

/// The system clock; 0 if it is set before 1970.
pub fn now() -> Timestamp {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH);
    Timestamp(since_epoch.map_or(0, |elapsed| elapsed.as_secs()))
}

/// The system clock, in Unix milliseconds.
pub(crate) fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_millis() as u64)
}

/// The system clock, ignoring a forward jump until it has lasted for `CLOCK_SETTLE_TIME`. Call it
/// regularly, so that jumps are detected.
pub fn steady() -> Timestamp {
    static STEADY_CLOCK: LazyLock<(Instant, Mutex<JumpFilter>)> = LazyLock::new(|| {
        let trusted = ClockReading { wall: now(), at: Duration::ZERO };
        (Instant::now(), Mutex::new(JumpFilter { trusted, jumped: None }))
    });
    let (start, steady) = &*STEADY_CLOCK;
    let mut steady = steady.lock();
    steady.observe(ClockReading { wall: now(), at: start.elapsed() })
}

/// A wall clock reading, paired with the monotonic time at which it was taken.
#[derive(Clone, Copy, Debug)]
struct ClockReading {
    wall: Timestamp,
    at: Duration,
}

impl ClockReading {
    /// Extrapolates the wall clock to the monotonic time `at`.
    fn expected(self, at: Duration) -> Timestamp {
        self.wall.saturating_add(at.saturating_sub(self.at).as_secs())
    }

    fn agrees_with(self, later: Self) -> bool {
        self.expected(later.at).0.abs_diff(later.wall.0) < CLOCK_JUMP_MIN.as_secs()
    }
}

/// Tracks the wall clock while filtering out forward jumps.
#[derive(Debug)]
struct JumpFilter {
    trusted: ClockReading,
    /// The first reading after a jump that has not settled yet.
    jumped: Option<ClockReading>,
}

impl JumpFilter {
    fn observe(&mut self, seen: ClockReading) -> Timestamp {
        let jumped = self.jumped.filter(|jumped| jumped.agrees_with(seen));
        let has_settled = jumped.is_some_and(|jumped| seen.at - jumped.at >= CLOCK_SETTLE_TIME);
        if self.trusted.agrees_with(seen) || has_settled {
            *self = Self { trusted: seen, jumped: None };
            return seen.wall;
        }
        let expected = self.trusted.expected(seen.at);
        if jumped.is_none() {
            tracing::warn!(
                clock = seen.wall.0,
                expected = expected.0,
                "the system clock jumped; nothing is deleted based on the new time until the \
                 clock has been stable for {} s",
                CLOCK_SETTLE_TIME.as_secs()
            );
            self.jumped = Some(seen);
        }
        seen.wall.min(expected)
    }
}

/// The clock that decides when a store's events are permanently deleted.
///
/// The system clock may already be wrong at startup. If it is far ahead of the newest stored event,
/// it is trusted only after `CLOCK_SETTLE_TIME`. Until then, time is extrapolated from that event.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DeletionClock {
    start: Instant,
    /// The latest plausible time at startup, based on the newest stored event.
    start_max: Option<Timestamp>,
}

impl DeletionClock {
    pub(crate) fn start(store: &Store) -> Result<Self, ReadError> {
        let newest = newest_until(store, now())?;
        let start_max = newest.map(|newest| newest.saturating_add(TRUSTED_CLOCK_GAP_MAX.as_secs()));
        Ok(Self { start: Instant::now(), start_max })
    }

    pub(crate) fn now(&self) -> Timestamp {
        self.at(steady(), self.start.elapsed())
    }

    fn at(&self, steady: Timestamp, elapsed: Duration) -> Timestamp {
        match self.start_max {
            Some(max) if elapsed < CLOCK_SETTLE_TIME => {
                steady.min(max.saturating_add(elapsed.as_secs()))
            }
            _ => steady,
        }
    }
}

/// The latest `created_at` that is not in the future.
fn newest_until(store: &Store, now: Timestamp) -> Result<Option<Timestamp>, ReadError> {
    let filter = Filter { until: Some(now), limit: Some(1), ..Filter::default() };
    let mut scan = Scan::of_everything(store, &[filter]);
    let mut newest = None;
    // Pass 0 as the current time to include expired events.
    scan.slice(Timestamp(0), SliceBudget::UNLIMITED, &mut |_, event| {
        newest = Some(event.created_at());
        true
    })?;
    Ok(newest)
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: u64 = 1_700_000_000;
    const YEAR: i64 = 365 * 86_400;

    /// Each reading is (elapsed seconds, wall clock error, expected error of the steady clock).
    fn check(name: &str, readings: &[(u64, i64, i64)]) {
        let wall = |at: u64, error: i64| Timestamp((START + at).saturating_add_signed(error));
        let trusted = ClockReading { wall: wall(0, readings[0].1), at: Duration::ZERO };
        let mut steady = JumpFilter { trusted, jumped: None };
        for &(at, error, expected) in readings {
            let time =
                steady.observe(ClockReading { wall: wall(at, error), at: Duration::from_secs(at) });
            assert_eq!(time, wall(at, expected), "{name}, at {at}");
        }
    }

    #[test]
    fn forward_jump_is_accepted_only_after_a_stable_hour() {
        check("right", &[(0, 0, 0), (1, 0, 0), (90_000, 0, 0)]);
        check("slewed", &[(0, 0, 0), (600, 30, 30), (1200, 60, 60), (1800, 90, 90)]);
        check("ahead for a moment", &[(0, 0, 0), (5, 2 * YEAR, 0), (8, 2 * YEAR, 0), (9, 0, 0)]);
        check("behind for a moment", &[(0, 0, 0), (5, -YEAR, -YEAR), (8, 0, 0), (9, 0, 0)]);
        check(
            "corrected ahead",
            &[(0, -YEAR, -YEAR), (10, 0, -YEAR), (3609, 0, -YEAR), (3610, 0, 0), (3611, 0, 0)],
        );
        check("corrected back", &[(0, YEAR, YEAR), (10, 0, 0), (3610, 0, 0), (3620, 0, 0)]);
        check(
            "jumping about",
            &[(0, 0, 0), (10, YEAR, 0), (3000, 2 * YEAR, 0), (5000, YEAR, 0), (8599, YEAR, 0)],
        );
    }

    /// A clock that is years ahead at the start deletes nothing in its first hour.
    #[test]
    fn clock_far_ahead_of_newest_event_is_trusted_after_an_hour() {
        let newest = START + 86_400;
        let clock = DeletionClock { start: Instant::now(), start_max: Some(Timestamp(newest)) };
        for (wall, elapsed, expected) in [
            (START, 0, START),
            (newest + 5, 3, newest + 3),
            (newest + 9_999_999, 3599, newest + 3599),
            (newest + 9_999_999, 3600, newest + 9_999_999),
        ] {
            let time = clock.at(Timestamp(wall), Duration::from_secs(elapsed));
            assert_eq!(time, Timestamp(expected), "{wall} after {elapsed} s");
        }
        let clock = DeletionClock { start_max: None, ..clock };
        assert_eq!(clock.at(Timestamp(newest), Duration::ZERO), Timestamp(newest));
    }
}
