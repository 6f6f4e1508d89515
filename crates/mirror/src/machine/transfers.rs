//! Which events travel, and what became of them. The inbox is the only table of ids under way.

mod inbox;
mod ledger;

use std::sync::Arc;
use std::time::Duration;

use zeolite_client::{UploadEvent, UploadOutcome, UploadReason, prefix};
use zeolite_proto::{Event, EventId, Outcome, Prefix};

use self::inbox::{Entry, Inbox};
pub(super) use self::inbox::{Origin, Ticket};
pub(super) use self::ledger::{Ledger, Mark};
use super::claims::Claimant;
use super::delivery::{Delivery, SharedDelivery};
use super::peer::{DownloadEvent, Peer, Room};
use super::progress::Counts;
use super::scope::Scope;
use super::verdict::Observation;
use crate::settings::{Direction, Settings};

/// By how much the queue of live events may exceed its bound if no audit will find what is dropped.
const LIVE_ONLY_QUEUE_TIMES: usize = 4;

/// What a comparison has found that nothing explains.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Found {
    pub differs: bool,
    /// There was no room for all of it.
    pub is_cut: bool,
}

pub(super) struct Transfers {
    pub scope: Scope,
    direction: Direction,
    is_dry_run: bool,
    is_live_only: bool,
    inbox_events_max: usize,
    pub inbox: Inbox,
    pub ledger: Ledger,
    pub counts: Counts,
    /// Whether it is remembered which events the upstream has.
    tracks_presence: bool,
    /// The upstream's words for events that it takes only after a login, and their number in this catch-up.
    pub barred: Option<(String, u64)>,
    /// Events that the local side has failed to store or to give.
    pub local_failures: u64,
    /// Why it has failed on the latest one, if it has said.
    pub local_failure_reason: Option<String>,
    pub claimant: Option<Arc<Claimant>>,
    /// Events that this machine needed and another one has brought.
    settled: u64,
    /// `None` unless this is a restore.
    pub delivery: Option<SharedDelivery>,
}

impl Transfers {
    pub(super) fn new(settings: &Settings, scope: Scope) -> Self {
        let inbox_events_max = settings.limits.ingest_events_max;
        Self {
            scope,
            direction: settings.dir,
            is_dry_run: settings.dry_run,
            is_live_only: settings.live_only,
            inbox_events_max,
            inbox: Inbox::new(inbox_events_max),
            ledger: Ledger::default(),
            counts: Counts::default(),
            tracks_presence: false,
            barred: None,
            local_failures: 0,
            local_failure_reason: None,
            claimant: None,
            settled: 0,
            delivery: None,
        }
    }

    pub(super) fn room(&self) -> Room {
        self.inbox.room(self.claimant.as_deref().map_or(usize::MAX, Claimant::share_bytes))
    }

    /// Forgets the events that the local side has not answered.
    pub(super) fn lose_local(&mut self) {
        self.inbox = Inbox::new(self.inbox_events_max);
        self.claimant.iter().for_each(|claimant| claimant.release_all());
    }

    /// Says how the local side fails.
    pub(super) fn local_failure(&self, what: &str) -> Observation {
        Observation::LocalFailed(match &self.local_failure_reason {
            Some(reason) => format!("{what}: {reason}"),
            None => what.to_owned(),
        })
    }

    /// Grows with every event that makes the sets more alike.
    pub(super) fn moved(&self) -> u64 {
        let counts = &self.counts;
        let down = counts.stored + counts.outdated + self.settled;
        down + counts.accepted + counts.accepted_duplicate + counts.refused
    }
}

/// Beside other machines.
impl Transfers {
    pub(super) fn with_delivery<T>(&self, action: impl FnOnce(&mut Delivery) -> T) -> Option<T> {
        self.delivery.as_ref().map(|delivery| action(&mut delivery.lock()))
    }

    /// Tells the others whether this machine needs its share of the memory.
    pub(super) fn note_work(&self, is_asking: bool, now: Duration) {
        if let Some(claimant) = &self.claimant {
            claimant.note_work(is_asking || self.inbox.is_awaited(), now);
        }
    }

    /// Tells the others what the local side did with events.
    pub(super) fn settle(&self, outcomes: &[(EventId, Outcome)], now: Duration) {
        self.claimant.iter().for_each(|claimant| claimant.settle(outcomes, now));
    }

    /// Notes that another machine has brought an event that this one needed.
    pub(super) fn note_settled(&mut self, id: &EventId, is_outdated: bool) {
        self.settled += 1;
        self.counts.need = self.counts.need.saturating_sub(1);
        if is_outdated {
            self.ledger.mark(id, Mark::Outdated);
        }
    }

    /// Has events fetched that are still missing, even if another machine has brought them.
    pub(super) fn insist(&self, need: &[EventId]) {
        if let Some(claimant) = &self.claimant {
            need.iter().for_each(|id| claimant.doubt(id));
        }
    }

    pub(super) fn forget_settled(&self) {
        self.claimant.iter().for_each(|claimant| claimant.forget_settled());
    }

    fn release(&self, id: EventId) {
        self.claimant.iter().for_each(|claimant| claimant.release([id]));
    }
}

/// What is remembered.
impl Transfers {
    pub(super) fn begin_catch_up(&mut self) {
        self.ledger.clear(Mark::Skipped);
        self.barred = None;
        if self.is_dry_run {
            self.counts.need = 0;
            self.counts.have = 0;
        }
        self.with_delivery(Delivery::forget_comparison);
    }

    pub(super) fn begin_comparison(&mut self) {
        self.ledger.clear(Mark::SeenLive);
    }

    pub(super) fn is_withheld(&self, id: &EventId) -> bool {
        self.ledger.has(id, Mark::Withheld)
    }

    pub(super) fn track_presence(&mut self) {
        self.tracks_presence = self.direction.is_up();
    }

    pub(super) fn note_present(&mut self, id: &EventId) {
        if self.tracks_presence {
            self.ledger.note_present(id);
        }
    }
}

/// From the upstream to the local side.
impl Transfers {
    /// Whether an id that only the upstream has should be fetched.
    pub(super) fn is_needed(&self, id: &EventId) -> bool {
        !self.ledger.is_refused_here(id)
            && !self.is_withheld(id)
            && !self.ledger.has(id, Mark::Skipped)
    }

    /// Begins to fetch what only the upstream has.
    pub(super) fn fetch(&mut self, need: &[EventId], peer: &mut Peer) -> Found {
        let mut found = Found::default();
        let (waiting, _) = peer.waiting();
        for id in need.iter().filter(|_| self.direction.is_down()) {
            if !self.is_needed(id) {
                continue;
            }
            found.differs = true;
            if self.is_dry_run {
                self.ledger.mark(id, Mark::Skipped);
                self.counts.need += 1;
            } else if !self.inbox.claim(id, Origin::Fetched) {
                found.is_cut |= !peer.download.push(*id);
            }
        }
        self.counts.need += (peer.waiting().0 - waiting) as u64;
        found
    }

    /// Counts the listed events that are known to be withheld, once in a catch-up. Returns their number.
    pub(super) fn count_withheld(&mut self, need: &[EventId]) -> u64 {
        let before = self.counts.gone;
        for id in need {
            if self.is_withheld(id) && !self.ledger.has(id, Mark::Skipped) {
                self.note_withheld(id);
            }
        }
        self.counts.gone - before
    }

    pub(super) fn note_withheld(&mut self, id: &EventId) {
        if !self.is_withheld(id) {
            self.ledger.mark(id, Mark::Withheld);
        }
        self.ledger.mark(id, Mark::Skipped);
        self.ledger.sample_withheld(id);
        self.counts.gone += 1;
    }

    /// Passes an event on to the local side. False if it is not what the mirror copies.
    pub(super) fn receive(&mut self, event: Event, origin: Origin) -> bool {
        let id = event.id();
        if event.kind().is_never_relayed() || !self.scope.wants(event.view()) {
            if origin == Origin::Fetched {
                self.ledger.mark(&id, Mark::Skipped);
                self.release(id);
            }
            return false;
        }
        self.note_present(&id);
        let is_known = match origin {
            Origin::Fetched => false,
            Origin::Paged(_) => self.is_dry_run || self.ledger.is_refused_here(&id),
            // A live event has been downloaded anyway, and the reason for an earlier rejection may be gone.
            Origin::Live => self.ledger.is_echo(&id),
        };
        if is_known {
            return true;
        }
        self.counts.received += 1;
        if !event.kind().is_ephemeral() {
            // The id is remembered so that it is not sent back.
            if self.direction.is_up() {
                self.ledger.note_received(&id);
            }
        } else if origin == Origin::Live {
            self.ledger.mark(&id, Mark::Ephemeral);
        } else {
            // The relay stores it for a while. Live subscribers here have had it already.
            self.counts.outdated += 1;
            self.ledger.mark(&id, Mark::Outdated);
            self.release(id);
            return true;
        }
        if origin == Origin::Live && self.direction.is_up() {
            self.ledger.mark(&id, Mark::SeenLive);
        }
        self.inbox.push(event, origin);
        true
    }

    /// Notes what the local side did with an event. `None` if it was not on its way.
    pub(super) fn note_ingested(&mut self, id: &EventId, outcome: &Outcome) -> Option<Entry> {
        let entry = self.inbox.remove(id)?;
        let counts = &mut self.counts;
        let (count, mark) = match outcome {
            Outcome::Stored => (&mut counts.stored, None),
            Outcome::Ephemeral => (&mut counts.ephemeral, None),
            // Listed as missing and yet here: it is here without being in the set.
            Outcome::Duplicate if entry.origin == Origin::Fetched => {
                (&mut counts.duplicate, Some(Mark::Blocked))
            }
            Outcome::Duplicate => (&mut counts.duplicate, None),
            Outcome::Superseded | Outcome::Deleted | Outcome::Vanished | Outcome::Expired => {
                (&mut counts.outdated, Some(Mark::Outdated))
            }
            // The same id may come again with a valid signature.
            Outcome::Invalid(_) => (&mut counts.invalid, Some(Mark::Skipped)),
            Outcome::Blocked(_) if is_rate_limited(outcome) => {
                (&mut counts.blocked, Some(Mark::Skipped))
            }
            Outcome::Blocked(_) | Outcome::ShadowBlocked => {
                (&mut counts.blocked, Some(Mark::Blocked))
            }
            Outcome::Full | Outcome::Failed => {
                self.local_failures += 1;
                (&mut counts.failed, None)
            }
        };
        *count += 1;
        if let Some(mark) = mark {
            self.ledger.mark(id, mark);
        }
        Some(entry)
    }
}

/// From the local side to the upstream.
impl Transfers {
    /// Whether it is open if the upstream has an event of the local side.
    pub(super) fn is_unknown_there(&self, id: &EventId) -> bool {
        !self.ledger.is_present(id) && !self.ledger.is_explained_there(id)
    }

    /// Notes that the relay in the place of the store lists an event and does not give it.
    pub(super) fn note_withheld_here(&mut self, id: &EventId) {
        self.ledger.mark(id, Mark::Refused);
    }

    /// As [`Self::send`] for what a NIP-77 set lacks. Events that the upstream has accepted are asked for by id
    /// instead, since some relays cut their sets.
    pub(super) fn send_or_look_up(&mut self, have: &[EventId], peer: &mut Peer) -> Found {
        let is_doubtful = |id: &EventId| {
            self.ledger.is_echo(id)
                && !self.ledger.is_explained_there(id)
                && !self.ledger.has(id, Mark::SeenLive)
        };
        let (doubtful, missing): (Vec<_>, Vec<_>) = have.iter().copied().partition(is_doubtful);
        let mut found = self.send(&missing, peer);
        for id in doubtful {
            found.differs = true;
            found.is_cut |= !peer.lookup.push(id);
        }
        found
    }

    /// Takes the result of a lookup during a comparison.
    pub(super) fn take_lookup(&mut self, event: DownloadEvent, peer: &mut Peer) {
        let absent = match event {
            DownloadEvent::Came(event) => {
                self.with_delivery(|delivery| delivery.note_served(&event.id()));
                return self.ledger.note_sent_enough(&event.id());
            }
            DownloadEvent::Settled { .. } => return,
            DownloadEvent::Withheld(id) => vec![id],
            DownloadEvent::Unserved(ids, _) => ids,
        };
        // A restore reports them. A mirror sends them once more, since the relay may have lost them.
        if self.delivery.is_some() {
            absent.iter().for_each(|id| self.ledger.note_sent_enough(id));
        }
        self.send(&absent, peer);
    }

    /// Begins to send what only the local side has.
    pub(super) fn send(&mut self, have: &[EventId], peer: &mut Peer) -> Found {
        let mut found = Found::default();
        self.with_delivery(|delivery| have.iter().for_each(|id| delivery.note_absent(*id)));
        let (_, waiting) = peer.waiting();
        for id in have.iter().filter(|_| self.direction.is_up()) {
            if self.ledger.is_explained_there(id) || self.ledger.has(id, Mark::Skipped) {
                continue;
            }
            found.differs = true;
            if self.ledger.has(id, Mark::SeenLive) {
                // The next comparison tells whether the relay lacks it.
            } else if self.is_dry_run {
                self.ledger.mark(id, Mark::Skipped);
                self.counts.have += 1;
            } else if let Some(delivery) = &self.delivery {
                delivery.lock().defer(*id);
            } else {
                found.is_cut |= !peer.upload.push(*id);
            }
        }
        self.counts.have += (peer.waiting().1 - waiting) as u64;
        found
    }

    /// Begins to send what a restore has found missing, in its order, and then to ask for what was rejected.
    /// False if there is nothing. `is_compared` if no window is left for another stage.
    pub(super) fn send_deferred(&mut self, is_compared: bool, peer: &mut Peer) -> bool {
        let Some(delivery) = &self.delivery else { return false };
        let mut delivery = delivery.lock();
        delivery.is_compared = is_compared;
        let due = delivery.due.len();
        if due == 0 {
            let rejected = delivery.rejected.len();
            delivery.rejected.retain(|id| !peer.lookup.push(*id));
            return rejected > 0;
        }
        delivery.due.retain(|_, id| !peer.upload.push(*id));
        self.counts.have += (due - delivery.due.len()) as u64;
        true
    }

    /// Sends a new local event, unless it came from the upstream. False if there is no room for it.
    pub(super) fn send_live(&mut self, event: Event, peer: &mut Peer) -> bool {
        let id = event.id();
        if event.kind().is_never_relayed() || !self.scope.offers(event.view()) {
            return true;
        }
        if event.kind().is_ephemeral() {
            if !self.ledger.has(&id, Mark::Ephemeral) && peer.send_ephemeral(&event) {
                self.ledger.mark(&id, Mark::Ephemeral);
            }
            return true;
        }
        if self.ledger.has_moved(&id)
            || self.inbox.contains(&id)
            || self.ledger.has(&id, Mark::Refused)
        {
            return true;
        }
        let has_room =
            peer.upload.has_room(if self.is_live_only { LIVE_ONLY_QUEUE_TIMES } else { 1 });
        if has_room {
            peer.upload.push_event(event);
        }
        has_room
    }

    /// Notes what became of an event at the upstream. Returns what that says about the result.
    pub(super) fn note_upload(&mut self, event: UploadEvent) -> Option<Observation> {
        match event {
            UploadEvent::Sent => self.counts.sent += 1,
            UploadEvent::EphemeralDropped => self.counts.ephemeral_dropped += 1,
            UploadEvent::EphemeralAnswered(fate) => self.count_fate(&fate),
            UploadEvent::Done { id, why_sent, outcome: fate } => {
                self.count_fate(&fate);
                self.with_delivery(|delivery| delivery.note_outcome(id, &fate));
                self.note_fate(&id, why_sent, &fate);
                // What a missing login means depends on whether other events get through.
                if !matches!(fate, UploadOutcome::Barred(_)) {
                    return Observation::of_upload(id, fate);
                }
            }
        }
        None
    }

    fn count_fate(&mut self, fate: &UploadOutcome) {
        let counts = &mut self.counts;
        match fate {
            UploadOutcome::Accepted => counts.accepted += 1,
            UploadOutcome::Duplicate | UploadOutcome::Superseded => counts.accepted_duplicate += 1,
            _ => counts.refused += u64::from(refusal_word(fate).is_some()),
        }
        if let Some(word) = refusal_word(fate) {
            *counts.refused_there.entry(word).or_default() += 1;
            // The policy program has kept it from being sent.
            counts.sent = counts.sent.saturating_sub(u64::from(word == "policy"));
        }
    }

    fn note_fate(&mut self, id: &EventId, why_sent: UploadReason, fate: &UploadOutcome) {
        match fate {
            UploadOutcome::Accepted | UploadOutcome::Duplicate => {
                self.ledger.note_accepted(id);
                if self.tracks_presence {
                    self.ledger.note_upload(*id);
                }
                self.note_present(id);
                if why_sent == UploadReason::Live {
                    self.ledger.mark(id, Mark::SeenLive);
                }
            }
            UploadOutcome::Superseded => {
                self.note_present(id);
                self.ledger.mark(id, Mark::Refused);
            }
            UploadOutcome::Protected
            | UploadOutcome::Refused(_)
            | UploadOutcome::TooLarge { .. } => self.ledger.mark(id, Mark::Refused),
            UploadOutcome::Failed(_) => self.ledger.mark(id, Mark::Failed),
            UploadOutcome::Barred(text) => {
                self.ledger.mark(id, Mark::Skipped);
                self.barred.get_or_insert_with(|| (text.clone(), 0)).1 += 1;
            }
            UploadOutcome::Unread => self.local_failures += 1,
        }
    }
}

/// Whether the local side refuses an event only for the moment. The next catch-up brings it again.
pub(super) fn is_rate_limited(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Blocked(reason) if reason.prefix == Prefix::RateLimited)
}

/// The word by which a relay's refusal of an event is counted.
pub(super) fn refusal_word(fate: &UploadOutcome) -> Option<&'static str> {
    match fate {
        UploadOutcome::Superseded => Some("duplicate"),
        UploadOutcome::TooLarge { text, .. } => Some(text.as_deref().map_or("too-large", prefix)),
        UploadOutcome::Refused(text)
        | UploadOutcome::Failed(text)
        | UploadOutcome::Barred(text) => Some(prefix(text)),
        UploadOutcome::Accepted
        | UploadOutcome::Duplicate
        | UploadOutcome::Protected
        | UploadOutcome::Unread => None,
    }
}
