//! Looks below an empty page.
//!
//! Some relays apply the limit first, and hide deleted, expired and private events afterwards. A long
//! run of those makes a page empty although older events exist. So further pages begin ever earlier.
//! They are asked for several at once. If one has events, bisection finds the latest second from which a page has any. What lies above that
//! second is then searched in steps that are shorter than a page of hidden events.
//!
//! Pages may shrink during the search, as they do after a lost connection. A page that had events can
//! then be empty, so the search never ends as if there were none once it has seen one.

use crate::machine::span::Span;

/// Pages in the search above the first visible event.
const FINE_STEPS_MAX: u64 = 128;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Climb {
    Next,
    /// Nothing was found.
    Bottom,
    /// The time of the newest event that is shown, and what could not be searched above it.
    Found {
        newest: u64,
        unsearched: Option<Span>,
    },
}

#[derive(Debug)]
pub(super) struct Ladder {
    span: Span,
    /// The seconds at which pages are still to begin, the last first.
    rungs: Vec<u64>,
    /// The earliest second from which a page was empty.
    empty_at: u64,
    /// The latest second from which a page had events, and the time of the newest of them.
    hit: Option<(u64, u64)>,
    /// The time of the newest event of the span that any page has had.
    seen: Option<u64>,
    is_fine: bool,
    /// The rungs are asked for one by one.
    is_single: bool,
}

impl Ladder {
    /// A search in `span`, from whose end a page was empty, at these ascending depths in seconds. `None` if there
    /// are none, or the span is too short.
    pub(super) fn new(span: Span, depths: Vec<u64>) -> Option<Self> {
        if depths.is_empty() {
            return None;
        }
        let depths = depths.into_iter().take_while(|depth| *depth < span.until - span.since);
        let mut rungs: Vec<u64> = depths.map(|depth| span.until - depth).collect();
        // A page from there shows what lies below the span, and bisection what lies just above that.
        rungs.extend(Some(span.since).filter(|since| (1..span.until).contains(since)));
        rungs.reverse();
        (!rungs.is_empty()).then_some(Self {
            span,
            rungs,
            empty_at: span.until,
            hit: None,
            seen: None,
            is_fine: false,
            is_single: false,
        })
    }

    /// Where the next page begins.
    pub(super) fn until(&self) -> u64 {
        match self.hit {
            Some((hit, _)) => hit.midpoint(self.empty_at),
            None => self.rungs.last().copied().unwrap_or(self.span.until),
        }
    }

    /// Where further pages begin that the same request may have.
    pub(super) fn further(&self) -> impl Iterator<Item = u64> {
        let further = if self.is_single { &[] } else { &self.rungs[..] };
        further.iter().rev().skip(1).copied()
    }

    /// Has each request ask for one page from now on.
    pub(super) fn go_single(&mut self) {
        self.is_single = true;
    }

    /// Takes the time of the newest event in the answer for so many pages, if it had one.
    pub(super) fn take(&mut self, pages: usize, newest: Option<u64>) -> Climb {
        self.seen = self.seen.max(newest.filter(|newest| self.span.contains(*newest)));
        if newest.is_some() {
            self.go_single();
            if pages > 1 {
                return Climb::Next;
            }
        }
        self.rungs.truncate(self.rungs.len() + 1 - pages);
        let until = self.until();
        match newest {
            Some(newest) => self.hit = Some((until, newest)),
            None => self.empty_at = until,
        }
        let Some((hit, newest)) = self.hit else {
            self.rungs.pop();
            return if self.rungs.is_empty() { self.end_without_hit() } else { Climb::Next };
        };
        if self.empty_at > hit + 1 {
            return Climb::Next;
        }
        let found = self.seen.unwrap_or(newest);
        if self.is_fine {
            return Climb::Found { newest: found, unsearched: None };
        }
        let top = self.span.until;
        // A page of hidden events spans the time from the hit down to its newest event.
        let step = ((hit - newest) / 2).max(1);
        if (top - hit) / step > FINE_STEPS_MAX {
            return Climb::Found { newest: found, unsearched: Span::new(hit + 1, top) };
        }
        // The rungs below the hit are reached only if pages have shrunk.
        let below = (newest..hit).step_by(step as usize);
        let above = (hit..top).step_by(step as usize);
        self.rungs = below.chain(above).chain([top]).collect();
        self.empty_at = top + 1;
        self.hit = None;
        self.is_fine = true;
        Climb::Next
    }

    /// Ends a search whose last rungs were all empty. They prove nothing if an earlier page had events.
    fn end_without_hit(&self) -> Climb {
        let Some(newest) = self.seen else { return Climb::Bottom };
        Climb::Found { newest, unsearched: Span::new(newest + 1, self.span.until) }
    }
}
