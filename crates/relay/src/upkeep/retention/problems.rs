//! Reports eviction problems: disk pressure, and exempt events growing too large.

use std::time::{Duration, Instant};

use bytesize::ByteSize;

use crate::metrics::problems::{Condition, Problems};

/// How long an eviction remains in the problem reports.
const REPORT_WINDOW: Duration = Duration::from_secs(86_400);

/// Events exempt from the size limit are expected to take at most 1/N of that limit.
const EXEMPT_SHARE_DIVISOR: u64 = 4;

/// The number of events evicted for disk space in the last day, in hourly buckets.
#[derive(Default)]
pub(super) struct EvictionProblems {
    hours: Vec<(Instant, u64)>,
}

impl EvictionProblems {
    pub(super) fn add(&mut self, disk_events: u64, now: Instant) {
        self.hours.retain(|(start, _)| now - *start < REPORT_WINDOW);
        match self.hours.last_mut() {
            Some((start, sum)) if now - *start < REPORT_WINDOW / 24 => *sum += disk_events,
            _ => self.hours.push((now, disk_events)),
        }
    }

    /// Call this once the disk has space again.
    pub(super) fn clear_disk_pressure(&mut self) {
        self.hours.clear();
    }

    pub(super) fn report(&self, problems: &Problems, bytes_max: u64, exempt_bytes: u64) {
        let disk_events: u64 = self.hours.iter().map(|(_, events)| events).sum();
        let limit = ByteSize(bytes_max);

        let disk = || {
            format!(
                "the disk is too full for store.events_bytes_max ({limit}), so {disk_events} events \
                 were evicted early in the last day"
            )
        };
        problems.set(Condition::DiskPressure, (disk_events > 0).then(disk));

        let exempt = || {
            format!(
                "profiles, lists and other events that are never evicted take {} in addition to \
                 store.events_bytes_max ({limit})",
                ByteSize(exempt_bytes)
            )
        };
        let is_large = exempt_bytes > bytes_max / EXEMPT_SHARE_DIVISOR;
        problems.set(Condition::ExemptEventsGrow, is_large.then(exempt));
    }
}
