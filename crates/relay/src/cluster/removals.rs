//! Replicates an operator's removals to every node, and applies them to the store.
//! [`RemovalLog`](crate::data_dir::removals::RemovalLog) decides which events are removed.
//!
//! Each node records the removed ids in `cluster-removals.jsonl`. Each id takes 43 bytes on disk
//! and up to 60 bytes of memory, and there is no limit on their number. Lifting an author's ban
//! adds a single line, which covers that author's events dated up to that moment but not other
//! people's reposts of them.

use std::sync::atomic::Ordering;

use anyhow::ensure;
use zeolite_proto::{EventId, Filter, PubKey, Timestamp};
use zeolite_store::ArchivePart;

use super::Node;
use super::requests::NodeRequest;
use crate::data_dir::line_log::LogPosition;
use crate::data_dir::removals::Entry;
use crate::system::clock;

impl Node {
    /// Removes events cluster-wide. Blocks for reachable nodes; the others catch up later.
    pub(crate) fn remove_events(&self, ids: &[EventId]) -> anyhow::Result<()> {
        let entries = self.removals.removal_of(ids, clock::now_ms());
        entries.into_iter().try_for_each(|entry| self.replicate_removal(entry))
    }

    /// Removes all events that this key has created so far, as [`Self::remove_events`] does.
    pub(crate) fn remove_author(&self, key: PubKey) -> anyhow::Result<()> {
        self.replicate_removal(Entry::RemovedAuthor { at_ms: clock::now_ms(), key })
    }

    fn replicate_removal(&self, entry: Entry) -> anyhow::Result<()> {
        let is_saved = self.merge_removals(vec![entry.clone()])?;
        let responses = self.block_on(self.broadcast::<bool>(NodeRequest::MergeRemoval(entry)));
        ensure!(
            is_saved || responses.unwrap_or_default().contains(&true),
            "no node could record the removal, so the events may come back; free some disk space"
        );
        Ok(())
    }

    /// Logs and applies removals, blocking until committed. Returns false if the log write failed.
    pub(super) fn merge_removals(&self, entries: Vec<Entry>) -> anyhow::Result<bool> {
        let new_entries = self.removals.merge(entries);
        let is_saved = self.removals.save();
        let is_republished = |entry: &Entry| matches!(entry, Entry::Republished { .. });
        if new_entries.iter().any(is_republished) {
            // Resync, because we may have rejected the republished events as stale copies.
            self.peers.iter().for_each(|peer| peer.resync_needed.notify_one());
        }
        if !new_entries.iter().all(is_republished) {
            // Wait for the admitter, which may have accepted one of these events just now.
            self.app.ingest.await_admission();
            let applied = self.apply_removals(&new_entries);
            applied.inspect_err(|_| self.is_removal_pending.store(true, Ordering::Relaxed))?;
        }
        Ok(is_saved)
    }

    /// Applies the whole log, since the store may be behind it after a crash, a restore or a failed
    /// write. Blocks.
    pub(super) fn replay_removals(&self) -> anyhow::Result<()> {
        let end = self.removals.file.end();
        let mut position = LogPosition { offset: 0, ..end };
        while position.offset < end.offset && !self.stopping.is_cancelled() {
            let page = self.removals.file.page(position)?;
            let entries = page.lines.iter().filter_map(|line| Entry::parse(line));
            self.apply_removals(&entries.collect::<Vec<_>>())?;
            position = page.next;
        }
        Ok(())
    }

    /// Removes the entries' events from the store, except those that were republished since.
    fn apply_removals(&self, entries: &[Entry]) -> anyhow::Result<()> {
        for entry in entries {
            match entry {
                Entry::Removed { ids, .. } => self.apply_to_events(ids)?,
                Entry::RemovedAuthor { at_ms, key } => {
                    let filter = Filter::new().authors([*key]).until(Timestamp(at_ms / 1000));
                    self.remover
                        .removal
                        .remove_matching(filter, |it| self.removals.is_removed(it))?;
                }
                Entry::Republished { .. } => {}
            }
        }
        Ok(())
    }

    fn apply_to_events(&self, ids: &[EventId]) -> anyhow::Result<()> {
        let (mut seqs, mut archived) = (Vec::new(), Vec::new());
        let snapshot = self.store.snapshot()?;
        for id in ids {
            if let Some((seq, event)) = snapshot.by_id(id)?
                && self.removals.is_removed(event)
            {
                seqs.push(seq);
                archived.push(ArchivePart::Event(*id));
            }
        }
        drop(snapshot);
        self.remover.remove_now(seqs, archived)
    }
}
