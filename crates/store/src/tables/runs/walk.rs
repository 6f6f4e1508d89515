//! Walks that merge the entries of runs on disk and in memory.

use std::ops::Range;

use heed::RoTxn;

use super::{BlockKey, RunEntry, block};
use crate::error::ReadError;
use crate::tables::keys::count_below;
use crate::tables::{Table, Tables};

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
        if entries.is_empty() {
            return;
        }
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
            for entry in &entries[..entries.len().min(end - before)] {
                match *entry < bound {
                    true => out.push(*entry),
                    false => break,
                }
            }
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
    use crate::tables::keys::{INDEX_KEY_BYTES, IndexKey};
    use crate::tables::runs::{append, take_through};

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
