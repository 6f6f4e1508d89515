//! The admitter assigns each accepted event its `Seq`, and passes it to the fan-out and the
//! committer.
//!
//! It first restores the queue's order, applies any policy changes since the event was checked, and
//! charges the quotas. All removals go through this stage too.

pub(super) mod batch;
pub(crate) mod driver;
pub(crate) mod file_growth;
mod limits;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use crossbeam_channel::{Receiver, Sender, TryRecvError, bounded, never};
use tokio::sync::broadcast;
use zeolite_mirror::RecentIds;
use zeolite_policy::{Policy, has_own_key};
use zeolite_proto::{Event, Kind, Outcome, Reason, Timestamp, Verified};
use zeolite_store::{
    Admitted, Admitter, Backlog, BacklogStep, PendingBatch, Removal, RemovalStep, Store, WriteError,
};

use self::batch::{AdmitBatch, Entry, EventState, StoreCandidate};
use self::file_growth::FileGrowth;
use super::commit::CommitterInput;
use super::replicate::Replication;
use super::verify::{CheckedBatch, Verifiers, VerifyOutcome};
use crate::conn::recent_activity::{RecentClients, RecentEvent, id_prefix, key_prefix};
use crate::data_dir::policy::PolicyState;
use crate::data_dir::tombstones::TombstoneLog;
use crate::ingest::checks::membership::MembershipCheck;
use crate::ingest::checks::recheck::recheck;
use crate::ingest::origin::{Origin, Response, Source};
use crate::ingest::replaced_version::Replacement;
use crate::ingest::throttle::daily_quota::DailyQuota;
use crate::ingest::throttle::loads::Loads;
use crate::limits::{ADMIT_BATCH_EVENTS_MAX, EPHEMERAL_DEDUP_TTL};
use crate::live::driver::AdmitterOutput;
use crate::live::ephemeral_cache::{EphemeralCache, Membership};
use crate::live::fanout::FanoutInput;
use crate::live::recent_events::EphemeralCount;
use crate::metrics::activity::EventArrival;
use crate::system::clock;

/// Messages to the admitter thread. If its inbox is full the verifiers wait, then the ingest queue
/// fills, then publishers wait.
pub(crate) enum AdmitterInput {
    Checked(CheckedBatch),
    /// The sender gets a message once the removal is on disk, and is dropped if it fails.
    Remove(Removal, Sender<()>),
    /// Starts logging the versions that are deleted by id, for the other nodes.
    LogTombstones(Arc<TombstoneLog>),
    Expire(Timestamp),
    /// From a verifier that has run the admitter, and left removals to do.
    ContinueRemovals,
}

impl AdmitterInput {
    /// Sends a removal, and returns when it is on disk.
    pub(crate) fn remove_and_wait(admitter: &Sender<Self>, removal: Removal) -> anyhow::Result<()> {
        let (done, is_done) = bounded(1);
        let is_sent = admitter.send(Self::Remove(removal, done)).is_ok();
        anyhow::ensure!(is_sent && is_done.recv().is_ok(), "the store is not accepting writes");
        Ok(())
    }
}

pub(crate) struct AdmitterStage {
    pub(crate) admitter: Admitter,
    pub(crate) reorder: ReorderBuffer,
    pub(crate) policy: Arc<PolicyState>,
    /// Enforces the non-member quota, on a relay with members.
    pub(crate) membership_check: Option<MembershipCheck>,
    pub(crate) daily_quota: Option<Arc<DailyQuota>>,
    /// Set if the store has a size limit.
    pub(crate) loads: Option<Arc<Loads>>,
    pub(crate) recent: Arc<RecentClients>,
    pub(crate) verifiers: Arc<Verifiers>,
    pub(crate) fanout: AdmitterOutput,
    pub(crate) ephemerals: EphemeralCount,
    /// The ids of ephemeral events from the last minute or two, for deduplication.
    pub(crate) seen_ephemerals: RecentIds,
    /// The buffer for clients that subscribe late, if `live.ephemeral_keep_s` is set.
    pub(crate) ephemeral_cache: Option<Arc<EphemeralCache>>,
    /// Passes ephemeral events to the mirrors that upload them.
    pub(crate) ephemeral_feed: broadcast::Sender<Event>,
    pub(crate) committer: Sender<CommitterInput>,
    /// Set in a cluster with NATS.
    pub(crate) replication: Option<Replication>,
    pub(crate) start: Instant,
    pub(crate) removals: Removals,
    /// How much the file has grown since the last timer tick.
    pub(crate) file_growth: FileGrowth,
    /// The deletion count at the last failed commit. A duplicate that was found before then may
    /// have lost its stored copy.
    pub(crate) deletions_at_rollback: u64,
}

/// Removals that span several batches. Each batch starts once the previous one is on disk, so that
/// incoming events never wait for more than one.
#[derive(Default)]
pub(crate) struct Removals {
    /// Deletion requests that await their outcomes, and `done` senders that await their removals.
    backlog: Backlog<Origin, Sender<()>>,
    /// The log of deleted versions for other nodes. Set only in a cluster.
    log: Option<Arc<TombstoneLog>>,
    /// Gets a message when the last batch is on disk.
    written: Option<Receiver<()>>,
}

impl AdmitterStage {
    fn has_removals(&self) -> bool {
        self.removals.backlog.has_work(&self.admitter)
    }

    fn is_removal_due(&self) -> bool {
        let is_written = |written: &Receiver<()>| written.try_recv() != Err(TryRecvError::Empty);
        self.has_removals() && self.removals.written.as_ref().is_none_or(is_written)
    }

    fn handle_message(&mut self, message: AdmitterInput) {
        match message {
            AdmitterInput::Checked(verified) => self.reorder.insert(verified),
            AdmitterInput::ContinueRemovals => {}
            AdmitterInput::Expire(now) => {
                self.seen_ephemerals.forget_after(EPHEMERAL_DEDUP_TTL, self.start.elapsed());
                if let Some(kept) = &self.ephemeral_cache {
                    kept.trim(Instant::now());
                }
                self.file_growth.begin_period();
                self.removals.backlog.expire_through(now);
                self.expire();
            }
            AdmitterInput::Remove(removal, done) => {
                self.removals.backlog.push_removal(removal, done)
            }
            AdmitterInput::LogTombstones(log) => self.removals.log = Some(log),
        }
    }

    /// Merges verified batches in queue order, until there are [`ADMIT_BATCH_EVENTS_MAX`] events.
    fn collect_batch(&mut self, mut receive: impl FnMut() -> Option<AdmitterInput>) -> AdmitBatch {
        let mut batch = AdmitBatch { began: clock::steady(), ..AdmitBatch::default() };
        let policy = Arc::clone(&self.policy.current());
        while batch.entries.len() < ADMIT_BATCH_EVENTS_MAX {
            if let Some(verified) = self.reorder.next() {
                batch.entries.reserve(verified.events.len());
                for (origin, checked) in verified.events {
                    let state = self.classify(&mut batch, &origin, checked, &policy);
                    batch.entries.push(Entry { origin, state });
                }
            } else if let Some(message) = receive() {
                self.handle_message(message);
            } else {
                break;
            }
        }
        batch
    }

    /// Applies the last checks before the store, and determines what happens to the event.
    fn classify(
        &mut self,
        batch: &mut AdmitBatch,
        origin: &Origin,
        checked: VerifyOutcome,
        policy: &Policy,
    ) -> EventState {
        let event = match checked {
            VerifyOutcome::Rejected(outcome) => return EventState::Decided(outcome),
            VerifyOutcome::Duplicate { deletions } => return EventState::Duplicate { deletions },
            VerifyOutcome::Valid(event) => event,
        };
        if policy.moderation.bans(event.view()) {
            return EventState::Decided(Outcome::Blocked(Reason::blocked("banned here")));
        }
        if let Err(reason) = recheck(origin, event.view(), policy) {
            return EventState::Decided(Outcome::refused(reason));
        }
        if !event.view().kind().is_ephemeral() {
            return match self.prepare_candidate(batch, origin, event, policy) {
                Ok(candidate) => EventState::Candidate(candidate),
                Err(reason) => EventState::Decided(Outcome::refused(reason)),
            };
        }
        // Ephemeral events are not stored, so without this check mirrors could forward them in a
        // loop.
        let is_kept = |kept: &EphemeralCache| kept.contains(event.view());
        if self.seen_ephemerals.contains(&origin.id)
            || self.ephemeral_cache.as_deref().is_some_and(is_kept)
        {
            return EventState::Decided(Outcome::Duplicate);
        }
        self.seen_ephemerals.insert(&origin.id, 0);
        EventState::Ephemeral(event.into_inner())
    }

    /// Prepares an event for the store, unless it would exceed a quota.
    fn prepare_candidate(
        &mut self,
        batch: &mut AdmitBatch,
        origin: &Origin,
        event: Verified<Event>,
        policy: &Policy,
    ) -> Result<StoreCandidate, Reason> {
        let mut candidate = StoreCandidate::default();
        let view = event.view();
        // Ignore a read error here: the store repeats this lookup, and reports it.
        let find_replacement = |store: &Store| Replacement::find(store, view).unwrap_or_default();
        let mut found = None;
        if let Source::Client { conn, .. } = &origin.source {
            let replacement = found.insert(find_replacement(&self.verifiers.store));
            candidate.sent = Some(RecentEvent {
                id: origin.id,
                author: key_prefix(&origin.author),
                address: conn.client.address,
                arrived: batch.began,
                replaced: replacement.as_ref().and_then(|it| it.previous.as_ref()).map(id_prefix),
                is_from_member: has_own_key(view.kind())
                    && origin.responsible_member(view, policy).is_some(),
            });
        }
        let replacement = |store: &Store| found.unwrap_or_else(|| find_replacement(store));
        (candidate.debit, candidate.ticket) =
            self.charge(batch, origin, view, policy, replacement)?;
        candidate.replica = self.replication.is_some().then(|| Event::clone(&event));
        candidate.event = Some(event);
        Ok(candidate)
    }

    fn admit(&mut self, mut batch: AdmitBatch) -> CommitterInput {
        for entry in &mut batch.entries {
            if let Some(event) = entry.state.take_ephemeral() {
                self.deliver_ephemeral(&entry.origin, event, batch.began);
            }
        }
        let pending = self.admit_candidates(&mut batch);
        self.settle(&batch);
        self.recent.add_events(batch.stored().filter_map(|(_, candidate)| candidate.sent));
        self.recheck_duplicates(&mut batch);
        if let Some(replication) = &self.replication {
            replication.publish(&mut batch);
        }
        let mut responses = Vec::with_capacity(batch.entries.len());
        for Entry { origin, state } in batch.entries {
            match state.into_outcome() {
                Some(outcome) => responses.push(Response { origin, outcome }),
                // A large deletion request waits for its removals without holding up other events.
                None => {
                    self.removals.backlog.defer(origin.id, Origin { in_flight: None, ..origin })
                }
            }
        }
        CommitterInput { pending, responses, done: None }
    }

    fn deliver_ephemeral(&mut self, origin: &Origin, event: Event, now: Timestamp) {
        let (is_from_node, receipts) = (origin.is_from_node(), vec![origin.receipt]);
        if let Some(replication) = self.replication.as_ref().filter(|_| !is_from_node) {
            replication.publish_ephemeral(now, &event);
        }
        let membership = match &self.membership_check {
            Some(membership_check) => {
                membership_check.classify_ephemeral(origin, event.view(), &self.policy.current())
            }
            None => Membership::Member,
        };
        if let Some(kept) = &self.ephemeral_cache {
            // Buffer the event before counting it, so that a query that sees the count finds it.
            kept.insert(event.view(), membership, self.ephemerals.get() + 1, Instant::now());
        }
        let number = self.ephemerals.increment();
        let _nobody_follows = self.ephemeral_feed.send(event.clone());
        let message = FanoutInput::Ephemeral { number, event, is_from_node, receipts };
        self.fanout.send(message);
    }

    /// Passes the offered events to the store, records its decisions, and delivers the new events.
    fn admit_candidates(&mut self, batch: &mut AdmitBatch) -> Option<PendingBatch> {
        let now = batch.began;
        let events: Vec<_> =
            batch.candidates_mut().filter_map(|candidate| candidate.event.take()).collect();
        if events.is_empty() {
            return None;
        }
        let deletes =
            |event: &Verified<Event>| matches!(event.view().kind(), Kind::DELETION | Kind::VANISH);
        let has_deletions = events.iter().any(deletes);
        let times = batch.candidates().map(|(origin, _)| origin.admitted_at().unwrap_or(now));
        let has_earlier_times = self.replication.is_some() && times.clone().min() < Some(now);
        match self.admitter.admit_at(events, times) {
            Ok(mut admitted) => {
                // Events from the stream may have expired since. They replace older versions, as
                // they did on the first node, but are not delivered.
                if has_earlier_times {
                    let alive = admitted.stored.iter().filter(|(_, it)| !it.view().is_expired(now));
                    admitted.stored = alive.cloned().collect();
                }
                for (candidate, outcome) in batch.candidates_mut().zip(admitted.outcomes.drain(..))
                {
                    candidate.outcome = outcome;
                }
                let receipts = batch.stored().map(|(origin, _)| origin.receipt).collect();
                self.publish(&admitted, receipts, has_deletions);
                Some(admitted.pending)
            }
            Err(error) => {
                log_write_error(&error, "cannot store events");
                batch
                    .candidates_mut()
                    .for_each(|candidate| candidate.outcome = Some(Outcome::Failed));
                None
            }
        }
    }

    fn publish(&mut self, admitted: &Admitted, receipts: Vec<EventArrival>, has_deletions: bool) {
        self.handle_rollback();
        if let Some(log) = &self.removals.log {
            log.add(&self.admitter.take_deleted_versions());
        }
        if has_deletions {
            // Increment after the admission, so that a verifier that reads the new count also sees
            // the deletion.
            self.verifiers.deletions.fetch_add(1, Ordering::AcqRel);
        }
        if !admitted.stored.is_empty() {
            let stored = Arc::clone(&admitted.stored);
            self.fanout.send(FanoutInput::Admitted(stored, receipts));
        }
    }

    /// After a failed commit, stops delivering the lost events and treating them as duplicates.
    fn handle_rollback(&mut self) {
        if let Some(durable) = self.admitter.take_rollback() {
            self.deletions_at_rollback =
                self.verifiers.deletions.fetch_add(1, Ordering::AcqRel) + 1;
            self.fanout.send(FanoutInput::RolledBack(durable));
        }
    }

    /// Corrects the outcome of each duplicate whose stored copy has been deleted, or lost in a
    /// failed commit, since the verifier found it.
    fn recheck_duplicates(&mut self, batch: &mut AdmitBatch) {
        self.handle_rollback();
        let deletions = self.verifiers.deletions.load(Ordering::Acquire);
        let is_stored = |id| self.verifiers.store.snapshot()?.is_indexed(&id, Timestamp(0));
        for Entry { origin, state } in &mut batch.entries {
            if let EventState::Duplicate { deletions: found_at } = *state
                && found_at != deletions
                && !is_stored(origin.id).unwrap_or(true)
            {
                let is_lost = found_at < self.deletions_at_rollback;
                *state =
                    EventState::Decided(if is_lost { Outcome::Failed } else { Outcome::Deleted });
            }
        }
    }

    fn commit(
        &self,
        pending: Option<PendingBatch>,
        responses: Vec<Response>,
        done: Option<Sender<()>>,
    ) {
        let _stopping = self.committer.send(CommitterInput { pending, responses, done });
    }

    fn continue_removals(&mut self) {
        match self.removals.backlog.removal_step(&mut self.admitter) {
            Ok(Some(RemovalStep { admitted, done })) => {
                // Like a deletion, this may remove the stored copy of a duplicate.
                self.publish(&admitted, Vec::new(), true);
                self.commit(Some(admitted.pending), Vec::new(), done);
            }
            Ok(None) => {}
            Err(error) => tracing::error!(%error, "cannot remove events"),
        }
        if self.file_growth.exceeds_allowance() {
            // Expired events are hidden, so they can wait for the next tick.
            self.removals.backlog.expire_through(Timestamp(0));
        }
        self.expire();
    }

    /// Removes what has expired, and continues with unfinished deletions and requests to vanish.
    fn expire(&mut self) {
        let has_deletions = self.removals.backlog.has_deferred();
        let BacklogStep { admitted, ended } = self.removals.backlog.step(&mut self.admitter);
        let responses = ended.into_iter().map(|(origin, outcome)| Response { origin, outcome });
        let responses = responses.collect();
        match admitted {
            Ok(admitted) => {
                self.publish(&admitted, Vec::new(), has_deletions);
                let (done, written) = bounded(1);
                self.commit(Some(admitted.pending), responses, Some(done));
                self.removals.written = Some(written);
            }
            Err(error) => {
                log_write_error(&error, "cannot remove expired events");
                self.commit(None, responses, None);
                // Wait for the next timer tick to retry.
                self.removals.written = Some(never());
            }
        }
    }
}

/// Logs an error, unless the store has stopped writing: it has already logged why, and every batch
/// would repeat that.
fn log_write_error(error: &WriteError, what: &str) {
    if !matches!(error, WriteError::Stopped(_)) {
        tracing::error!(%error, "{what}");
    }
}

/// Puts verified batches back in queue order. The ingest queue limits how many can wait here.
#[derive(Default)]
pub(crate) struct ReorderBuffer {
    next: u64,
    waiting: BTreeMap<u64, CheckedBatch>,
}

impl ReorderBuffer {
    pub(crate) fn insert(&mut self, verified: CheckedBatch) {
        self.waiting.insert(verified.number, verified);
    }

    fn is_next_and_only(&self, verified: &CheckedBatch) -> bool {
        verified.number == self.next && self.waiting.is_empty()
    }

    pub(crate) fn next(&mut self) -> Option<CheckedBatch> {
        let verified = self.waiting.remove(&self.next)?;
        self.next += 1;
        Some(verified)
    }
}
