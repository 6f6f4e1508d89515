//! How writes resume after a failed commit.
//!
//! The failed commit's batches, and everything else admitted up to that point, are dropped from the
//! memtable, so readers see only durable data. The admitter rejects events until a small trial
//! commit succeeds, which it attempts at most once per second. Batches that were admitted before
//! the failure but reach the committer later are dropped too: they carry an older
//! [`Rollback::count`](crate::memtable::Rollback).
//!
//! If LMDB fails to write its meta page, the store rejects all operations, including reads, until
//! it is closed and reopened (`Store::must_reopen`).

use std::sync::Arc;
use std::time::Instant;

use zeolite_proto::Seq;

use super::admitter::Admitter;
use super::free_space::FreeSpace;
use crate::error::{OpenError, WriteError};
use crate::limits::RETRY_INTERVAL;
use crate::tables::meta::{self, Meta};
use crate::{Inner, Store};

/// Why the store rejects writes.
pub(crate) struct Failure {
    reason: String,
    /// LMDB rejects all operations, including reads, until it is reopened.
    must_reopen: bool,
}

impl Inner {
    /// Rejects writes from now on.
    pub(super) fn fail(&self, reason: String) {
        // LMDB returns `MDB_PANIC` for every transaction after a failed meta page write.
        let must_reopen =
            matches!(self.env.read_txn(), Err(heed::Error::Mdb(heed::MdbError::Panic)));
        self.failure.store(Some(Arc::new(Failure { reason, must_reopen })));
    }

    /// Makes a no-op commit to test whether writes work again.
    fn test_write(&self) -> Result<(), OpenError> {
        // A killed reader, such as a backup, may be what keeps the free pages from being reused.
        self.env.clear_stale_readers()?;
        let mut txn = self.env.write_txn()?;
        let last_seq = Meta::read(&self.tables, &txn)?.last_seq;
        meta::put_seq(&self.tables, &mut txn, meta::LAST_SEQ, last_seq)?;
        let free_space = FreeSpace::measure(self, &txn, &self.memtable.load(), 0)?;
        txn.commit()?;
        self.set_free_space(free_space);
        Ok(())
    }
}

impl Admitter {
    /// Call this before each change. After a failed commit, it fails until writes work again, and
    /// then discards the state that was rolled back.
    pub(super) fn begin(&mut self) -> Result<(), WriteError> {
        if let Some(damage) = self.inner.map.corruption() {
            return Err(WriteError::Stopped(damage.clone()));
        }
        self.resume()?;
        let memtable = self.inner.memtable.load();
        if memtable.rollback != self.rollback {
            self.rollback = memtable.rollback;
            self.rolled_back = Some(memtable.rollback.durable);
            self.reset_after_rollback(&memtable);
        }
        Ok(())
    }

    fn resume(&mut self) -> Result<(), WriteError> {
        let Some(failure) = self.inner.failure.load_full() else { return Ok(()) };
        let is_due = self.last_retry.is_none_or(|last| last.elapsed() >= RETRY_INTERVAL);
        if failure.must_reopen || !is_due {
            return Err(WriteError::Stopped(failure.reason.clone()));
        }
        self.last_retry = Some(Instant::now());
        if let Err(error) = self.inner.test_write() {
            self.inner.fail(error.to_string());
            return Err(WriteError::Stopped(error.to_string()));
        }
        self.inner.failure.store(None);
        tracing::info!("writes work again");
        Ok(())
    }

    /// Returns the last durable seq, once after each failed commit, when writes work again. Events
    /// that had been admitted above that seq are gone.
    pub fn take_rollback(&mut self) -> Option<Seq> {
        self.rolled_back.take()
    }
}

impl Store {
    /// Why the store currently rejects new events: a page is corrupt, the last commit failed, or
    /// the store is full.
    pub fn refuses_because(&self) -> Option<String> {
        if let Some(damage) = self.0.map.corruption() {
            return Some(damage.clone());
        }
        match &*self.0.failure.load() {
            Some(failure) => Some(format!("writing fails: {}", failure.reason)),
            None => self.is_full().then(|| "the store is full".to_owned()),
        }
    }

    /// Whether reads and writes fail until the store is closed and opened again: LMDB could not
    /// write its meta page.
    pub fn must_reopen(&self) -> bool {
        self.0.failure.load().as_ref().is_some_and(|failure| failure.must_reopen)
    }
}
