//! Consumers read the log in order, and keep their position across restarts.

use std::fmt;
use std::ops::Deref;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_core::Stream;
use tokio::sync::watch;
use zeolite_proto::{Event, Filter, Seq};
use zeolite_store::{LogCursor, SliceBudget};

use crate::cursor::Cursor;
use crate::db::{Db, check_supported};
use crate::error::Error;
use crate::limits::BATCH_EVENTS;

/// Delivers each matching stored event at least once, in arrival order.
///
/// Events that are removed before the consumer reaches them are skipped.
pub struct Consumer {
    db: Db,
    name: String,
    committed: watch::Receiver<Seq>,
    cursor: Cursor,
    /// How far the log was read, which may be ahead of `cursor`.
    log: LogCursor,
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
    /// Opens the consumer with this name. It resumes after the last event marked
    /// [done](Consumer::done), even if the filters have changed. A new consumer starts at the first
    /// stored event. Limits have no effect.
    pub fn consumer(&self, name: &str, filters: impl AsRef<[Filter]>) -> Result<Consumer, Error> {
        let (name, filters) = (name.to_owned(), check_supported(&filters)?.to_vec());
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
        let delivered = cursor.done();
        let log = LogCursor::new(filters, delivered);
        Ok(Consumer { db: self.clone(), name, committed, cursor, log, delivered })
    }
}

impl Consumer {
    /// The next event, if there is one.
    pub fn poll(&mut self) -> Result<Option<Delivery>, Error> {
        let (store, now) = (&self.db.shared.store, self.db.shared.now());
        let through = *self.committed.borrow_and_update();
        let budget = SliceBudget { events_max: BATCH_EVENTS, ..SliceBudget::UNLIMITED };
        let mut found = None;
        while found.is_none() && self.log.position() < through {
            self.log.slice(store, through, now, budget, &mut |seq, event| {
                found = Some(Delivery { event: Event::from_stored(event), seq });
                self.delivered = seq;
                false
            })?;
        }
        // If all deliveries are done, move the cursor past non-matching events to avoid a rescan.
        if self.delivered <= self.cursor.done() {
            self.cursor.advance(self.log.position())?;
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

    /// Turns the consumer into a [`Stream`] of its events.
    pub fn into_stream(self) -> ConsumerStream {
        ConsumerStream { consumer: self, next_commit: None }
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

/// The events of a [`Consumer`].
///
/// Like the consumer, the stream keeps the database open. It ends only if the database stops because
/// a callback has panicked.
#[must_use = "a stream does nothing unless it is polled"]
pub struct ConsumerStream {
    consumer: Consumer,
    /// Set while waiting at the end of the log. Resolves to false if the writer has stopped.
    next_commit: Option<Pin<Box<dyn Future<Output = bool> + Send + Sync>>>,
}

impl ConsumerStream {
    /// See [`Consumer::done`].
    pub fn done(&mut self, event: &Delivery) -> Result<(), Error> {
        self.consumer.done(event)
    }
}

impl Stream for ConsumerStream {
    type Item = Result<Delivery, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(next_commit) = &mut self.next_commit {
                let is_open = ready!(next_commit.as_mut().poll(context));
                self.next_commit = None;
                if !is_open {
                    return Poll::Ready(None);
                }
            }
            if let Some(item) = self.consumer.poll().transpose() {
                return Poll::Ready(Some(item));
            }
            // The clone knows which commit the consumer saw last, so it misses none.
            let mut committed = self.consumer.committed.clone();
            self.next_commit = Some(Box::pin(async move { committed.changed().await.is_ok() }));
        }
    }
}

impl fmt::Debug for ConsumerStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConsumerStream").field("consumer", &self.consumer).finish_non_exhaustive()
    }
}
