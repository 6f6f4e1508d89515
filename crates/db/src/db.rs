//! The handle of a database: opening, writing and one-time queries.

use std::collections::HashSet;
use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::{fmt, slice};

use bip340_batch::Verifier;
use parking_lot::Mutex;
use serde_json::{Map, Value};
use tokio::runtime::Runtime;
use tokio::sync::{oneshot, watch};
use zeolite_mirror::RecentIds;
use zeolite_proto::{
    Event, EventError, EventId, EventParser, EventRef, Filter, Outcome, Seq, Timestamp, Verified,
    Viewer,
};
use zeolite_store::{Duplicates, ReadError, Scan, SliceBudget, Store};

use crate::limits::{BATCH_EVENTS, DELETED_IDS_MAX, VERIFIER_KEYS_MAX};
use crate::subscriptions::Subscriptions;
use crate::writer::{Checked, Reply, Writer, WriterIn};
use crate::{Error, Options, consumer};

/// A database of events in one directory. Cheap to clone, and usable from any thread.
///
/// It closes when the last clone, [`Consumer`](crate::Consumer) and
/// [`SyncHandle`](crate::SyncHandle) are dropped. Methods take one filter or a list of them.
#[derive(Clone)]
pub struct Db {
    pub(crate) shared: Arc<Shared>,
    writer: Arc<WriterGuard>,
}

/// The state that handles, the writer and syncs share.
pub(crate) struct Shared {
    pub(crate) store: Store,
    pub(crate) options: Options,
    pub(crate) subscriptions: Arc<Subscriptions>,
    /// The log is committed up to here.
    pub(crate) committed: watch::Receiver<Seq>,
    /// The names of open consumers.
    pub(crate) consumers: Mutex<HashSet<String>>,
    /// Events before this `created_at` were evicted for the size bound.
    pub(crate) evicted_before: AtomicU64,
    /// Stored events that were deleted lately.
    pub(crate) deleted: Mutex<RecentIds>,
    /// Started by the first sync, and stopped by the writer.
    pub(crate) runtime: Mutex<Option<Runtime>>,
    verifier: Verifier,
    /// Needs no bound, since senders wait for their replies.
    inbox: mpsc::Sender<WriterIn>,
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

    pub fn open_with(dir: impl AsRef<Path>, options: Options) -> Result<Self, Error> {
        supported(&options.keep)?;
        let (store, admitter, committer) = zeolite_store::open(dir.as_ref(), options.of_store())?;
        let ceiling = store.snapshot()?.ceiling();
        consumer::rewind_cursors(store.dir(), ceiling)?;
        let (inbox, messages) = mpsc::channel();
        let committed = watch::Sender::new(ceiling);
        let shared = Arc::new(Shared {
            store,
            options,
            subscriptions: Arc::default(),
            committed: committed.subscribe(),
            consumers: Mutex::default(),
            evicted_before: AtomicU64::new(0),
            deleted: Mutex::new(RecentIds::new(DELETED_IDS_MAX)),
            runtime: Mutex::default(),
            verifier: Verifier::new(VERIFIER_KEYS_MAX),
            inbox: inbox.clone(),
        });
        let writer = Writer { shared: Arc::clone(&shared), admitter, committer, committed };
        let thread = thread::Builder::new().name("zeolite-writer".into());
        let thread = Some(thread.spawn(move || writer.run(&messages)).map_err(Error::Thread)?);
        Ok(Self { shared, writer: Arc::new(WriterGuard { inbox, thread }) })
    }

    /// Verifies an event and stores it. Blocks until it is durable and all feeds show it.
    pub fn insert(&self, json: impl AsRef<str>) -> Result<Outcome, Error> {
        Ok(self.insert_all([json])?.remove(0))
    }

    /// Like [`Self::insert`] for each event in order, but faster: events share the check of their
    /// signatures and the wait for the disk. After an error some of them may be stored.
    pub fn insert_all(
        &self,
        events: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> Result<Vec<Outcome>, Error> {
        let mut parser = EventParser::new();
        let parse = |json: _| parser.parse(AsRef::as_ref(&json)).map_err(invalid);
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
        let members = serde_json::from_str::<Map<_, _>>(json.as_ref());
        let members = members.map_err(|error| EventError::Json(error.to_string()));
        let event = members.and_then(|mut members| {
            members.insert("sig".into(), "00".repeat(64).into());
            EventParser::new().parse(&Value::from(members).to_string())
        });
        let batch = vec![event.map(Verified::trusted).map_err(invalid)];
        Ok(self.write(|reply| WriterIn::Insert(batch, reply))?.remove(0))
    }

    /// Removes the events that [`Self::query`] returns, and counts them. They can be stored again.
    pub fn remove(&self, filters: impl AsRef<[Filter]>) -> Result<usize, Error> {
        let filters = supported(&filters)?.to_vec();
        self.write(|reply| WriterIn::Remove(filters, reply))
    }

    /// Removes expired events now (NIP-40). A timer does the same every second.
    pub fn expire(&self) -> Result<(), Error> {
        self.write(WriterIn::Expire)
    }

    /// The newest matches of each filter up to its limit: newest first, then lowest id first.
    pub fn query(&self, filters: impl AsRef<[Filter]>) -> Result<Vec<Event>, Error> {
        Ok(self.shared.query(supported(&filters)?)?)
    }

    /// The number of events that match, without regard to limits.
    pub fn count(&self, filters: impl AsRef<[Filter]>) -> Result<u64, Error> {
        let (store, viewer) = (&self.shared.store, Viewer::of_everything().into());
        let (filters, now) = (supported(&filters)?, self.shared.now());
        Ok(zeolite_store::count(store, filters, &viewer, now, &mut |_| true)?.unwrap_or_default())
    }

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

impl Shared {
    pub(crate) fn now(&self) -> Timestamp {
        (self.options.clock)()
    }

    /// Passes the matches of one moment to `sink` until it returns false.
    pub(crate) fn scan(
        &self,
        filters: &[Filter],
        mut sink: impl FnMut(Seq, EventRef<'_>) -> bool,
    ) -> Result<(), ReadError> {
        let mut scan = Scan::of_everything(&self.store, filters);
        scan.slice(self.now(), SliceBudget::UNLIMITED, &mut sink).map(drop)
    }

    fn query(&self, filters: &[Filter]) -> Result<Vec<Event>, ReadError> {
        let mut events = Vec::new();
        self.scan(filters, |_, event| {
            events.push(Event::from_stored(event));
            true
        })?;
        Ok(events)
    }

    /// The store as feeds read it.
    pub(crate) fn source(&self) -> impl Fn(&Filter) -> Result<Vec<Event>, ReadError> {
        |filter| self.query(slice::from_ref(filter))
    }

    /// Checks the signatures of the events that are not refused already.
    pub(crate) fn verify(&self, events: Vec<Result<Event, Outcome>>) -> Vec<Checked> {
        let unchecked = events.iter().flatten().cloned().collect();
        let verify_batch = |signed: &[_]| self.verifier.verify_batch(signed);
        let checked = self.store.verify_new(unchecked, self.now(), Duplicates::Keep, verify_batch);
        let mut checked = checked.into_iter();
        let mut next = |_| checked.next().expect("each event has a result");
        events.into_iter().map(|event| event.and_then(&mut next)).collect()
    }

    /// Sends a message to the writer at once. The future gives the reply.
    pub(crate) fn send<T: Send + 'static, M: FnOnce(Reply<T>) -> WriterIn>(
        &self,
        message: M,
    ) -> impl Future<Output = Result<T, Error>> + Send + use<T, M> {
        let (reply, replied) = oneshot::channel();
        // If the writer has ended, this drops `reply`.
        _ = self.inbox.send(message(Box::new(move |result| _ = reply.send(result))));
        async { replied.await.unwrap_or(Err(Error::Closed)) }
    }
}

pub(crate) fn invalid(error: EventError) -> Outcome {
    Outcome::Invalid(error.into())
}

/// Refuses a search: ignoring it would match more than was meant.
pub(crate) fn supported(filters: &impl AsRef<[Filter]>) -> Result<&[Filter], Error> {
    let filters = filters.as_ref();
    let has_search = filters.iter().any(|filter| filter.search.is_some());
    if has_search { Err(Error::Search) } else { Ok(filters) }
}
