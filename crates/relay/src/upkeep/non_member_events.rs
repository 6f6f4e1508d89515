//! Keeps the list of non-members' events in step with the store, and puts them in order for eviction
//! under the size limit.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use bytesize::ByteSize;
use zeolite_policy::{Policy, Retention, RetentionClass};
use zeolite_proto::{EventId, EventRef, Seq, Timestamp};
use zeolite_store::{ReadError, Store};

use crate::data_dir::non_member_file::{self, Entry, FILE, NonMemberFile};
use crate::ingest::{Charge, NonMemberQuota, Permanence};
use crate::limits::{NON_MEMBER_SWEEP_PERIOD, PURGE_BATCH_EVENTS};
use crate::system::clock;

/// While the quota is rationed, sweeps may take 1/N of the time, so that deletions free it soon.
const SWEEP_TIME_DIVISOR: u32 = 100;

/// A stored non-member event, with its quota charge.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NonMemberEvent {
    pub(crate) seq: Seq,
    pub(crate) charge: Charge,
    /// Its `created_at`, or the present if it is dated ahead, or may be a new, backdated gift wrap.
    date: Timestamp,
    pub(crate) created_at: Timestamp,
}

/// The retention thread's half of the non-member quota.
pub(crate) struct NonMemberEvents {
    store: Store,
    pub(super) quota: Arc<NonMemberQuota>,
    /// Replaced and deleted events. The caller wipes them from the archive, which has no quota.
    pub(super) gone: Vec<EventId>,
    pub(crate) file: Arc<NonMemberFile>,
    last_sweep: Sweep,
}

struct Sweep {
    at: Instant,
    duration: Duration,
    /// The store's last `Seq` and size. If neither has changed, no event has been removed.
    store_state: Option<(Seq, u64)>,
}

impl NonMemberEvents {
    /// Reads the file, and charges the quota for the events that are still stored.
    pub(crate) fn open(
        store: Store,
        policy: &Policy,
        quota: Arc<NonMemberQuota>,
    ) -> anyhow::Result<Self> {
        let entries = non_member_file::read(store.dir()).with_context(|| format!("read {FILE}"))?;
        let LookupResult { found, gone } = look_up_non_member_events(&store, &entries, policy)?;
        for found in found {
            quota.add(found.charge);
        }
        let file = Arc::new(NonMemberFile::new(store.dir()));
        let last_sweep = Sweep { at: Instant::now(), duration: Duration::ZERO, store_state: None };
        Ok(Self { store, quota, gone, file, last_sweep })
    }

    /// Releases the charges of removed events from time to time, and repairs the file.
    pub(super) fn maintain(&mut self, policy: &Policy) -> Result<(), ReadError> {
        let Sweep { at, duration, store_state } = self.last_sweep;
        let is_urgent = (self.quota.is_rationed() || self.file.is_stale())
            && at.elapsed() >= duration * SWEEP_TIME_DIVISOR
            && store_state != Some(self.store_state()?);
        if is_urgent || at.elapsed() >= NON_MEMBER_SWEEP_PERIOD {
            self.sweep(policy)?;
        }
        self.file.forget_appended();
        Ok(())
    }

    fn store_state(&self) -> Result<(Seq, u64), ReadError> {
        Ok((self.store.last_seq(), self.store.stored_bytes()?))
    }

    /// The cause that `status` shows once senders are limited to their shares.
    pub(super) fn problem(&self) -> Option<String> {
        let quota = &self.quota;
        (quota.is_rationed() && quota.bytes_max > 0).then(|| {
            format!(
                "non-members use {} of their quota of {}, so events from those who have stored the \
                 most are rejected",
                ByteSize(quota.used_bytes()),
                ByteSize(quota.bytes_max)
            )
        })
    }

    /// Drops entries whose event is gone or whose author has become a member. Returns the remaining
    /// evictable events, in eviction order.
    pub(super) fn sweep(&mut self, policy: &Policy) -> Result<Vec<NonMemberEvent>, ReadError> {
        let start = Instant::now();
        let store_state = Some(self.store_state()?);
        let entries = self.quota.entries();
        let LookupResult { found, gone } =
            look_up_non_member_events(&self.store, &entries, policy)?;
        self.gone.extend(gone);
        let kept: HashSet<_> = found.iter().map(|found| found.charge.entry.id).collect();
        self.release(entries.iter().map(|entry| entry.id).filter(|id| !kept.contains(id)));
        self.last_sweep = Sweep { at: Instant::now(), duration: start.elapsed(), store_state };
        Ok(sort_for_eviction(found))
    }

    /// Frees the quota of these events, and brings the file up to date.
    pub(super) fn release(&self, ids: impl Iterator<Item = EventId>) {
        let mut needs_rewrite = self.file.is_stale();
        for id in ids {
            self.quota.release(&id);
            needs_rewrite = true;
        }
        self.file.forget_appended();
        if needs_rewrite && let Err(error) = self.file.rewrite(&self.quota.entries()) {
            tracing::warn!(%error, "{FILE} could not be saved, so a restart may forget new entries");
        }
    }
}

/// Like [`NonMemberEvents::sweep`], but offline. Omits events that an age rule will remove anyway.
pub(super) fn read_non_member_events(
    store: &Store,
    retention: &Retention,
    now: Timestamp,
) -> anyhow::Result<Vec<NonMemberEvent>> {
    let entries = non_member_file::read(store.dir()).with_context(|| format!("read {FILE}"))?;
    let is_too_old =
        |event: EventRef<'_>| matches!(retention.classify(event, now), RetentionClass::TooOld(_));
    Ok(sort_for_eviction(look_up(store, &entries, retention, is_too_old)?.found))
}

/// The events whose removal would free the quota, in order of arrival.
pub(crate) fn removable_events(
    store: &Store,
    policy: &Policy,
    quota: &NonMemberQuota,
) -> Result<Vec<NonMemberEvent>, ReadError> {
    let mut found = look_up_non_member_events(store, &quota.entries(), policy)?.found;
    found.retain(|it| it.charge.entry.is_counted && it.charge.permanence != Permanence::Permanent);
    Ok(found)
}

#[derive(Default)]
struct LookupResult {
    /// The events that are still stored, in order of arrival.
    found: Vec<NonMemberEvent>,
    /// Events that are not stored any more, if the store has an archive that may hold them.
    gone: Vec<EventId>,
}

fn look_up(
    store: &Store,
    entries: &[Entry],
    retention: &Retention,
    is_left_out: impl Fn(EventRef<'_>) -> bool,
) -> Result<LookupResult, ReadError> {
    let now = clock::steady();
    let mut all = LookupResult::default();
    for part in entries.chunks(PURGE_BATCH_EVENTS) {
        let snapshot = store.snapshot()?;
        for entry in part {
            match snapshot.by_id(&entry.id)? {
                Some((_, event)) if is_left_out(event) => {}
                Some((seq, event)) => all.found.push(NonMemberEvent {
                    seq,
                    charge: Charge::new(event, *entry, retention),
                    date: if event.is_older(0, now) { event.created_at() } else { now },
                    created_at: event.created_at(),
                }),
                None if store.options().archive => all.gone.push(entry.id),
                None => {}
            }
        }
    }
    all.found.sort_unstable_by_key(|found| found.seq);
    Ok(all)
}

fn look_up_non_member_events(
    store: &Store,
    entries: &[Entry],
    policy: &Policy,
) -> Result<LookupResult, ReadError> {
    look_up(store, entries, &policy.rules.retention, |event| policy.is_member(&event.pubkey()))
}

fn sort_for_eviction(mut found: Vec<NonMemberEvent>) -> Vec<NonMemberEvent> {
    found.retain(|found| found.charge.permanence != Permanence::Permanent);
    found.sort_unstable_by_key(|found| (found.date, found.seq));
    found
}
