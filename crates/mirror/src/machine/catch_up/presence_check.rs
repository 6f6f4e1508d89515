//! Checks by a sample that an upstream without NIP-77 still has the events that it has shown or accepted.
//!
//! A sampled event that does not come may only be hidden, as private messages are. So it is sent again, and then
//! asked for again. The upstream had lost it if it then serves it, or if it has refused it.

use zeolite_proto::EventId;

use super::work::Work;
use crate::machine::window::Window;

/// Events that are asked for one by one, until one comes. Each that comes is a download.
const TRIES_MAX: usize = 16;

#[derive(Debug, Default)]
pub(super) struct PresenceCheck {
    candidates: Vec<(EventId, Window)>,
    /// Sampled events that have not come, and those of them that were sent and asked for again.
    absent: Vec<EventId>,
    resent: Vec<EventId>,
    has_come: bool,
    has_loss: bool,
}

pub(super) enum Presence {
    Ask(Vec<EventId>),
    Kept,
    Lost,
}

impl PresenceCheck {
    /// Draws candidates from events of the local side.
    pub(super) fn draw(&mut self, ids: &[EventId], window: &Window, work: &mut Work<'_>) {
        // A refused request would show nothing, and have the event sent again.
        let is_apart = work.peer.known().lists().kind_rules.is_apart(&window.piece.filter);
        if is_apart && work.peer.refuses_bare_ids {
            return;
        }
        let ledger = &mut work.transfers.ledger;
        let is_candidate = |id: &&EventId| ledger.is_present(id) && !ledger.is_explained_there(id);
        let mut ids: Vec<_> = ids.iter().filter(is_candidate).collect();
        ids.sort_unstable_by_key(|id| ledger.rank(id));
        self.candidates.extend(ids.into_iter().take(TRIES_MAX).map(|id| (*id, window.clone())));
        self.candidates.sort_unstable_by_key(|(id, _)| ledger.rank(id));
        self.candidates.truncate(TRIES_MAX);
    }

    pub(super) fn note_answer(&mut self, id: EventId, has_come: bool, work: &mut Work<'_>) {
        if self.resent.contains(&id) {
            self.has_loss |= has_come;
        } else if work.transfers.ledger.is_doubted(&id) {
            self.has_come |= has_come;
            if !has_come {
                self.absent.push(id);
            }
        }
    }

    /// Call it when nothing is under way.
    pub(super) fn next(&mut self, work: &mut Work<'_>) -> Presence {
        let ledger = &mut work.transfers.ledger;
        if self.has_loss || self.absent.iter().any(|id| !ledger.is_present(id)) {
            return Presence::Lost;
        }
        if let Some((id, window)) = self.candidates.pop().filter(|_| !self.has_come) {
            ledger.doubt(&id);
            work.peer.turn_to(&window);
            return Presence::Ask(vec![id]);
        }
        if self.absent.is_empty() {
            return Presence::Kept;
        }
        // A relay may store after its `OK`, or cache answers.
        work.peer.client.pause();
        self.resent = std::mem::take(&mut self.absent);
        Presence::Ask(self.resent.clone())
    }
}
