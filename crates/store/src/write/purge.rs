//! A purge replaces a run of the head by a copy without the entries of removed events.
//!
//! A quiet relay drains its head once in months, and versions that replace each other quickly die there.
//! Only committed removals count, since a failed commit takes the others back.

use std::sync::Arc;
use std::time::Instant;

use zeolite_proto::Seq;

use super::pace::Pace;
use crate::Inner;
use crate::error::ReadError;
use crate::head::Head;
use crate::limits::{PURGE_EVENTS_MIN, PURGE_KEYS_MIN, PURGE_SHARE, PURGE_WAIT_PER_KEY};
use crate::tables::removed::Removed;

pub(super) struct Purger {
    dead: Vec<Dead>,
    pace: Pace,
}

/// Removed events that have their entries in the same run.
#[derive(Clone, Copy)]
struct Dead {
    /// One of them. It finds the run, whatever the admitter has merged since.
    seq: Seq,
    events: usize,
}

impl Dead {
    fn position(self, head: &Head) -> usize {
        head.runs.partition_point(|run| run.last_seq < self.seq)
    }
}

impl Purger {
    pub(super) fn new(now: Instant) -> Self {
        Self { dead: Vec::new(), pace: Pace::new(now) }
    }

    /// The removal must be committed.
    pub(super) fn on_removal(&mut self, seq: Seq, now: Instant) {
        self.dead.push(Dead { seq, events: 1 });
        self.pace.on_removal(now);
    }

    /// Purges one run. False if none is due. Events up to `indexed_through` have left the head.
    pub(super) fn step(
        &mut self,
        inner: &Inner,
        indexed_through: Seq,
        now: Instant,
    ) -> Result<bool, ReadError> {
        self.dead.retain(|dead| dead.seq > indexed_through);
        if self.dead.is_empty() {
            return Ok(false);
        }
        let head = inner.head.load();
        self.join_by_run(&head);
        let Some(due) = self.choose(&head, now) else { return Ok(false) };
        let dead = self.dead.remove(due);
        let run = &head.runs[dead.position(&head)];
        let txn = inner.env.read_txn()?;
        let purged = Arc::new(run.without(&mut Removed::new(&inner.tables, &txn))?);
        if !inner.head.update(|head| head.replace_run(run, purged)) {
            self.dead.push(dead);
        }
        Ok(true)
    }

    fn join_by_run(&mut self, head: &Head) {
        self.dead.sort_unstable_by_key(|dead| dead.seq);
        self.dead.dedup_by(|next, dead| {
            let is_same_run = next.position(head) == dead.position(head);
            if is_same_run {
                dead.events += next.events;
            }
            is_same_run
        });
    }

    /// A run with a large share of removed events, else in its time the one with the fewest keys for each.
    fn choose(&mut self, head: &Head, now: Instant) -> Option<usize> {
        let runs = self.dead.iter().enumerate().filter_map(|(at, dead)| {
            let position = dead.position(head);
            let run = head.runs.get(position).filter(|_| position >= head.draining)?;
            Some((at, dead.events, run))
        });
        for (at, dead, run) in runs.clone() {
            if dead >= PURGE_EVENTS_MIN && dead * PURGE_SHARE >= run.events {
                return Some(at);
            }
        }
        let sizes = runs.map(|(at, dead, run)| (at, dead, run.keys().max(PURGE_KEYS_MIN)));
        let (at, _, keys) = sizes.min_by_key(|(_, dead, keys)| keys / dead)?;
        self.pace.try_begin(PURGE_WAIT_PER_KEY * keys as u32, now).then_some(at)
    }
}
