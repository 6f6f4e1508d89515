//! Decides the next step after a page without new events.

use zeolite_client::LearnedLimits;

use super::{LIMIT_GROWTH, Pager, Past, Step};
use crate::machine::peer::paging::backward_search::SearchOutcome;
use crate::machine::peer::paging::page::{Page, PageSizes, PagerReport};
use crate::machine::plan::span::Span;
use crate::machine::results::evidence::PagingFlaw;

/// A page that ends with this many events in one second may be truncated, even if other pages were larger.
const DENSE_SECOND_EVENTS: usize = 8;

enum Next {
    Finish,
    /// No older events are expected.
    Exhausted,
    /// Request the cursor's second again, with this limit.
    Repeat(Option<usize>),
    Continue(Step),
    /// The cursor's second holds more events than any page.
    SkipDenseSecond,
    /// Continue with [`Step::Below`].
    LookBelow {
        edge: usize,
    },
}

impl Pager {
    pub(super) fn handle_stall(
        &mut self,
        page: &Page,
        sizes: PageSizes,
        known: &mut LearnedLimits,
        out: &mut Vec<PagerReport>,
    ) {
        self.overlap.retain(|(time, _)| time.0 <= self.cursor);
        self.has_seen_end = page.len() > 0 && !page.is_full();
        let next = self.step_after_stall(page, sizes, known);
        self.until = self.cursor;
        match next {
            Next::Finish => self.finish(out),
            Next::Exhausted => self.handle_search_outcome(SearchOutcome::Exhausted, known, out),
            Next::Repeat(limit) => self.limit = limit,
            Next::Continue(step) => self.step = step,
            Next::SkipDenseSecond => {
                out.push(PagerReport::Unread(Span::second(self.cursor), PagingFlaw::Dense));
                self.limit = None;
                self.step_past_cursor(Step::Page, out);
            }
            Next::LookBelow { edge } => self.step_past_cursor(Step::Below { edge }, out),
        }
    }

    fn step_after_stall(&self, page: &Page, sizes: PageSizes, known: &LearnedLimits) -> Next {
        let edge = self.overlap.len();
        let largest = known.largest_answer();
        let is_short_gap = self.options.past == Past::JustRead && self.stats.count == 0;
        let may_be_cut = page.is_full() || page.slots_used() >= largest;
        // Hidden events may have filled the rest of the page.
        let is_large = may_be_cut || 2 * edge >= largest;
        match (edge, &self.step) {
            (0, _) if is_short_gap && !known.quirks().hides_events => Next::Finish,
            (0, _) if self.skips_below_step(known) => Next::Exhausted,
            (0, _) => Next::Continue(Step::Below { edge }),
            // khatru treats a limit above its maximum as a quarter of that maximum.
            (DENSE_SECOND_EVENTS.., Step::Page) if !is_large && page.limit > largest => {
                Next::Repeat(Some(largest))
            }
            // Retry without the overlap, so that more events with the cursor's timestamp fit.
            (_, Step::Page) if self.until > self.cursor && may_be_cut => Next::Repeat(self.limit),
            (_, Step::Page) if page.slots_used() >= page.limit && page.limit < sizes.max => {
                Next::Repeat(Some(page.limit * LIMIT_GROWTH))
            }
            _ if page.is_full() => Next::SkipDenseSecond,
            (_, Step::Page) if is_large && self.since() > 0 && !known.quirks().ignores_limit => {
                Next::Continue(Step::ProbeBoundary { repeats: page.slots_used() - page.len() })
            }
            _ => Next::LookBelow { edge: if is_large { edge } else { 0 } },
        }
    }
}
