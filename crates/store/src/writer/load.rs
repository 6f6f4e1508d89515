//! Loads many events: the caller's thread admits a batch while another commits those before it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::{panic, thread};

use zeolite_proto::{Event, Outcome, Timestamp, Verified};

use super::Writer;
use super::halves::{AdmittedBatch, Admitting, Committing};
use crate::error::{CommitError, WriterError};
use crate::limits::{LOAD_BATCHES_PER_RESERVE, LOAD_BATCHES_WAITING};

/// A batch, and the label and outcomes of the input that it completes, if it does.
type Message<L> = (AdmittedBatch, Option<(L, Vec<Outcome>)>);

impl Writer {
    /// Like [`Self::insert`] for each batch of the input, but faster: a second thread commits while
    /// this one admits, and batches that wait for a slow disk share a commit.
    ///
    /// A batch is its events, the time that decides which have expired, and a label. The second thread
    /// calls `committed` with the label and the outcomes when all effects of the batch are committed,
    /// in the order of the input. The size bound is applied at the end.
    ///
    /// It ends with [`WriterError::Full`] after the first batch that does not fit. Keep batches below
    /// [`Self::load_batch_bytes_max`], or a commit may fail instead.
    pub fn load<L: Send>(
        &mut self,
        input: impl IntoIterator<Item = (Vec<Verified<Event>>, Timestamp, L)>,
        committed: impl FnMut(L, Vec<Outcome>) + Send,
    ) -> Result<(), WriterError> {
        let Self { admitting, committing, .. } = self;
        let (sender, inbox) = sync_channel(LOAD_BATCHES_WAITING);
        let has_failed = &AtomicBool::new(false);
        thread::scope(|scope| {
            let commit = move || commit_all(committing, &inbox, has_failed, committed);
            let thread = thread::Builder::new().name("committer".to_owned());
            let thread = thread.spawn_scoped(scope, commit).map_err(WriterError::Thread)?;
            let admitted = admit_all(admitting, input, sender, has_failed);
            let committed = thread.join().unwrap_or_else(|payload| panic::resume_unwind(payload));
            // A failed commit is the cause, a refused admission its consequence.
            committed.and(admitted)
        })?;
        self.evict()
    }

    /// The bytes of events up to which a batch of [`Self::load`] is safe on a disk that fills up.
    pub fn load_batch_bytes_max(&self) -> usize {
        self.store.reserve_bytes() / LOAD_BATCHES_PER_RESERVE
    }
}

fn admit_all<L>(
    admitting: &mut Admitting,
    input: impl IntoIterator<Item = (Vec<Verified<Event>>, Timestamp, L)>,
    sender: SyncSender<Message<L>>,
    has_failed: &AtomicBool,
) -> Result<(), WriterError> {
    let send = |message| {
        if sender.send(message).is_err() || has_failed.load(Ordering::Relaxed) {
            return Err(WriterError::Commit(CommitError::Stopped));
        }
        Ok(())
    };
    let mut commit = |batch| send((batch, None));
    for (events, now, label) in input {
        let (last, outcomes) = admitting.insert(events, now, &mut commit)?;
        let is_full = outcomes.contains(&Outcome::Full);
        send((last, Some((label, outcomes))))?;
        if is_full {
            return Err(WriterError::Full);
        }
    }
    // Without input, the removals of an earlier process are still there.
    admitting.finish(&mut commit)
}

/// Goes on after a failure, without reports: the committer must see every batch that was admitted.
fn commit_all<L>(
    committing: &mut Committing,
    inbox: &Receiver<Message<L>>,
    has_failed: &AtomicBool,
    mut committed: impl FnMut(L, Vec<Outcome>),
) -> Result<(), WriterError> {
    let mut result = Ok(());
    while let Ok(first) = inbox.recv() {
        let waiting = inbox.try_iter().take(LOAD_BATCHES_WAITING);
        let (batches, completed): (Vec<_>, Vec<_>) =
            committing.group.gather(first, waiting).unzip();
        result = result.and(committing.commit(batches));
        if result.is_err() {
            has_failed.store(true, Ordering::Relaxed);
            continue;
        }
        for (label, outcomes) in completed.into_iter().flatten() {
            committed(label, outcomes);
        }
    }
    result
}
