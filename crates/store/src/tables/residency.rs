//! Notices when reads wait for the disk. Then the pages of a batch are requested together, and not one by one
//! as they are touched.
//!
//! Such a request is a system call for each page, which would double the cost of a page that is in memory.
//! The time that a batch takes tells the two cases apart without one.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use crate::limits::{
    COLD_SCORE_MAX, COLD_SCORE_MIN, COLD_SCORE_OF_PREFETCH, COLD_SCORE_STEP, SLOW_BATCH,
    SLOW_BATCH_PER_PAGE,
};
use crate::system::prefetch;

#[derive(Default)]
pub(crate) struct Residency {
    /// Rises with each slow batch, and falls with each fast one. Readers may lose each other's changes.
    score: AtomicU32,
}

impl Residency {
    pub(crate) fn is_cold(&self) -> bool {
        self.score.load(Ordering::Relaxed) >= COLD_SCORE_MIN
    }

    /// A prefetch has waited. The small batches that read its events afterwards will all be fast, so the
    /// score has to outlast them.
    pub(crate) fn note_slow_prefetch(&self, events: usize) {
        let score = self.score.load(Ordering::Relaxed).saturating_add(events as u32);
        self.score.store(score.clamp(COLD_SCORE_MAX, COLD_SCORE_OF_PREFETCH), Ordering::Relaxed);
    }

    /// Calls `touch`, which reads from each of these parts of the map.
    #[inline]
    pub(crate) fn read_together<'m, T>(
        &self,
        parts: impl Iterator<Item = &'m [u8]> + Clone,
        touch: impl FnOnce() -> T,
    ) -> T {
        let pages = parts.clone().count();
        if pages < 2 {
            return touch();
        }
        let start = Instant::now();
        if self.is_cold() {
            prefetch(parts);
        }
        let touched = touch();
        self.note_batch(pages, start.elapsed());
        touched
    }

    fn note_batch(&self, pages: usize, time: Duration) {
        let score = self.score.load(Ordering::Relaxed);
        if time > SLOW_BATCH + SLOW_BATCH_PER_PAGE * pages as u32 {
            self.score.fetch_max((score + COLD_SCORE_STEP).min(COLD_SCORE_MAX), Ordering::Relaxed);
        } else if score > 0 {
            self.score.store(score - 1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn store_is_cold_while_slow_batches_are_frequent() {
        let residency = Residency::default();
        let is_cold_after = |rounds: usize, times_us: &[u64]| {
            for time_us in times_us.repeat(rounds) {
                residency.note_batch(16, Duration::from_micros(time_us));
            }
            residency.is_cold()
        };
        // A thread that has lost its core once.
        assert!(!is_cold_after(1, &[4_000]));
        assert!(is_cold_after(100, &[300, 20, 20]));
        assert!(!is_cold_after(100, &[20]));

        // A query for 500 ids makes four batches of reads for every 16 of them.
        residency.note_slow_prefetch(500);
        assert!(is_cold_after(1, &[300]));
        assert!(is_cold_after(4 * 500 / 16, &[20]));
        assert!(!is_cold_after(500, &[20]));
    }
}
