//! Whether a relay gives the same answers where pages overlap.

/// Events of an early page that the next one has again. Later pages repeat one event in 64.
const FIRST_OVERLAP: usize = 24;

/// Disagreements of pages until the relay counts as unsteady, and agreements that make up for one.
const DOUBTS_MAX: u32 = 3;
const AGREEMENTS_PER_DOUBT: u32 = 8;

#[derive(Debug, Default)]
pub(super) struct Steadiness {
    doubts: u32,
    /// In a row.
    agreements: u32,
}

impl Steadiness {
    /// How many of a page's events the next page asks for again.
    pub(super) fn overlap(&self, events: usize, is_early: bool) -> usize {
        if self.is_doubted() {
            events / 2
        } else if is_early {
            FIRST_OVERLAP.min(events / 2)
        } else {
            events / 64
        }
    }

    pub(super) fn is_doubted(&self) -> bool {
        self.doubts > 0
    }

    pub(super) fn is_unsteady(&self) -> bool {
        self.doubts >= DOUBTS_MAX
    }

    /// Whether further pages have yet to show if a disagreement was a passing fault.
    pub(super) fn is_unsettled(&self) -> bool {
        self.is_doubted() && !self.is_unsteady()
    }

    pub(super) fn note_agreement(&mut self) {
        self.agreements += 1;
        if self.agreements.is_multiple_of(AGREEMENTS_PER_DOUBT) {
            self.doubts = self.doubts.saturating_sub(1);
        }
    }

    pub(super) fn note_disagreement(&mut self) {
        self.doubts += 1;
        self.agreements = 0;
    }
}
