//! The choice of the index that serves a filter, by expected cost.
//!
//! Every match lies in every candidate index, so a walk back to the same moment finds the same
//! matches in each of them. What differs is how many entries it meets on the way: the density of
//! the candidate, which its first entries show. There is no need to guess how many of them match.
//! To that comes the cost of opening the groups.
//!
//! Densities change on the way back in time. A walk that has met several times the expected entries
//! is planned again from where it stands.
//!
//! While most entries do not match, a second index tells which events need not be read.

use std::fmt;
use std::sync::Arc;

use zeolite_proto::{Filter, Kind, KindClass, PubKey, TagFilter, TagValue, Timestamp, Viewer};

use super::merge::{Cursor, Feed, Merge, Window, refill_together};
use crate::error::ReadError;
use crate::limits::{
    DOUBT_FACTOR, DOUBT_LOOKS_MIN, FIND_ID_NS, LOOK_NS, OPEN_NS, PROBED_GROUPS_MAX, PROBES_MAX,
    REACH_FACTOR, REFILL_KEYS_MIN, SAMPLED_EVENTS_MAX, SECOND_INDEX_FACTOR, SIEVE_NS,
    UNLIMITED_PLANNED,
};
use crate::snapshot::Snapshot;
use crate::tables::keys::{Classes, Group, KeyMaker, Sieve, author_mark};

/// An index that can serve a filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dimension {
    /// No event can match, so nothing is read.
    Nothing,
    Ids,
    /// One group for each author, of which only the filter's kinds are read.
    AuthorKinds,
    Authors,
    /// `all` is true for `&x`, of which a single value is walked.
    Tag {
        letter: char,
        all: bool,
    },
    Kinds,
    /// All events by time.
    Timeline,
}

impl fmt::Display for Dimension {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nothing => f.write_str("nothing"),
            Self::Ids => f.write_str("ids"),
            Self::AuthorKinds => f.write_str("author and kind"),
            Self::Authors => f.write_str("authors"),
            Self::Tag { letter, all: false } => write!(f, "#{letter}"),
            Self::Tag { letter, all: true } => write!(f, "&{letter}"),
            Self::Kinds => f.write_str("kinds"),
            Self::Timeline => f.write_str("timeline"),
        }
    }
}

/// The plan for one filter, and its cost so far.
#[derive(Clone, Debug)]
pub struct Explanation {
    pub chosen: Dimension,
    /// How often another index was taken on the way, because the walk met far more entries than
    /// expected.
    pub replans: u32,
    /// The candidates of the last plan.
    pub considered: Vec<Considered>,
    /// Entries looked at.
    pub looked: u64,
    /// Those of them that a second index ruled out, so that their events were not read.
    pub ruled_out: u64,
    /// Matches given.
    pub matched: u64,
}

/// The planner's knowledge about one index.
#[derive(Clone, Copy, Debug)]
pub struct Considered {
    pub dimension: Dimension,
    pub groups: usize,
    /// `None` if there was no choice.
    pub estimate: Option<Estimate>,
}

#[derive(Clone, Copy, Debug)]
pub struct Estimate {
    /// Entries that will be looked at.
    pub looks: u64,
    pub is_exact: bool,
    pub cost_us: u64,
}

impl fmt::Display for Explanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "by {}: {} looked at, {} matched", self.chosen, self.looked, self.matched)?;
        if self.ruled_out > 0 {
            write!(f, ", {} ruled out by a second index", self.ruled_out)?;
        }
        if self.replans > 0 {
            write!(f, ", planned again {} times", self.replans)?;
        }
        for one in &self.considered {
            write!(f, "\n  {}: {} groups", one.dimension, one.groups)?;
            match one.estimate {
                None => f.write_str(", not estimated")?,
                Some(estimate) => {
                    let about = if estimate.is_exact { "exactly" } else { "about" };
                    write!(f, ", {about} {} looks, {} us", estimate.looks, estimate.cost_us)?;
                }
            }
        }
        Ok(())
    }
}

/// The plan for a filter.
pub(crate) struct Plan {
    pub(crate) chosen: Dimension,
    pub(crate) considered: Vec<Considered>,
    pub(crate) feed: Feed,
    /// The groups of a second index, one of which has each match. Empty if none is worth reading.
    pub(crate) second: Vec<Group>,
    /// Looks after which the choice is doubted; `None` if there was no choice.
    pub(crate) looks_before_doubt: Option<u64>,
}

/// The classes of the events that the filter wants and the viewer might read.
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
    /// A walk has met far more entries than expected.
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
        let feed = Feed::Walks(Merge::new(Vec::new()));
        let (chosen, considered) = (Dimension::Nothing, Vec::new());
        return Ok(Plan { chosen, considered, feed, second: Vec::new(), looks_before_doubt: None });
    }
    let ids = filter.ids.as_deref().map(<[_]>::len);
    let wanted = limit.unwrap_or(UNLIMITED_PLANNED).clamp(1, UNLIMITED_PLANNED) as f64;
    if let Some(count) = ids.filter(|count| *count <= PROBED_GROUPS_MAX) {
        return Ok(by_ids(count, Vec::new()));
    }
    let mut all = candidates(filter, classes_of(filter, viewer), wanted, &snapshot.inner.keys);
    if attempt == Attempt::Later {
        // A busy stranger may have the mark of a wanted author, and the sieve would never tell.
        all.retain(|candidate| {
            candidate.dimension != Dimension::Kinds || candidate.sieve.is_none()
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
    let looks_before_doubt = looks.map(|looks| DOUBT_LOOKS_MIN.max(looks * DOUBT_FACTOR));
    let second = second_index(&all, &estimates, best);
    let second = second.map(|at| std::mem::take(&mut all[at].keys)).unwrap_or_default();
    let mut candidate = all.swap_remove(best);
    candidate.make_cursors(&snapshot.inner.keys, window);
    // The merge looks ahead, and some entries are of removed events. Without spare ones the last row
    // would cost a refill of twice the size.
    candidate.expect((wanted * 1.1) as usize + 2);
    let merge = match looks.filter(|_| candidate.is_wide()) {
        Some(looks) => Merge::new(candidate.cursors).with_reach(reach, wanted.max(looks as f64)),
        None => Merge::new(candidate.cursors),
    };
    let (chosen, feed) = (candidate.dimension, Feed::Walks(merge));
    Ok(Plan { chosen, considered, feed, second, looks_before_doubt })
}

/// The least dense index that knows something about an event which the best one does not.
fn second_index(
    all: &[Candidate<'_>],
    estimates: &[Option<Estimate>],
    best: usize,
) -> Option<usize> {
    let is_tag = |at: usize| matches!(all[at].dimension, Dimension::Tag { .. });
    let looks_max = estimates[best]?.looks.saturating_mul(SECOND_INDEX_FACTOR);
    let others = (0..all.len()).filter(|at| *at != best && !all[*at].is_wide());
    let others = others.filter(|at| all[*at].dimension != Dimension::Timeline);
    let others = others.filter(|at| is_tag(*at) || is_tag(best));
    let (looks, at) = others.filter_map(|at| Some((estimates[at]?.looks, at))).min()?;
    // The probes of many groups miss the busy ones. A second index that is too dense is given up early.
    (looks <= looks_max || all[best].is_wide()).then_some(at)
}

fn cost_by_ids(count: usize) -> u64 {
    (count as f64 * FIND_ID_NS / 1e3) as u64
}

fn by_ids(count: usize, mut considered: Vec<Considered>) -> Plan {
    let estimate = Estimate { looks: count as u64, is_exact: true, cost_us: cost_by_ids(count) };
    let one = Considered { dimension: Dimension::Ids, groups: count, estimate: Some(estimate) };
    considered.insert(0, one);
    let feed = Feed::Ids(0, Vec::new());
    Plan { chosen: Dimension::Ids, considered, feed, second: Vec::new(), looks_before_doubt: None }
}

fn considered((candidate, estimate): (&Candidate<'_>, &Option<Estimate>)) -> Considered {
    Considered { dimension: candidate.dimension, groups: candidate.groups, estimate: *estimate }
}

/// The position of the lowest cost. Without estimates there is only one candidate.
fn cheapest(estimates: &[Option<Estimate>]) -> usize {
    let costs = estimates.iter().map(|estimate| estimate.map_or(0, |estimate| estimate.cost_us));
    costs.enumerate().min_by_key(|(_, cost)| *cost).map_or(0, |(index, _)| index)
}

/// Also returns a time before which the answer will probably not reach.
fn estimates(
    filter: &Filter,
    wanted: f64,
    all: &mut [Candidate<'_>],
    snapshot: &Snapshot<'_>,
    window: Window,
) -> Result<(Vec<Option<Estimate>>, Timestamp), ReadError> {
    let has_wide = all.iter().any(Candidate::is_wide);
    let mut best_ns = f64::MAX;
    for candidate in all.iter_mut().filter(|candidate| !candidate.is_wide()) {
        candidate.make_cursors(&snapshot.inner.keys, window);
        if has_wide {
            candidate.expect(SAMPLED_EVENTS_MAX);
        }
        candidate.probe(snapshot, window)?;
        if has_wide {
            candidate.sampled_looks = match &candidate.sieve {
                Some(sieve) if filter.tags.is_empty() && filter.ids.is_none() => {
                    Some(sieved_looks(wanted, candidate, sieve, window))
                }
                _ => sampled_looks(filter, wanted, candidate, snapshot)?,
            };
            best_ns = candidate.sampled_looks.map_or(best_ns, |looks| best_ns.min(looks * LOOK_NS));
        }
    }
    for candidate in all.iter_mut().filter(|candidate| candidate.is_wide()) {
        // To open many groups may take longer than the whole answer from another index.
        if candidate.open_ns() + wanted * LOOK_NS < best_ns {
            candidate.make_cursors(&snapshot.inner.keys, window);
            candidate.probe(snapshot, window)?;
        } else {
            candidate.sampled_looks = Some(wanted);
        }
    }
    let top = all.iter().filter_map(Candidate::newest_seen).max().unwrap_or(0);
    let densities: Vec<_> = all.iter().map(|candidate| candidate.density(top, window)).collect();
    // The answer reaches at least as far back as the least dense index needs for `wanted` entries.
    let probed =
        std::iter::zip(all.iter(), &densities).filter(|(candidate, _)| candidate.probed > 0);
    let thinnest = probed.map(|(_, density)| density.per_second).fold(f64::MAX, f64::min);
    let reach_s = (wanted / thinnest.max(1e-12)).min((top - window.oldest.0.min(top) + 1) as f64);
    let mut out = Vec::with_capacity(all.len());
    for (candidate, density) in std::iter::zip(all.iter(), densities) {
        let sampled = candidate.sampled_looks.filter(|_| !density.is_exact);
        let looks = sampled.unwrap_or_else(|| looks(density, reach_s));
        let cost_us = ((candidate.open_ns() + looks * LOOK_NS) / 1e3) as u64;
        out.push(Some(Estimate { looks: looks as u64, is_exact: density.is_exact, cost_us }));
    }
    Ok((out, Timestamp(top.saturating_sub((reach_s * REACH_FACTOR) as u64))))
}

fn looks(density: Density, reach_s: f64) -> f64 {
    let met = density.per_second * reach_s;
    if density.is_whole { met.min(density.entries) } else { met.max(REFILL_KEYS_MIN as f64) }
}

/// Matches the first entries of a candidate. If some match, their share tells how many looks the
/// answer takes, better than the densities of sampled groups do.
fn sampled_looks(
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

/// As [`sampled_looks`], without reading an event: what passes the sieve matches, unless it passes by chance.
/// Keys that are only tested count as parts of a look.
fn sieved_looks(wanted: f64, candidate: &Candidate<'_>, sieve: &Sieve, window: Window) -> f64 {
    let passed: usize = candidate.cursors.iter().map(|cursor| cursor.buffered().len()).sum();
    let unfinished = candidate.cursors.iter().filter(|cursor| !cursor.is_read_out(window)).count();
    if unfinished == 0 {
        return wanted.min(passed as f64);
    }
    let tested = sieve.tested() as f64;
    let by_chance = tested * sieve.chance();
    // Two standard deviations, and the key at which a walk has paused.
    let doubtful = by_chance + 2.0 * by_chance.sqrt() + unfinished as f64;
    let matched = (passed as f64 - doubtful).max(0.5);
    wanted * (passed as f64 + tested * SIEVE_NS / LOOK_NS) / matched
}

/// Index groups that together hold every match of a filter.
struct Candidate<'f> {
    dimension: Dimension,
    groups: usize,
    /// Until the cursors are made. To hash 2,000 authors takes longer than many answers.
    values: Option<Values<'f>>,
    /// The groups of the cursors. None for the timeline.
    keys: Vec<Group>,
    sieve: Option<Arc<Sieve>>,
    cursors: Vec<Cursor>,
    /// How many of the cursors were read from, spread evenly.
    probed: usize,
    /// See [`sampled_looks`].
    sampled_looks: Option<f64>,
}

/// What the groups of a candidate stand for.
#[derive(Clone, Copy)]
enum Values<'f> {
    Authors(&'f [PubKey], Classes),
    Tag(u8, &'f [TagValue], Classes),
    Kinds(&'f [Kind]),
    Timeline,
}

/// The measurements of a few reads from a candidate.
#[derive(Clone, Copy, Debug)]
struct Density {
    /// Entries in all groups; a floor unless `is_whole`.
    entries: f64,
    /// Entries met in each second walked back.
    per_second: f64,
    /// Every group that was read from was read to its end. The others are taken to be as short.
    is_whole: bool,
    /// Every group was read to its end.
    is_exact: bool,
}

/// Every index that can serve the filter, but for look-ups by id.
fn candidates<'f>(
    filter: &'f Filter,
    classes: Classes,
    wanted: f64,
    keys: &KeyMaker,
) -> Vec<Candidate<'f>> {
    let mut all = Vec::new();
    let authors = filter.authors.as_deref();
    let kinds = filter.kinds.as_deref();
    if let Some(authors) = authors {
        let dimension = if kinds.is_some() { Dimension::AuthorKinds } else { Dimension::Authors };
        let mut candidate = Candidate::new(dimension, Values::Authors(authors, classes));
        if let Some(kinds) = kinds.filter(|_| keys.has_classes() && !classes.is_exact()) {
            candidate.sieve = Some(Sieve::new(kinds.iter().map(|kind| kind.0)).into());
        }
        all.push(candidate);
    }
    for tag in &filter.tags {
        push_tag(tag, classes, &mut all);
    }
    if let Some(kinds) = kinds {
        // Groups that know the kind hold fewer entries than the kinds alone, which only help where they save
        // opening many groups. The profiles of many authors need all of these.
        let knows_kinds = |one: &Candidate<'_>| classes.is_exact() || one.sieve.is_some();
        let has_few_groups = all.iter().any(|one| !one.is_wide() && knows_kinds(one));
        let needs_all_groups = filter.tags.is_empty()
            && authors.is_some_and(|authors| authors.len() as f64 <= wanted)
            && kinds.iter().all(|kind| kind.class() == KindClass::Replaceable);
        if keys.has_classes() && (has_few_groups || needs_all_groups) {
            bound_probes(&mut all);
            return all;
        }
        let mut candidate = Candidate::new(Dimension::Kinds, Values::Kinds(kinds));
        if let Some(authors) = authors.filter(|_| keys.has_classes()) {
            candidate.sieve = Some(Sieve::new(authors.iter().map(author_mark)).into());
        }
        all.push(candidate);
    }
    // No index holds more entries than the timeline; its advantage is that it is a single walk. Ids
    // are looked up one by one at a known cost.
    let is_spread = all.iter().all(Candidate::is_wide);
    if is_spread && filter.ids.is_none() {
        all.push(Candidate::new(Dimension::Timeline, Values::Timeline));
    }
    bound_probes(&mut all);
    all
}

/// Of very many candidates, keeps those with the fewest groups: looking at all of them would take
/// longer than a good choice saves.
fn bound_probes(all: &mut Vec<Candidate<'_>>) {
    let probes = |candidate: &Candidate<'_>| candidate.groups.min(PROBED_GROUPS_MAX);
    if all.iter().map(probes).sum::<usize>() <= PROBES_MAX {
        return;
    }
    all.sort_by_key(|candidate| candidate.groups);
    let mut total = 0;
    all.retain(|candidate| {
        total += probes(candidate);
        total <= PROBES_MAX
    });
}

/// `#x` is served by all its values together, `&x` by any single one of them.
fn push_tag<'f>(tag: &'f TagFilter, classes: Classes, all: &mut Vec<Candidate<'f>>) {
    let dimension = Dimension::Tag { letter: char::from(tag.letter), all: tag.all };
    let candidate = |values| Candidate::new(dimension, Values::Tag(tag.letter, values, classes));
    if tag.all {
        all.extend(tag.values.chunks(1).take(PROBED_GROUPS_MAX).map(candidate));
    } else {
        all.push(candidate(&tag.values));
    }
}

impl<'f> Candidate<'f> {
    fn new(dimension: Dimension, values: Values<'f>) -> Self {
        let groups = match values {
            Values::Authors(authors, _) => authors.len(),
            Values::Tag(_, values, _) => values.len(),
            Values::Kinds(kinds) => kinds.len(),
            Values::Timeline => 1,
        };
        Self {
            dimension,
            groups,
            values: Some(values),
            keys: Vec::new(),
            sieve: None,
            cursors: Vec::new(),
            probed: 0,
            sampled_looks: None,
        }
    }

    /// Does nothing the second time.
    fn make_cursors(&mut self, keys: &KeyMaker, window: Window) {
        let Some(values) = self.values.take() else { return };
        let groups = &mut self.keys;
        match values {
            Values::Authors(authors, classes) => {
                groups.extend(authors.iter().map(|author| keys.author(author, classes)));
            }
            Values::Tag(letter, values, classes) => {
                groups.extend(values.iter().map(|value| keys.tag(letter, value.view(), classes)));
            }
            Values::Kinds(kinds) => {
                groups.extend(kinds.iter().map(|kind| Group::from(keys.kind(*kind))));
            }
            Values::Timeline => self.cursors.push(Cursor::timeline(window)),
        }
        // Values that share a hash share a group, and it is walked once.
        groups.sort_unstable_by_key(|group| group.prefix);
        groups.dedup();
        let cursor = |group: &Group| Cursor::group(*group, window).with_sieve(self.sieve.clone());
        self.cursors.extend(groups.iter().map(cursor));
        self.groups = self.cursors.len();
    }

    /// Whether it has more groups than the planner reads from.
    fn is_wide(&self) -> bool {
        self.groups > PROBED_GROUPS_MAX
    }

    /// The cost of opening the groups that were not read from.
    fn open_ns(&self) -> f64 {
        (self.groups - self.probed) as f64 * OPEN_NS
    }

    /// Reads the first entries of some of the groups. They stay buffered for the walk.
    fn probe(&mut self, snapshot: &Snapshot<'_>, window: Window) -> Result<(), ReadError> {
        let step = self.cursors.len().div_ceil(PROBED_GROUPS_MAX).max(1);
        self.probed = self.cursors.len().div_ceil(step);
        match &mut self.cursors[..] {
            [cursor] => cursor.probe(snapshot, window),
            cursors => refill_together(cursors.iter_mut().step_by(step), snapshot, window),
        }
    }

    fn probed_cursors(&self) -> impl Iterator<Item = &Cursor> {
        let step = self.cursors.len().div_ceil(PROBED_GROUPS_MAX).max(1);
        self.cursors.iter().step_by(step).take(self.probed)
    }

    /// The newest time that a probe met.
    fn newest_seen(&self) -> Option<u64> {
        self.probed_cursors()
            .filter_map(|cursor| cursor.buffered().last())
            .map(|e| e.time().0)
            .max()
    }

    /// Estimates how densely the groups are filled below `top`.
    fn density(&self, top: u64, window: Window) -> Density {
        let (mut entries, mut per_second) = (0.0, 0.0);
        for cursor in self.probed_cursors() {
            let buffered = cursor.buffered();
            if let Some(oldest) = buffered.first() {
                let seconds = top.saturating_sub(oldest.time().0) + 1;
                entries += buffered.len() as f64;
                per_second += buffered.len() as f64 / seconds as f64;
            }
        }
        let is_whole = self.probed_cursors().all(|cursor| cursor.is_read_out(window));
        let is_exact =
            self.values.is_none() && self.cursors.iter().all(|cursor| cursor.is_read_out(window));
        let scale = self.groups.max(1) as f64 / self.probed.max(1) as f64;
        let (entries, per_second) = (entries * scale, per_second * scale);
        Density { entries, per_second, is_whole, is_exact }
    }

    /// Prepares for a walk of about `entries` entries.
    fn expect(&mut self, entries: usize) {
        let share = entries / self.cursors.len().max(1);
        for cursor in &mut self.cursors {
            cursor.expect(share.max(REFILL_KEYS_MIN));
        }
    }
}
