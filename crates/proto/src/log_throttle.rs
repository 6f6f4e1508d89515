//! Rate limiting for log lines that a peer or a fault could repeat without end.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Allows each key a number of lines in a fixed window, which starts with its first line.
#[derive(Debug)]
pub struct LogThrottle<K = ()> {
    lines_max: u32,
    period: Duration,
    /// The start of each key's current window, and the lines allowed in it.
    windows: BTreeMap<K, (Instant, u32)>,
}

impl<K: Ord> LogThrottle<K> {
    /// Allows `lines_max` lines for each key in every `period`.
    pub const fn new(lines_max: u32, period: Duration) -> Self {
        Self { lines_max, period, windows: BTreeMap::new() }
    }

    /// Whether a line about `key` may be logged now. If so, it is counted.
    pub fn allows(&mut self, key: K, now: Instant) -> bool {
        self.windows.retain(|_, (start, _)| now.duration_since(*start) < self.period);
        let (_, lines) = self.windows.entry(key).or_insert((now, 0));
        let is_allowed = *lines < self.lines_max;
        *lines += u32::from(is_allowed);
        is_allowed
    }
}
