//! The cost-based query planner, which chooses an index for each filter.
//!
//! Every candidate index contains all matches, so each must be scanned back to the same timestamp.
//! The cost therefore depends on the index's density (entries per second of `created_at`), which is
//! sampled from its newest entries, and on the number of cursors to open. No selectivity estimate
//! is needed.
//!
//! Density varies over time, so a scan that examines several times the estimate is replanned from
//! its current position. For a few authors or tag values, the planner doesn't sample the kind
//! index, since clients often list a dozen kinds. Such a plan is revisited after only a few misses.
//!
//! While most entries are misses, the scan intersects them with a second index to avoid event
//! reads.

mod candidate;

use zeolite_proto::{Filter, Timestamp, Viewer};

use self::candidate::{Candidate, Density, candidates, drop_kind_and_time};
use super::explanation::{Considered, Dimension, Estimate};
use super::merge::{EntrySource, Merge, Window};
use crate::error::ReadError;
use crate::limits::{
    ASSUMED_LIMIT, EXAMINE_ENTRY_NS, FIND_ID_NS, LOOKBACK_FACTOR, PREFILTER_KEY_NS,
    PROBED_GROUPS_MAX, QUICK_PLAN_MISSES_MAX, REFILL_KEYS_MIN, REPLAN_FACTOR, REPLAN_MISSES_MIN,
    SAMPLED_EVENTS_MAX, SECOND_INDEX_DENSITY_RATIO_MAX,
};
use crate::snapshot::Snapshot;
use crate::tables::keys::{Classes, Group, Prefilter};

/// The plan for a filter.
pub(crate) struct Plan {
    pub(crate) chosen: Dimension,
    pub(crate) considered: Vec<Considered>,
    pub(crate) feed: EntrySource,
    /// The key groups of a second index to intersect with. Empty if none is worth reading.
    pub(crate) second_groups: Vec<Group>,
    /// Replan after this many non-matching entries. `None` if there is no alternative index.
    pub(crate) misses_before_replan: Option<u64>,
}

impl Plan {
    /// A plan that reads no second index, and is never revised.
    fn fixed(chosen: Dimension, considered: Vec<Considered>, feed: EntrySource) -> Self {
        Self { chosen, considered, feed, second_groups: Vec::new(), misses_before_replan: None }
    }
}

/// The kind classes that may hold events that match the filter and are visible to the viewer.
pub(super) fn classes_of(filter: &Filter, viewer: &Viewer) -> Classes {
    match filter.kinds.as_deref() {
        Some(kinds) => Classes::of(kinds),
        None if viewer.is_anonymous() => Classes::ALL.without(viewer.private_kinds().kinds()),
        None => Classes::ALL,
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Attempt {
    First,
    /// The scan has examined far more entries than estimated.
    Later,
}

/// Chooses the cheapest index for the newest `limit` matches of `filter`.
pub(crate) fn plan(
    attempt: Attempt,
    filter: &Filter,
    viewer: &Viewer,
    limit: Option<u64>,
    snapshot: &Snapshot<'_>,
    window: Window,
) -> Result<Plan, ReadError> {
    if filter.matches_nothing() || window.oldest > window.below.time() {
        let feed = EntrySource::Cursors(Merge::new(Vec::new()));
        return Ok(Plan::fixed(Dimension::Nothing, Vec::new(), feed));
    }
    let ids = filter.ids.as_deref().map(<[_]>::len);
    let wanted = limit.unwrap_or(ASSUMED_LIMIT).clamp(1, ASSUMED_LIMIT) as f64;
    if let Some(count) = ids.filter(|count| *count <= PROBED_GROUPS_MAX) {
        return Ok(by_ids(count, Vec::new()));
    }
    let classes = classes_of(filter, viewer);
    let mut all = candidates(filter, classes, wanted, &snapshot.inner.keys);
    let is_provisional = attempt == Attempt::First
        && snapshot.inner.keys.has_classes()
        && drop_kind_and_time(&mut all, classes);
    if attempt == Attempt::Later {
        // Skip kind scans prefiltered by author hash: a prolific author's hash may collide.
        all.retain(|candidate| {
            candidate.dimension != Dimension::Kinds || candidate.prefilter.is_none()
        });
    }
    let (estimates, reach) = if all.len() + usize::from(ids.is_some()) == 1 {
        (vec![None], Timestamp(0))
    } else {
        estimates(filter, wanted, &mut all, snapshot, window)?
    };
    let considered: Vec<_> = std::iter::zip(&all, &estimates).map(considered).collect();
    let best = cheapest(&estimates);
    if let Some(count) = ids
        && estimates[best].is_none_or(|estimate| cost_by_ids(count) <= estimate.cost_us)
    {
        return Ok(by_ids(count, considered));
    }
    let looks = estimates[best].map(|estimate| estimate.looks);
    let misses_before_replan = if is_provisional {
        Some(QUICK_PLAN_MISSES_MAX)
    } else {
        looks.map(|looks| REPLAN_MISSES_MIN.max(looks * REPLAN_FACTOR))
    };
    let second_groups = second_index(&all, &estimates, best);
    let second_groups =
        second_groups.map(|at| std::mem::take(&mut all[at].keys)).unwrap_or_default();
    let mut candidate = all.swap_remove(best);
    candidate.make_cursors(&snapshot.inner.keys, window);
    // Over-read slightly, to allow for merge lookahead and stale entries. Otherwise the last result
    // would trigger another refill of twice the size.
    candidate.set_refill_size((wanted * 1.1) as usize + 2);
    let merge = match looks.filter(|_| candidate.has_many_values()) {
        Some(looks) => {
            Merge::new(candidate.cursors).with_time_cutoff(reach, wanted.max(looks as f64))
        }
        None => Merge::new(candidate.cursors),
    };
    let (chosen, feed) = (candidate.dimension, EntrySource::Cursors(merge));
    Ok(Plan { chosen, considered, feed, second_groups, misses_before_replan })
}

/// Chooses the sparsest index that tests a condition which the `best` index does not.
fn second_index(
    all: &[Candidate<'_>],
    estimates: &[Option<Estimate>],
    best: usize,
) -> Option<usize> {
    let is_tag = |at: usize| matches!(all[at].dimension, Dimension::Tag { .. });
    let looks_max = estimates[best]?.looks.saturating_mul(SECOND_INDEX_DENSITY_RATIO_MAX);
    let others = (0..all.len()).filter(|at| *at != best && !all[*at].has_many_values());
    let others = others.filter(|at| all[*at].dimension != Dimension::Timeline);
    let others = others.filter(|at| is_tag(*at) || is_tag(best));
    let (looks, at) = others.filter_map(|at| Some((estimates[at]?.looks, at))).min()?;
    // Sampling underestimates a wide index, so try anyway: a dense intersection is aborted early.
    (looks <= looks_max || all[best].has_many_values()).then_some(at)
}

fn cost_by_ids(count: usize) -> u64 {
    (count as f64 * FIND_ID_NS / 1e3) as u64
}

fn by_ids(count: usize, mut considered: Vec<Considered>) -> Plan {
    let estimate = Estimate { looks: count as u64, is_exact: true, cost_us: cost_by_ids(count) };
    let one = Considered { dimension: Dimension::Ids, groups: count, estimate: Some(estimate) };
    considered.insert(0, one);
    Plan::fixed(Dimension::Ids, considered, EntrySource::Ids(0, Vec::new()))
}

fn considered((candidate, estimate): (&Candidate<'_>, &Option<Estimate>)) -> Considered {
    Considered { dimension: candidate.dimension, groups: candidate.groups, estimate: *estimate }
}

/// The position of the cheapest candidate. A sole candidate has no estimate.
fn cheapest(estimates: &[Option<Estimate>]) -> usize {
    let costs = estimates.iter().map(|estimate| estimate.map_or(0, |estimate| estimate.cost_us));
    costs.enumerate().min_by_key(|(_, cost)| *cost).map_or(0, |(index, _)| index)
}

/// Estimates each candidate's cost, and a likely lower bound on the results' timestamps.
fn estimates(
    filter: &Filter,
    wanted: f64,
    all: &mut [Candidate<'_>],
    snapshot: &Snapshot<'_>,
    window: Window,
) -> Result<(Vec<Option<Estimate>>, Timestamp), ReadError> {
    let has_wide = all.iter().any(Candidate::has_many_values);
    let mut best_ns = f64::MAX;
    for candidate in all.iter_mut().filter(|candidate| !candidate.has_many_values()) {
        candidate.make_cursors(&snapshot.inner.keys, window);
        if has_wide {
            candidate.set_refill_size(SAMPLED_EVENTS_MAX);
        }
        candidate.probe(snapshot, window)?;
        if has_wide {
            candidate.sample_estimate = match &candidate.prefilter {
                Some(prefilter) if filter.tags.is_empty() && filter.ids.is_none() => {
                    Some(estimate_from_prefilter(wanted, candidate, prefilter, window))
                }
                _ => sample_estimate(filter, wanted, candidate, snapshot)?,
            };
            best_ns = candidate
                .sample_estimate
                .map_or(best_ns, |looks| best_ns.min(looks * EXAMINE_ENTRY_NS));
        }
    }
    for candidate in all.iter_mut().filter(|candidate| candidate.has_many_values()) {
        // Skip sampling if just opening the cursors costs more than using another index.
        if candidate.open_ns() + wanted * EXAMINE_ENTRY_NS < best_ns {
            candidate.make_cursors(&snapshot.inner.keys, window);
            candidate.probe(snapshot, window)?;
        } else {
            candidate.sample_estimate = Some(wanted);
        }
    }
    let top = all.iter().filter_map(Candidate::newest_seen).max().unwrap_or(0);
    let densities: Vec<_> = all.iter().map(|candidate| candidate.density(top, window)).collect();
    // The results span at least the time in which the sparsest index has `wanted` entries.
    let probed =
        std::iter::zip(all.iter(), &densities).filter(|(candidate, _)| candidate.probed > 0);
    let thinnest = probed.map(|(_, density)| density.per_second).fold(f64::MAX, f64::min);
    let reach_s = (wanted / thinnest.max(1e-12)).min((top - window.oldest.0.min(top) + 1) as f64);
    let mut out = Vec::with_capacity(all.len());
    for (candidate, density) in std::iter::zip(all.iter(), densities) {
        let sampled = candidate.sample_estimate.filter(|_| !density.is_exact);
        let looks = sampled.unwrap_or_else(|| entries_examined(density, reach_s));
        let cost_us = ((candidate.open_ns() + looks * EXAMINE_ENTRY_NS) / 1e3) as u64;
        out.push(Some(Estimate { looks: looks as u64, is_exact: density.is_exact, cost_us }));
    }
    Ok((out, Timestamp(top.saturating_sub((reach_s * LOOKBACK_FACTOR) as u64))))
}

fn entries_examined(density: Density, reach_s: f64) -> f64 {
    let met = density.per_second * reach_s;
    if density.is_whole { met.min(density.entries) } else { met.max(REFILL_KEYS_MIN as f64) }
}

/// Estimates how many entries must be examined, from the match rate of the first few events. This
/// is more accurate than the density. `None` if too few of them match.
fn sample_estimate(
    filter: &Filter,
    wanted: f64,
    candidate: &Candidate<'_>,
    snapshot: &Snapshot<'_>,
) -> Result<Option<f64>, ReadError> {
    let (mut looked, mut matched) = (0, 0);
    let buffered = candidate.cursors.iter().flat_map(|cursor| cursor.buffered().iter().rev());
    for entry in buffered.take(SAMPLED_EVENTS_MAX) {
        looked += 1;
        let event = snapshot.event(*entry)?;
        matched += usize::from(event.is_some_and(|stored| filter.matches(stored.event)));
    }
    // One hit in a sample may be luck.
    Ok((matched >= 2).then(|| wanted * f64::from(looked) / matched as f64))
}

/// Like [`sample_estimate`], but reads no events: it uses the prefilter's pass rate, minus the
/// expected false positives. A key that is only prefiltered costs a fraction of an examined entry.
fn estimate_from_prefilter(
    wanted: f64,
    candidate: &Candidate<'_>,
    prefilter: &Prefilter,
    window: Window,
) -> f64 {
    let passed: usize = candidate.cursors.iter().map(|cursor| cursor.buffered().len()).sum();
    let unfinished =
        candidate.cursors.iter().filter(|cursor| !cursor.is_fully_buffered(window)).count();
    if unfinished == 0 {
        return wanted.min(passed as f64);
    }
    let tested = prefilter.tested() as f64;
    let by_chance = tested * prefilter.false_positive_rate();
    // Add two standard deviations, plus each unfinished cursor's unfiltered resume key.
    let doubtful = by_chance + 2.0 * by_chance.sqrt() + unfinished as f64;
    let matched = (passed as f64 - doubtful).max(0.5);
    wanted * (passed as f64 + tested * PREFILTER_KEY_NS / EXAMINE_ENTRY_NS) / matched
}
