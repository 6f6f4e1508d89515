//! Saves, restores and invalidates the machine's sync state.

use zeolite_client::ConnectionHints;
use zeolite_proto::EventId;

use crate::machine::Machine;
use crate::machine::plan::horizon::Horizon;
use crate::machine::plan::span::Span;
use crate::machine::results::cause::Cause;
use crate::machine::sync_state::record::Record;
use crate::machine::sync_state::rejections::SavedRejection;
use crate::machine::transfers::Mark;
use crate::settings::Mode;

impl Machine {
    /// Restores the sync state of an earlier machine. Call it before the first input.
    pub fn resume(&mut self, record: Record) {
        // Once an event is deleted, no comparison can tell again that it was sent.
        self.catch_up.removals.private_owners = record.private_owners.clone();
        if self.settings.full || self.settings.dry_run {
            return;
        }
        if let Some(delivery) = self.transfers.delivery.clone() {
            return self.resume_restore(record, &delivery);
        }
        self.peer.known_mut().restore(record.quirks);
        self.coverage.chunks = record.pieces;
        self.coverage.digests = record.outlines;
        self.catch_up.removals.times = record.removal_passes;
        self.coverage.unshown_kinds = record.unshown_kinds;
        self.state_tracker.state = record.state;
        self.transfers.ledger.restore(&record.ids);
        for (note, events) in record.rejections {
            self.evidence.add_times(note.into_observation(), events);
        }
        // Older releases saved no sample for rechecking withheld events, so retry them all.
        if record.ids.withheld_sample.is_empty() {
            self.context().1.retry(Mark::Withheld);
        }
    }

    /// The sync state from which a later machine can [`resume`](Self::resume).
    pub fn record(&self) -> Record {
        let is_final = |id: &EventId| self.transfers.ledger.has(id, Mark::Refused);
        // The next run sends the early events again, and counts them if they are still rejected.
        let mut evidence = self.evidence.clone();
        evidence.subtract(Cause::RefusedThere, self.transfers.ledger.count(Mark::Early));
        Record {
            quirks: self.peer.known().quirks().clone(),
            pieces: self.coverage.chunks.clone(),
            outlines: self.coverage.digests.clone(),
            removal_passes: self.catch_up.removals.times.clone(),
            private_owners: self.catch_up.removals.private_owners.clone(),
            unshown_kinds: self.coverage.unshown_kinds.clone(),
            state: self.state_tracker.state.clone(),
            ids: self.transfers.ledger.to_saved_lists(),
            rejections: SavedRejection::all_of(&evidence),
            reasons: self.transfers.with_delivery(|it| it.save(is_final)).unwrap_or_default(),
        }
    }

    /// The cached NIP-11 limits. Only a one-shot NIP-77 download can tolerate stale ones.
    pub(crate) fn connection_hints(&mut self) -> Option<ConnectionHints> {
        let settings = &self.settings;
        let is_safe = settings.is_one_shot() && !settings.dir.is_up() && settings.mode != Mode::Req;
        self.state_tracker.state.connection_hints.filter(|_| is_safe)
    }

    /// Caches the NIP-11 limits for the next run, or clears them unless NIP-77 alone succeeded.
    pub(crate) fn save_connection_hints(&mut self, new: Option<ConnectionHints>) {
        let has_succeeded = self.catch_up.is_complete() && self.transfers.counts.pages == 0;
        let saved = &mut self.state_tracker.state.connection_hints;
        let hints = new.or(*saved).filter(|_| has_succeeded);
        if std::mem::replace(saved, hints) != hints {
            self.coverage.mark_changed();
        }
    }

    /// A counter that increases when the sync state has changed enough to be worth saving.
    pub(crate) fn sync_state_revision(&self) -> u64 {
        self.coverage.changes() + self.transfers.ledger.changes()
    }

    /// Marks `span` as unsynced after local removals. `Span::ALL` also implies a policy change.
    pub(crate) fn mark_unsynced(&mut self, span: Span) {
        self.coverage.forget(span);
        self.transfers.ledger.clear(Mark::Outdated);
        self.transfers.ledger.clear(Mark::Evictable);
        self.retry_blocked();
        self.transfers.forget_settled();
        if span == Span::ALL {
            self.on_policy_change(true);
        }
    }

    /// Handles a policy change: the local side may accept events that it rejected or evicted.
    pub(crate) fn on_policy_change(&mut self, has_evicted: bool) {
        self.coverage.mark_changed();
        let (_, state_tracker, mut ctx) = self.split_borrow();
        if state_tracker.on_policy_change(has_evicted, &mut ctx) {
            self.restart_catch_up();
            self.needs_advance = true;
        }
    }

    /// Makes the next comparison fetch the events that the local side has rejected.
    pub(crate) fn retry_blocked(&mut self) {
        self.context().1.retry(Mark::Blocked);
    }

    /// Makes the next comparison treat every difference as new.
    pub(crate) fn retry_all(&mut self) {
        self.context().1.retry_all();
    }

    /// Sets whether the store's current policy evicts events.
    pub(crate) fn set_store_evicts(&mut self, evicts: bool) {
        self.strategy.store_evicts = evicts;
    }

    /// Sets how far back the store accepts events, so that older ones are not downloaded.
    pub fn set_horizon(&mut self, horizon: Horizon) {
        let state = &mut self.state_tracker.state;
        let rules = horizon.new_rules(self.transfers.horizon.as_ref());
        let earlier_rules = rules.and_then(|rules| state.retention.replace(rules));
        let watermark = horizon.watermark.map(|it| it.0);
        let is_lower = watermark < std::mem::replace(&mut state.watermark, watermark);
        // A store that is not full has space for what an earlier release left out.
        let unknown = if horizon.is_full() { horizon.bytes_max() } else { 0 };
        let is_raised = horizon.bytes_max() > state.bytes_max.unwrap_or(unknown);
        if state.bytes_max.replace(horizon.bytes_max()) != state.bytes_max {
            self.coverage.mark_changed();
        }
        // A new rule may keep events that were left out, which then need no space under the limit.
        let has_new_rules = earlier_rules.is_some() && earlier_rules != rules;
        let readmits_left_out = (is_raised || (has_new_rules && horizon.has_keep_rule()))
            && self.transfers.ledger.count(Mark::OverBudget) > 0;
        self.transfers.horizon = Some(horizon);
        if readmits_left_out {
            self.context().1.retry(Mark::OverBudget);
        }
        if readmits_left_out || is_lower || has_new_rules {
            self.on_policy_change(true);
        }
    }

    /// Disables cached NIP-77 fingerprints, which need a local side that reports its removals.
    pub(crate) fn disable_digests(&mut self) {
        self.strategy.keeps_digests = false;
    }

    /// Marks the time spent streaming live as synced. Updates are batched unless `is_final`.
    pub(super) fn mark_live_period_synced(&mut self, is_final: bool) {
        let Some(until) = self.peer.live_until() else {
            return self.state_tracker.set_live_since(None, &self.transfers);
        };
        if is_final || self.state_tracker.is_live_coverage_due(until) {
            let chunks =
                self.catch_up.paged_chunks().filter(|chunk| self.scope.is_streamed_live(chunk));
            let chunks = chunks.map(|chunk| chunk.key).filter(|key| self.coverage.has(*key));
            let chunks: Vec<_> = chunks.collect();
            let span = self.state_tracker.mark_live_period_synced(
                until,
                &chunks,
                &mut self.coverage,
                &mut self.transfers,
            );
            if let Some(span) = span.filter(|_| !self.peer.is_logged_in()) {
                self.state_tracker.record_anonymous_span(span);
            }
        }
    }
}
