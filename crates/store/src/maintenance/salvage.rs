//! Recovers events from a corrupt data file, which could crash LMDB.
//!
//! `salvage` doesn't use LMDB at all. It walks the log's B-tree, validating each page as `check`
//! does. An invalid page means that a range of seqs is missing, so `salvage` searches every page of
//! the file for records in that range. It looks in the rest of the invalid page, in older copies of
//! it among the free pages, and in large records whose tree node is gone, where the trailing
//! checksum shows where the record ends. A record is recovered only if its id, and its checksum if
//! it has one, are correct. If the last commit's meta page or table list is corrupted, `salvage`
//! starts from the previous commit.
//!
//! The search can bring back events that had been removed.

use std::io;
use std::ops::{ControlFlow, Range};
use std::path::Path;

use rustc_hash::FxHashSet;
use zeolite_proto::{EventRef, Seq};

use crate::journal::{self, Changes, Position, Tail};
use crate::tables::data_file::{Catalog, DataFile, KeyRange, PageSet, WalkStep, are_consecutive};
use crate::tables::log::Stored;
use crate::tables::page::Node;

/// Passes each readable event to `visit`, until that returns false. Returns true if the log is
/// intact.
pub fn salvage(dir: &Path, visit: &mut dyn FnMut(EventRef<'_>) -> bool) -> io::Result<bool> {
    crate::tables::foreign::reject(dir).map_err(|error| io::Error::other(error.to_string()))?;
    let source = Source::open(dir)?;
    let mut log = LogSalvage::new(&source);
    let mut visit = |event: EventRef<'_>| match visit(event) {
        true => ControlFlow::Continue(()),
        false => ControlFlow::Break(()),
    };
    if log.walk(&mut |_, event| visit(event)).is_continue() {
        let _is_wanted_no_more = log.search(&mut |_| false, &mut visit);
    }
    Ok(log.found_all_events())
}

/// A file that may be corrupt, its newest intact table list, and what the journal adds to it.
pub(super) struct Source {
    pub(super) file: DataFile,
    pub(super) catalog: Option<Catalog>,
    /// Whether the catalog is known to belong to the last commit.
    pub(super) is_current: bool,
    pub(super) journal: Tail,
}

impl Source {
    pub(super) fn open(dir: &Path) -> io::Result<Self> {
        let open = || {
            let source = Self::without_journal(DataFile::open(dir)?);
            let position = source.journal_position();
            Ok((source, position))
        };
        let (source, journal) = journal::read(dir, open, |error| error)?;
        Ok(Self { journal, ..source })
    }

    pub(super) fn journal_position(&self) -> Option<Position> {
        Position::from_meta(|name| self.meta_entry(name))
    }

    pub(super) fn without_journal(file: DataFile) -> Self {
        let commits = file.commits();
        // LMDB overwrites no page that the last two commits can reach.
        let mut catalogs = commits.iter().filter_map(|commit| file.catalog(*commit).ok());
        let catalog = catalogs.find(|catalog| catalog.table("log").is_some());
        let is_current = are_consecutive(&commits)
            && catalog.as_ref().is_some_and(|catalog| catalog.commit == commits[0]);
        Self { file, catalog, is_current, journal: Tail::default() }
    }
}

pub(super) struct LogSalvage<'s> {
    source: &'s Source,
    /// Ranges of seqs whose events were not all found in the tree, in order.
    lost: Vec<Range<u64>>,
    /// Overflow pages that the search skips, because they are already recovered or free.
    pub(super) known_pages: PageSet,
}

impl<'s> LogSalvage<'s> {
    pub(super) fn new(source: &'s Source) -> Self {
        Self { source, lost: Vec::new(), known_pages: PageSet::new(source.file.pages) }
    }

    /// Whether the tree traversal found every event.
    pub(super) fn found_all_events(&self) -> bool {
        self.lost.is_empty() && self.source.journal.damage.is_none()
    }

    /// The highest seq whose event the tree traversal may have missed.
    pub(super) fn missed_through(&self) -> Seq {
        if self.source.journal.damage.is_some() {
            return Seq(u64::MAX - 1);
        }
        Seq(self.lost.iter().map(|lost| lost.end.saturating_sub(1)).max().unwrap_or(0))
    }

    /// Visits the events in the intact part of the tree and of the journal, in log order.
    pub(super) fn walk<B>(
        &mut self,
        visit: &mut dyn FnMut(Seq, EventRef<'_>) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        let journal = &self.source.journal;
        let mut visit = |seq, event: EventRef<'_>| match journal.removes(seq) {
            true => ControlFlow::Continue(()),
            false => visit(seq, event),
        };
        self.walk_tree(&mut visit)?;
        journal.changes.events.iter().try_for_each(|(seq, event)| visit(*seq, event.view()))
    }

    fn walk_tree<B>(
        &mut self,
        visit: &mut dyn FnMut(Seq, EventRef<'_>) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        let Source { file, catalog, is_current, .. } = self.source;
        let Some(root) = catalog.as_ref().and_then(|catalog| catalog.table("log")) else {
            self.lost.push(0..u64::MAX);
            return ControlFlow::Continue(());
        };
        let mut rows = 0;
        let mut next_seq = 0;
        file.walk(root, &mut |step| match step {
            WalkStep::Page(_) => ControlFlow::Continue(()),
            WalkStep::Damaged { keys, .. } => {
                self.lost.push(seqs_of(keys));
                ControlFlow::Continue(())
            }
            WalkStep::Row(node) => {
                rows += 1;
                let seq = node.seq().unwrap_or(next_seq);
                next_seq = seq.saturating_add(1);
                let value = file.value(node).filter(|_| self.owns_overflow_pages(node));
                let Some(event) = value.as_deref().and_then(decode_verified) else {
                    self.lost.push(seq..next_seq);
                    return ControlFlow::Continue(());
                };
                self.mark_overflow_known(node);
                visit(Seq(seq), event)
            }
        })?;
        if self.lost.is_empty() && rows != root.rows {
            // The catalog points to an intact page that is not the root.
            self.lost.push(0..u64::MAX);
        } else if !is_current && self.lost.last().is_none_or(|last| last.end < u64::MAX) {
            self.lost.push(next_seq..u64::MAX);
        }
        ControlFlow::Continue(())
    }

    /// Searches every page for the events that the walk missed, unless `was_removed` excludes them.
    pub(super) fn search<B>(
        &mut self,
        was_removed: &mut dyn FnMut(Seq) -> bool,
        visit: &mut dyn FnMut(EventRef<'_>) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        let file = &self.source.file;
        self.source.journal.stranded.iter().try_for_each(|event| visit(event.view()))?;
        if self.lost.is_empty() {
            return ControlFlow::Continue(());
        }
        let Changes { events, removed, .. } = &self.source.journal.changes;
        let seqs = events.iter().map(|(seq, _)| seq).chain(removed);
        let mut found: FxHashSet<_> = seqs.map(|seq| seq.0).collect();
        for page in (0..file.pages).filter_map(|number| file.page(number)) {
            for node in DataFile::best_effort_nodes(&page) {
                if let Some(seq) = node.seq()
                    && self.is_lost(seq)
                    && !found.contains(&seq)
                    && let Some(value) = file.value(&node)
                    && let Some(event) = decode_verified(&value)
                {
                    found.insert(seq);
                    if !was_removed(Seq(seq)) {
                        self.mark_overflow_known(&node);
                        visit(event)?;
                    }
                }
            }
        }
        // Search overflow pages last, once it is known which ones no leaf node points to.
        for number in 0..file.pages {
            if !self.known_pages.contains(number)
                && let Some(value) = file.recover_overflow_record(number)
                && let Some(event) = decode_verified(&value)
            {
                visit(event)?;
            }
        }
        ControlFlow::Continue(())
    }

    /// False if the node's overflow pages have been reused. Another record of the same length would
    /// be mistaken for its value.
    fn owns_overflow_pages(&self, node: &Node<'_>) -> bool {
        node.overflow_page().is_none_or(|page| {
            !self.known_pages.contains(page) && self.source.file.overflow_capacity(page).is_some()
        })
    }

    pub(super) fn mark_overflow_known(&mut self, node: &Node<'_>) {
        if let Some(page) = node.overflow_page() {
            self.known_pages.insert(page);
        }
    }

    fn is_lost(&self, seq: u64) -> bool {
        let before = self.lost.partition_point(|lost| lost.end <= seq);
        self.lost.get(before).is_some_and(|lost| lost.contains(&seq))
    }
}

fn seqs_of(keys: KeyRange<'_>) -> Range<u64> {
    let seq = |key: Option<&[u8]>| Some(u64::from_be_bytes(*key?.first_chunk()?));
    seq(keys.start).unwrap_or(0)..seq(keys.end).unwrap_or(u64::MAX)
}

/// Decodes and verifies a log value, with or without the checksum that older formats lack.
pub(super) fn decode_verified(value: &[u8]) -> Option<EventRef<'_>> {
    let read = |has_checksum| Stored::read(value, has_checksum).and_then(Stored::verified).ok();
    [read(true), read(false)].into_iter().flatten().find(|event| event.check().is_ok())
}
