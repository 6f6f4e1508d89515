//! Observers: each change of the stored events, one by one.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_core::Stream;
use zeolite_proto::{Event, Filter};

use crate::db::{Db, check_supported};
use crate::error::Error;
use crate::live::{Change, SubscriberKey};
use crate::subscriptions::{Mailbox, Predicate, Subscriptions};

impl Db {
    /// Observes every later change of matching events. A replacement matches if either version does.
    /// Limits have no effect. An event that is added and removed within one write is not reported.
    pub fn observe(&self, filters: impl AsRef<[Filter]>) -> Result<Observer, Error> {
        Ok(self.observer(check_supported(&filters)?, Box::new(|_| true)))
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
        let subscriptions = Arc::clone(&self.shared.subscriptions);
        let mailbox = Arc::new(Mailbox::new(predicate));
        let key = subscriptions.observers.lock().insert(filters.into(), Arc::clone(&mailbox));
        Observer { subscriptions, key, mailbox }
    }
}

/// Receives single changes, in the order of the writes.
///
/// An observer never blocks the writer. Beyond 16,384 unread changes, the oldest are dropped; the
/// next read fails with [`Error::Lagged`], and later reads continue.
pub struct Observer {
    subscriptions: Arc<Subscriptions>,
    key: SubscriberKey,
    mailbox: Arc<Mailbox>,
}

impl Observer {
    /// The next change, if there is one.
    pub fn poll(&self) -> Result<Option<Change>, Error> {
        self.mailbox.pop()
    }

    /// Waits for the next change. `None` when the database is closed. Cancelling loses nothing.
    pub async fn next(&self) -> Result<Option<Change>, Error> {
        self.subscriptions.wait(&self.mailbox.signal, || self.poll().transpose()).await.transpose()
    }

    /// Like [`Feed::on_change`](crate::Feed::on_change). After each call, poll until there is no change.
    pub fn on_change(&self, wake: impl Fn() + Send + Sync + 'static) {
        self.mailbox.signal.set_callback(Arc::new(wake));
    }

    /// Turns the observer into a [`Stream`] of its changes.
    pub fn into_stream(self) -> ObserverStream {
        ObserverStream { observer: self }
    }
}

impl fmt::Debug for Observer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Observer").finish_non_exhaustive()
    }
}

impl Drop for Observer {
    fn drop(&mut self) {
        self.subscriptions.observers.lock().remove(self.key);
    }
}

/// The changes of an [`Observer`]. The stream continues after [`Error::Lagged`], and ends when the
/// database is closed and all changes were read.
#[derive(Debug)]
#[must_use = "a stream does nothing unless it is polled"]
pub struct ObserverStream {
    observer: Observer,
}

impl Stream for ObserverStream {
    type Item = Result<Change, Error>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Observer { subscriptions, mailbox, .. } = &self.observer;
        subscriptions.poll_next(&mailbox.signal, context, || mailbox.pop().transpose())
    }
}
