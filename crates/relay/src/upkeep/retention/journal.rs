//! Persists eviction state in `eviction.json`: arrival times, and the time span of the history.
//!
//! Losing the file only makes all stored events count as imported, so errors are warnings.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use zeolite_policy::Retention;
use zeolite_proto::{Seq, Timestamp};
use zeolite_store::Store;

use super::arrivals::{ArrivalSource, Arrivals};
use super::history_span::{DAY_S, HistorySpan, bytes_per_day};
use super::ranker::Ranker;
use crate::data_dir::{EVICTION_FILE as FILE, read_json, write_json};
use crate::ingest::Established;
use crate::system::clock;

/// The minimum interval between writes, each of which takes two fsyncs.
const SAVE_PERIOD: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct EvictionState {
    pub(super) arrivals: Arrivals,
    #[serde(default)]
    pub(super) reach: HistorySpan,
    /// Hashes of the mirrors that finished their initial sync under release 0.3.0 or earlier.
    pub(super) synced_mirrors: Option<BTreeSet<String>>,
    /// Set while a relay runs. After a crash, the events beyond the last mark came from the network.
    is_in_use: bool,
}

impl EvictionState {
    /// Reads the file, and accounts for the events that were stored since it was written.
    pub(super) fn read(store: &Store, now: Timestamp) -> Self {
        let record = read_json(store.dir(), FILE).unwrap_or_else(|error| {
            tracing::warn!(%error, "{FILE} cannot be read, so all stored events count as imported");
            None
        });
        let mut record: Self = record.unwrap_or_default();
        let last = store.last_seq();
        record.arrivals.truncate(last);
        let source =
            if record.is_in_use { ArrivalSource::Network } else { ArrivalSource::Operator };
        record.arrivals.record(last, now, source);
        record
    }
}

/// Closes the journal of a store that a relay may have crashed on, or whose log has been shortened.
/// The events that are added next then count as imported, so the write budget ignores them.
pub fn settle_arrivals(store: &Store) {
    if Journal::exists(store) {
        Journal::open(store).close();
    }
}

/// The shared, periodically saved eviction state of a running relay or mirror.
pub(crate) struct Journal {
    pub(super) store: Store,
    /// The newest event when the journal was opened.
    pub(super) start: Seq,
    pub(crate) established: Arc<Established>,
    state: Mutex<State>,
}

struct State {
    record: EvictionState,
    imports_running: usize,
    saved: Option<(EvictionState, Instant)>,
}

/// While this guard exists, new events count as imported. See [`Journal::begin_import`].
pub(crate) struct ImportGuard(Arc<Journal>);

impl Drop for ImportGuard {
    fn drop(&mut self) {
        self.0.record_arrivals();
        let mut state = self.0.state.lock();
        state.imports_running -= 1;
        self.0.publish(&state);
    }
}

impl Journal {
    /// Whether the store has ever had a size limit. If so, a standalone mirror must maintain the
    /// journal even without the relay's configuration, or its events would count as imported.
    pub(crate) fn exists(store: &Store) -> bool {
        store.dir().join(FILE).exists()
    }

    pub(crate) fn open(store: &Store) -> Self {
        let record =
            EvictionState { is_in_use: true, ..EvictionState::read(store, clock::steady()) };
        let state = Mutex::new(State { record, imports_running: 0, saved: None });
        let journal = Self {
            store: store.clone(),
            start: store.last_seq(),
            established: Arc::default(),
            state,
        };
        journal.publish(&journal.state.lock());
        journal
    }

    fn publish(&self, state: &State) {
        let yesterday = clock::steady().saturating_sub(DAY_S);
        let through = state.record.arrivals.established_through(yesterday);
        self.established.through.store(through.0, Ordering::Relaxed);
        self.established.is_importing.store(state.imports_running > 0, Ordering::Relaxed);
    }

    /// Returns when the last event arrived, and the daily volume of the stored history.
    pub(crate) fn read_history(&self, retention: &Retention) -> (Timestamp, u64) {
        let (arrivals, now) = (self.record().arrivals, clock::steady());
        let ranker = Ranker::new(&self.store, retention, &arrivals, now);
        // Ignore read errors, which the retention pass reports.
        let sample = ranker.sample().unwrap_or_default();
        let volume = bytes_per_day(&sample, retention.bytes_max.unwrap_or_default());
        (ranker.arrival(self.store.last_seq()).0, volume)
    }

    /// Records new events as imported by the operator, until the returned guard is dropped.
    pub(crate) fn begin_import(self: &Arc<Self>) -> ImportGuard {
        self.record_arrivals();
        let mut state = self.state.lock();
        state.imports_running += 1;
        self.publish(&state);
        ImportGuard(Arc::clone(self))
    }

    /// The start time of the stored history, as of the last retention pass.
    pub(crate) fn history_since(&self) -> Option<Timestamp> {
        self.state.lock().record.reach.since
    }

    pub(super) fn record_arrivals(&self) {
        let mut state = self.state.lock();
        let source = if state.imports_running > 0 {
            ArrivalSource::Operator
        } else {
            ArrivalSource::Network
        };
        state.record.arrivals.record(self.store.last_seq(), clock::steady(), source);
        self.publish(&state);
    }

    /// Returns a copy of the state, with arrival times for all stored events.
    pub(super) fn record(&self) -> EvictionState {
        self.record_arrivals();
        self.state.lock().record.clone()
    }

    /// Stores the history span that a retention pass has computed.
    pub(super) fn update(&self, reach: &HistorySpan) {
        self.state.lock().record.reach.clone_from(reach);
    }

    /// Writes the file if the state has changed, at most once per [`SAVE_PERIOD`].
    pub(super) fn save(&self) {
        let mut state = self.state.lock();
        let is_due = |(saved, at): &(EvictionState, Instant)| {
            at.elapsed() >= SAVE_PERIOD && *saved != state.record
        };
        if state.saved.as_ref().is_none_or(is_due) {
            let record = state.record.clone();
            state.saved = Some((record.clone(), Instant::now()));
            drop(state);
            self.write(&record);
        }
    }

    /// Writes the file at shutdown. Events stored before the next start will count as imported.
    pub(super) fn close(&self) {
        self.write(&EvictionState { is_in_use: false, ..self.record() });
    }

    fn write(&self, record: &EvictionState) {
        if let Err(error) = write_json(self.store.dir(), FILE, record) {
            tracing::warn!(%error, "{FILE} could not be saved");
        }
    }
}
