//! Feeds new local events to mirrors that upload them.
//!
//! Stored events are read from the log when the fan-out signals new ones, so a slow mirror buffers
//! nothing and misses nothing. Ephemeral events come from the admitter through a bounded channel,
//! so a slow mirror loses the oldest.

use std::sync::Arc;

use tokio::sync::broadcast::error::{RecvError, TryRecvError};
use tokio::sync::{broadcast, mpsc, watch};
use zeolite_proto::{Event, Filter, Seq};
use zeolite_store::{ReadError, SliceBudget, Store};

use super::UploadView;
use crate::metrics::Metrics;

const BATCH_EVENTS_MAX: usize = 512;

/// The events that a mirror takes from the log.
#[derive(Clone)]
pub(super) struct LogSelection {
    pub view: UploadView,
    pub filter: Filter,
    /// Ranges of the log to leave out, as `(after, through)`.
    pub skipped: Vec<(u64, u64)>,
}

/// Tails the log after `sent`, until the receiver is dropped. `pack` makes the message, if any, for
/// the selected events up to a position.
pub(super) async fn forward_stored<T>(
    store: Store,
    mut newest: watch::Receiver<Seq>,
    mut sent: Seq,
    selection: LogSelection,
    events: mpsc::Sender<T>,
    pack: fn(Vec<Event>, Seq) -> Option<T>,
) -> Result<(), ReadError> {
    loop {
        let known = *newest.borrow_and_update();
        while sent < known {
            let (store, selection) = (store.clone(), selection.clone());
            let slice = tokio::task::spawn_blocking(move || read(&store, sent, known, &selection));
            // A join error means that the relay is shutting down.
            let Ok(slice) = slice.await else { return Ok(()) };
            let (reached, found) = slice?;
            // A failed commit leaves the log shorter than was announced.
            if reached == sent {
                break;
            }
            sent = reached;
            if let Some(message) = pack(found, reached)
                && events.send(message).await.is_err()
            {
                return Ok(());
            }
        }
        tokio::select! {
            changed = newest.changed() => if changed.is_err() { return Ok(()) },
            () = events.closed() => return Ok(()),
        }
    }
}

fn read(
    store: &Store,
    after: Seq,
    through: Seq,
    LogSelection { view, filter, skipped }: &LogSelection,
) -> Result<(Seq, Vec<Event>), ReadError> {
    let through = match skipped.iter().find(|(_, end)| after.0 < *end) {
        Some(&(start, end)) if start <= after.0 => return Ok((Seq(end), Vec::new())),
        Some(&(start, _)) => through.min(Seq(start)),
        None => through,
    };
    let budget = SliceBudget { events_max: BATCH_EVENTS_MAX, ..SliceBudget::UNLIMITED };
    let mut events = Vec::new();
    let reached = store.read_log(after, through, budget, &mut |_, event| {
        if filter.matches(event) && view.contains(event) {
            events.push(Event::from_stored(event));
        }
        true
    })?;
    Ok((reached, events))
}

/// Sends new ephemeral events in `view` that match `filter`, until the receiver is dropped.
pub(super) async fn forward_ephemeral(
    mut feed: broadcast::Receiver<Event>,
    metrics: Arc<Metrics>,
    view: UploadView,
    filter: Filter,
    events: mpsc::Sender<Vec<Event>>,
) {
    if filter.kinds.as_ref().is_some_and(|kinds| !kinds.iter().any(|kind| kind.is_ephemeral())) {
        return;
    }
    loop {
        let mut next = tokio::select! {
            next = feed.recv() => next,
            () = events.closed() => return,
        };
        let mut found = Vec::new();
        loop {
            match next {
                Ok(event) if filter.matches(event.view()) && view.contains(event.view()) => {
                    found.push(event)
                }
                Ok(_) => {}
                Err(RecvError::Lagged(dropped)) => {
                    metrics.live.ephemeral_dropped.increment(dropped);
                }
                Err(RecvError::Closed) => return,
            }
            if found.len() == BATCH_EVENTS_MAX {
                break;
            }
            next = match feed.try_recv() {
                Ok(event) => Ok(event),
                Err(TryRecvError::Lagged(dropped)) => Err(RecvError::Lagged(dropped)),
                Err(TryRecvError::Empty | TryRecvError::Closed) => break,
            };
        }
        if !found.is_empty() && events.send(found).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use zeolite_store::Options;
    use zeolite_testkit::{PATIENCE, temp_dir};

    use super::*;

    #[tokio::test]
    async fn feed_waits_if_the_log_ends_before_the_announced_seq() {
        let dir = temp_dir();
        let (store, ..) = zeolite_store::open(dir.path(), Options::default()).unwrap();
        let (_announcer, newest) = watch::channel(Seq(5));
        // The receiver is dropped at once, which the feed notices only while it waits.
        let (events, _) = mpsc::channel(1);
        let (view, filter) = (UploadView::unrestricted(), Filter::new());
        let selection = LogSelection { view, filter, skipped: Vec::new() };
        let feed = forward_stored(store, newest, Seq::ZERO, selection, events, |_, _| Some(()));
        tokio::time::timeout(PATIENCE, feed).await.expect("the feed ends").unwrap();
    }
}
