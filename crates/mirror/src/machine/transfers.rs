//! Decides which events to transfer, and records their outcomes.

mod ingest_queue;
mod ledger;
mod loss_detector;
pub(super) mod read_back;
pub(super) mod restore_delivery;
mod uploads;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use zeolite_client::is_too_old;
use zeolite_proto::{Event, EventId, Kind, Outcome, Prefix, StorageLimit, Timestamp};

use self::ingest_queue::Entry;
pub(super) use self::ingest_queue::{IngestQueue, Origin};
pub(super) use self::ledger::{Ledger, Mark};
use self::read_back::ReadBack;
use self::restore_delivery::{Delivery, SharedDelivery};
pub(super) use self::uploads::{deleted_as_superseded, is_relay_announcement, rejection_label};
use super::limits::{NEAR_FUTURE_S, REJECTED_IDS_MAX};
use super::peer::claims::Claimant;
use super::peer::{Capacity, Peer};
use super::plan::horizon::Horizon;
use super::plan::scope::Scope;
use super::plan::span::Span;
use super::private_events::HeldKinds;
use super::results::evidence::Observation;
use super::results::progress::Counts;
use super::sync_state::rejections::Rejected;
use crate::settings::{Direction, Settings};

/// The result of queueing a comparison's differences for transfer.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct QueueResult {
    pub differs: bool,
    /// Some ids did not fit in the transfer queue.
    pub is_truncated: bool,
}

#[derive(Default)]
pub(super) struct Transfers {
    pub scope: Scope,
    pub direction: Direction,
    /// False if a second relay is the local side.
    pub has_store: bool,
    pub held_kinds: HeldKinds,
    /// The kinds of the events that have been held back.
    pub kinds_held_back: BTreeSet<Kind>,
    /// How far back the store accepts events, if it tells.
    pub horizon: Option<Horizon>,
    is_dry_run: bool,
    is_live_only: bool,
    inbox_events_max: usize,
    pub inbox: IngestQueue,
    pub ledger: Ledger,
    pub read_back: ReadBack,
    pub counts: Counts,
    /// Whether to record which events the upstream has.
    tracks_presence: bool,
    /// The first rejection of an upload for missing auth, and how many this catch-up has had.
    pub auth_rejections: Option<(String, u64)>,
    /// Likewise for the downloads that the store has rejected, but may accept in the next catch-up.
    pub postponed: Option<(String, u64)>,
    /// This catch-up has fetched an event with a wrong signature. Another copy may be valid.
    has_invalid: bool,
    /// The number of events that the local side failed to store or read.
    pub local_failures: u64,
    /// The reason for the latest local failure, if known.
    pub local_failure_reason: Option<String>,
    pub claimant: Option<Arc<Claimant>>,
    /// The number of needed events that another machine fetched.
    settled: u64,
    /// Per-event delivery status. `None` unless this is a restore.
    pub delivery: Option<SharedDelivery>,
}

impl Transfers {
    pub(super) fn new(settings: &Settings, scope: Scope) -> Self {
        let inbox_events_max = settings.limits.ingest_events_max;
        Self {
            scope,
            direction: settings.dir,
            has_store: true,
            is_dry_run: settings.dry_run,
            is_live_only: settings.live_only,
            inbox_events_max,
            inbox: IngestQueue::new(inbox_events_max),
            ledger: Ledger::large(),
            read_back: ReadBack::new(REJECTED_IDS_MAX),
            ..Self::default()
        }
    }

    pub(super) fn capacity(&self) -> Capacity {
        self.inbox.capacity(self.claimant.as_deref().map_or(usize::MAX, Claimant::share_bytes))
    }

    /// Drops the events awaiting a local outcome, and releases their claims.
    pub(super) fn on_local_lost(&mut self) {
        self.inbox = IngestQueue::new(self.inbox_events_max);
        self.claimant.iter().for_each(|claimant| claimant.release_all());
    }

    /// Builds a `LocalFailed` observation, with the latest reason if known.
    pub(super) fn local_failure(&self, what: &str) -> Observation {
        Observation::LocalFailed(match &self.local_failure_reason {
            Some(reason) => format!("{what}: {reason}"),
            None => what.to_owned(),
        })
    }

    /// A progress counter: the number of differences resolved in either direction.
    pub(super) fn transferred_count(&self) -> u64 {
        let counts = &self.counts;
        let down = counts.stored + counts.outdated + self.settled;
        down + counts.accepted + counts.accepted_duplicate + counts.refused
    }
}

/// Coordination with the collector and the pool's other machines.
impl Transfers {
    pub(super) fn with_delivery<T>(&self, action: impl FnOnce(&mut Delivery) -> T) -> Option<T> {
        self.delivery.as_ref().map(|delivery| action(&mut delivery.lock()))
    }

    /// Reports to the pool whether this machine needs its share of the memory budget.
    pub(super) fn set_busy(&self, is_asking: bool, now: Duration) {
        if let Some(claimant) = &self.claimant {
            claimant.set_busy(is_asking || self.inbox.is_awaited(), now);
        }
    }

    /// Publishes ingest outcomes to the pool's claim table.
    pub(super) fn settle(&self, outcomes: &[(EventId, Outcome)], now: Duration) {
        self.claimant.iter().for_each(|claimant| claimant.settle(outcomes, now));
    }

    /// Records that another machine fetched an event that this one needed.
    pub(super) fn record_fetched_elsewhere(&mut self, id: &EventId, is_outdated: bool) {
        self.settled += 1;
        self.counts.need = self.counts.need.saturating_sub(1);
        if is_outdated {
            self.ledger.mark(id, Mark::Outdated);
        }
    }

    /// Allows still-missing events to be fetched, even if the claim table lists them as stored.
    pub(super) fn allow_refetch(&self, need: &[EventId]) {
        if let Some(claimant) = &self.claimant {
            need.iter().for_each(|id| claimant.clear_stored(id));
        }
    }

    pub(super) fn forget_settled(&self) {
        self.claimant.iter().for_each(|claimant| claimant.forget_settled());
    }

    fn release(&self, id: EventId) {
        self.claimant.iter().for_each(|claimant| claimant.release([id]));
    }
}

/// Per-event bookkeeping.
impl Transfers {
    pub(super) fn begin_catch_up(&mut self) {
        self.ledger.clear(Mark::Skipped);
        self.ledger.clear(Mark::Uploaded);
        self.read_back.rewind();
        self.auth_rejections = None;
        self.postponed = None;
        self.has_invalid = false;
        if self.is_dry_run {
            self.counts.need = 0;
            self.counts.have = 0;
        }
        self.with_delivery(Delivery::forget_comparison);
    }

    pub(super) fn begin_comparison(&mut self) {
        self.ledger.clear(Mark::SeenLive);
    }

    /// Whether some transfers failed and must be retried in the next catch-up.
    pub(super) fn has_pending_retries(&self) -> bool {
        let uploads = self.ledger.count(Mark::Failed) + self.ledger.count(Mark::Early);
        let has_rejections = self.postponed.is_some() || self.auth_rejections.is_some();
        self.has_invalid || has_rejections || uploads > 0
    }

    /// Marks the event if it must not be passed on in either direction, and returns whether it did.
    pub(super) fn hold_back(&mut self, event: &Event) -> bool {
        let is_held = self.held_kinds.contain(event.kind());
        if is_held {
            self.ledger.mark(&event.id(), Mark::HeldBack);
            self.kinds_held_back.insert(event.kind());
        }
        is_held
    }

    /// Like [`Self::hold_back`], for an event that was read for an upload. The `--into` relay also
    /// lists events that have only some of the tags of an `&t` filter.
    pub(super) fn skip_upload(&mut self, event: &Event) -> bool {
        let is_surplus = !self.has_store && self.scope.is_surplus(event.view());
        if is_surplus {
            self.ledger.mark(&event.id(), Mark::Unlisted);
        }
        is_surplus || self.hold_back(event)
    }

    /// Whether events are sent to a relay: the upstream, or the `--into` relay.
    pub(super) fn is_sending(&self) -> bool {
        self.direction.is_up() || !self.has_store
    }

    pub(super) fn is_withheld(&self, id: &EventId) -> bool {
        self.ledger.has(id, Mark::Withheld)
    }

    pub(super) fn track_presence(&mut self) {
        self.tracks_presence = self.direction.is_up();
    }

    /// Remembers an event that the upstream has, so that its loss can be detected.
    pub(super) fn record_served(&mut self, event: &Event) {
        if self.direction.is_up() {
            self.ledger.losses.on_served(event);
        }
    }

    pub(super) fn record_present(&mut self, id: &EventId) {
        if self.tracks_presence {
            self.ledger.record_present(id);
        }
    }
}

/// Downloads.
impl Transfers {
    /// Whether an id that only the upstream has should be fetched.
    pub(super) fn is_needed(&self, id: &EventId) -> bool {
        !self.ledger.is_rejected_locally(id)
            && !self.is_withheld(id)
            && !self.ledger.has(id, Mark::Skipped)
    }

    /// Queues the download of events that only the upstream has.
    pub(super) fn fetch(&mut self, need: &[EventId], peer: &mut Peer) -> QueueResult {
        let mut found = QueueResult::default();
        let (waiting, _) = peer.queue_lengths();
        for id in need {
            if !self.is_needed(id) {
                continue;
            }
            found.differs = true;
            // Only the event itself shows whether it has all the tags.
            if self.is_dry_run && !self.scope.has_and_tags() {
                self.ledger.mark(id, Mark::Skipped);
                self.counts.need += 1;
            } else if !self.inbox.await_if_pending(id, Origin::Fetched) {
                found.is_truncated |= !peer.download.push(*id);
            }
        }
        self.counts.need += (peer.queue_lengths().0 - waiting) as u64;
        found
    }

    pub(super) fn record_withheld(&mut self, id: &EventId) {
        self.ledger.mark(id, Mark::Withheld);
        self.ledger.sample_withheld(id);
        self.counts.gone += 1;
    }

    /// Reclassifies an event as blocked after the `--into` relay accepted but dropped it.
    pub(super) fn record_dropped_download(&mut self, id: &EventId) {
        self.ledger.mark(id, Mark::Blocked);
        self.counts.stored = self.counts.stored.saturating_sub(1);
        self.counts.blocked += 1;
        *self.counts.refused_here.entry("dropped").or_default() += 1;
    }

    /// Queues a received event for ingest, if it is in scope. Returns false if it was not requested.
    pub(super) fn receive(&mut self, event: Event, origin: Origin) -> bool {
        let id = event.id();
        if event.kind().is_never_relayed() || !self.scope.may_download(event.view()) {
            let is_surplus = self.scope.is_surplus(event.view());
            if origin == Origin::Fetched {
                self.ledger.mark(&id, if is_surplus { Mark::Outdated } else { Mark::Skipped });
                self.counts.need = self.counts.need.saturating_sub(is_surplus.into());
                self.settled += u64::from(is_surplus);
                self.release(id);
            }
            return is_surplus;
        }
        if self.hold_back(&event) {
            self.release(id);
            return true;
        }
        self.record_present(&id);
        self.record_served(&event);
        let is_in_flood = self.ledger.flood_dates.closed.covers(Span::second(event.created_at().0));
        let is_known = match origin {
            Origin::Fetched if self.is_dry_run => {
                self.ledger.mark(&id, Mark::Skipped);
                self.release(id);
                true
            }
            Origin::Fetched | Origin::Paged(_) if is_in_flood => {
                self.ledger.mark(&id, Mark::Skipped);
                self.release(id);
                true
            }
            Origin::Fetched => false,
            Origin::Paged(_) => self.is_dry_run || self.ledger.is_rejected_locally(&id),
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
                self.ledger.record_received(&id);
            }
        } else if origin == Origin::Live {
            self.ledger.mark(&id, Mark::Ephemeral);
        } else {
            // Drop an ephemeral event that the relay had stored: it is only useful live.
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

    /// Queues a deletion or vanish request that is out of scope, but removes a local event.
    pub(super) fn receive_removal(&mut self, request: Event) {
        if !self.ledger.is_rejected_locally(&request.id()) && !self.inbox.contains(&request.id()) {
            self.counts.received += 1;
            if self.direction.is_up() {
                self.ledger.record_received(&request.id());
            }
            self.inbox.push(request, Origin::Fetched);
        }
    }

    /// Records an ingest outcome. `None` if the event wasn't pending, or its retry was rejected.
    pub(super) fn record_ingested(
        &mut self,
        id: &EventId,
        outcome: &Outcome,
        wall: Timestamp,
    ) -> Option<Entry> {
        let entry = self.inbox.remove(id)?;
        if entry.origin == Origin::Fetched && self.ledger.is_blocked(id) {
            if *outcome != Outcome::Stored {
                self.counts.received -= 1;
                return None;
            }
            self.ledger.blocked_sample.record_passed(id);
        }
        let rejected = Rejected {
            id: *id,
            author: entry.author,
            kind: entry.kind,
            created_at: entry.created_at,
        };
        if *outcome == Outcome::Stored {
            self.ledger.unmark(id, Mark::OverBudget);
        }
        let may_return = self.horizon.as_ref().is_some_and(|it| it.readmits_evicted(entry.kind));
        let counts = &mut self.counts;
        let (count, mark) = match outcome {
            Outcome::Stored if may_return => (&mut counts.stored, Some(Mark::Evictable)),
            Outcome::Stored => (&mut counts.stored, None),
            Outcome::Ephemeral => (&mut counts.ephemeral, None),
            // Fetched as missing but already stored, so our NIP-77 set omits it. Don't refetch it.
            Outcome::Duplicate if entry.origin == Origin::Fetched => {
                (&mut counts.duplicate, Some(Mark::Outdated))
            }
            Outcome::Duplicate => (&mut counts.duplicate, None),
            Outcome::Superseded | Outcome::Deleted | Outcome::Vanished | Outcome::Expired => {
                (&mut counts.outdated, Some(Mark::Outdated))
            }
            Outcome::Invalid(_) if *outcome == Outcome::BAD_SIGNATURE => {
                self.has_invalid = true;
                (&mut counts.invalid, Some(Mark::Skipped))
            }
            Outcome::Invalid(_) | Outcome::Blocked(_) | Outcome::ShadowBlocked => {
                counts.blocked += 1;
                self.mark_rejected(rejected, outcome, wall);
                return Some(entry);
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

    /// Marks an event that the local side has rejected, which decides when it is fetched again.
    fn mark_rejected(&mut self, event: Rejected, outcome: &Outcome, wall: Timestamp) {
        let text = match outcome {
            // The rejections of an `--into` relay all arrive as `Blocked`, whatever their reason.
            Outcome::Blocked(reason) if !self.has_store => reason.text.to_string(),
            _ => rejection_text(outcome).unwrap_or_default(),
        };
        let is_ahead = (wall.0..wall.0 + NEAR_FUTURE_S).contains(&event.created_at);
        let limit = outcome.limit();
        if !self.has_store && event.is_early(wall) {
            self.ledger.mark(&event.id, Mark::Early);
        } else if is_throttled(outcome) || (is_ahead && matches!(outcome, Outcome::Invalid(_))) {
            self.ledger.mark(&event.id, Mark::Skipped);
            self.postponed.get_or_insert((text, 0)).1 += 1;
        } else if limit == Some(StorageLimit::Budget) {
            self.counts.left_out += 1;
            self.ledger.mark_over_budget(event, &text, wall);
        } else if limit == Some(StorageLimit::Retention) && self.horizon.is_some() {
            // The horizon shows when the rules change, so no sample is needed.
            self.ledger.mark_with_reason(&event.id, Mark::TooOldHere, &text);
        } else {
            // Only the `--into` relay's message can tell that an event is too old for it.
            let is_lasting =
                !self.has_store && is_too_old(&text) && self.ledger.add_age_probe(event);
            let mark = if is_lasting { Mark::TooOldHere } else { Mark::Blocked };
            self.ledger.mark_with_reason(&event.id, mark, &text);
            self.ledger.blocked_sample.add(event, &text, wall);
        }
    }
}

/// Why the local side's limits or rules reject an event. Only a wrong signature is the upstream's fault.
pub(super) fn rejection_text(outcome: &Outcome) -> Option<String> {
    match outcome {
        _ if *outcome == Outcome::BAD_SIGNATURE => None,
        Outcome::Invalid(reason) | Outcome::Blocked(reason) => Some(reason.to_string()),
        Outcome::ShadowBlocked => Some("shadowReject".to_owned()),
        _ => None,
    }
}

/// Whether the local side rejected the event only for the moment. The next catch-up fetches it again.
pub(super) fn is_throttled(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Blocked(it) if it.prefix == Prefix::RateLimited && it.limit.is_none())
}
