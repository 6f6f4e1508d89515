//! Reads of one group of the index in all runs.

use std::borrow::Cow;
use std::slice::from_ref;

use zeolite_proto::{Seq, Timestamp};

use super::Snapshot;
use crate::error::ReadError;
use crate::head::run::InRun;
use crate::limits::{OPEN_BATCH_GROUPS, SIEVED_KEYS_MAX};
use crate::tables::keys::{IndexKey, Span};
use crate::tables::runs::{Pieces, Seek};
use crate::work::Step;

/// Where a span ends in each run on disk; `None` if the run has none of its keys.
pub(crate) type Places<'t> = [Option<Pieces<'t>>];

impl Snapshot<'_> {
    /// The [`Places`] of one span after the other. Their keys in the head are fetched meanwhile.
    pub(crate) fn locate(&self, spans: &[Span<'_>]) -> Result<Vec<Option<Pieces<'_>>>, ReadError> {
        let oldest =
            spans.iter().map(|span| IndexKey::oldest(&span.keys)).min().unwrap_or_default();
        let in_head = self.head.runs.iter().filter(|run| run.newest() >= oldest);
        for run in in_head.clone() {
            spans.iter().for_each(|span| run.prefetch_directory(&span.keys.start));
        }
        let runs = &self.runs.runs;
        let mut places = vec![None; spans.len() * runs.len()];
        let pairs = spans.iter().flat_map(|span| runs.iter().map(move |run| (span, run)));
        let recent = pairs.zip(&mut places).filter(|((_, run), _)| run.newest >= oldest);
        let seeks = recent.map(|((span, run), place)| Seek { run: run.id, span, place });
        Pieces::on_disk::<OPEN_BATCH_GROUPS>(&self.txn, seeks)?;
        for run in in_head {
            spans.iter().for_each(|span| run.prefetch_keys(&span.keys.start));
        }
        Ok(places)
    }

    /// Appends up to `max` keys of the span, greatest first. True if there may be more below the last one.
    ///
    /// With a sieve, a read ends after a bounded number of keys. The last key that it gives is the one at which
    /// it ended, and need not pass the sieve.
    pub(crate) fn read_index(
        &self,
        span: Span<'_>,
        max: usize,
        out: &mut Vec<IndexKey>,
    ) -> Result<bool, ReadError> {
        let places = self.locate(from_ref(&span))?;
        self.read_index_at(span, &places, max, out)
    }

    /// As [`Self::read_index`], for a span that was [located](Self::locate).
    pub(crate) fn read_index_at(
        &self,
        mut span: Span<'_>,
        places: &Places<'_>,
        max: usize,
        out: &mut Vec<IndexKey>,
    ) -> Result<bool, ReadError> {
        let end = out.len() + max;
        let mut places = Cow::Borrowed(places);
        while out.len() < end {
            let start = out.len();
            let has_more = self.push_greatest(&span, &places, end - start, out)?;
            Step::Read.count(1 + out.len() - start);
            if let Some(lowest) = out[start..].last() {
                // A caller that continues after a key from outside the range would never end.
                if !span.keys.contains(lowest) {
                    return Err(self.inner.tables.index_runs.damaged());
                }
                span.keys.end = *lowest;
            }
            if out[start..].iter().all(|key| key.seq() <= self.ceiling) {
                return Ok(has_more);
            }
            let keys = out.split_off(start);
            out.extend(keys.into_iter().filter(|key| key.seq() <= self.ceiling));
            if !has_more {
                return Ok(false);
            }
            places = Cow::Owned(self.locate(from_ref(&span))?);
        }
        Ok(true)
    }

    /// Passes on the seqs of all keys in the span, in no order and maybe twice, and takes their number
    /// from `budget`. False if that is used up before the end.
    pub(crate) fn for_each_seq(
        &self,
        span: &Span<'_>,
        budget: &mut usize,
        mut visit: impl FnMut(Seq),
    ) -> Result<bool, ReadError> {
        Step::Read.count(1);
        let mut is_whole = true;
        self.for_each_run(span, &self.locate(from_ref(span))?, |_, mut pieces| {
            while is_whole && let Some(piece) = pieces.next(&span.keys)? {
                is_whole = piece.len() <= *budget;
                if is_whole {
                    *budget -= piece.len();
                    Step::Skim.count(piece.len());
                    piece.for_each_seq(&mut visit);
                }
            }
            Ok(())
        })?;
        Ok(is_whole)
    }

    /// As [`Self::read_index`], whatever the seqs. Once there are enough keys, runs that have only older
    /// events are passed over.
    fn push_greatest(
        &self,
        span: &Span<'_>,
        places: &Places<'_>,
        max: usize,
        out: &mut Vec<IndexKey>,
    ) -> Result<bool, ReadError> {
        let start = out.len();
        let mut wanted = span.keys.clone();
        let mut has_more = false;
        self.for_each_run(span, places, |newest, mut pieces| {
            if newest < IndexKey::oldest(&wanted) {
                return Ok(());
            }
            let mut met = 0;
            while let Some(piece) = pieces.next(&wanted)? {
                let before = out.len();
                let mut greater = 0;
                if start < before {
                    let greatest = piece.greatest();
                    greater = out[start..].partition_point(|key| *key > greatest);
                }
                piece.push_greatest(max - greater, span.sieve, out);
                met += piece.len();
                let is_cut = span.sieve.is_some() && met >= SIEVED_KEYS_MAX;
                if is_cut && out[before..].last() != Some(&piece.least()) {
                    out.push(piece.least());
                }
                merge_halves(out, start + greater, before);
                if is_cut {
                    let least = piece.least();
                    out.truncate(start + out[start..].partition_point(|key| *key >= least));
                }
                if (is_cut || out.len() >= start + max)
                    && let Some(last) = out[start..].iter().take(max).next_back()
                {
                    wanted.start = *last;
                    has_more = true;
                    out.truncate(start + max);
                    if piece.least() <= wanted.start {
                        pieces.end_class(&piece);
                    }
                }
            }
            Ok(())
        })?;
        Ok(has_more)
    }

    /// Passes on the runs that may have keys in the span, the latest first, each with the time of its
    /// newest event.
    #[inline]
    fn for_each_run(
        &self,
        span: &Span<'_>,
        places: &Places<'_>,
        mut visit: impl FnMut(Timestamp, Pieces<'_>) -> Result<(), ReadError>,
    ) -> Result<(), ReadError> {
        let oldest = IndexKey::oldest(&span.keys);
        for run in self.head.runs.iter().rev().filter(|run| run.newest() >= oldest) {
            let keys = IndexKey::in_range(run, &span.keys);
            if !keys.is_empty() {
                visit(run.newest(), Pieces::in_head(keys, span))?;
            }
        }
        for (run, pieces) in self.runs.runs.iter().zip(places).rev() {
            if let Some(pieces) = pieces {
                visit(run.newest, *pieces)?;
            }
        }
        Ok(())
    }
}

/// Joins the descending lists `keys[start..middle]` and `keys[middle..]`. A key that is in both stays once.
#[inline]
fn merge_halves(keys: &mut Vec<IndexKey>, start: usize, middle: usize) {
    let end = keys.len();
    if start == middle || middle == end {
        return;
    }
    // The second list is mostly short. From a copy, its keys are put in from the least one up.
    keys.extend_from_within(middle..);
    let (list, second) = keys[start..].split_at_mut(end - start);
    let mut first_end = middle - start;
    let mut has_repeated = false;
    for (at, key) in second.iter().enumerate().rev() {
        while first_end > 0 && list[first_end - 1] < *key {
            list[first_end + at] = list[first_end - 1];
            first_end -= 1;
        }
        has_repeated |= first_end > 0 && list[first_end - 1] == *key;
        list[first_end + at] = *key;
    }
    keys.truncate(end);
    if has_repeated {
        let mut list = keys.split_off(start);
        list.dedup();
        keys.append(&mut list);
    }
}
