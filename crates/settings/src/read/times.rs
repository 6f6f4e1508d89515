//! Parses dates and relative times, for `since` and `until`.

use std::ops::Range;

use jiff::civil::{Date, Time};
use jiff::fmt::rfc2822;
use jiff::fmt::temporal::Pieces;
use jiff::tz::Offset;
use zeolite_proto::Timestamp;

use super::numbers::{is_digits, normalise_integer, split_unit, too_large_error};
use super::{ValueError, age, tidy};

/// Unix times from 2000 to 2099. Used to detect timestamps given in the wrong unit.
const THIS_CENTURY: Range<u64> = 946_684_800..4_102_444_800;

/// Numbers that are surely meant as years: as Unix times, they are 34 minutes into 1970.
const PLAUSIBLE_YEARS: Range<u64> = 2_009..2_100;

const SUBSECOND_UNITS: [(&str, u64); 3] =
    [("milliseconds", 1_000), ("microseconds", 1_000_000), ("nanoseconds", 1_000_000_000)];

/// Parses a [`date`], or an [`age`] relative to `now`, such as `30d` or `2 weeks ago`.
pub fn time(text: &str, now: Timestamp) -> Result<Timestamp, ValueError> {
    let text = tidy(text);
    let without_ago = text.strip_suffix(" ago").unwrap_or(text);
    let (number, unit) = split_unit(without_ago);
    let has_year = unit.split(|c: char| !c.is_ascii_digit()).any(|digits| digits.len() == 4);
    let as_date = date(text);
    let is_age = !number.is_empty() && !unit.is_empty() && !number.contains(['-', '/']);
    if as_date.is_ok() || has_year || !is_age {
        return as_date;
    }
    let seconds = age(without_ago)?;
    if THIS_CENTURY.contains(&seconds) && matches!(unit, "s" | "ms") {
        return Err(ValueError::new(format!(
            "with a unit it is an age; for a date write {seconds}"
        )));
    }
    Ok(now.saturating_sub(seconds))
}

/// Parses a Unix time, or a date such as `2026-01-01` or `2026-01-01 12:30 +01:00`. The offset
/// defaults to UTC, and the time of day to midnight.
pub fn date(text: &str) -> Result<Timestamp, ValueError> {
    let text = tidy(text);
    let number = text.strip_prefix('@').unwrap_or(text);
    let is_number = number.chars().all(|c| c.is_ascii_digit() || "+_.,".contains(c));
    if is_number && !number.is_empty() && number.matches('.').count() != 2 {
        let seconds = normalise_integer(number)?.parse().map_err(|_| too_large_error())?;
        return unix_time(seconds);
    }
    let Some(seconds) = parse_calendar_date(text) else {
        let first = text.split(['/', '.', '-']).next().unwrap_or_default();
        return Err(ValueError::new(if is_digits(first) && first.len() <= 2 {
            "the order of day and month is ambiguous; write the year first, as in 2026-01-31"
        } else {
            "it is not a date; write seconds since 1970, 2026-01-31 or 2026-01-31T12:00:00Z"
        }));
    };
    seconds.try_into().map(Timestamp).map_err(|_| ValueError::new("the date is before 1970"))
}

/// Accepts Unix seconds, unless the number looks like a finer unit, a year or a compact date.
fn unix_time(number: u64) -> Result<Timestamp, ValueError> {
    let finer =
        SUBSECOND_UNITS.iter().find(|(_, factor)| THIS_CENTURY.contains(&(number / factor)));
    if let Some((unit, factor)) = finer
        && !is_forever_sentinel(number)
    {
        let seconds = number / factor;
        return Err(ValueError::new(format!(
            "these are {unit}, and Nostr counts seconds; write {seconds}"
        )));
    }
    if PLAUSIBLE_YEARS.contains(&number) {
        return Err(ValueError::new(format!("it looks like a year; write {number}-01-01")));
    }
    // Detect compact dates such as 20260131 and 20260131120000.
    for day in [number, number / 1_000_000] {
        if PLAUSIBLE_YEARS.contains(&(day / 10_000))
            && let Ok(date) = day.to_string().parse::<Date>()
            && !is_forever_sentinel(number)
        {
            return Err(ValueError::new(format!("it looks like a date; write {date}")));
        }
    }
    Ok(Timestamp(number))
}

/// Whether the number is a typical "forever" value: a power of two or ten, or one less.
fn is_forever_sentinel(number: u64) -> bool {
    let is_round = |it: u64| it.is_power_of_two() || 10_u64.pow(it.max(1).ilog10()) == it;
    is_round(number) || is_round(number.saturating_add(1))
}

fn parse_calendar_date(text: &str) -> Option<i64> {
    if let Ok(zoned) = rfc2822::parse(text) {
        return Some(zoned.timestamp().as_second());
    }
    let iso = match Date::strptime("%d %b %Y", text) {
        Ok(date) if date.year() >= 100 => date.to_string(),
        _ => text.trim_end_matches(" UTC").replace(" +", "+").replace(" -", "-"),
    };
    let pieces = Pieces::parse(&iso).ok()?;
    let offset = match pieces.to_numeric_offset() {
        Some(offset) => offset,
        // Named time zones can't be resolved, because we have no time zone database.
        None if pieces.time_zone_annotation().is_some() => return None,
        None => Offset::UTC,
    };
    let time = pieces.date().to_datetime(pieces.time().unwrap_or(Time::midnight()));
    Some(offset.to_timestamp(time).ok()?.as_second())
}
