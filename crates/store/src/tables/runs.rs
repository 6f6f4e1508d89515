//! The index and the timeline on disk: runs of sorted entries, in blocks that fill one page each.
//!
//! All runs together hold everything, whatever moment a transaction shows: a
//! [merge](crate::write::merge) takes from its inputs what it writes. After a crash an entry may be in
//! two runs.

use std::ops::Range;

use heed::types::Bytes;
use heed::{Database, RoTxn, RwTxn};
use zeolite_proto::{Seq, Timestamp};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::keys::{
    Family, INDEX_KEY_BYTES, IndexKey, TIMELINE_ENTRY_BYTES, TimelineEntry, count_below,
};
use super::meta::RUNS;
use super::{Table, Tables};
use crate::error::ReadError;
use crate::limits::PAGE_BYTES;
use crate::system;

/// What fits on a page of LMDB beside its header.
pub(crate) const BLOCK_BYTES: usize = PAGE_BYTES - 16;

const RUN_ID_BYTES: usize = 4;

/// What runs are made of. Its order is the order of its bytes.
pub(crate) trait RunEntry:
    Copy + Ord + FromBytes + IntoBytes + KnownLayout + Immutable + Unaligned
{
    const LEAST: Self;
    /// No event has such an entry.
    const ABOVE_ALL: Self;

    /// The table of the blocks that hold entries of this type.
    fn table(tables: &Tables) -> &Table;

    /// The number of entries of this type in a run.
    fn count(run: &mut DiskRun) -> &mut u64;

    fn seq(&self) -> Seq;

    /// The first bytes of the id, of entries by which an event is found by its id. They come first.
    fn id_head(&self) -> Option<[u8; 8]> {
        None
    }
}

impl RunEntry for IndexKey {
    const LEAST: Self = Self([0; INDEX_KEY_BYTES]);
    const ABOVE_ALL: Self = Self([0xff; INDEX_KEY_BYTES]);

    fn table(tables: &Tables) -> &Table {
        &tables.index_runs
    }

    fn count(run: &mut DiskRun) -> &mut u64 {
        &mut run.index_keys
    }

    fn seq(&self) -> Seq {
        self.seq()
    }

    fn id_head(&self) -> Option<[u8; 8]> {
        (Family::of(self) == Some(Family::Id)).then(|| self.id_head())
    }
}

impl RunEntry for TimelineEntry {
    const LEAST: Self = Self([0; TIMELINE_ENTRY_BYTES]);
    const ABOVE_ALL: Self = Self([0xff; TIMELINE_ENTRY_BYTES]);

    fn table(tables: &Tables) -> &Table {
        &tables.timeline_runs
    }

    fn count(run: &mut DiskRun) -> &mut u64 {
        &mut run.timeline_entries
    }

    fn seq(&self) -> Seq {
        self.seq()
    }
}

/// Whether a row of a table of runs has these lengths: run, first entry -> entries.
pub(super) fn is_block(key: usize, value: usize, entry_bytes: usize) -> bool {
    key == RUN_ID_BYTES + entry_bytes && value > 0 && value.is_multiple_of(entry_bytes)
}

/// The key of a block: the run, and the first entry.
struct BlockKey {
    bytes: [u8; RUN_ID_BYTES + TIMELINE_ENTRY_BYTES],
    length: usize,
}

const _: () = assert!(INDEX_KEY_BYTES <= TIMELINE_ENTRY_BYTES);

impl BlockKey {
    fn new<T: RunEntry>(run: u32, first: &T) -> Self {
        let length = RUN_ID_BYTES + size_of::<T>();
        let mut bytes = [0; RUN_ID_BYTES + TIMELINE_ENTRY_BYTES];
        bytes[..RUN_ID_BYTES].copy_from_slice(&run.to_be_bytes());
        bytes[RUN_ID_BYTES..length].copy_from_slice(first.as_bytes());
        Self { bytes, length }
    }

    fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

/// One run, and how much is in it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DiskRun {
    pub(crate) id: u32,
    pub(crate) index_keys: u64,
    /// As many as events.
    pub(crate) timeline_entries: u64,
    /// See [`id_filter`](super::id_filter).
    pub(crate) filter_bits: u64,
    /// No event in it is newer, so that a search for new events can pass it over.
    pub(crate) newest: Timestamp,
}

/// Bytes of a run in the entry `runs` of `meta`.
const DISK_RUN_BYTES: usize = 36;

/// All runs on disk: the entry `runs` of `meta`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DiskRuns {
    pub(crate) runs: Vec<DiskRun>,
    /// Removed events whose entries are still there.
    pub(crate) removed: u64,
}

impl DiskRuns {
    pub(crate) fn read(tables: &Tables, txn: &RoTxn<'_>) -> Result<Self, ReadError> {
        let Some(bytes) = tables.meta.get(txn, RUNS.as_bytes())? else {
            return Ok(Self::default());
        };
        let damaged = || tables.meta.damaged();
        let (removed, runs) = bytes.split_first_chunk().ok_or_else(damaged)?;
        let (runs, []) = runs.as_chunks::<DISK_RUN_BYTES>() else { return Err(damaged()) };
        let number = |bytes: &[u8]| bytes.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
        let runs = runs.iter().map(|run| DiskRun {
            id: number(&run[..4]) as u32,
            index_keys: number(&run[4..12]),
            timeline_entries: number(&run[12..20]),
            filter_bits: number(&run[20..28]),
            newest: Timestamp(number(&run[28..])),
        });
        Ok(Self { runs: runs.collect(), removed: u64::from_be_bytes(*removed) })
    }

    pub(crate) fn write(&self, tables: &Tables, txn: &mut RwTxn<'_>) -> Result<(), heed::Error> {
        let mut bytes = self.removed.to_be_bytes().to_vec();
        for run in &self.runs {
            bytes.extend(run.id.to_be_bytes());
            bytes.extend(run.index_keys.to_be_bytes());
            bytes.extend(run.timeline_entries.to_be_bytes());
            bytes.extend(run.filter_bits.to_be_bytes());
            bytes.extend(run.newest.0.to_be_bytes());
        }
        tables.meta.put(txn, RUNS.as_bytes(), &bytes)
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = u32> {
        self.since(Timestamp(0))
    }

    /// The runs that may have events from this time on.
    pub(crate) fn since(&self, oldest: Timestamp) -> impl Iterator<Item = u32> {
        self.runs.iter().filter(move |run| run.newest >= oldest).map(|run| run.id)
    }

    pub(crate) fn get_mut(&mut self, id: u32) -> &mut DiskRun {
        self.runs.iter_mut().find(|run| run.id == id).expect("a merge keeps its runs in the list")
    }

    pub(crate) fn timeline_entries(&self) -> u64 {
        self.runs.iter().map(|run| run.timeline_entries).sum()
    }
}

/// Format 5 did not keep the time of a run's newest event: it becomes the latest there is.
pub(super) fn add_times(meta: Database<'_, Bytes, Bytes>, txn: &mut RwTxn<'_>) -> heed::Result<()> {
    let old = meta.get(txn, RUNS.as_bytes())?.unwrap_or_default().to_vec();
    let Some((removed, runs)) = old.split_at_checked(8) else { return Ok(()) };
    let mut new = removed.to_vec();
    for run in runs.chunks(DISK_RUN_BYTES - 8) {
        new.extend_from_slice(run);
        new.extend([0xff; 8]);
    }
    meta.put(txn, RUNS.as_bytes(), &new)
}

/// Writes a part of a run. `entries` follow everything that is in it, and fill up its last block.
pub(crate) fn append<T: RunEntry>(
    tables: &Tables,
    txn: &mut RwTxn<'_>,
    run: u32,
    entries: &[T],
) -> Result<(), ReadError> {
    let table = T::table(tables);
    let last = table.get_lower_than(txn, &(run + 1).to_be_bytes())?;
    let last = block::<T>(table, run, last)?.filter(|last| last.len() < entries_per_block::<T>());
    let mut rest = entries;
    if let Some(last) = last {
        let mut block = last.to_vec();
        let room = entries_per_block::<T>() - block.len();
        let (added, others) = rest.split_at(room.min(rest.len()));
        block.extend_from_slice(added);
        put(table, txn, run, &block)?;
        rest = others;
    }
    Ok(rest.chunks(entries_per_block::<T>()).try_for_each(|block| put(table, txn, run, block))?)
}

fn entries_per_block<T>() -> usize {
    BLOCK_BYTES / size_of::<T>()
}

fn put<T: RunEntry>(
    table: &Table,
    txn: &mut RwTxn<'_>,
    run: u32,
    block: &[T],
) -> Result<(), heed::Error> {
    table.put(txn, BlockKey::new(run, &block[0]).as_bytes(), block.as_bytes())
}

/// Starts to read the blocks with the first entries of a run. LMDB finds a block without reading it.
pub(crate) fn prefetch<T: RunEntry>(
    tables: &Tables,
    txn: &RoTxn<'_>,
    run: u32,
    entries: usize,
) -> heed::Result<()> {
    let rows = T::table(tables).prefix_iter(txn, &run.to_be_bytes())?;
    let blocks = rows.map_while(Result::ok).map(|(_, block)| block);
    system::prefetch(blocks.take(entries.div_ceil(entries_per_block::<T>())));
    Ok(())
}

/// Takes the entries up to and including `last` out of a run. Returns their number.
pub(crate) fn take_through<T: RunEntry>(
    tables: &Tables,
    txn: &mut RwTxn<'_>,
    run: u32,
    last: &T,
) -> Result<u64, ReadError> {
    let table = T::table(tables);
    let mut taken = 0;
    loop {
        let next = table.get_greater_than_or_equal_to(txn, &run.to_be_bytes())?;
        let Some(block) = block::<T>(table, run, next)? else { return Ok(taken) };
        let through = block.partition_point(|entry| entry <= last);
        if through == 0 {
            return Ok(taken);
        }
        let (first, rest) = (block[0], block[through..].to_vec());
        table.delete(txn, BlockKey::new(run, &first).as_bytes())?;
        taken += through as u64;
        if !rest.is_empty() {
            put(table, txn, run, &rest)?;
            return Ok(taken);
        }
    }
}

/// Reads a row that a look-up found, if it is of this run.
fn block<'t, T: RunEntry>(
    table: &Table,
    run: u32,
    row: Option<(&'t [u8], &'t [u8])>,
) -> Result<Option<&'t [T]>, ReadError> {
    let Some((key, value)) = row.filter(|(key, _)| key.starts_with(&run.to_be_bytes())) else {
        return Ok(None);
    };
    let entries = <[T]>::ref_from_bytes(value).ok().filter(|entries| !entries.is_empty());
    // A block is found by its key, so a wrong one would lead to an endless walk.
    let is_right = entries.is_some_and(|entries| key[RUN_ID_BYTES..] == *entries[0].as_bytes());
    if is_right { Ok(entries) } else { Err(table.damaged()) }
}

/// The entries of one run that a walk has still to give.
struct Part<'t, T> {
    /// All of a run in memory, or what is left of one block.
    entries: &'t [T],
    /// The run on disk, and the first entry of this block.
    block: Option<(u32, T)>,
}

/// A walk over a range of the entries of several runs, in order, each once.
pub(crate) struct Walk<'t, T> {
    table: &'t Table,
    txn: &'t RoTxn<'t>,
    range: Range<T>,
    is_backward: bool,
    parts: Vec<Part<'t, T>>,
}

impl<'t, T: RunEntry> Walk<'t, T> {
    /// From the lowest entry of the range up.
    pub(crate) fn forward(
        tables: &'t Tables,
        txn: &'t RoTxn<'t>,
        range: Range<T>,
        runs: impl Iterator<Item = u32>,
        memory: impl Iterator<Item = &'t [T]>,
    ) -> Result<Self, ReadError> {
        let table = T::table(tables);
        let mut walk = Self { table, txn, range, is_backward: false, parts: Vec::new() };
        for run in memory {
            walk.push(run, None);
        }
        for run in runs {
            let key = BlockKey::new(run, &walk.range.start);
            let before = table.get_lower_than_or_equal_to(txn, key.as_bytes())?;
            let block = match block::<T>(table, run, before)? {
                Some(block) if block.last() >= Some(&walk.range.start) => Some(block),
                _ => block(table, run, table.get_greater_than(txn, key.as_bytes())?)?,
            };
            if let Some(block) = block {
                walk.push(block, Some((run, block[0])));
            }
        }
        Ok(walk)
    }

    /// From the highest entry of the range down.
    pub(crate) fn backward(
        tables: &'t Tables,
        txn: &'t RoTxn<'t>,
        range: Range<T>,
        runs: impl Iterator<Item = u32>,
        memory: impl Iterator<Item = &'t [T]>,
    ) -> Result<Self, ReadError> {
        let table = T::table(tables);
        let mut walk = Self { table, txn, range, is_backward: true, parts: Vec::new() };
        for run in memory {
            walk.push(run, None);
        }
        for run in runs {
            let key = BlockKey::new(run, &walk.range.end);
            if let Some(block) = block(table, run, table.get_lower_than(txn, key.as_bytes())?)? {
                walk.push(block, Some((run, block[0])));
            }
        }
        Ok(walk)
    }

    /// Begins with a run at the end of the range from which the walk comes, if it has anything there.
    fn push(&mut self, entries: &'t [T], block: Option<(u32, T)>) {
        let Range { start, end } = &self.range;
        let entries = match self.is_backward {
            true => &entries[..count_below(entries, end)],
            false => &entries[count_below(entries, start)..],
        };
        let part = Part { entries, block };
        if self.next_of(&part).is_some_and(|next| self.range.contains(&next)) {
            self.parts.push(part);
        }
    }

    fn next_of(&self, part: &Part<'t, T>) -> Option<T> {
        if self.is_backward { part.entries.last() } else { part.entries.first() }.copied()
    }

    /// Replaces a part that was given by the next block of its run, if there is one.
    fn load_next(&mut self, at: usize) -> Result<(), ReadError> {
        let Some((run, first)) = self.parts[at].block.take() else { return Ok(()) };
        let key = BlockKey::new(run, &first);
        let row = match self.is_backward {
            true => self.table.get_lower_than(self.txn, key.as_bytes())?,
            false => self.table.get_greater_than(self.txn, key.as_bytes())?,
        };
        if let Some(entries) = block(self.table, run, row)? {
            self.parts[at] = Part { entries, block: Some((run, entries[0])) };
        }
        Ok(())
    }

    /// The next entry.
    fn step(&mut self) -> Result<Option<T>, ReadError> {
        let nexts = self.parts.iter().filter_map(|part| self.next_of(part));
        let next = if self.is_backward { nexts.max() } else { nexts.min() };
        let Some(next) = next.filter(|next| self.range.contains(next)) else { return Ok(None) };
        for at in 0..self.parts.len() {
            if self.next_of(&self.parts[at]) != Some(next) {
                continue;
            }
            let part = &mut self.parts[at];
            part.entries = match self.is_backward {
                true => &part.entries[..part.entries.len() - 1],
                false => &part.entries[1..],
            };
            if part.entries.is_empty() {
                self.load_next(at)?;
            }
        }
        Ok(Some(next))
    }

    /// The next entries of a walk backward that lie side by side in one run, lowest first: up to `max`,
    /// and none only at the end. Runs mostly hold different times, so these are usually many.
    pub(crate) fn next_stretch(&mut self, max: usize) -> Result<&'t [T], ReadError> {
        let lasts = self.parts.iter().map(|part| part.entries.last()).zip(0..);
        let Some((Some(_), at)) = lasts.clone().max() else { return Ok(&[]) };
        let other = lasts.filter(|(_, other)| *other != at).filter_map(|(last, _)| last).max();
        let entries = self.parts[at].entries;
        let least = other.map_or(&self.range.start, |other| other.max(&self.range.start));
        let wanted = &entries[entries.len().saturating_sub(max)..];
        let count = match wanted.first() >= Some(least) {
            true => wanted.len(),
            false => wanted.iter().rev().take_while(|entry| *entry >= least).count(),
        };
        let (rest, stretch) = entries.split_at(entries.len() - count);
        if count > 0 {
            // The step takes the lowest entry from every run that has it.
            self.parts[at].entries = &entries[..=rest.len()];
            self.step()?;
        }
        Ok(stretch)
    }

    /// Appends the next `max` entries of a walk forward without bounds; fewer only at the end. For many
    /// entries this is several times as fast as one by one.
    pub(crate) fn next_chunk(&mut self, max: usize, out: &mut Vec<T>) -> Result<(), ReadError> {
        let end = out.len() + max;
        // The next entry of each part, the lowest last.
        let nexts =
            self.parts.iter().zip(0..).filter_map(|(it, at)| Some((it.entries.first()?, at)));
        let mut nexts: Vec<(&'t T, usize)> = nexts.collect();
        nexts.sort_unstable_by(|a, b| b.cmp(a));
        while out.len() < end
            && let Some((_, at)) = nexts.pop()
        {
            let (entries, before) = (self.parts[at].entries, out.len());
            let bound = nexts.last().map_or(T::ABOVE_ALL, |(next, _)| **next);
            out.extend(entries.iter().take(end - before).take_while(|entry| **entry < bound));
            // If none is below the bound, the other part has the same entry.
            self.parts[at].entries = &entries[(out.len() - before).max(1)..];
            if self.parts[at].entries.is_empty() {
                self.load_next(at)?;
            }
            if let Some(next) = self.parts[at].entries.first() {
                let mut place = nexts.len();
                nexts.push((next, at));
                while place > 0 && *nexts[place - 1].0 < *next {
                    nexts[place] = nexts[place - 1];
                    place -= 1;
                }
                nexts[place] = (next, at);
            }
        }
        Ok(())
    }
}

impl<T: RunEntry> Iterator for Walk<'_, T> {
    type Item = Result<T, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.step().transpose()
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::options::Options;
    use crate::tables::env::open_writable;

    fn key(number: u32) -> IndexKey {
        let mut bytes = [0; INDEX_KEY_BYTES];
        bytes[..4].copy_from_slice(&number.to_be_bytes());
        IndexKey(bytes)
    }

    /// Walks over random ranges of runs of several blocks give what a sorted list has, in both
    /// directions, also after the beginning of a run was taken.
    #[test]
    fn walks_give_what_a_sorted_list_has() {
        let dir = tempfile::tempdir().unwrap();
        let (env, tables) = open_writable(dir.path(), &Options::default()).unwrap();
        let mut rng = rand_chacha::ChaCha8Rng::seed_from_u64(1);
        let mut runs: Vec<Vec<_>> = [700, 3, 205, 204, 1, 50]
            .map(|count| (0..count).map(|_| key(rng.random_range(0..5_000))).collect())
            .into();
        for run in &mut runs {
            run.sort_unstable();
            run.dedup();
        }
        let memory = runs.pop().unwrap();
        for taken in [0, 1, 1_000, 2_500] {
            let mut txn = env.write_txn().unwrap();
            for (id, run) in runs.iter_mut().enumerate() {
                let id = id as u32;
                match taken {
                    0 => append(&tables, &mut txn, id, run).unwrap(),
                    _ => {
                        let before = run.len();
                        run.retain(|entry| *entry > key(taken));
                        let count = take_through(&tables, &mut txn, id, &key(taken)).unwrap();
                        assert_eq!(count, (before - run.len()) as u64);
                    }
                }
            }
            let mut all: Vec<_> = runs.iter().flatten().chain(&memory).copied().collect();
            all.sort_unstable();
            all.dedup();
            let (range, ids) = (IndexKey::LEAST..IndexKey::ABOVE_ALL, 0..runs.len() as u32);
            let mut walk =
                Walk::forward(&tables, &txn, range, ids, [&memory[..]].into_iter()).unwrap();
            let mut found = Vec::new();
            for _ in 0..all.len() {
                walk.next_chunk(rng.random_range(1..9), &mut found).unwrap();
            }
            assert_eq!(found, all);
            for _ in 0..300 {
                let (a, b) = (rng.random_range(0..5_100), rng.random_range(0..5_100));
                let range = key(a.min(b))..key(a.max(b));
                let expected = all.iter().filter(|entry| range.contains(entry)).copied();
                let mut expected: Vec<_> = expected.collect();
                let (ids, range) = (0..runs.len() as u32, range.clone());
                let slices = || [&memory[..]].into_iter();
                let up = Walk::forward(&tables, &txn, range.clone(), ids.clone(), slices());
                assert_eq!(up.unwrap().collect::<Result<Vec<_>, _>>().unwrap(), expected);
                let down = || Walk::backward(&tables, &txn, range.clone(), ids.clone(), slices());
                expected.reverse();
                assert_eq!(down().unwrap().collect::<Result<Vec<_>, _>>().unwrap(), expected);
                let (mut walk, mut found) = (down().unwrap(), Vec::<IndexKey>::new());
                while let stretch @ [_, ..] = walk.next_stretch(rng.random_range(1..9)).unwrap() {
                    found.extend(stretch.iter().rev());
                }
                assert_eq!(found, expected);
            }
            txn.commit().unwrap();
        }
    }
}
