//! Recognises floods in a sample of the store, and remembers them until they are evicted.
//!
//! A flood is a burst that would collapse the retained time span: within about a day it takes a
//! quarter of the size limit more than the earlier history explains, and it comes from keys that are
//! new or suddenly dominant. Evicting it first makes the store scan resistant, like a 2Q cache.
//!
//! Bursts are measured on a logical clock: the latest `created_at` seen so far. A backdated event
//! therefore counts at its arrival, while a mirror that catches up in order looks like the traffic
//! it copies. A mirror that catches up in any other order fills a [`ArrivalGap`].
//!
//! Every gift wrap has a fresh key, so a private message to one of the relay's users is classified
//! by its recipient instead: see [`FloodedInboxes`].
//!
//! A fixed daily budget would be simpler, but it would evict from a regular user's busy day and
//! from the catch-up after an outage, and each repeated flood would displace more of the history.

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;

use serde::{Deserialize, Serialize};
use zeolite_proto::limits::BACKDATED_S_MAX;
use zeolite_proto::{PubKey, Seq, Timestamp};
use zeolite_store::ReadError;

const DAY_S: u64 = 86_400;

/// The longest window that counts as one burst: a day, plus slack for an evenly spread flood.
const BURST_S_MAX: u64 = 26 * 3_600;

/// The minimum span of earlier history needed as a baseline for detecting a burst.
const HISTORY_S_MIN: u64 = 3_600;

/// The resolution of the search for bursts.
const TIME_BUCKET_S: u64 = 300;

/// A burst must exceed twice the usual traffic by at least 1/N of the size limit.
const BURST_EXCESS_DIVISOR: u64 = 4;

/// The minimum idle time that separates two batches of arrivals.
const BATCH_GAP_S_MIN: u64 = 30;

/// A batch just before a flood can be excluded from it only up to 1/N of the size limit.
const EXCLUDED_BATCH_DIVISOR: u64 = 6;

/// Floods that follow each other for longer than this are the relay's new normal traffic.
const FLOOD_S_MAX: u64 = 3 * DAY_S;

/// A store has a history once imported or day-old events fill the size limit divided by this. Until
/// then it may be in its initial sync, which brings old events in any order.
const HISTORY_SIZE_DIVISOR: u64 = 64;

/// A key is dominant if it sends over 1/N of a burst, and the ratio of its bytes to everyone else's
/// has grown by more than a factor of [`DOMINANT_KEY_GROWTH_FACTOR`].
const DOMINANT_KEY_SHARE_DIVISOR: u64 = 16;
const DOMINANT_KEY_GROWTH_FACTOR: u128 = 4;

/// A key that sends under 1/N of the top dominant key's bytes is a busy user, and not dominant.
const BUSY_USER_SHARE_DIVISOR: u64 = 4;

/// Private messages count as a flood if the share of all other events falls by this factor. That
/// share's baseline is at least a quarter, so that a messaging relay is protected too.
const NON_DM_SHARE_DROP_FACTOR: f64 = 3.0;

/// Maximum number of tracked floods, to bound per-event work. The oldest is forgotten first.
const FLOODS_MAX: usize = 16;

/// A sampled event, weighted to represent `bytes` of the store.
#[derive(Clone, Copy, Debug)]
pub(super) struct SampledEvent {
    pub(super) seq: Seq,
    pub(super) author: PubKey,
    /// The recipient, if the event is a private message.
    pub(super) recipient: Option<PubKey>,
    pub(super) created_at: Timestamp,
    pub(super) arrival: Timestamp,
    /// The length of the idle period before `arrival`, in seconds.
    pub(super) idle_s: u64,
    pub(super) is_gift_wrap: bool,
    pub(super) is_imported: bool,
    pub(super) is_deletion: bool,
    /// Set for lists, deletion requests and old user data. They are retained longer than other
    /// events, so they are excluded from traffic rate estimates.
    pub(super) is_long_lived: bool,
    pub(super) bytes: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Party {
    Author(PubKey),
    Recipient(PubKey),
}

/// A callback that returns whether the store had already seen an author or recipient at a `Seq`.
pub(super) type IsKnown<'a> = dyn Fn(Party, Seq) -> Result<bool, ReadError> + 'a;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Floods {
    list: Vec<Flood>,
    /// The start and end time of the latest run of consecutive floods.
    series: (u64, u64),
    /// Events up to this `Seq` were accepted as normal traffic.
    accepted_through: u64,
    /// The latest `created_at` of any flood, evicted or not, until the watermark has passed it.
    #[serde(default)]
    dated_through: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Flood {
    /// The flood's inclusive `Seq` range. `dates` is its inclusive `created_at` range.
    seqs: (u64, u64),
    dates: (u64, u64),
    /// The first eight bytes of each dominant key.
    dominant: BTreeSet<u64>,
    /// Authors first seen after this `Seq` are part of the flood. `None` if only dominant keys are.
    known_through: Option<u64>,
    /// Whether the flood includes deletion and vanish requests. Set only if there are many.
    has_requests: bool,
    /// Whether the flood includes events of other kinds. Set only if there are many.
    has_others: bool,
    #[serde(default)]
    inboxes: FloodedInboxes,
}

/// The known recipients whose messages from unknown keys are part of a flood.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum FloodedInboxes {
    /// Every recipient, because private messages have crowded out all other traffic.
    #[default]
    All,
    /// The first eight bytes of each dominant recipient.
    Only(BTreeSet<u64>),
}

impl FloodedInboxes {
    fn contains(&self, recipient: PubKey) -> bool {
        match self {
            Self::All => true,
            Self::Only(dominant) => dominant.contains(&prefix(recipient)),
        }
    }
}

/// A sampled event on the logical clock.
struct TimedEvent {
    event: SampledEvent,
    time: u64,
    /// The latest time at which the event may really have been sent, as gift wraps are backdated.
    latest: u64,
    /// Whether the event can count towards a burst.
    is_burst_candidate: bool,
    /// Whether the event reached an established store over an hour after `time` or `latest`.
    is_late: bool,
}

/// A period without arrivals, such as an outage. For a day afterwards, events dated within it count
/// at their `created_at`, up to the volume that was plausibly missed.
struct ArrivalGap {
    since: u64,
    /// Events that arrive at or after this time cannot fill the gap.
    closes_at: u64,
    rate_max: f64,
    filled_bytes: u64,
}

impl ArrivalGap {
    /// Whether an event that was sent no later than `latest` belongs to the missed traffic.
    fn covers_event(&self, latest: u64, clock: u64) -> bool {
        let bytes_max = self.rate_max * (clock - self.since) as f64;
        latest > self.since && (self.filled_bytes as f64) < bytes_max
    }
}

impl Floods {
    /// Forgets all floods. Call this once their events have been evicted.
    pub(super) fn clear(&mut self) {
        self.list.clear();
    }

    /// Whether an upstream may hold a flood that is newer than the oldest stored history.
    pub(super) fn may_return(&self) -> bool {
        self.dated_through.is_some() || !self.list.is_empty()
    }

    /// Records the eviction watermark. A flood behind it would be evicted by age if it returned.
    pub(super) fn on_watermark(&mut self, watermark: Option<Timestamp>) {
        self.dated_through.take_if(|date| Some(Timestamp(*date)) <= watermark);
    }

    /// Forgets floods that extend beyond `last`, for example after restoring an older backup.
    pub(super) fn truncate(&mut self, last: Seq) {
        self.list.retain(|flood| flood.seqs.1 <= last.0);
        self.accepted_through = self.accepted_through.min(last.0);
    }

    /// The `created_at` range that covers all known floods.
    pub(super) fn dates(&self) -> Option<(Timestamp, Timestamp)> {
        let (first, last) = self.list.iter().map(|flood| flood.dates).reduce(covering_range)?;
        Some((Timestamp(first), Timestamp(last)))
    }

    pub(super) fn contains(
        &self,
        seq: Seq,
        author: PubKey,
        recipient: Option<PubKey>,
        created_at: Timestamp,
        is_deletion: bool,
        is_known: &IsKnown<'_>,
    ) -> Result<bool, ReadError> {
        for flood in &self.list {
            let has_sort = if is_deletion { flood.has_requests } else { flood.has_others };
            if !has_sort
                || !range_contains(flood.seqs, seq.0)
                || !range_contains(flood.dates, created_at.0)
            {
                continue;
            }
            if flood.dominant.contains(&prefix(author)) {
                return Ok(true);
            }
            if let Some(through) = flood.known_through
                && !is_known(Party::Author(author), Seq(through))?
            {
                match recipient.filter(|key| !flood.inboxes.contains(*key)) {
                    Some(key) if is_known(Party::Recipient(key), Seq(through))? => {}
                    _ => return Ok(true),
                }
            }
        }
        Ok(false)
    }

    /// Adds the largest flood in `sample`, which is in order of arrival.
    pub(super) fn detect(
        &mut self,
        sample: &[SampledEvent],
        bytes_max: u64,
        is_known: &IsKnown<'_>,
    ) -> Result<(), ReadError> {
        let mut rows = assign_logical_times(sample, bytes_max);
        for row in rows.iter_mut().filter(|row| row.event.seq.0 <= self.accepted_through) {
            row.is_burst_candidate = false;
        }
        while let Some(burst) = largest_burst(&rows, bytes_max / BURST_EXCESS_DIVISOR) {
            if let Some(flood) = classify_burst(sample, &rows, burst.clone(), bytes_max, is_known)?
            {
                self.add(flood, median_time_unless_backdated(&rows[burst]));
                break;
            }
            // Not a flood, but regular users' busy day or a backfill. Try the next largest burst.
            for row in &mut rows[burst] {
                row.is_burst_candidate = false;
            }
        }
        Ok(())
    }

    /// Records a flood. `time` is `None` if it is backdated, and so can never become normal
    /// traffic.
    fn add(&mut self, flood: Flood, time: Option<u64>) {
        self.dated_through = self.dated_through.max(Some(flood.dates.1));
        let (since, until) = self.series;
        match time {
            Some(time) if time > until.saturating_add(BURST_S_MAX) => self.series = (time, time),
            Some(time) if time >= since => {
                self.series.1 = until.max(time);
                if self.series.1 - since > FLOOD_S_MAX {
                    self.accepted_through = self.accepted_through.max(flood.seqs.1);
                    return self.clear();
                }
            }
            _ => {}
        }
        match self.list.iter_mut().find(|known| ranges_overlap(known.seqs, flood.seqs)) {
            Some(known) => known.extend(flood),
            None => self.list.push(flood),
        }
        if self.list.len() > FLOODS_MAX {
            self.list.remove(0);
        }
    }
}

impl Flood {
    fn extend(&mut self, later: Self) {
        self.seqs = covering_range(self.seqs, later.seqs);
        self.dates = covering_range(self.dates, later.dates);
        self.dominant.extend(later.dominant);
        match (&mut self.inboxes, later.inboxes) {
            (FloodedInboxes::Only(dominant), FloodedInboxes::Only(more)) => dominant.extend(more),
            (inboxes, _) => *inboxes = FloodedInboxes::All,
        }
        self.known_through = self.known_through.or(later.known_through);
        self.has_requests |= later.has_requests;
        self.has_others |= later.has_others;
    }
}

/// Assigns each sampled event its logical time, and sorts the events by that time.
fn assign_logical_times(sample: &[SampledEvent], bytes_max: u64) -> Vec<TimedEvent> {
    let mut rows = Vec::with_capacity(sample.len());
    let mut clock = 0;
    let mut established_bytes = 0;
    let mut gap: Option<ArrivalGap> = None;
    let mut unestablished = sample.iter().peekable();
    for event in sample {
        while let Some(earlier) = unestablished
            .next_if(|earlier| earlier.arrival.0.saturating_add(DAY_S) <= event.arrival.0)
        {
            established_bytes += if earlier.is_imported { 0 } else { earlier.bytes };
        }
        let date = event.created_at.min(event.arrival).0;
        let grace = if event.is_gift_wrap { BACKDATED_S_MAX } else { 0 };
        let latest = date.saturating_add(grace).min(event.arrival.0);
        let is_established = established_bytes >= bytes_max / HISTORY_SIZE_DIVISOR;
        gap = gap.filter(|gap| event.arrival.0 < gap.closes_at);
        let ends_a_silence = !event.is_imported && date > clock + HISTORY_S_MIN;
        if gap.is_none() && is_established && ends_a_silence {
            let closes_at = event.arrival.0.saturating_add(DAY_S);
            let rate_max = plausible_rate(&rows);
            gap = Some(ArrivalGap { since: clock, closes_at, rate_max, filled_bytes: 0 });
        }
        clock = clock.max(date);
        let time = if event.is_imported {
            established_bytes += event.bytes;
            date
        } else if let Some(gap) = gap.as_mut().filter(|gap| gap.covers_event(latest, clock)) {
            gap.filled_bytes += event.bytes;
            // Use the midpoint, or two days of gift wraps would pile up at the end of the gap.
            (date + grace / 2).clamp(gap.since, clock)
        } else if is_established {
            clock
        } else {
            clock.min(latest)
        };
        let delay_s = event.arrival.0 - latest.min(time);
        let is_late = is_established && !event.is_imported && delay_s > HISTORY_S_MIN;
        let latest = latest.max(time);
        rows.push(TimedEvent {
            event: *event,
            time,
            latest,
            is_burst_candidate: !event.is_imported,
            is_late,
        });
    }
    rows.sort_by_key(|row| row.time);
    rows
}

/// Estimates the highest normal traffic rate, in bytes/s: 1.5 times that of the rows' newer half.
fn plausible_rate<'a>(rows: impl IntoIterator<Item = &'a TimedEvent>) -> f64 {
    let history = rows.into_iter().filter(|row| !row.event.is_long_lived);
    let mut history: Vec<_> = history.map(|row| (row.time, row.event.bytes)).collect();
    history.sort_unstable();
    let Some((last, _)) = history.last() else { return 0.0 };
    let (middle, _) = history[(history.len() - 1) / 2];
    let bytes: u64 = history.iter().filter(|(time, _)| *time > middle).map(|(_, it)| it).sum();
    1.5 * bytes as f64 / (last - middle).max(HISTORY_S_MIN) as f64
}

/// Returns a flood's first `Seq`, skipping batches small enough to be normal after the preceding
/// idle time. On a quiet relay, this protects gift wraps and newcomers from just before the flood.
fn flood_start_seq(sample: &[SampledEvent], first: u64, rate_max: f64, bytes_max: u64) -> u64 {
    let is_unexplained = |batch: &&[SampledEvent]| {
        let bytes: u64 = batch.iter().map(|event| event.bytes).sum();
        let explained = bytes_max.min((rate_max * batch[0].idle_s as f64) as u64);
        batch[batch.len() - 1].seq.0 >= first && bytes > explained
    };
    let mut batches = sample.chunk_by(|one, next| next.arrival.0 < one.arrival.0 + BATCH_GAP_S_MIN);
    batches.find(is_unexplained).map_or(first, |batch| first.max(batch[0].seq.0))
}

/// Finds the window whose volume most exceeds twice the preceding traffic rate. Returns its range
/// in `rows`, if the excess is above `bytes_min`.
fn largest_burst(rows: &[TimedEvent], bytes_min: u64) -> Option<Range<usize>> {
    // Prefix sums of the rows' bytes.
    let mut all = vec![0];
    let mut suspect = vec![0];
    for (at, row) in rows.iter().enumerate() {
        all.push(all[at] + if row.event.is_long_lived { 0 } else { row.event.bytes });
        suspect.push(suspect[at] + if row.is_burst_candidate { row.event.bytes } else { 0 });
    }
    let is_edge = |at: &usize| rows[at - 1].time / TIME_BUCKET_S != rows[*at].time / TIME_BUCKET_S;
    let edges: Vec<usize> = (1..rows.len()).filter(is_edge).chain([rows.len()]).collect();

    let mut largest = None;
    let mut largest_excess = bytes_min;
    for (at, &start) in edges.iter().enumerate().take(edges.len() - 1) {
        if all[start] == 0 {
            continue;
        }
        let median = all.partition_point(|bytes| *bytes <= all[start] / 2) - 1;
        let history_s = rows[start].time.saturating_sub(rows[median].latest);
        if history_s < HISTORY_S_MIN {
            continue;
        }
        // The window must not be longer than the history that it is compared with.
        let time_max = rows[start].time + history_s.min(BURST_S_MAX);
        let ends = &edges[at + 1..];
        let ends = &ends[..ends.partition_point(|end| rows[end - 1].time <= time_max)];
        for &end in ends.iter().rev() {
            let bytes = suspect[end] - suspect[start];
            if bytes <= largest_excess {
                break;
            }
            // Half of the history came within `history_s`, so this is twice the usual amount.
            let window_s = duration_s(&rows[start..end]);
            let usual = u128::from(all[start]) * u128::from(window_s) / u128::from(history_s);
            let excess = bytes.saturating_sub(usual as u64);
            if excess > largest_excess {
                largest_excess = excess;
                largest = Some(start..end);
            }
        }
    }
    largest
}

/// The time that these rows span, in seconds. Gift wraps have randomised timestamps, which can
/// stall the logical clock for hours, so their arrival times are considered too.
fn duration_s(rows: &[TimedEvent]) -> u64 {
    let (first, middle, last) = (&rows[0], &rows[rows.len() / 2], &rows[rows.len() - 1]);
    let by_arrival = last.event.arrival.0.saturating_sub(middle.event.arrival.0);
    let second_half = last.latest.saturating_sub(middle.latest).min(by_arrival);
    let of_wraps = if last.event.is_gift_wrap { 2 * second_half } else { 0 };
    of_wraps.max(last.time - first.time)
}

/// Classifies a burst as a flood if its dominant and unknown keys alone exceed the threshold.
fn classify_burst(
    sample: &[SampledEvent],
    rows: &[TimedEvent],
    burst: Range<usize>,
    bytes_max: u64,
    is_known: &IsKnown<'_>,
) -> Result<Option<Flood>, ReadError> {
    let bytes_min = bytes_max / BURST_EXCESS_DIVISOR;
    let history: Vec<_> =
        rows[..burst.start].iter().filter(|row| !row.event.is_long_lived).collect();
    let events =
        || rows[burst.clone()].iter().filter(|row| row.is_burst_candidate).map(|row| &row.event);
    let range_of = |value: fn(&SampledEvent) -> u64| {
        events()
            .map(|event| (value(event), value(event)))
            .reduce(covering_range)
            .unwrap_or_default()
    };
    let mut seqs = range_of(|event| event.seq.0);
    let dates = range_of(|event| event.created_at.0);

    // If most of the history arrived after the burst began, this is a newest-first initial sync.
    let mut arrived: Vec<_> = events().map(|event| event.seq).collect();
    let first_quarter = arrived.len() / 4;
    let early = *arrived.select_nth_unstable(first_quarter).1;
    let came_first = history.iter().filter(|row| row.event.is_imported || row.event.seq < early);
    if 2 * came_first.count() < history.len() {
        return Ok(None);
    }

    // A flood's first events must not make its keys count as known. So ignore events just before
    // the burst, and recent arrivals that were backdated into the idle period before it.
    let known_until = rows[burst.start].time.saturating_sub(HISTORY_S_MIN);
    let (first_arrival, _) = range_of(|event| event.arrival.0);
    let late_until = first_arrival.saturating_sub(BURST_S_MAX);
    let earlier = rows[..burst.start].iter().filter(|row| row.time <= known_until);
    let earlier = earlier.filter(|row| !row.is_late || row.event.arrival.0 <= late_until);
    let earlier = earlier.filter(|row| row.event.is_imported || row.event.seq < early);
    let known_through = earlier.map(|row| row.event.seq.0).max().unwrap_or(0);

    let before: Vec<_> = history.iter().map(|row| &row.event).collect();
    let during: Vec<_> = events().collect();
    let total = bytes_of(&during, |_| true);
    let dominant = dominant_keys(&before, &during, |event| Some(event.author));
    let mut inboxes =
        FloodedInboxes::Only(dominant_keys(&before, &during, |event| event.recipient));
    let mut dominant_bytes = 0;
    let mut unknown_bytes = 0;
    let mut spared_bytes = 0;
    for event in &during {
        let is_known = |party| is_known(party, Seq(known_through));
        if dominant.contains(&prefix(event.author)) {
            dominant_bytes += event.bytes;
        } else if !is_known(Party::Author(event.author))? {
            match event.recipient.filter(|key| !inboxes.contains(*key)) {
                Some(key) if is_known(Party::Recipient(key))? => spared_bytes += event.bytes,
                _ => unknown_bytes += event.bytes,
            }
        }
    }
    if messages_dominate(spared_bytes, total, &before) {
        inboxes = FloodedInboxes::All;
        unknown_bytes += spared_bytes;
    }
    let known_through = (unknown_bytes > dominant_bytes).then_some(known_through);
    let until = Timestamp(first_arrival.saturating_sub(HISTORY_S_MIN));
    let rate_max = plausible_rate(rows.iter().filter(|row| row.event.arrival <= until));
    seqs.0 = flood_start_seq(sample, seqs.0, rate_max, bytes_max / EXCLUDED_BATCH_DIVISOR);
    let deletion_bytes = bytes_of(&during, |event| event.is_deletion);
    let has_requests = deletion_bytes > bytes_min / 2;
    let has_others = total - deletion_bytes > bytes_min / 2;
    let flood = Flood { seqs, dates, dominant, known_through, has_requests, has_others, inboxes };
    Ok((dominant_bytes + unknown_bytes > bytes_min).then_some(flood))
}

fn dominant_keys(
    before: &[&SampledEvent],
    during: &[&SampledEvent],
    key_of: fn(&SampledEvent) -> Option<PubKey>,
) -> BTreeSet<u64> {
    let before_total = bytes_of(before, |_| true);
    let total = bytes_of(during, |_| true);
    let mut by_key: HashMap<Option<PubKey>, u64> = HashMap::new();
    for event in during {
        *by_key.entry(key_of(event)).or_default() += event.bytes;
    }
    by_key.retain(|key, bytes| key.is_some() && *bytes > total / DOMINANT_KEY_SHARE_DIVISOR);
    by_key.retain(|key, bytes| {
        let earlier = bytes_of(before, |event| key_of(event) == *key);
        let odds_now = u128::from(*bytes) * u128::from(before_total - earlier);
        let odds_before = u128::from(earlier) * u128::from(total - *bytes);
        odds_now > DOMINANT_KEY_GROWTH_FACTOR * odds_before
    });
    let largest = by_key.values().copied().max().unwrap_or(0);
    by_key.retain(|_, bytes| *bytes >= largest / BUSY_USER_SHARE_DIVISOR);
    by_key.into_keys().flatten().map(prefix).collect()
}

/// Whether private messages are a larger share of the burst than a busy day would explain.
fn messages_dominate(message_bytes: u64, total: u64, before: &[&SampledEvent]) -> bool {
    let rest_before = bytes_of(before, |event| event.recipient.is_none());
    let share_before = rest_before as f64 / bytes_of(before, |_| true) as f64;
    let share_now = (total - message_bytes) as f64 / total as f64;
    NON_DM_SHARE_DROP_FACTOR * share_now < share_before.max(0.25)
}

fn bytes_of(events: &[&SampledEvent], is_counted: impl Fn(&SampledEvent) -> bool) -> u64 {
    events.iter().filter(|event| is_counted(event)).map(|event| event.bytes).sum()
}

/// Returns a burst's median time, or `None` if it is backdated further than gift wraps can be. That
/// soon applies to an evicted flood that a mirror fetches again.
fn median_time_unless_backdated(rows: &[TimedEvent]) -> Option<u64> {
    let middle = rows.len() / 2;
    let mut dates: Vec<_> = rows.iter().map(|row| row.event.created_at.0).collect();
    let date = *dates.select_nth_unstable(middle).1;
    Some(rows[middle].time).filter(|time| time.saturating_sub(date) <= BACKDATED_S_MAX)
}

fn prefix(key: PubKey) -> u64 {
    u64::from_be_bytes(*key.0.first_chunk().expect("a key has 32 bytes"))
}

fn range_contains((first, last): (u64, u64), value: u64) -> bool {
    first <= value && value <= last
}

fn ranges_overlap(one: (u64, u64), other: (u64, u64)) -> bool {
    one.0 <= other.1 && other.0 <= one.1
}

/// The smallest range that covers both.
fn covering_range(one: (u64, u64), other: (u64, u64)) -> (u64, u64) {
    (one.0.min(other.0), one.1.max(other.1))
}
