//! Scans of the time index, which orders all events by timestamp and then by id.

use zeolite_proto::{EventId, Seq, Timestamp};

use super::Snapshot;
use crate::error::ReadError;
use crate::op_counters::Step;
use crate::tables::keys::{FIVE_BYTES_MAX, TimeIndexEntry};

/// The entry after which a newest-first scan resumes. It need not exist.
///
/// The seq is needed because an event that was removed and stored again has one entry per seq,
/// and a scan may pause between them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TimeIndexPosition(TimeIndexEntry);

impl TimeIndexPosition {
    pub(crate) fn after(entry: TimeIndexEntry) -> Self {
        Self(entry)
    }

    pub(crate) fn start_of_second(time: Timestamp) -> Self {
        Self(TimeIndexEntry::new(time, &LOWEST_ID, Seq::ZERO))
    }
}

// Sentinels for range bounds. No real event has these ids.
const LOWEST_ID: EventId = EventId([0; 32]);
const HIGHEST_ID: EventId = EventId([0xff; 32]);

impl Snapshot<'_> {
    /// Appends up to `max` entries that are greater than `after` and less than `end`, least first.
    pub(crate) fn scan_oldest_first(
        &self,
        after: &TimeIndexEntry,
        end: &TimeIndexEntry,
        max: usize,
        out: &mut Vec<TimeIndexEntry>,
    ) -> Result<(), ReadError> {
        let start = out.len();
        let mut entries = self.forward(*after..*end)?.into_iter();
        while out.len() < start + max
            && let Some(entry) = entries.next().transpose()?
        {
            if entry > *after && entry.seq() <= self.ceiling {
                out.push(entry);
            }
        }
        Step::Read.count(out.len() - start);
        Ok(())
    }

    /// Appends up to `max` entries after `position` and not older than `oldest`, newest first and
    /// in one second the lowest id first. True if there may be more.
    pub(crate) fn scan_newest_first(
        &self,
        position: TimeIndexPosition,
        oldest: Timestamp,
        max: usize,
        out: &mut Vec<TimeIndexEntry>,
    ) -> Result<bool, ReadError> {
        let end = out.len() + max;
        let mut time = position.0.time();
        if time < oldest {
            return Ok(false);
        }
        self.rest_of_second(position, max, out)?;
        while out.len() < end {
            let cut = self.seconds_before(time, oldest, end - out.len(), out)?;
            if out.len() >= end {
                break;
            }
            let Some(dense) = cut else { return Ok(false) };
            self.rest_of_second(TimeIndexPosition::start_of_second(dense), end - out.len(), out)?;
            time = dense;
        }
        out.truncate(end);
        Ok(true)
    }

    /// Appends up to `max` entries that follow the position and share its timestamp.
    fn rest_of_second(
        &self,
        TimeIndexPosition(after): TimeIndexPosition,
        max: usize,
        out: &mut Vec<TimeIndexEntry>,
    ) -> Result<(), ReadError> {
        let last = TimeIndexEntry::new(after.time(), &HIGHEST_ID, Seq(FIVE_BYTES_MAX));
        self.scan_oldest_first(&after, &last, max, out)
    }

    /// Appends up to `max` entries older than `time`, never splitting a timestamp's entries.
    /// Returns the first timestamp whose entries did not fit, if any.
    fn seconds_before(
        &self,
        time: Timestamp,
        oldest: Timestamp,
        max: usize,
        out: &mut Vec<TimeIndexEntry>,
    ) -> Result<Option<Timestamp>, ReadError> {
        let below = TimeIndexEntry::new(time, &LOWEST_ID, Seq::ZERO);
        let least = TimeIndexEntry::new(oldest, &LOWEST_ID, Seq::ZERO);
        let start = out.len();
        let mut cut = None;
        for entry in self.backward(least..below)? {
            let entry = entry?;
            if entry.seq() > self.ceiling {
                continue;
            }
            if out.len() - start == max {
                cut = Some(entry.time());
                break;
            }
            out.push(entry);
        }
        Step::Read.count(out.len() - start);
        if let Some(cut) = cut {
            let whole = out[start..].partition_point(|entry| entry.time() > cut);
            out.truncate(start + whole);
        }
        // Within a timestamp, results are ordered by ascending id.
        for second in out[start..].chunk_by_mut(|a, b| a.time() == b.time()) {
            second.reverse();
        }
        Ok(cut)
    }
}
