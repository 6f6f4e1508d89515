//! Detects clients that mostly send events that are already stored.

use std::sync::atomic::{AtomicU8, Ordering};

use crate::limits::DUPLICATES_SCORE_MAX;

/// A saturating counter that rises with each duplicate and falls with each other event.
///
/// The counter decides whether to defer hashing. Comparing a duplicate with its stored copy is
/// cheaper than hashing it, but a new event is cheapest to hash during parsing.
#[derive(Debug, Default)]
pub(crate) struct DuplicateScore(AtomicU8);

impl DuplicateScore {
    pub(crate) fn expects_duplicates(&self) -> bool {
        self.0.load(Ordering::Relaxed) > DUPLICATES_SCORE_MAX / 2
    }

    /// Records a lookup result. Concurrent calls may lose an update, which is harmless.
    pub(crate) fn add(&self, is_duplicate: bool) {
        let score = self.0.load(Ordering::Relaxed);
        if is_duplicate && score < DUPLICATES_SCORE_MAX {
            self.0.store(score + 1, Ordering::Relaxed);
        } else if !is_duplicate && score > 0 {
            self.0.store(score - 1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicates_are_expected_while_they_are_the_majority() {
        let score = DuplicateScore::default();
        assert!(!score.expects_duplicates());
        for (duplicates_in_three, expected) in [(1, false), (2, true), (3, true), (1, false)] {
            for at in 0..300 {
                score.add(at % 3 < duplicates_in_three);
            }
            assert_eq!(score.expects_duplicates(), expected, "{duplicates_in_three} in three");
        }
    }
}
