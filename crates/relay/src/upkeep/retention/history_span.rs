//! How far back the stored history reaches, today and on each day of the last week, and how
//! much of it arrived per day.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use zeolite_proto::limits::BACKDATED_S_MAX;
use zeolite_proto::{Seq, Timestamp};

use super::sample::SampledEvent;
use super::size_limit::limit_setting;

pub(super) const DAY_S: u64 = 86_400;

/// The oldest 1/N of events are ignored as outliers, such as a few rebroadcast old notes.
const OUTLIERS_DIVISOR: usize = 100;

/// An import is over once it has stored nothing for this long.
const IMPORT_PAUSE_S_MAX: u64 = 60;

/// The daily volume ignores the oldest events up to 1/N of the size limit. A new relay's trickle of
/// test notes is no history, and says nothing about its traffic once it is in use.
const TRICKLE_DIVISOR: u64 = 64;

/// A shorter history is too brief to extrapolate from.
const SPAN_S_MIN: u64 = 3_600;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct HistorySpan {
    /// The start time of the stored history.
    #[serde(skip)]
    pub(super) since: Option<Timestamp>,
    /// Maps each day (since 1970) to the longest history span seen that day, in hours.
    days: BTreeMap<u64, u64>,
}

impl HistorySpan {
    /// Records the span from a sample and watermark taken before a pass. Events imported after
    /// `start` count once the import is over, as an oversized one's oldest events were never history.
    pub(super) fn record(
        &mut self,
        sample: &[SampledEvent],
        watermark: Option<Timestamp>,
        start: Seq,
        now: Timestamp,
    ) {
        self.since = history_start(sample.iter());
        let is_importing = sample.iter().any(|event| {
            event.is_imported && event.arrival.saturating_add(IMPORT_PAUSE_S_MAX) > now
        });
        let is_settled =
            |event: &&SampledEvent| !event.is_imported || event.seq <= start || !is_importing;
        let today = now.0 / DAY_S;
        self.days.retain(|day, _| (today.saturating_sub(7)..=today).contains(day));
        if let Some(since) = history_start(sample.iter().filter(is_settled)) {
            let longest = self.days.entry(today).or_default();
            *longest = hours_since(since.max(watermark.unwrap_or_default()), now).max(*longest);
        }
    }

    /// Returns a warning if eviction has cut the span by a third. `watermark` is its value after the pass.
    pub(super) fn shrinkage_warning(
        &mut self,
        watermark: Option<Timestamp>,
        now: Timestamp,
        usual_bytes_per_day: u64,
        bytes_max: u64,
    ) -> Option<String> {
        self.since = self.since.max(watermark);
        let current = hours_since(watermark.and(self.since)?, now);
        let longest = *self.days.values().max()?;
        (3 * (current + 1) <= 2 * longest).then(|| {
            let needed_bytes = usual_bytes_per_day.saturating_mul(longest) / 24;
            let fitting = limit_setting(needed_bytes.max(bytes_max / (current + 1) * longest));
            let [current, longest] = [current, longest].map(|hours| hours as f64 / 24.0);
            format!(
                "history reaches back {current:.1} days, down from {longest:.1} within a week; \
                 {fitting} would fit {longest:.1} days"
            )
        })
    }
}

/// Estimates the start time of the stored history from a sample.
pub(super) fn history_start<'a>(
    sample: impl Iterator<Item = &'a SampledEvent>,
) -> Option<Timestamp> {
    let mut dates: Vec<_> = sample.filter(|event| !event.is_long_lived).map(date).collect();
    dates.sort_unstable();
    dates.get(dates.len() / OUTLIERS_DIVISOR).copied()
}

/// Estimates the history's daily volume from its older half, which a recent flood does not affect.
pub(super) fn bytes_per_day(sample: &[SampledEvent], bytes_max: u64) -> u64 {
    let Some(start) = history_start(sample.iter()) else { return 0 };
    let mut events: Vec<_> = sample.iter().map(|event| (date(event), event.bytes)).collect();
    events.retain(|(date, _)| *date >= start);
    events.sort_unstable();
    let mut total = 0;
    for (_, bytes) in &mut events {
        total += *bytes;
        *bytes = total;
    }
    let (trickle, half) = (bytes_max / TRICKLE_DIVISOR, total / 2);
    if half <= trickle {
        return 0;
    }
    let date_at = |bytes| events[events.partition_point(|(_, total)| *total < bytes)].0.0;
    let rate_through = |bytes: u64| {
        let span_s = (date_at(bytes) - date_at(trickle)).max(SPAN_S_MIN);
        (bytes - trickle).saturating_mul(DAY_S) / span_s
    };
    // The older half may be a single busy hour, such as the relay's launch.
    rate_through(half).min(rate_through(total - trickle))
}

/// Gift wraps are backdated by up to two days, which would skew a short history.
pub(super) fn date(event: &SampledEvent) -> Timestamp {
    let backdated_s = if event.is_gift_wrap { BACKDATED_S_MAX } else { 0 };
    event.created_at.saturating_add(backdated_s).min(event.arrival)
}

fn hours_since(since: Timestamp, now: Timestamp) -> u64 {
    now.0.saturating_sub(since.0) / 3_600
}
