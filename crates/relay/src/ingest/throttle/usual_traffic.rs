//! What counts as usual traffic, for clients and for mirrors. Rates are in bytes per day.

pub(super) const DAY_S: u64 = 86_400;

pub(super) const WEEK_DAYS: usize = 7;

/// Traffic becomes usual once it has lasted this many days in a row. A median would not do: two
/// short floods that each cross midnight also touch four days.
const USUAL_AFTER_DAYS: usize = 4;

/// A run of this many days may wrap around the week, so that a quiet weekend does not split it. A
/// shorter one would join two floods at opposite ends of the week.
const WORKING_DAYS: usize = 5;

/// An idle relay is treated as if its traffic filled the store in this many days.
const IDLE_FILL_DAYS: u64 = 365;

/// The highest daily volume that has lasted, given the volumes of seven consecutive days.
pub(super) fn sustained(week: &[u64; WEEK_DAYS]) -> u64 {
    let in_a_row = week.windows(USUAL_AFTER_DAYS).filter_map(|run| run.iter().min());
    let on_working_days =
        (0..WEEK_DAYS).filter_map(|first| week.iter().cycle().skip(first).take(WORKING_DAYS).min());
    in_a_row.chain(on_working_days).copied().max().unwrap_or_default()
}

pub(super) fn idle_rate(bytes_max: u64) -> u64 {
    bytes_max / IDLE_FILL_DAYS
}

/// What accrues between two times. It rounds the totals, so short steps add up to the full rate.
pub(super) fn accrued(bytes_per_day: u64, since: u64, now: u64) -> u64 {
    let total = |time: u64| u128::from(bytes_per_day) * u128::from(time) / u128::from(DAY_S);
    u64::try_from(total(now).saturating_sub(total(since))).unwrap_or(u64::MAX)
}
