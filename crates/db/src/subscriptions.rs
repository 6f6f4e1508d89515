//! The open feeds and observers of a database, and how the writer wakes their readers.
//!
//! Callbacks of the application are never called or dropped under a lock, so they may read the
//! database and open or drop subscriptions.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use tokio::sync::Notify;
use zeolite_proto::{Event, Filter};
use zeolite_store::ReadError;

use crate::error::Error;
use crate::limits::OBSERVER_CHANGES_MAX;
use crate::live::{Change, Feeds, Subscribers};

/// Loads a feed's rows: the newest matches of a filter, up to its limit.
type Query<'a> = &'a dyn Fn(&Filter) -> Result<Vec<Event>, ReadError>;

#[derive(Default)]
pub(crate) struct Subscriptions {
    pub(crate) feeds: Mutex<Feeds<Arc<Signal>>>,
    pub(crate) observers: Mutex<Subscribers<Arc<Mailbox>>>,
    is_closed: AtomicBool,
}

impl Subscriptions {
    pub(crate) fn publish(&self, changes: &[Change], query: Query<'_>) {
        self.update_feeds(changes, query, |_| {});
        let mut found = Vec::new();
        for change in changes {
            let events = || change.added().into_iter().chain(change.removed());
            for event in events() {
                let add = |key, mailbox: &mut _, _| found.push((key, Arc::clone(mailbox)));
                self.observers.lock().matching(event, add);
            }
            found.sort_unstable_by_key(|(key, _)| *key);
            found.dedup_by_key(|(key, _)| *key);
            for (_, mailbox) in found.drain(..) {
                if events().any(&mailbox.predicate) {
                    mailbox.push(change);
                }
            }
        }
    }

    /// Queries all feeds again.
    pub(crate) fn reload(&self, query: Query<'_>) {
        self.update_feeds(&[], query, Feeds::invalidate);
    }

    fn update_feeds(
        &self,
        changes: &[Change],
        query: Query<'_>,
        first: fn(&mut Feeds<Arc<Signal>>),
    ) {
        let mut changed = Vec::new();
        let mut feeds = self.feeds.lock();
        first(&mut feeds);
        let applied = feeds.apply(changes, query, |feed| changed.push(Arc::clone(feed)));
        drop(feeds);
        if let Err(error) = applied {
            tracing::error!(%error, "a feed could not be refilled; retrying");
        }
        changed.iter().for_each(|signal| signal.raise());
    }

    pub(crate) fn close(&self) {
        self.is_closed.store(true, SeqCst);
        let feeds: Vec<_> = self.feeds.lock().values().cloned().collect();
        feeds.iter().for_each(|signal| signal.wake_tasks());
        let observers: Vec<_> = self.observers.lock().values().cloned().collect();
        observers.iter().for_each(|mailbox| mailbox.signal.wake_tasks());
    }

    /// Waits until `poll` gives a value. `None` if there is none and the database is closed.
    pub(crate) async fn wait<T>(&self, signal: &Signal, poll: impl Fn() -> Option<T>) -> Option<T> {
        loop {
            let (raised, is_closed) = (signal.tasks.notified(), self.is_closed.load(SeqCst));
            match poll() {
                None if !is_closed => raised.await,
                value => return value,
            }
        }
    }

    /// The polling form of [`Self::wait`]. Supports only one stream per signal.
    pub(crate) fn poll_next<T>(
        &self,
        signal: &Signal,
        context: &Context<'_>,
        poll: impl FnOnce() -> Option<T>,
    ) -> Poll<Option<T>> {
        // The waker is set first, so that a change or the end after this line wakes the task.
        let _earlier = signal.stream.lock().replace(context.waker().clone());
        let is_closed = self.is_closed.load(SeqCst);
        match poll() {
            None if !is_closed => Poll::Pending,
            value => Poll::Ready(value),
        }
    }
}

/// An edge-triggered notification: wakes a reader once, and is rearmed when the reader reads.
#[derive(Default)]
pub(crate) struct Signal {
    is_raised: AtomicBool,
    /// Wakes the tasks that wait in an async method.
    tasks: Notify,
    /// Wakes the task that polled the reader as a stream.
    stream: Mutex<Option<Waker>>,
    callback: Mutex<Option<Arc<dyn Fn() + Send + Sync>>>,
}

impl Signal {
    /// The signal of a reader that has something to read from the start.
    pub(crate) fn raised() -> Self {
        Self { is_raised: true.into(), ..Self::default() }
    }

    fn raise(&self) {
        if self.is_raised.swap(true, SeqCst) {
            return;
        }
        self.wake_tasks();
        let callback = self.callback.lock().clone();
        if let Some(callback) = callback {
            callback();
        }
    }

    fn wake_tasks(&self) {
        self.tasks.notify_waiters();
        let stream = self.stream.lock().take();
        if let Some(waker) = stream {
            waker.wake();
        }
    }

    /// Returns whether it was raised. Call it before reading, so that no change is missed.
    pub(crate) fn lower(&self) -> bool {
        self.is_raised.swap(false, SeqCst)
    }

    pub(crate) fn set_callback(&self, callback: Arc<dyn Fn() + Send + Sync>) {
        let _earlier = self.callback.lock().replace(Arc::clone(&callback));
        if self.is_raised.load(SeqCst) {
            callback();
        }
    }
}

pub(crate) type Predicate = Box<dyn Fn(&Event) -> bool + Send + Sync>;

pub(crate) struct Mailbox {
    predicate: Predicate,
    unread: Mutex<Unread>,
    pub(crate) signal: Signal,
}

#[derive(Default)]
struct Unread {
    changes: VecDeque<Change>,
    /// Changes that were dropped before these.
    missed: u64,
}

impl Mailbox {
    pub(crate) fn new(predicate: Predicate) -> Self {
        Self { predicate, unread: Mutex::default(), signal: Signal::default() }
    }

    /// Takes the oldest unread change, or first reports how many were dropped before it.
    pub(crate) fn pop(&self) -> Result<Option<Change>, Error> {
        self.signal.lower();
        let mut unread = self.unread.lock();
        match mem::take(&mut unread.missed) {
            0 => Ok(unread.changes.pop_front()),
            missed => Err(Error::Lagged(missed)),
        }
    }

    fn push(&self, change: &Change) {
        let mut unread = self.unread.lock();
        if unread.changes.len() == OBSERVER_CHANGES_MAX {
            unread.changes.pop_front();
            unread.missed += 1;
        }
        unread.changes.push_back(change.clone());
        drop(unread);
        self.signal.raise();
    }
}
