//! Feeds and observers, and how the writer wakes their readers.
//!
//! Callbacks of the application are never called or dropped under a lock, so they may read the
//! database and open or drop subscriptions.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use parking_lot::Mutex;
use tokio::sync::Notify;
use zeolite_live::{Change, Diff, Feeds, SubscriberKey, Subscribers};
use zeolite_proto::{Event, Filter};

use crate::db::{Shared, supported};
use crate::limits::OBSERVER_CHANGES_MAX;
use crate::{Db, Error};

#[derive(Default)]
pub(crate) struct Subscriptions {
    feeds: Mutex<Feeds<Arc<Signal>>>,
    observers: Mutex<Subscribers<Arc<Mailbox>>>,
    is_closed: AtomicBool,
}

impl Subscriptions {
    pub(crate) fn publish(&self, changes: &[Change], shared: &Shared) {
        self.update_feeds(changes, shared, |_| {});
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
    pub(crate) fn reload(&self, shared: &Shared) {
        self.update_feeds(&[], shared, Feeds::invalidate);
    }

    fn update_feeds(
        &self,
        changes: &[Change],
        shared: &Shared,
        first: fn(&mut Feeds<Arc<Signal>>),
    ) {
        let mut changed = Vec::new();
        let mut feeds = self.feeds.lock();
        first(&mut feeds);
        let applied = feeds.apply(changes, shared.source(), |feed| changed.push(Arc::clone(feed)));
        drop(feeds);
        if let Err(error) = applied {
            tracing::error!(%error, "a feed was not refilled; this is tried again");
        }
        changed.iter().for_each(|signal| signal.raise());
    }

    pub(crate) fn close(&self) {
        self.is_closed.store(true, SeqCst);
        self.feeds.lock().values().for_each(|signal| signal.tasks.notify_waiters());
        self.observers.lock().values().for_each(|mailbox| mailbox.signal.tasks.notify_waiters());
    }

    /// Waits until `poll` gives a value. `None` if there is none and the database is closed.
    async fn wait<T>(&self, signal: &Signal, poll: impl Fn() -> Option<T>) -> Option<T> {
        loop {
            let (raised, is_closed) = (signal.tasks.notified(), self.is_closed.load(SeqCst));
            match poll() {
                None if !is_closed => raised.await,
                value => return value,
            }
        }
    }
}

/// Wakes a reader once, and again only after it has read.
#[derive(Default)]
struct Signal {
    is_raised: AtomicBool,
    tasks: Notify,
    callback: Mutex<Option<Arc<dyn Fn() + Send + Sync>>>,
}

impl Signal {
    fn raise(&self) {
        if self.is_raised.swap(true, SeqCst) {
            return;
        }
        self.tasks.notify_waiters();
        let callback = self.callback.lock().clone();
        if let Some(callback) = callback {
            callback();
        }
    }

    /// Returns whether it was raised. Call it before reading, so that no change is missed.
    fn lower(&self) -> bool {
        self.is_raised.swap(false, SeqCst)
    }

    fn set_callback(&self, callback: Arc<dyn Fn() + Send + Sync>) {
        let _earlier = self.callback.lock().replace(Arc::clone(&callback));
        if self.is_raised.load(SeqCst) {
            callback();
        }
    }
}

impl Db {
    /// Opens a feed: the result of [`Self::query`], kept up to date.
    ///
    /// All rows are in memory, and updates of other feeds wait while they are first read. Give each
    /// filter a `limit`.
    pub fn live(&self, filters: impl AsRef<[Filter]>) -> Result<Feed, Error> {
        let filters: Arc<[Filter]> = supported(&filters)?.into();
        let all = Arc::clone(&self.shared.subscriptions);
        let signal = Arc::new(Signal { is_raised: true.into(), ..Signal::default() });
        let source = self.shared.source();
        let key = all.feeds.lock().open(Arc::clone(&filters), Arc::clone(&signal), source)?;
        Ok(Feed { all, key, filters, signal, seen: Mutex::default() })
    }

    /// Observes every later change of matching events. A replacement matches if either version does.
    /// Limits have no effect.
    pub fn observe(&self, filters: impl AsRef<[Filter]>) -> Result<Observer, Error> {
        Ok(self.observer(supported(&filters)?, Box::new(|_| true)))
    }

    /// Like [`Self::observe`], for conditions that a filter cannot express. The predicate runs on the
    /// writer's thread for every event, so it must be quick.
    pub fn observe_with(
        &self,
        predicate: impl Fn(&Event) -> bool + Send + Sync + 'static,
    ) -> Observer {
        self.observer(&[Filter::new()], Box::new(predicate))
    }

    fn observer(&self, filters: &[Filter], predicate: Predicate) -> Observer {
        let all = Arc::clone(&self.shared.subscriptions);
        let (unread, signal) = Default::default();
        let mailbox = Arc::new(Mailbox { predicate, unread, signal });
        let key = all.observers.lock().insert(filters.into(), Arc::clone(&mailbox));
        Observer { all, key, mailbox }
    }
}

/// A query result that stays up to date.
///
/// It keeps the current rows and those that its reader saw last, and no queue. A reader that was away
/// gets one difference. At first the reader has seen no rows.
pub struct Feed {
    all: Arc<Subscriptions>,
    key: SubscriberKey,
    filters: Arc<[Filter]>,
    signal: Arc<Signal>,
    seen: Mutex<Vec<Event>>,
}

impl Feed {
    pub fn filters(&self) -> &[Filter] {
        &self.filters
    }

    /// The current rows: newest first, then lowest id first. The next difference starts from them.
    pub fn events(&self) -> Vec<Event> {
        let mut seen = self.seen.lock();
        self.advance(&mut seen);
        seen.clone()
    }

    /// The difference to the rows last seen, if there is one. Cheap enough for every frame.
    pub fn poll(&self) -> Option<Diff> {
        let mut seen = self.seen.lock();
        Diff::between(&self.advance(&mut seen)?, &seen)
    }

    /// Waits for a difference. `None` when the database is closed. Cancelling loses nothing.
    pub async fn changed(&self) -> Option<Diff> {
        self.all.wait(&self.signal, || self.poll()).await
    }

    /// Calls `wake` when [`Self::poll`] may have a difference, and not again until the feed was read.
    /// It runs on the writer's thread, or at once if the feed is unread. It must be quick.
    pub fn on_change(&self, wake: impl Fn() + Send + Sync + 'static) {
        self.signal.set_callback(Arc::new(wake));
    }

    /// Brings `seen` up to date. Returns the earlier rows, unless nothing has changed.
    fn advance(&self, seen: &mut Vec<Event>) -> Option<Vec<Event>> {
        self.signal.lower().then(|| mem::replace(seen, self.all.feeds.lock().rows(self.key)))
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.all.feeds.lock().close(self.key);
    }
}

type Predicate = Box<dyn Fn(&Event) -> bool + Send + Sync>;

struct Mailbox {
    predicate: Predicate,
    unread: Mutex<Unread>,
    signal: Signal,
}

#[derive(Default)]
struct Unread {
    changes: VecDeque<Change>,
    /// Changes that were dropped before these.
    missed: u64,
}

impl Mailbox {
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

/// Receives single changes, in the order of the writes.
///
/// The writer never waits for it. Of more than 16,384 unread changes the oldest are dropped; the next
/// read fails with [`Error::Lagged`], and later reads continue.
pub struct Observer {
    all: Arc<Subscriptions>,
    key: SubscriberKey,
    mailbox: Arc<Mailbox>,
}

impl Observer {
    /// The next change, if there is one.
    pub fn poll(&self) -> Result<Option<Change>, Error> {
        self.mailbox.signal.lower();
        let mut unread = self.mailbox.unread.lock();
        match mem::take(&mut unread.missed) {
            0 => Ok(unread.changes.pop_front()),
            missed => Err(Error::Lagged(missed)),
        }
    }

    /// Waits for the next change. `None` when the database is closed. Cancelling loses nothing.
    pub async fn next(&self) -> Result<Option<Change>, Error> {
        self.all.wait(&self.mailbox.signal, || self.poll().transpose()).await.transpose()
    }

    /// Like [`Feed::on_change`]. After each call, poll until there is no change.
    pub fn on_change(&self, wake: impl Fn() + Send + Sync + 'static) {
        self.mailbox.signal.set_callback(Arc::new(wake));
    }
}

impl Drop for Observer {
    fn drop(&mut self) {
        self.all.observers.lock().remove(self.key);
    }
}
