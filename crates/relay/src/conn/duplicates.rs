//! Whether a client mostly sends events that the relay has.

use std::sync::atomic::{AtomicU8, Ordering};

use crate::limits::DUPLICATES_SCORE_MAX;

/// Rises with each duplicate, and falls with each other event.
///
/// Comparing an event with the stored one costs less than hashing it. But if there is none, hashing it
/// later costs more than while it is parsed.
#[derive(Debug, Default)]
pub(crate) struct DuplicateScore(AtomicU8);

impl DuplicateScore {
    pub(crate) fn expects_duplicates(&self) -> bool {
        self.0.load(Ordering::Relaxed) > DUPLICATES_SCORE_MAX / 2
    }

    /// If two verifiers count at once, one event may be lost, which does no harm.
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
