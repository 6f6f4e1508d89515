//! The handle of a database: opening, writing and one-time queries.

use std::fmt;
use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bip340_batch::Verifier;
use parking_lot::Mutex;
use serde_json::{Map, Value};
use tokio::sync::watch;
use zeolite_proto::{
    Event, EventError, EventId, EventParser, Filter, IntoEvent, Outcome, Verified, Viewer,
};

use crate::cursor::rewind_cursors;
use crate::error::Error;
use crate::inbox::{Reply, WriterIn};
use crate::limits::{BATCH_EVENTS, VERIFIER_KEYS_MAX};
use crate::options::Options;
use crate::shared::Shared;
use crate::writer;

/// A database of events in one directory. Cheap to clone, and usable from any thread.
///
/// It closes when the last clone, [`Consumer`](crate::Consumer), `SyncHandle` and `CollectHandle` are
/// dropped, or by [`Self::close`]. Methods take one filter or a list of them.
#[derive(Clone)]
pub struct Db {
    pub(crate) shared: Arc<Shared>,
    writer: Arc<WriterGuard>,
    /// Disconnects once the writer and the shared state are dropped, which closes all files.
    released: crossbeam_channel::Receiver<()>,
}

/// Stops the writer when it is dropped.
struct WriterGuard {
    inbox: mpsc::Sender<WriterIn>,
    thread: Option<JoinHandle<()>>,
}

impl WriterGuard {
    fn is_current_thread(&self) -> bool {
        self.thread.as_ref().is_some_and(|writer| writer.thread().id() == thread::current().id())
    }
}

impl Drop for WriterGuard {
    fn drop(&mut self) {
        let _has_ended = self.inbox.send(WriterIn::Close);
        if !self.is_current_thread() {
            let _panic_was_printed = self.thread.take().map(JoinHandle::join);
        }
    }
}

impl Db {
    /// Opens the database in `dir`, and creates it if there is none. Fails if it is open already.
    pub fn open(dir: impl AsRef<Path>) -> Result<Self, Error> {
        Self::open_with(dir, Options::default())
    }

    /// Like [`Self::open`], with custom options.
    pub fn open_with(dir: impl AsRef<Path>, options: Options) -> Result<Self, Error> {
        check_supported(&options.keep)?;
        let (store, admitter, committer) =
            zeolite_store::open(dir.as_ref(), options.store_options(dir.as_ref()))?;
        let ceiling = store.snapshot()?.ceiling();
        rewind_cursors(store.dir(), ceiling)?;
        let (inbox, messages) = mpsc::channel();
        let committed = watch::Sender::new(ceiling);
        let (in_use, released) = crossbeam_channel::bounded(0);
        let shared = Arc::new(Shared {
            store,
            options,
            subscriptions: Arc::default(),
            committed: committed.subscribe(),
            consumers: Mutex::default(),
            evicted_before: AtomicU64::new(0),
            deleted: Mutex::default(),
            runtime: Mutex::default(),
            #[cfg(feature = "sync")]
            downloads: crate::downloads::Downloads::default(),
            verifier: Verifier::new(VERIFIER_KEYS_MAX),
            inbox: inbox.clone(),
            _in_use: in_use.clone(),
        });
        let for_writer = Arc::clone(&shared);
        let thread = thread::Builder::new().name("zeolite-writer".into());
        let run = move || {
            writer::run(for_writer, admitter, committer, committed, &messages);
            drop(in_use);
        };
        let thread = Some(thread.spawn(run).map_err(Error::Thread)?);
        Ok(Self { shared, writer: Arc::new(WriterGuard { inbox, thread }), released })
    }

    /// Closes the database for all its handles, and blocks until its directory can be opened again or deleted.
    ///
    /// Earlier writes are completed. Later ones fail with [`Error::Closed`], and feeds and syncs end. Clones and
    /// other handles keep the files open until they are dropped, so this fails with [`Error::StillOpen`] if one
    /// is left after `timeout`.
    pub fn close(self, timeout: Duration) -> Result<(), Error> {
        let released = self.released.clone();
        let _has_ended = self.shared.inbox.send(WriterIn::Close);
        drop(self);
        match released.recv_timeout(timeout) {
            Err(crossbeam_channel::RecvTimeoutError::Disconnected) => Ok(()),
            _ => Err(Error::StillOpen),
        }
    }

    /// Verifies an [`Event`] or its JSON, and stores it. Blocks until it is durable and all feeds
    /// show it.
    pub fn insert(&self, event: impl IntoEvent) -> Result<Outcome, Error> {
        Ok(self.insert_all([event])?.remove(0))
    }

    /// Like calling [`Self::insert`] for each event in order, but faster, because signature checks
    /// and commits are batched. After an error, some of the events may be stored.
    pub fn insert_all(
        &self,
        events: impl IntoIterator<Item = impl IntoEvent>,
    ) -> Result<Vec<Outcome>, Error> {
        let mut parser = EventParser::new();
        let parse = |event| IntoEvent::into_event(event, &mut parser).map_err(invalid);
        let mut events = events.into_iter().map(parse).peekable();
        let mut outcomes = Vec::new();
        while events.peek().is_some() {
            let batch = self.shared.verify(events.by_ref().take(BATCH_EVENTS).collect());
            outcomes.extend(self.write(|reply| WriterIn::Insert(batch, reply))?);
        }
        Ok(outcomes)
    }

    /// Stores an event without its signature, such as an unwrapped message (NIP-59). Its id is checked.
    ///
    /// The caller must have checked the author: for a message, that `pubkey` is that of the seal. The
    /// event replaces and deletes others like a signed one.
    pub fn insert_unsigned(&self, json: impl AsRef<str>) -> Result<Outcome, Error> {
        let fields = serde_json::from_str::<Map<_, _>>(json.as_ref());
        let fields = fields.map_err(|error| EventError::Json(error.to_string()));
        let event = fields.and_then(|mut fields| {
            fields.insert("sig".into(), "00".repeat(64).into());
            EventParser::new().parse(&Value::from(fields).to_string())
        });
        let batch = vec![event.map(Verified::trusted).map_err(invalid)];
        Ok(self.write(|reply| WriterIn::Insert(batch, reply))?.remove(0))
    }

    /// Removes the events that [`Self::query`] returns, and counts them. They can be stored again.
    pub fn remove(&self, filters: impl AsRef<[Filter]>) -> Result<usize, Error> {
        let filters = check_supported(&filters)?.to_vec();
        self.write(|reply| WriterIn::Remove(filters, reply))
    }

    /// Removes expired events now (NIP-40). A timer does the same every second.
    pub fn expire(&self) -> Result<(), Error> {
        self.write(WriterIn::Expire)
    }

    /// The newest matches of each filter up to its limit: newest first, then lowest id first.
    pub fn query(&self, filters: impl AsRef<[Filter]>) -> Result<Vec<Event>, Error> {
        Ok(self.shared.query(check_supported(&filters)?)?)
    }

    /// The number of events that match, without regard to limits.
    pub fn count(&self, filters: impl AsRef<[Filter]>) -> Result<u64, Error> {
        let (store, viewer) = (&self.shared.store, Viewer::of_everything().into());
        let (filters, now) = (check_supported(&filters)?, self.shared.now());
        Ok(zeolite_store::count(store, filters, &viewer, now, &mut |_| true)?.unwrap_or_default())
    }

    /// The stored event with this id.
    pub fn get(&self, id: EventId) -> Result<Option<Event>, Error> {
        Ok(self.query(Filter::new().ids([id]))?.pop())
    }

    /// Sends a message to the writer, and blocks until it replies.
    fn write<T: Send + 'static>(
        &self,
        message: impl FnOnce(Reply<T>) -> WriterIn,
    ) -> Result<T, Error> {
        if self.writer.is_current_thread() {
            return Err(Error::WriteInCallback);
        }
        let (reply, replied) = mpsc::sync_channel(1);
        let message = message(Box::new(move |result| _ = reply.send(result)));
        self.shared.inbox.send(message).map_err(|_| Error::Closed)?;
        replied.recv().unwrap_or(Err(Error::Closed))
    }
}

impl fmt::Debug for Db {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Db").field(&self.shared.store.dir()).finish()
    }
}

pub(crate) fn invalid(error: EventError) -> Outcome {
    Outcome::Invalid(error.into())
}

/// Rejects filters with `search`, since ignoring that field would match too many events.
pub(crate) fn check_supported(filters: &impl AsRef<[Filter]>) -> Result<&[Filter], Error> {
    let filters = filters.as_ref();
    let has_search = filters.iter().any(|filter| filter.search.is_some());
    if has_search { Err(Error::Search) } else { Ok(filters) }
}
