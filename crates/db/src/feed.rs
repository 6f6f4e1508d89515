//! Feeds: query results that stay up to date.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::{fmt, mem};

use futures_core::Stream;
use parking_lot::Mutex;
use zeolite_proto::{Event, Filter};

use crate::db::{Db, check_supported};
use crate::error::Error;
use crate::live::{Diff, SubscriberKey};
use crate::subscriptions::{Signal, Subscriptions};

impl Db {
    /// Opens a feed: the result of [`Self::query`], kept up to date.
    ///
    /// All rows are in memory, and updates of other feeds wait while they are first read. Give each
    /// filter a `limit`.
    ///
    /// Opening a feed costs one query. A new event costs CPU time only for the feeds that it
    /// changes, no matter how many feeds are open. Writes wait for those feeds to be updated, so
    /// many timelines that share the same busy authors will slow writes down.
    pub fn live(&self, filters: impl AsRef<[Filter]>) -> Result<Feed, Error> {
        let filters: Arc<[Filter]> = check_supported(&filters)?.into();
        let subscriptions = Arc::clone(&self.shared.subscriptions);
        let signal = Arc::new(Signal::raised());
        let source = |filter: &Filter| self.shared.matches(filter);
        let key =
            subscriptions.feeds.lock().open(Arc::clone(&filters), Arc::clone(&signal), source)?;
        Ok(Feed { subscriptions, key, filters, signal, seen: Mutex::default() })
    }
}

/// A query result that stays up to date.
///
/// A feed queues no changes: it keeps only the current rows and the rows last seen, initially none.
/// A reader that falls behind gets a single combined diff.
///
/// A feed is also a [`Stream`] of the differences that [`Self::changed`] returns.
pub struct Feed {
    subscriptions: Arc<Subscriptions>,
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

    /// Returns the changes since the last read, if any. Cheap enough to call on every UI frame.
    pub fn poll(&self) -> Option<Diff> {
        let mut seen = self.seen.lock();
        Diff::between(&self.advance(&mut seen)?, &seen)
    }

    /// Waits for a difference. `None` when the database is closed. Cancelling loses nothing.
    pub async fn changed(&self) -> Option<Diff> {
        self.subscriptions.wait(&self.signal, || self.poll()).await
    }

    /// Calls `wake` when [`Self::poll`] may have a difference, and not again until the feed was read.
    /// `wake` runs on the writer's thread, or at once if the feed is unread. It must be quick, and may
    /// read the database but not write.
    pub fn on_change(&self, wake: impl Fn() + Send + Sync + 'static) {
        self.signal.set_callback(Arc::new(wake));
    }

    /// Brings `seen` up to date. Returns the earlier rows, unless nothing has changed.
    fn advance(&self, seen: &mut Vec<Event>) -> Option<Vec<Event>> {
        self.signal
            .lower()
            .then(|| mem::replace(seen, self.subscriptions.feeds.lock().rows(self.key)))
    }
}

/// The stream ends when the database is closed and the last difference was read.
impl Stream for Feed {
    type Item = Diff;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Diff>> {
        self.subscriptions.poll_next(&self.signal, context, || self.poll())
    }
}

impl fmt::Debug for Feed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Feed").field("filters", &self.filters).finish_non_exhaustive()
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.subscriptions.feeds.lock().close(self.key);
    }
}
