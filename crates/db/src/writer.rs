//! The thread that changes the store: it writes, updates the feeds, and then replies.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Receiver;
use std::time::Instant;

use tokio::sync::watch;
use zeolite_proto::{Event, Filter, Outcome, RemovalCause, Seq, Timestamp};
use zeolite_store::{
    Admitter, Committer, ReadError, Removal, WriteError, WriteObserver, WriterError, note_removal,
};

use crate::error::Error;
use crate::inbox::{Checked, Reply, WriterIn};
use crate::limits::{BATCH_EVENTS, EXPIRY_PERIOD, SYNC_SHUTDOWN_MAX};
use crate::live::Change;
use crate::shared::Shared;

/// Becomes an [`Error::Write`] for each caller that shares the write.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Write(#[from] WriterError),
    #[error("cannot note the removal for later syncs: {0}")]
    Journal(std::io::Error),
}

impl Failure {
    fn to_error(&self) -> Error {
        Error::Write(self.to_string())
    }
}

/// The body of the writer thread. Returns once it is told to close.
pub(crate) fn run(
    shared: Arc<Shared>,
    admitter: Admitter,
    committer: Committer,
    committed: watch::Sender<Seq>,
    inbox: &Receiver<WriterIn>,
) {
    let mut writer = zeolite_store::Writer::new(admitter, committer);
    writer.set_bytes_max(shared.options.bytes_max);
    writer.set_observer(Publisher { shared: Arc::clone(&shared), committed });
    WriterThread { shared, writer }.run(inbox);
}

struct WriterThread {
    shared: Arc<Shared>,
    writer: zeolite_store::Writer,
}

impl WriterThread {
    fn run(mut self, inbox: &Receiver<WriterIn>) {
        let mut due = Instant::now();
        let mut next = None;
        loop {
            if Instant::now() >= due {
                // The store has logged why it stopped writing.
                match self.expire() {
                    Ok(()) | Err(Failure::Write(WriterError::Admit(WriteError::Stopped(_)))) => {}
                    Err(error) => tracing::error!(%error, "old events were not removed"),
                }
                due = Instant::now() + EXPIRY_PERIOD;
            }
            match next.take().or_else(|| self.receive(inbox, due)) {
                Some(WriterIn::Insert(events, reply)) => {
                    next = self.insert_with_queued(events, reply, inbox);
                }
                Some(WriterIn::Remove(filters, reply)) => {
                    reply(self.remove_matches(&filters).map_err(|failure| failure.to_error()));
                }
                Some(WriterIn::Expire(reply)) => {
                    reply(self.expire().map_err(|failure| failure.to_error()));
                }
                Some(WriterIn::Close) => break,
                None => {}
            }
        }
        if let Err(error) = self.writer.flush() {
            tracing::error!(%error, "the index was not written; opening will rebuild it");
        }
    }

    /// Waits for a message until `due`, compacting the store's index while idle.
    fn receive(&mut self, inbox: &Receiver<WriterIn>, due: Instant) -> Option<WriterIn> {
        let poll = || {
            if Instant::now() >= due {
                return Some(None);
            }
            inbox.try_recv().ok().map(Some)
        };
        let wait = || inbox.recv_timeout(due.saturating_duration_since(Instant::now())).ok();
        self.writer.merge_until(poll).unwrap_or_else(wait)
    }

    /// Group commit: writes these events together with the inserts queued behind them. Returns the
    /// first dequeued message that did not join the batch.
    fn insert_with_queued(
        &mut self,
        mut events: Vec<Checked>,
        reply: Reply<Vec<Outcome>>,
        inbox: &Receiver<WriterIn>,
    ) -> Option<WriterIn> {
        let mut replies = vec![(events.len(), reply)];
        let next = loop {
            match inbox.try_recv().ok() {
                Some(WriterIn::Insert(more, reply)) if events.len() < BATCH_EVENTS => {
                    replies.push((more.len(), reply));
                    events.extend(more);
                }
                other => break other,
            }
        };
        let mut outcomes = self.insert(events).map(Vec::into_iter);
        for (count, reply) in replies {
            reply(match outcomes.as_mut().map(|all| all.take(count).collect::<Vec<_>>()) {
                Ok(own) if own.contains(&Outcome::Full) => Err(Error::Full),
                Ok(own) => Ok(own),
                Err(failure) => Err(failure.to_error()),
            });
        }
        next
    }

    fn insert(&mut self, events: Vec<Checked>) -> Result<Vec<Outcome>, Failure> {
        let valid: Vec<_> = events.iter().flatten().cloned().collect();
        let ephemeral = valid.iter().filter(|event| event.kind().is_ephemeral());
        let added: Vec<_> = ephemeral.map(|event| Change::Added(Event::clone(event))).collect();
        if !added.is_empty() {
            self.shared.subscriptions.publish(&added, &|filter| self.shared.matches(filter));
        }
        let mut written = self.writer.insert(valid, self.shared.now())?.into_iter();
        let outcomes = events.into_iter().map(|event| match event {
            Ok(_) => written.next().expect("each event has an outcome"),
            Err(refusal) => refusal,
        });
        Ok(outcomes.collect())
    }

    fn expire(&mut self) -> Result<(), Failure> {
        Ok(self.writer.expire(self.shared.now())?)
    }

    fn remove_matches(&mut self, filters: &[Filter]) -> Result<usize, Failure> {
        let mut seqs = Vec::new();
        let mut times = Vec::new();
        self.shared.scan(filters, |seq, event| {
            seqs.push(seq);
            times.push(event.created_at());
            true
        })?;
        if !times.is_empty() {
            note_removal(self.shared.store.dir(), &times).map_err(Failure::Journal)?;
        }
        // Reset the eviction watermark, since the removal may free space for older events.
        self.shared.evicted_before.store(0, Ordering::Relaxed);
        let count = seqs.len();
        self.writer.remove(Removal::Events(seqs))?;
        Ok(count)
    }
}

/// Passes the changes of the store to feeds, observers, consumers and syncs.
struct Publisher {
    shared: Arc<Shared>,
    committed: watch::Sender<Seq>,
}

impl WriteObserver for Publisher {
    fn committed(&mut self, stored: &[(Seq, Event)], removed: Vec<(Event, RemovalCause)>) {
        let shared = &*self.shared;
        if let Some((newest, _)) = stored.last() {
            self.committed.send_replace(*newest);
        }
        let changes = Change::of_write(stored.iter().map(|(_, new)| new.clone()), removed);
        for change in &changes {
            if let Change::Removed { event, cause: RemovalCause::Deleted } = change {
                shared.deleted.lock().insert(&event.id());
            }
        }
        shared.subscriptions.publish(&changes, &|filter| shared.matches(filter));
    }

    /// Reloads all feeds, since one opened during the failed write may show rolled-back events.
    fn invalidated(&mut self) {
        self.shared.subscriptions.reload(&|filter| self.shared.matches(filter));
    }

    fn evicting(&mut self, newest: Timestamp) {
        let before = newest.saturating_add(1).min(self.shared.now());
        self.shared.evicted_before.fetch_max(before.0, Ordering::Relaxed);
    }

    #[cfg(feature = "sync")]
    fn spared(&mut self) -> Vec<Seq> {
        let all = crate::synced_rows::of_all_syncs(&self.shared);
        all.into_iter().flat_map(|(_, rows)| rows.seqs).collect()
    }
}

/// Also runs after a panic, so that no reader waits for ever.
impl Drop for WriterThread {
    fn drop(&mut self) {
        let runtime = self.shared.runtime.lock().take();
        if let Some(runtime) = runtime {
            runtime.shutdown_timeout(SYNC_SHUTDOWN_MAX);
        }
        self.shared.subscriptions.close();
    }
}
