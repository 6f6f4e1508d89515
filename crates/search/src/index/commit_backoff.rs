//! Exponential backoff for small index commits on a quiet relay.
//!
//! A commit writes and fsyncs seven files, however few events it has. Searches read unindexed
//! events from the log, so it is safe to wait for a larger batch. A search that finds a long tail
//! ends the wait.

use std::time::{Duration, Instant};

use zeolite_proto::Seq;

use super::{Result, SearchIndex};
use crate::document::Document;
use crate::limits::{
    COMMIT_PERIOD, SMALL_COMMIT_BYTES, SMALL_COMMIT_EVENTS, SMALL_COMMIT_PERIOD_MAX, TEXT_BYTES_MAX,
};

/// The events that the index lacks.
#[derive(Clone, Copy, Default)]
pub(super) struct Tail {
    events: u64,
    /// The size of the searchable ones, which are counted only while the tail is small.
    bytes: usize,
    /// The last event of the index, and the last one that `bytes` includes.
    after: u64,
    through: u64,
}

impl Tail {
    /// Adds the events that have arrived since the last call.
    pub(super) fn update(&mut self, index: &SearchIndex) -> Result<()> {
        let after = index.indexed_through().0;
        if after != self.after {
            *self = Self { after, through: after, ..Self::default() };
        }
        self.events = index.store.last_seq().0.saturating_sub(after);
        let snapshot = index.store.snapshot()?;
        let mut log = snapshot.committed_log(Seq(self.through))?;
        while self.is_small()
            && let Some((seq, event)) = log.next().transpose()?
        {
            self.through = seq.0;
            if Document::new(event, &index.kinds).has_searched_kind() {
                self.bytes += event.record().len().min(TEXT_BYTES_MAX);
            }
        }
        Ok(())
    }

    fn is_small(&self) -> bool {
        (1..SMALL_COMMIT_EVENTS).contains(&self.events) && self.bytes < SMALL_COMMIT_BYTES
    }
}

/// The delay doubles with each small commit. A burst resets it, so that the burst's end isn't held.
#[derive(Default)]
pub(super) struct CommitBackoff {
    wait: Duration,
    last_commit: Option<Instant>,
}

impl CommitBackoff {
    pub(super) fn should_defer(&self, tail: Tail, now: Instant) -> bool {
        tail.is_small() && self.last_commit.is_some_and(|last| now < last + self.wait)
    }

    /// `is_burst` means that the whole `tail` has arrived since the indexer last looked.
    pub(super) fn record_commit(&mut self, tail: Tail, is_burst: bool, now: Instant) {
        if tail.events == 0 {
            return;
        }
        self.last_commit = Some(now);
        if tail.is_small() {
            self.wait = (2 * self.wait).clamp(COMMIT_PERIOD, SMALL_COMMIT_PERIOD_MAX);
        } else if is_burst {
            self.wait = Duration::ZERO;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the commit times in seconds, given the number of new events in each commit period.
    fn commits(arrivals: impl IntoIterator<Item = u64>) -> Vec<u64> {
        commits_of_size(arrivals, 200)
    }

    fn commits_of_size(arrivals: impl IntoIterator<Item = u64>, bytes: usize) -> Vec<u64> {
        let (mut commit_backoff, start) = (CommitBackoff::default(), Instant::now());
        let mut waiting = 0;
        let mut commits = Vec::new();
        for (period, events) in (0..).zip(arrivals) {
            let now = start + period * COMMIT_PERIOD;
            waiting += events;
            let tail = Tail { events: waiting, bytes: waiting as usize * bytes, ..Tail::default() };
            if !commit_backoff.should_defer(tail, now) {
                commit_backoff.record_commit(tail, waiting == events, now);
                if waiting > 0 {
                    commits.push((now - start).as_secs());
                }
                waiting = 0;
            }
        }
        commits
    }

    #[test]
    fn trickle_of_events_backs_off_to_one_commit_per_minute() {
        assert_eq!(commits([1; 100]), [0, 2, 6, 14, 30, 62, 122, 182]);
    }

    #[test]
    fn large_commit_is_immediate_and_resets_backoff() {
        let mut arrivals = vec![1; 20];
        arrivals.extend([SMALL_COMMIT_EVENTS, SMALL_COMMIT_EVENTS, 1, 0]);
        assert_eq!(commits(arrivals), [0, 2, 6, 14, 30, 40, 42, 44]);
    }

    #[test]
    fn steady_traffic_is_committed_in_large_batches() {
        assert_eq!(commits([200; 50]), [0, 2, 6, 14, 30, 50, 70, 90]);
    }

    #[test]
    fn long_texts_are_committed_sooner() {
        assert_eq!(commits_of_size([4; 16], TEXT_BYTES_MAX), [0, 2, 6, 14, 22, 30]);
    }

    #[test]
    fn event_after_a_long_silence_does_not_wait() {
        let mut arrivals = vec![1; 32];
        arrivals.extend([0; 68]);
        arrivals.push(1);
        assert_eq!(commits(arrivals), [0, 2, 6, 14, 30, 62, 200]);
    }
}
