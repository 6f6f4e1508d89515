//! Keeps imports and mirrors from displacing the history of a store with a size limit.
//!
//! A client that is rejected can use another relay, but a mirror cannot, so these events are not
//! rationed while they fit. A *load* is one import, or whatever a mirror brings beyond its usual
//! traffic. It stops before it has evicted a quarter of what the store held when it began.
//!
//! `load` does that arithmetic, and `account` decides where a mirror's loads begin and end. This file
//! connects them to the store, and saves them in `loads.json`.

mod account;
mod history;
mod load;
mod report;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::Path;

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use zeolite_policy::{Retention, RetentionClass, user_data};
use zeolite_proto::limits::BACKDATED_S_MAX;
use zeolite_proto::{
    Address, EventId, EventRef, KindClass, Outcome, Prefix, Reason, StorageLimit, Timestamp,
};
use zeolite_store::{Store, event_bytes};

use self::account::{Account, Request, Room};
pub(crate) use self::history::History;
use self::load::{Cost, Write};
pub(crate) use self::report::Overflow;
use self::report::Report;
use super::daily_quota::is_request;
use super::usual_traffic::DAY_S;
use crate::data_dir::watermark_file::EvictableSize;
use crate::data_dir::{LOADS_FILE as FILE, read_json, write_json};
use crate::ingest::replaced_version::Replacement;
use crate::system::clock;

/// The rejection of an event that a load leaves out.
pub const LEFT_OUT: Reason = Reason::of_limit(
    StorageLimit::Budget,
    Prefix::Blocked,
    "storing it would evict too much of the history",
);

/// Eviction frees a little more than it must, which is no free space. More than 1/N of the limit is.
const SLACK_DIVISOR: u64 = 16;

/// The state is saved before the commit that would leave 1/N of the size limit unaccounted for, or
/// 1/M of what a load may still displace.
const SAVES_PER_LIMIT: u64 = 256;
const SAVES_PER_ALLOWANCE: u64 = 32;

/// A live mirror's state is also saved this often, so that a crash does not look like a long outage.
const SAVE_PERIOD_S: u64 = 3_600;

/// A source that has not run for this long is forgotten. A mirror's next run is then an initial sync.
const UNUSED_S_MAX: u64 = 400 * DAY_S;

/// The history is sampled again after this long, or once 1/N of the store has changed.
const SAMPLE_AGE_S_MAX: u64 = 600;
const SAMPLE_CHANGE_DIVISOR: u64 = 64;

/// Where a load comes from.
#[derive(Clone, Debug, Default)]
pub(crate) struct LoadSource {
    /// Identifies a mirror across runs, or one run of `import`.
    pub(crate) key: String,
    /// The mirror's name, and the upstream's URL without secrets. `None` for an import.
    pub(crate) mirror: Option<(String, String)>,
}

const IMPORT_PREFIX: &str = "import-";

impl LoadSource {
    pub(crate) fn import(run: u64) -> Self {
        Self { key: format!("{IMPORT_PREFIX}{run}"), mirror: None }
    }
}

/// The provisional charge for one event.
pub struct Ticket(Cost);

/// The events of one batch that have been charged, which the store does not show yet.
#[derive(Default)]
pub(crate) struct Charged {
    ids: HashSet<EventId>,
    /// The greatest growth among the versions of each event address.
    versions: HashMap<Address, u64>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct Entry {
    account: Account,
    report: Report,
    used_at: u64,
}

/// The content of [`FILE`].
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct Saved {
    bytes_max: u64,
    sources: BTreeMap<String, Entry>,
}

/// The loads of one store.
pub(crate) struct Loads {
    store: Store,
    retention: Retention,
    /// Has its own lock, because a measurement can be slow and the admitter needs `state`.
    size: Mutex<EvictableSize>,
    state: Mutex<State>,
    /// Locked while the file is written.
    saving: Mutex<()>,
}

struct State {
    saved: Saved,
    history: History,
    sampled: Option<Measurement>,
    /// What is left below the size limit, also counting the events that are not committed yet.
    free_bytes: u64,
    open_tickets: usize,
    unsaved_bytes: u64,
    must_save: bool,
    saved_at: u64,
}

#[derive(Clone, Copy)]
struct Measurement {
    at: u64,
    last_seq: u64,
    used_bytes: u64,
}

impl State {
    fn account_of(&mut self, source: &LoadSource, now: u64) -> (&mut Entry, Room<'_>) {
        let Self { saved: Saved { bytes_max, sources }, history, free_bytes, .. } = self;
        if !sources.contains_key(&source.key) {
            // An import does not say when it has ended.
            sources.retain(|key, it| !key.starts_with(IMPORT_PREFIX) || it.used_at + DAY_S > now);
            let account = Account::new(None);
            sources.insert(source.key.clone(), Entry { account, ..Entry::default() });
        }
        let entry = sources.get_mut(&source.key).expect("it was just added");
        entry.used_at = now;
        (entry, Room { history, bytes_max: *bytes_max, free_bytes: *free_bytes, now })
    }

    /// What this source and all mirrors have offered in loads that began in an empty store.
    fn offered_to_empty_store(&self, source: &LoadSource) -> u64 {
        let counts = |key: &String| *key == source.key || !key.starts_with(IMPORT_PREFIX);
        let entries = self.saved.sources.iter().filter(|(key, _)| counts(key));
        let loads = entries.filter_map(|(_, entry)| entry.account.load.as_ref());
        loads.filter(|load| load.protects_nothing()).map(|load| load.offered_bytes).sum()
    }

    /// Makes the loads that began together share one allowance, as those of several new mirrors do.
    fn charge_others(&mut self, source: &LoadSource, cost: &Cost, operation: fn(u64, u64) -> u64) {
        let began_at = |entry: &Entry| {
            entry.account.request.and(entry.account.load.as_ref()).map(|load| load.began_at)
        };
        let Some(own) = self.saved.sources.get(&source.key).and_then(began_at) else { return };
        for (key, entry) in &mut self.saved.sources {
            let is_alongside = *key != source.key
                && began_at(entry).is_some_and(|at| at.abs_diff(own) <= SAMPLE_AGE_S_MAX);
            if let Some(load) = entry.account.load.as_mut().filter(|_| is_alongside) {
                load.displaced_bytes = operation(load.displaced_bytes, cost.displaced);
            }
        }
    }
}

impl Loads {
    /// Reads the saved state. `synced_before` lists the mirrors that a store without the file has, and
    /// when it last received an event. Returns `None` if there is no size limit.
    pub(crate) fn open(
        store: &Store,
        retention: &Retention,
        synced_before: impl FnOnce() -> (Vec<String>, Timestamp),
    ) -> Option<Self> {
        let bytes_max = retention.bytes_max?;
        let now = clock::steady().0;
        let mut saved = Saved::read(store.dir()).unwrap_or_else(|| {
            let (keys, Timestamp(last_arrival)) = synced_before();
            let account = Account::new(Some(last_arrival));
            let entry = Entry { account, used_at: now, ..Entry::default() };
            Saved { bytes_max, sources: keys.into_iter().map(|key| (key, entry.clone())).collect() }
        });
        saved.sources.retain(|_, entry| now.saturating_sub(entry.used_at) <= UNUSED_S_MAX);
        if bytes_max > std::mem::replace(&mut saved.bytes_max, bytes_max) {
            for Entry { account, report, .. } in saved.sources.values_mut() {
                account.load = None;
                account.request.get_or_insert(Request::RaisedLimit);
                report.clear();
            }
        }
        let size = EvictableSize::new(store, retention);
        let state = State {
            saved,
            free_bytes: bytes_max.saturating_sub(size.bytes().unwrap_or(bytes_max)),
            history: History::default(),
            sampled: None,
            open_tickets: 0,
            unsaved_bytes: 0,
            must_save: false,
            saved_at: now,
        };
        Some(Self {
            store: store.clone(),
            retention: retention.clone(),
            size: Mutex::new(size),
            state: Mutex::new(state),
            saving: Mutex::default(),
        })
    }

    /// Call this when events are stored without a limit, so that `status` stops reporting old loads.
    pub(crate) fn forget(store: &Store) {
        let _usually_absent = std::fs::remove_file(store.dir().join(FILE));
    }

    pub(crate) fn retention(&self) -> &Retention {
        &self.retention
    }

    /// Call this once for each run of a mirror. `since` is how far back it reaches.
    pub(crate) fn begin_run(&self, source: &LoadSource, since: Timestamp, is_full: bool) {
        let state = &mut *self.state.lock();
        let (entry, _) = state.account_of(source, clock::steady().0);
        entry.account.begin_run(since.0, is_full);
        if is_full {
            entry.report.clear();
        }
    }

    pub(crate) fn is_initial_sync(&self, source: &LoadSource) -> bool {
        let state = self.state.lock();
        state.saved.sources.get(&source.key).is_none_or(|it| it.account.synced_at.is_none())
    }

    /// Measures the store. Call this before queueing the source's events, so that the admitter does
    /// not have to. Events that are about to be removed count as free space; `too_old_bytes` is the
    /// size of those that a rule will remove. `sample` gets the size of the other evictable events.
    pub(crate) fn prepare(
        &self,
        source: &LoadSource,
        too_old_bytes: u64,
        sample: impl FnOnce(u64) -> History,
    ) {
        let at = clock::steady().0;
        // Read this first, so that the size includes every event up to `committed`.
        let committed = self.store.snapshot().and_then(|snapshot| snapshot.committed_seq()).ok();
        let visible_bytes = self.size.lock().visible_bytes();
        let mut state = self.state.lock();
        let bytes_max = state.saved.bytes_max;
        let last_seq = self.store.last_seq();
        let used_bytes = visible_bytes.map_or(bytes_max, |it| it.saturating_sub(too_old_bytes));
        let free_bytes = bytes_max.saturating_sub(used_bytes);
        let is_settled = state.open_tickets == 0 && committed == Some(last_seq);
        if free_bytes < state.free_bytes || (is_settled && free_bytes > bytes_max / SLACK_DIVISOR) {
            state.free_bytes = free_bytes;
        }

        let explained = state.offered_to_empty_store(source) + bytes_max / SLACK_DIVISOR;
        let load = &mut state.account_of(source, at).0.account.load;
        // A load that began in an empty store would not protect the history that has arrived since.
        load.take_if(|load| load.protects_nothing() && used_bytes > load.held_bytes + explained);
        // The upstream may have been down since the load began.
        load.take_if(|load| load.offered_bytes == 0 && at > load.began_at + SAMPLE_AGE_S_MAX);
        let may_begin_load = load.is_none();
        let events = self.store.stored_events().unwrap_or_default();
        let is_outdated = state.sampled.is_none_or(|sampled| {
            let has_changed = last_seq.0.abs_diff(sampled.last_seq)
                > events / SAMPLE_CHANGE_DIVISOR
                || used_bytes.abs_diff(sampled.used_bytes) > used_bytes / SAMPLE_CHANGE_DIVISOR;
            at.abs_diff(sampled.at) > SAMPLE_AGE_S_MAX || (may_begin_load && has_changed)
        });
        if is_outdated {
            state.history = MutexGuard::unlocked(&mut state, || sample(used_bytes));
            state.sampled = Some(Measurement { at, last_seq: last_seq.0, used_bytes });
        }
        let (entry, room) = state.account_of(source, at);
        entry.account.estimate_usual(room.history, bytes_max);
        // A requested load begins before its first event, so that those of other mirrors count for it.
        if entry.account.request == Some(Request::Run) {
            entry.account.begin_load(&room);
        }
    }

    /// Charges a verified event, or returns `None` if it needs no space. Pass the ticket to
    /// [`Self::settle`]. The closures say whether the event is from or to a regular user, and whether it
    /// is a request that removes stored events.
    pub(crate) fn charge(
        &self,
        source: &LoadSource,
        event: EventRef<'_>,
        charged: &mut Charged,
        is_regular: &dyn Fn() -> bool,
        removes_events: &dyn Fn() -> bool,
    ) -> Result<Option<Ticket>, Reason> {
        let now = clock::steady();
        let Some(mut write) = self.describe(event, now) else { return Ok(None) };
        // Ignore read errors here: the store repeats these lookups, and reports them.
        if charged.ids.contains(&event.id()) || self.store.contains(&event.id()).unwrap_or(false) {
            return Ok(None);
        }
        let replacement = Replacement::find(&self.store, event).unwrap_or_default();
        if let Some(Replacement { address, previous_bytes, .. }) = &replacement {
            let in_batch = charged.versions.get(address).copied().unwrap_or(0);
            write.bytes = write.bytes.saturating_sub(previous_bytes + in_batch);
        }

        let state = &mut *self.state.lock();
        let (entry, room) = state.account_of(source, now.0);
        entry.report.count(source, write.bytes);
        let cost = entry.account.charge(&write, &room, is_regular, removes_events);
        let load = entry.account.load.as_ref();
        let allowance_left = load.map_or(u64::MAX, |load| load.allowance_left());
        let Some(cost) = cost else {
            state.must_save |= load.is_some_and(|load| load.left_out_events == 1);
            return Err(LEFT_OUT);
        };
        state.free_bytes -= cost.free;
        state.open_tickets += 1;
        state.unsaved_bytes += write.bytes;
        state.must_save |= state.unsaved_bytes >= state.saved.bytes_max / SAVES_PER_LIMIT;
        if cost.displaced > 0 {
            state.must_save |= state.unsaved_bytes >= allowance_left / SAVES_PER_ALLOWANCE;
            state.charge_others(source, &cost, u64::saturating_add);
        }
        charged.ids.insert(event.id());
        if let Some(Replacement { address, .. }) = replacement {
            *charged.versions.entry(address).or_default() += write.bytes;
        }
        Ok(Some(Ticket(cost)))
    }

    /// `None` for an event that displaces nothing, because a rule keeps it or removes it for its age.
    fn describe(&self, event: EventRef<'_>, now: Timestamp) -> Option<Write> {
        let is_never_evicted = match self.retention.classify(event, now) {
            RetentionClass::Free => false,
            RetentionClass::Kept if is_request(event) || !self.retention.keeps_for_good(event) => {
                true
            }
            RetentionClass::Kept | RetentionClass::TooOld(_) => return None,
        };
        let kind = event.kind();
        Some(Write {
            bytes: event_bytes(event),
            created_at: event.created_at(),
            backdated_s: if kind.is_gift_wrap() { BACKDATED_S_MAX } else { 0 },
            stays_with_author: kind.class() == KindClass::Replaceable
                || user_data::group(kind).is_some(),
            is_never_evicted,
        })
    }

    /// Refunds the charge unless the event was stored. A pending (`None`) outcome counts as stored.
    pub(crate) fn settle(&self, source: &LoadSource, ticket: &Ticket, outcome: Option<&Outcome>) {
        let state = &mut *self.state.lock();
        state.open_tickets -= 1;
        if matches!(outcome, None | Some(Outcome::Stored)) {
            return;
        }
        let Ticket(cost) = ticket;
        state.free_bytes += cost.free;
        state.charge_others(source, cost, u64::saturating_sub);
        if let Some(entry) = state.saved.sources.get_mut(&source.key)
            && let Some(load) = &mut entry.account.load
        {
            load.book(cost, u64::saturating_sub);
        }
    }

    /// Counts an event that is rejected because newer ones have been evicted, for the limit that would fit.
    pub(crate) fn record_too_old(&self, source: &LoadSource, event: EventRef<'_>) {
        let now = clock::steady();
        let Some(write) = self.describe(event, now) else { return };
        let state = &mut *self.state.lock();
        let (entry, room) = state.account_of(source, now.0);
        entry.report.count(source, write.bytes);
        if entry.account.request.is_some() {
            entry.account.begin_load(&room);
        }
        entry.account.record(&write, now.0);
    }

    /// Call this after [`Self::prepare`] whenever a mirror is caught up, with `ends_run` the first time.
    pub(crate) fn on_caught_up(&self, source: &LoadSource, ends_run: bool) {
        let now = clock::steady().0;
        let state = &mut *self.state.lock();
        let (Entry { account, report, .. }, room) = state.account_of(source, now);
        let overflow = report.overflow_of(account, room.bytes_max);
        account.on_caught_up(&room, ends_run);
        if account.load.is_none() {
            report.on_load_ended(overflow, room.history);
        }
        state.must_save |= ends_run || now.abs_diff(state.saved_at) >= SAVE_PERIOD_S;
    }

    pub(crate) fn overflows(&self) -> Vec<Overflow> {
        self.state.lock().saved.overflows()
    }

    /// The overflows of a stopped store, unless its limit has been raised to `bytes_max` since.
    pub(crate) fn saved_overflows(dir: &Path, bytes_max: Option<u64>) -> Vec<Overflow> {
        let saved = Saved::read(dir).filter(|saved| bytes_max <= Some(saved.bytes_max));
        saved.map(|saved| saved.overflows()).unwrap_or_default()
    }

    /// Saves the state if a crash would let a load displace more. Call this before a commit.
    pub(crate) fn save_if_due(&self) {
        if self.state.lock().must_save {
            self.save();
        }
    }

    pub(crate) fn save(&self) {
        let _saving = self.saving.lock();
        let mut state = self.state.lock();
        state.unsaved_bytes = 0;
        state.must_save = false;
        state.saved_at = clock::steady().0;
        let saved = state.saved.clone();
        drop(state);
        if let Err(error) = write_json(self.store.dir(), FILE, &saved) {
            tracing::warn!(%error, "{FILE} could not be saved");
        }
    }
}

impl Saved {
    fn read(dir: &Path) -> Option<Self> {
        read_json(dir, FILE).unwrap_or_else(|error| {
            tracing::warn!(%error, "{FILE} cannot be read, so mirrors may begin new loads");
            None
        })
    }

    fn overflows(&self) -> Vec<Overflow> {
        let now = clock::steady().0;
        let current = |Entry { account, report, used_at }: &Entry| {
            report.current(report.overflow_of(account, self.bytes_max), *used_at, now)
        };
        self.sources.values().filter_map(current).collect()
    }
}
