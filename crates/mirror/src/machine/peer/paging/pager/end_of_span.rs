//! Detects the end of a span: once pages return nothing new, the pager searches past the cursor
//! until it finds older events or can rule them out.

use zeolite_client::LearnedLimits;
use zeolite_proto::{EoseHint, Timestamp};

use super::{Pager, Step};
use crate::machine::peer::paging::backward_search::{BackwardSearch, SearchOutcome};
use crate::machine::peer::paging::page::{Page, PageSizes, PagerReport};
use crate::machine::peer::paging::search_effort::SearchEffort;
use crate::machine::plan::span::Span;
use crate::machine::results::evidence::PagingFlaw;

impl Pager {
    /// Continues with `step`, starting one second before the cursor.
    pub(super) fn step_past_cursor(&mut self, step: Step, out: &mut Vec<PagerReport>) {
        let needs_evidence = matches!(step, Step::Below { edge: 1.. }) && self.cursor > 0;
        if self.cursor > self.since() {
            self.resume_at(self.cursor - 1);
        } else if needs_evidence {
            self.until = self.cursor - 1;
        } else {
            return self.finish(out);
        }
        self.step = step;
    }

    pub(super) fn handle_older_page(
        &mut self,
        page: &Page,
        edge: usize,
        (sizes, wall): (PageSizes, Timestamp),
        known: &mut LearnedLimits,
        out: &mut Vec<PagerReport>,
    ) {
        let has_older = page.extent(page.span).is_some();
        if edge > 0 && (has_older || known.is_cap(edge)) {
            // The previous page ended early within that second, so it was truncated.
            out.push(PagerReport::Unread(Span::second(self.until + 1), PagingFlaw::Dense));
        }
        if self.until < self.since() {
            return self.finish(out);
        }
        if has_older || page.ignores_until() {
            self.step = Step::Page;
            return self.process_page(page, sizes, known, out);
        }
        let search = self.search_effort(known, wall);
        let rest = Span::new(self.since(), self.cursor.min(wall.0));
        let rest = rest.filter(|_| page.hint != EoseHint::Finish);
        match rest.and_then(|rest| BackwardSearch::new(rest, search.depths())) {
            Some(backward_search) => self.step = Step::Search(backward_search),
            None => self.handle_search_outcome(SearchOutcome::Exhausted, known, out),
        }
    }

    fn search_effort(&self, known: &LearnedLimits, wall: Timestamp) -> SearchEffort {
        if known.quirks().hides_events {
            SearchEffort::Full
        } else if self.options.is_thorough {
            SearchEffort::of(&self.window, &self.seen, wall)
        } else {
            SearchEffort::None
        }
    }

    /// Whether to skip [`Step::Below`] after an empty first page, which it would only repeat.
    pub(super) fn skips_below_step(&self, known: &LearnedLimits) -> bool {
        let is_whole = self.has_seen_no_events() && self.window.span == Span::ALL;
        is_whole
            && self.options.is_thorough
            && self.search_effort(known, Timestamp(0)) == SearchEffort::None
    }

    pub(super) fn handle_search_outcome(
        &mut self,
        outcome: SearchOutcome,
        known: &mut LearnedLimits,
        out: &mut Vec<PagerReport>,
    ) {
        match outcome {
            SearchOutcome::Next => {}
            SearchOutcome::Exhausted if self.has_seen_no_events() && self.options.is_thorough => {
                out.push(PagerReport::BackOff);
                self.step = Step::Narrow;
            }
            SearchOutcome::Exhausted => {
                let ends_history = self.since() == 0 && self.options.is_thorough;
                match self.known_event {
                    Some(time) if ends_history || !self.has_seen_end => {
                        self.step = Step::Confirm(time);
                    }
                    _ => self.finish(out),
                }
            }
            SearchOutcome::Found { newest, unsearched } => {
                known.quirks_mut().hides_events = true;
                out.extend(unsearched.map(|span| PagerReport::Unread(span, PagingFlaw::Hidden)));
                if newest < self.since() {
                    return self.finish(out);
                }
                self.limit = None;
                self.resume_at(newest);
            }
        }
    }

    /// Handles the response to [`Step::Confirm`]. If the end is in doubt, the rest of the span is read
    /// once more, since the relay may have just recovered, or removed the known event.
    pub(super) fn handle_confirmation(
        &mut self,
        page: &Page,
        time: u64,
        out: &mut Vec<PagerReport>,
    ) {
        let is_working = page.len() > 0;
        let has_older = page.within(self.window.span).any(|(it, _)| it.0 < time);
        if is_working && !has_older && (self.has_seen_end || self.is_rereading) {
            return self.finish(out);
        }
        self.resume_at(self.reported);
        if !is_working && self.is_rereading {
            return self.give_up(PagingFlaw::Silent, out);
        }
        self.is_rereading = true;
        out.extend((!is_working).then_some(PagerReport::BackOff));
    }

    pub(super) fn handle_fallback_page(&mut self, has_events: bool, out: &mut Vec<PagerReport>) {
        if !has_events {
            self.finish(out);
        } else if std::mem::replace(&mut self.seen.has_narrow_events, true) {
            self.give_up(PagingFlaw::OnlyNarrow, out);
        } else {
            self.resume_at(self.reported);
        }
    }
}
