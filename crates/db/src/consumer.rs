//! Consumers read the log in order, and keep their position across restarts.

use std::fmt;
use std::ops::Deref;

use tokio::sync::watch;
use zeolite_proto::{Event, Filter, Seq};
use zeolite_store::SliceBudget;

use crate::cursor::Cursor;
use crate::db::{Db, supported};
use crate::error::Error;
use crate::limits::BATCH_EVENTS;

/// Gives each stored event that matches at least once, in the order of arrival.
///
/// Events that are removed before their turn are left out.
pub struct Consumer {
    db: Db,
    name: String,
    filters: Vec<Filter>,
    committed: watch::Receiver<Seq>,
    cursor: Cursor,
    /// The log was read up to here.
    read: Seq,
    /// The latest event that was delivered.
    delivered: Seq,
}

/// An event with its position in the log, for [`Consumer::done`].
#[derive(Clone, Debug)]
pub struct Delivery {
    pub event: Event,
    seq: Seq,
}

impl Deref for Delivery {
    type Target = Event;

    fn deref(&self) -> &Event {
        &self.event
    }
}

impl Db {
    /// Opens the consumer of this name. It continues after the last event that was
    /// [done](Consumer::done), also with other filters than before. A new one begins with the first
    /// stored event. Limits have no effect.
    pub fn consumer(&self, name: &str, filters: impl AsRef<[Filter]>) -> Result<Consumer, Error> {
        let (name, filters) = (name.to_owned(), supported(&filters)?.to_vec());
        // No capitals: some file systems ignore case.
        let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
        if !(1..=64).contains(&name.len()) || !name.bytes().all(is_allowed) {
            return Err(Error::ConsumerName(name));
        }
        let mut open = self.shared.consumers.lock();
        if open.contains(&name) {
            return Err(Error::ConsumerInUse(name));
        }
        let cursor = Cursor::of_consumer(self.shared.store.dir(), &name)?;
        open.insert(name.clone());
        let committed = self.shared.committed.clone();
        let read = cursor.done();
        Ok(Consumer { db: self.clone(), name, filters, committed, cursor, read, delivered: read })
    }
}

impl Consumer {
    /// The next event, if there is one.
    pub fn poll(&mut self) -> Result<Option<Delivery>, Error> {
        let (store, now) = (&self.db.shared.store, self.db.shared.now());
        let through = *self.committed.borrow_and_update();
        let budget = SliceBudget { events_max: BATCH_EVENTS, ..SliceBudget::UNLIMITED };
        let mut found = None;
        while found.is_none() && self.read < through {
            self.read = store.read_log(self.read, through, budget, &mut |seq, event| {
                if self.filters.iter().any(|one| one.matches(event)) && !event.is_expired(now) {
                    found = Some(Delivery { event: Event::from_stored(event), seq });
                    self.delivered = seq;
                }
                found.is_none()
            })?;
        }
        // The next start need not read events again that do not match.
        if self.delivered <= self.cursor.done() {
            self.cursor.advance(self.read)?;
        }
        Ok(found)
    }

    /// Waits for the next event. Cancelling loses nothing.
    pub async fn next(&mut self) -> Result<Delivery, Error> {
        loop {
            if let Some(delivery) = self.poll()? {
                return Ok(delivery);
            }
            self.committed.changed().await.map_err(|_| Error::Closed)?;
        }
    }

    /// Records that this event and all earlier ones of this consumer are processed.
    pub fn done(&mut self, event: &Delivery) -> Result<(), Error> {
        self.cursor.advance(event.seq.min(self.delivered))
    }
}

impl fmt::Debug for Consumer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Consumer").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.db.shared.consumers.lock().remove(&self.name);
    }
}
