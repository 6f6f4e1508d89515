//! Checks by a sample that an upstream without NIP-77 still has the events that it has shown or accepted.
//!
//! There are three samples: the latest uploads and the newest events, which a relay loses when it is rolled
//! back, and random ones. The events of each are asked for one by one, until one comes.
//!
//! A sampled event that does not come may only be hidden, as private messages are. So it is sent again, and then
//! asked for again. The upstream had lost it if it then serves it, or if it has refused it.

use zeolite_proto::EventId;

use super::work::Work;
use crate::machine::window::Window;

/// The sizes of the random sample and of that of the newest events.
const RANDOM_EVENTS: usize = 16;
const NEWEST_EVENTS: usize = 2;

/// The last is asked for first.
type Sample = Vec<(EventId, Window)>;

#[derive(Debug, Default)]
pub(super) struct PresenceCheck {
    uploaded: Sample,
    newest: Sample,
    random: Sample,
    /// Whether an event has come that stands for the random sample.
    has_random_come: bool,
    /// Sampled events that have not come, and those of them that were sent and asked for again.
    absent: Vec<EventId>,
    resent: Vec<EventId>,
    has_loss: bool,
}

pub(super) enum Presence {
    Ask(Vec<EventId>),
    Kept,
    Lost,
}

impl PresenceCheck {
    /// Draws the samples from events of the local side, which are sorted by time.
    pub(super) fn draw(&mut self, ids: &[EventId], window: &Window, work: &mut Work<'_>) {
        // A refused request would show nothing, and have the event sent again.
        let is_apart = work.peer.known().lists().kind_rules.is_apart(&window.piece.filter);
        if is_apart && work.peer.refuses_bare_ids {
            return;
        }
        let ledger = &mut work.transfers.ledger;
        let is_candidate = |id: &&EventId| ledger.is_present(id) && !ledger.is_explained_there(id);
        let mut ids: Vec<_> = ids.iter().filter(is_candidate).collect();
        let entry = |id: &EventId| (*id, window.clone());
        let uploads = &ledger.uploads_before_connection;
        self.uploaded.extend(uploads.iter().filter(|id| ids.contains(id)).map(entry));
        if self.newest.is_empty() {
            let newest = &ids[ids.len().saturating_sub(NEWEST_EVENTS)..];
            self.newest.extend(newest.iter().copied().map(entry));
        }
        ids.sort_unstable_by_key(|id| ledger.rank(id));
        self.random.extend(ids.into_iter().take(RANDOM_EVENTS).map(entry));
        self.random.sort_unstable_by_key(|(id, _)| ledger.rank(id));
        self.random.truncate(RANDOM_EVENTS);
    }

    pub(super) fn note_answer(&mut self, id: EventId, has_come: bool, work: &mut Work<'_>) {
        if self.resent.contains(&id) {
            self.has_loss |= has_come;
        } else if work.transfers.ledger.is_doubted(&id) {
            let is_next = |sample: &Sample| sample.last().is_some_and(|(next, _)| *next == id);
            let is_recent = is_next(&self.uploaded) || is_next(&self.newest);
            self.has_random_come |= has_come && (!is_recent || is_next(&self.random));
            for sample in [&mut self.uploaded, &mut self.newest] {
                if has_come && is_next(sample) {
                    sample.clear();
                }
            }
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
        if self.has_random_come {
            self.random.clear();
        }
        for sample in [&mut self.uploaded, &mut self.newest, &mut self.random] {
            sample.retain(|(id, _)| !ledger.is_doubted(id));
            if let Some((id, window)) = sample.last() {
                ledger.doubt(id);
                work.peer.turn_to(window);
                return Presence::Ask(vec![*id]);
            }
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
