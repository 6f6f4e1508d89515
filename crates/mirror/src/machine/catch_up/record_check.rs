//! Asks for a sample of what the upstream has kept back, since it may have lifted its restriction. While it has
//! not, no event comes. If one does, the record is wrong, and the catch-up does without that part of it.

use zeolite_client::PRIVATE_KINDS;
use zeolite_proto::Filter;

use super::work::Work;
use crate::machine::coverage::Lane;
use crate::machine::peer::Probed;
use crate::machine::scope::private_part;
use crate::machine::span::Span;
use crate::machine::strategy::Effort;
use crate::machine::transfers::Mark;
use crate::machine::window::Window;

/// Pieces that are asked for private kinds with the full effort, and the limit of each request.
const PIECES_MAX: usize = 4;
const PRIVATE_EVENTS: u64 = 4;

#[derive(Debug)]
pub(super) struct RecordCheck {
    /// Ids that the upstream has listed and not served. They are asked for first.
    withheld: Option<Filter>,
    /// Private kinds that its pages have never had, in spans that were read.
    unshown: Vec<Filter>,
}

impl RecordCheck {
    pub(super) fn new(windows: &[Window], effort: Effort, work: &mut Work<'_>) -> Self {
        let mut unshown: Vec<_> = windows.iter().filter_map(|it| unshown_part(it, work)).collect();
        let first = work.peer.wall().0 as usize % unshown.len().max(1);
        unshown.rotate_left(first);
        unshown.truncate(if effort == Effort::Full { PIECES_MAX } else { 1 });
        let ids = &work.transfers.ledger.withheld_sample;
        let withheld = (!ids.is_empty()).then(|| Filter::new().ids(ids).limit(ids.len() as u64));
        Self { withheld, unshown }
    }

    /// True at the end.
    pub(super) fn pump(&mut self, work: &mut Work<'_>) -> bool {
        let Some(filter) = self.withheld.as_ref().or(self.unshown.last()) else { return true };
        if work.peer.probe.is_idle() {
            work.peer.probe(filter.clone());
        }
        false
    }

    pub(super) fn take(&mut self, probed: Probed, work: &mut Work<'_>) {
        work.peer.client.note_gain();
        let is_empty = probed.as_ref().is_ok_and(Vec::is_empty);
        if self.withheld.take().is_some() {
            if !is_empty {
                work.transfers.ledger.clear(Mark::Withheld);
                work.transfers.ledger.withheld_sample.clear();
                work.coverage.forget_outlines();
            }
            return;
        }
        let was_recorded = work.coverage.unshown_kinds.is_some();
        work.coverage.begin_unshown_kinds();
        match probed {
            Ok(_) if is_empty => {
                self.unshown.pop();
                return;
            }
            Ok(events) if was_recorded => {
                events.iter().for_each(|event| work.coverage.note_shown(event.kind()));
                work.coverage.forget(Span::ALL);
            }
            // Nothing says that an older program was shown less.
            Ok(_) => PRIVATE_KINDS.into_iter().for_each(|kind| work.coverage.note_shown(kind)),
            // A refusal is what the record expects, and no trouble.
            Err(_) => _ = work.peer.client.take_trouble(),
        }
        self.unshown.clear();
    }
}

fn unshown_part(window: &Window, work: &Work<'_>) -> Option<Filter> {
    let (read, _) = work.coverage.next_skim(window, Lane::Newest, work.peer.wall(), 0)?;
    let private = private_part(&window.over(read).filter())?;
    let kinds = private.kinds.iter().flatten().map(|kind| kind.0);
    let recorded = work.coverage.unshown_kinds.as_ref();
    let unshown = kinds.filter(|kind| recorded.is_none_or(|it| it.contains(kind)));
    let filter = private.clone().kinds(unshown).limit(PRIVATE_EVENTS);
    (!filter.matches_nothing()).then_some(filter)
}
