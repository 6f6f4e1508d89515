//! Surveys a window's sets before they are compared: the local one if events are uploaded, and then the upstream's.

use zeolite_reconcile::Bound;

use super::work::Work;
use crate::machine::outline::{self, Outline, Survey};
use crate::machine::span::{Span, Spans};
use crate::machine::window::{PieceKey, Window};
use crate::settings::Direction;

/// The longest time between two comparisons of a whole set. Jitter shortens it by up to half.
const LASTS_S: u64 = 14 * 24 * 3600;

#[derive(Debug)]
pub(super) struct Outlining {
    earlier: Option<Outline>,
    frame_bytes_max: usize,
    pub local: Option<Survey>,
    pub upstream: Survey,
}

impl Outlining {
    /// Asks the upstream its first question, unless the local set comes first.
    pub(super) fn begin(window: &Window, frame_bytes_max: usize, work: &mut Work<'_>) -> Self {
        let direction = work.direction(window);
        let mut earlier = work.coverage.begin_outline(key(window, work), work.peer.wall());
        let local = direction.is_up().then(|| {
            let parts = earlier.as_mut().and_then(|earlier| earlier.local.take());
            Survey::new(parts, work.strategy.refinements_max, usize::MAX)
        });
        let mut outlining = Self { earlier, frame_bytes_max, local, upstream: Survey::default() };
        if outlining.local.is_none() {
            outlining.ask_upstream(work);
        }
        outlining
    }

    pub(super) fn ask_upstream(&mut self, work: &mut Work<'_>) {
        let refinements_max = match &self.local {
            // The cost of an upload follows the local set, however large the upstream's is.
            Some(local) if !work.transfers.direction.is_down() => local.refinements(),
            _ => work.strategy.refinements_max,
        };
        let parts = self.earlier.as_ref().map(|earlier| earlier.upstream.clone());
        self.upstream = Survey::new(parts, refinements_max, self.frame_bytes_max);
        work.peer.session.ask(outline::mismatch([Bound::INFINITY]));
    }

    /// The times within `span` for which the earlier outline does not vouch.
    pub(super) fn changed(&self, span: Span) -> Spans {
        let mut outlined = Spans::default();
        outlined.extend(self.earlier.as_ref().map(|earlier| earlier.span));
        for survey in self.local.iter().chain([&self.upstream]) {
            survey.changed.iter().for_each(|changed| outlined.remove(changed));
        }
        outlined.gaps(span)
    }

    /// Stages the new outline. It expires with the earlier one, which vouches for the unchanged parts.
    pub(super) fn stage(self, window: &Window, jitter: f64, work: &mut Work<'_>) {
        let taken_at = work.peer.wall().0;
        let lasts_s = (LASTS_S as f64 * (1.0 + jitter) / 2.0) as u64;
        let expires_at = self.earlier.map_or(taken_at + lasts_s, |earlier| earlier.expires_at);
        let local = self.local.and_then(|survey| survey.taken);
        let span = window.span;
        let outline = |upstream| Outline { upstream, local, span, taken_at, expires_at };
        if let Some(staged) = work.coverage.staged_outlines.get_mut(&key(window, work)) {
            *staged = self.upstream.taken.map(outline);
        }
    }
}

/// Drops the new outline of a window whose differences are not all accounted for.
pub(super) fn unstage(window: &Window, work: &mut Work<'_>) {
    work.coverage.staged_outlines.remove(&key(window, work));
}

/// Runs in different directions share a record, but an outline only vouches for its own direction.
fn key(window: &Window, work: &Work<'_>) -> PieceKey {
    match work.direction(window) {
        Direction::Down => window.piece.key,
        Direction::Up => window.piece.key ^ 1,
        Direction::Both => window.piece.key ^ 2,
    }
}
