//! The thread that changes the store: it admits, commits, updates the feeds, and then replies.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Receiver;
use std::time::Instant;

use tokio::sync::watch;
use zeolite_live::Change;
use zeolite_proto::{Event, EventId, Filter, Outcome, RemovalCause, Seq, Timestamp};
use zeolite_store::{
    Admitted, Admitter, CommitError, Committer, OldestFirst, ReadError, SliceBudget, Snapshot,
    WriteError, event_bytes, note_removal,
};

use crate::error::Error;
use crate::inbox::{Checked, Reply, WriterIn};
use crate::limits::{BATCH_EVENTS, EVICTED_FRACTION, EXPIRY_PERIOD, SYNC_SHUTDOWN_MAX};
use crate::shared::Shared;

/// Becomes an [`Error::Write`] for each caller that shares the write.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Admit(#[from] WriteError),
    #[error(transparent)]
    Commit(#[from] CommitError),
    #[error("cannot note the removal for later syncs: {0}")]
    Journal(std::io::Error),
}

impl Failure {
    fn to_error(&self) -> Error {
        Error::Write(self.to_string())
    }
}

/// The outcomes of a write; see [`Admitted`].
struct Written {
    outcomes: Vec<Option<Outcome>>,
    ended: Vec<(EventId, Outcome)>,
}

pub(crate) struct Writer {
    pub(crate) shared: Arc<Shared>,
    pub(crate) admitter: Admitter,
    pub(crate) committer: Committer,
    pub(crate) committed: watch::Sender<Seq>,
}

impl Writer {
    pub(crate) fn run(mut self, inbox: &Receiver<WriterIn>) {
        let mut due = Instant::now();
        let mut next = None;
        loop {
            if Instant::now() >= due {
                // The store has logged why it stopped writing.
                match self.expire().and_then(|_| self.evict()) {
                    Ok(()) | Err(Failure::Admit(WriteError::Stopped(_))) => {}
                    Err(error) => tracing::error!(%error, "old events were not removed"),
                }
                due = Instant::now() + EXPIRY_PERIOD;
            }
            match next.take().or_else(|| self.receive(inbox, due)) {
                Some(WriterIn::Insert(events, reply)) => {
                    next = self.insert_waiting(events, reply, inbox);
                }
                Some(WriterIn::Remove(filters, reply)) => {
                    reply(self.remove_matches(&filters).map_err(|failure| failure.to_error()));
                }
                Some(WriterIn::Expire(reply)) => {
                    reply(self.expire().map(drop).map_err(|failure| failure.to_error()));
                }
                Some(WriterIn::Close) => break,
                None => {}
            }
        }
        if let Err(error) = self.committer.flush_all() {
            tracing::error!(%error, "the index was not written; opening will rebuild it");
        }
    }

    /// Waits for a message until `due`. Meanwhile the store merges its runs.
    fn receive(&mut self, inbox: &Receiver<WriterIn>, due: Instant) -> Option<WriterIn> {
        while self.committer.has_more_to_do() && Instant::now() < due {
            if let Ok(message) = inbox.try_recv() {
                return Some(message);
            }
            if self.committer.commit(Vec::new()).is_err() {
                break;
            }
        }
        inbox.recv_timeout(due.saturating_duration_since(Instant::now())).ok()
    }

    /// Writes the events together with those that wait behind them. Returns a message of another
    /// kind that it took from the inbox.
    fn insert_waiting(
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
        let valid = events.iter().flatten().cloned();
        let (ephemeral, lasting): (Vec<_>, _) =
            valid.partition(|event| event.kind().is_ephemeral());
        if !ephemeral.is_empty() {
            let added = ephemeral.into_iter().map(|event| Change::Added(event.into_inner()));
            self.shared.subscriptions.publish(&added.collect::<Vec<_>>(), &self.shared);
        }
        let now = self.shared.now();
        let mut admitted =
            self.write(|admitter| admitter.admit(lasting, now))?.outcomes.into_iter();
        let is_unfinished = self.admitter.has_unfinished_removals();
        let mut ended = if is_unfinished { self.expire()? } else { Vec::new() };
        self.evict()?;
        let outcomes = events.into_iter().map(|event| match event {
            Err(refusal) => refusal,
            Ok(event) if event.kind().is_ephemeral() => Outcome::Ephemeral,
            Ok(event) => admitted.next().flatten().unwrap_or_else(|| {
                let at = ended.iter().position(|(id, _)| *id == event.id());
                at.map_or(Outcome::Failed, |at| ended.remove(at).1)
            }),
        });
        Ok(outcomes.collect())
    }

    /// Removes expired events, and finishes large deletions and requests to vanish. Returns the
    /// outcomes of those deletions.
    fn expire(&mut self) -> Result<Vec<(EventId, Outcome)>, Failure> {
        let (now, mut ended) = (self.shared.now(), Vec::new());
        loop {
            ended.extend(self.write(|admitter| admitter.expire(now, BATCH_EVENTS))?.ended);
            if !self.admitter.has_unfinished_removals() {
                return Ok(ended);
            }
        }
    }

    /// Removes the oldest events if the size bound is exceeded.
    fn evict(&mut self) -> Result<(), Failure> {
        let Shared { store, options, evicted_before, .. } = &*self.shared;
        let Some((max, keep)) = options.bytes_max.zip(store.options().exempt.as_ref()) else {
            return Ok(());
        };
        let mut bytes = self.committer.stored_bytes();
        if bytes > max {
            bytes = bytes.saturating_sub(store.exempt_bytes(keep)?);
        }
        if bytes <= max {
            return Ok(());
        }
        let (mut seqs, now) = (Vec::new(), self.shared.now());
        OldestFirst::new(store, Timestamp(0)).slice(
            SliceBudget::UNLIMITED,
            &mut |seq, event| {
                if !(keep.contains)(event) {
                    seqs.push(seq);
                    bytes = bytes.saturating_sub(event_bytes(event));
                    let before = event.created_at().saturating_add(1).min(now);
                    evicted_before.fetch_max(before.0, Ordering::Relaxed);
                }
                bytes > max - max / EVICTED_FRACTION
            },
        )?;
        // They are taken from the end. Newest first, feeds would be refilled with the next victims.
        seqs.reverse();
        self.remove(seqs)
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
        // There may be room for older events again.
        self.shared.evicted_before.store(0, Ordering::Relaxed);
        let count = seqs.len();
        self.remove(seqs).map(|()| count)
    }

    fn remove(&mut self, mut seqs: Vec<Seq>) -> Result<(), Failure> {
        while !seqs.is_empty() {
            self.write(|admitter| admitter.remove(&mut seqs))?;
        }
        Ok(())
    }

    /// Makes one call to the admitter, commits it and publishes its changes.
    fn write(
        &mut self,
        admit: impl FnOnce(&mut Admitter) -> Result<Admitted, WriteError>,
    ) -> Result<Written, Failure> {
        let shared = &*self.shared;
        let before = shared.store.snapshot()?;
        let admitted = admit(&mut self.admitter)?;
        let changes = changes(before, &admitted);
        let Admitted { outcomes, ended, stored, pending, .. } = admitted;
        let committed = self.committer.commit(vec![pending]).map_err(Failure::from);
        // A feed that was opened meanwhile shows events that are now undone.
        let changes = committed
            .and_then(|()| Ok(changes?))
            .inspect_err(|_| shared.subscriptions.reload(shared))?;
        if let Some((newest, _)) = stored.last() {
            self.committed.send_replace(*newest);
        }
        for change in &changes {
            if let Change::Removed { event, cause: RemovalCause::Deleted } = change {
                shared.deleted.lock().insert(&event.id());
            }
        }
        shared.subscriptions.publish(&changes, shared);
        Ok(Written { outcomes, ended })
    }
}

/// Ends the snapshot, which would keep the commit from reusing pages.
fn changes(before: Snapshot<'_>, admitted: &Admitted) -> Result<Vec<Change>, ReadError> {
    let mut removed = Vec::with_capacity(admitted.removed.len());
    for one in admitted.removed.iter() {
        removed.extend(before.get_removed(one)?.map(|old| (Event::from_stored(old), one.cause)));
    }
    Ok(Change::of_write(admitted.stored.iter().map(|(_, new)| new.clone()), removed))
}

/// Also runs after a panic, so that no reader waits for ever.
impl Drop for Writer {
    fn drop(&mut self) {
        let runtime = self.shared.runtime.lock().take();
        if let Some(runtime) = runtime {
            runtime.shutdown_timeout(SYNC_SHUTDOWN_MAX);
        }
        self.shared.subscriptions.close();
    }
}
