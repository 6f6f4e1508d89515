//! What eviction remembers across restarts, in `eviction.json`: arrivals and floods.
//!
//! Losing the file only turns a stored flood into ordinary history, so errors are warnings.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use zeolite_proto::Timestamp;
use zeolite_store::Store;

use super::arrivals::{Arrivals, Route};
use super::flood::Floods;
use crate::data_dir::{read_json, write_json};
use crate::system::clock;

const FILE: &str = "eviction.json";

/// The least time between two writes, each of which takes two fsyncs.
const SAVE_PERIOD: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) arrivals: Arrivals,
    pub(super) floods: Floods,
    /// Set while a relay runs. After a crash, the events beyond the last mark came from the network.
    is_in_use: bool,
}

impl Record {
    /// Reads the file, and accounts for the events that were stored since it was written.
    pub(super) fn read(store: &Store, now: Timestamp) -> Self {
        let record = read_json(store.dir(), FILE).unwrap_or_else(|error| {
            tracing::warn!(%error, "{FILE} cannot be read, so stored floods count as history");
            None
        });
        let mut record: Self = record.unwrap_or_default();
        let last = store.last_seq();
        record.arrivals.truncate(last);
        record.floods.truncate(last);
        let route = if record.is_in_use { Route::Network } else { Route::Operator };
        record.arrivals.note(last, now, route);
        record
    }
}

/// The record of a running relay or mirror.
pub(crate) struct Journal {
    store: Store,
    state: Mutex<State>,
}

struct State {
    record: Record,
    imports_running: usize,
    saved: Option<(Record, Instant)>,
}

/// See [`Journal::begin_import`].
pub(crate) struct Import<'a>(&'a Journal);

impl Drop for Import<'_> {
    fn drop(&mut self) {
        self.0.note_arrivals();
        self.0.state.lock().imports_running -= 1;
    }
}

impl Journal {
    /// Whether the store has had a size limit. A mirror that is run on it without the relay's
    /// configuration must keep the record too, or its events would pass for an import.
    pub(crate) fn exists(store: &Store) -> bool {
        store.dir().join(FILE).exists()
    }

    pub(crate) fn open(store: &Store) -> Self {
        let record = Record { is_in_use: true, ..Record::read(store, clock::steady()) };
        let state = Mutex::new(State { record, imports_running: 0, saved: None });
        Self { store: store.clone(), state }
    }

    /// Records what is stored as the operator's own, until the result is dropped.
    pub(crate) fn begin_import(&self) -> Import<'_> {
        self.note_arrivals();
        self.state.lock().imports_running += 1;
        Import(self)
    }

    pub(super) fn note_arrivals(&self) {
        let mut state = self.state.lock();
        let route = if state.imports_running > 0 { Route::Operator } else { Route::Network };
        state.record.arrivals.note(self.store.last_seq(), clock::steady(), route);
    }

    /// A copy that covers all stored events.
    pub(super) fn record(&self) -> Record {
        self.note_arrivals();
        self.state.lock().record.clone()
    }

    pub(super) fn set_floods(&self, floods: &Floods) {
        self.state.lock().record.floods.clone_from(floods);
    }

    /// Writes the file if it has changed and the last write is long enough ago.
    pub(super) fn save(&self) {
        let mut state = self.state.lock();
        let is_due =
            |(saved, at): &(Record, Instant)| at.elapsed() >= SAVE_PERIOD && *saved != state.record;
        if state.saved.as_ref().is_none_or(is_due) {
            let record = state.record.clone();
            state.saved = Some((record.clone(), Instant::now()));
            drop(state);
            self.write(&record);
        }
    }

    /// Writes the file for the last time. Whatever is stored before the next start is an import.
    pub(super) fn close(&self) {
        self.write(&Record { is_in_use: false, ..self.record() });
    }

    fn write(&self, record: &Record) {
        if let Err(error) = write_json(self.store.dir(), FILE, record) {
            tracing::warn!(%error, "{FILE} could not be saved");
        }
    }
}
