//! Tracks the time spans that have been synced by pagination, for each chunk of the filters.
//!
//! A span counts as covered only once the local side has acknowledged all its events, which are
//! then on disk. Because relays accept backdated events, covered spans are
//! rescanned in three tiers. A tier exceeds its budget while it finds new events:
//!
//! | tier | when | where | budget in events |
//! |---|---|---|---|
//! | newest | each catch-up | from where the previous one ended | 1 in 400 |
//! | recent | each audit | the last three days, in rotation | 1 in 50 |
//! | past | each audit | the whole history, in rotation | all in 20 days |
//!
//! The budgets rest on an estimate of the upstream's size, and jobs with different time ranges share
//! the rotation. They only spread the work: a span that the `past` tier has not reached in time
//! expires, and is read again in full.
//!
//! The [`Digest`]s of the chunks that were compared by NIP-77 are kept here too. They are
//! dropped whenever the local side may lack an event that it had.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};

use serde::{Deserialize, Serialize};
use zeolite_proto::{Kind, Timestamp};

use super::digest::Digest;
use super::read_times::ReadTimes;
use crate::machine::limits::DAY_S;
use crate::machine::plan::filter_people::FilterPeople;
use crate::machine::plan::span::{Span, Spans};
use crate::machine::plan::window::{ChunkKey, EventKey, Role, Window};

/// Gift wraps are backdated by up to two days (NIP-59).
const RECENT_PERIOD_S: u64 = 3 * DAY_S;

/// How long after its `created_at` an event may reach a relay, because of a slow signer or a wrong clock.
const ARRIVAL_DELAY_MAX_S: u64 = 300;

/// How long the `Past` rescan takes to read the whole history once. Its pages overlap, so it needs
/// some slack to renew each span before `SPAN_TTL_S`.
pub(in crate::machine) const FULL_RESCAN_PERIOD_S: u64 = 20 * DAY_S;

/// How long a span stays covered after it was read: until the 22nd daily run. A rejected event may
/// first stay marked for eight days, and must still arrive within 30.
const SPAN_TTL_S: u64 = 21 * DAY_S + DAY_S / 2;

/// Caps the elapsed time in the `Past` rescan's budget, so that a downtime does not cause one
/// large read. Daily runs get their full share.
pub(in crate::machine) const RESCAN_STEP_MAX_S: u64 = DAY_S;

/// How long a chunk's spans are kept after the chunk has left the filters.
const UNUSED_CHUNK_TTL_S: u64 = 90 * DAY_S;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::machine) enum RescanTier {
    Newest,
    Recent,
    Past,
}

/// A barrier in the ingest queue. It completes once all earlier events have an outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::machine) struct Ticket(pub u64);

/// The coverage of one chunk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::machine) struct ChunkCoverage {
    spans: Spans,
    read_times: ReadTimes,
    /// The approximate number of events in the spans, and their time range.
    events: u64,
    extent: Option<Span>,
    /// The timestamps at which the `Recent` and `Past` rescans resume.
    recent_until: Option<u64>,
    past_until: Option<u64>,
    /// The Unix time at which a span was last added.
    used_at: u64,
    /// The upstream has stopped returning events, so its empty responses prove nothing.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_silent: bool,
    /// The people of a collector's chunk, so that later chunks can inherit its spans.
    #[serde(skip_serializing_if = "Option::is_none")]
    members: Option<FilterPeople>,
}

impl ChunkCoverage {
    /// Removes a span, and its estimated share of the event count.
    fn expire(&mut self, span: Span) {
        let seconds = |span: Span| u128::from(span.until - span.since + 1);
        if let Some(extent) = self.extent
            && let Some(expired) = extent.intersect(span)
        {
            self.events -= (u128::from(self.events) * seconds(expired) / seconds(extent)) as u64;
        }
        self.spans.remove(span);
    }
}

#[derive(Debug)]
struct StagedSpan {
    ticket: Ticket,
    chunk: ChunkKey,
    span: Span,
    events: u64,
    extent: Option<Span>,
}

#[derive(Debug, Default)]
pub(in crate::machine) struct Coverage {
    pub chunks: BTreeMap<ChunkKey, ChunkCoverage>,
    /// Spans whose events the local side has not acknowledged yet.
    staged: VecDeque<StagedSpan>,
    /// Spans that must not be added in this round, for a single chunk and for all chunks.
    excluded: HashMap<ChunkKey, Spans>,
    excluded_for_all: Spans,
    /// Chunks for which pagination has found a new event.
    pub with_new_events: HashSet<ChunkKey>,
    /// Private kinds never seen in a page, which the upstream may hide. `None` in older sync state.
    pub unshown_kinds: Option<Vec<u16>>,
    pub digests: BTreeMap<ChunkKey, Digest>,
    /// The digests of the current catch-up. They are kept only if all their differences are accounted for.
    pub staged_digests: HashMap<ChunkKey, Option<Digest>>,
    changes: u64,
}

impl Coverage {
    /// A counter that increases whenever [`Coverage::chunks`] changes.
    pub(in crate::machine) fn changes(&self) -> u64 {
        self.changes
    }

    /// Causes the sync state to be saved soon, even if no span was added.
    pub(in crate::machine) fn mark_changed(&mut self) {
        self.changes += 1;
    }

    pub(in crate::machine) fn has(&self, chunk: ChunkKey) -> bool {
        self.chunks.get(&chunk).is_some_and(|covered| !covered.spans.is_empty())
    }

    /// Whether the upstream had stopped returning events when one of these windows was last read.
    pub(in crate::machine) fn was_silent(&self, windows: &[Window]) -> bool {
        windows.iter().filter_map(|it| self.chunks.get(&it.chunk.key)).any(|it| it.is_silent)
    }

    pub(in crate::machine) fn set_silent(
        &mut self,
        window: &Window,
        is_silent: bool,
        wall: Timestamp,
    ) {
        let covered = self.chunks.entry(window.chunk.key).or_default();
        covered.is_silent = is_silent;
        covered.used_at = wall.0;
        self.changes += 1;
    }

    /// The unread parts of a window, newest first.
    pub(in crate::machine) fn unread(&self, window: &Window) -> Vec<Span> {
        let covered = self.chunks.get(&window.chunk.key);
        let gaps = covered.map_or(&Spans::default(), |it| &it.spans).gaps(window.span);
        gaps.iter().rev().collect()
    }

    /// Gives each kept window the spans that its parent read before they fell behind the store's horizon.
    pub(in crate::machine) fn inherit_from_parents(&mut self, windows: &[Window], wall: Timestamp) {
        for window in windows {
            let Some(parent) = window.chunk.parent else { continue };
            let mut covered = self.chunks.remove(&window.chunk.key).unwrap_or_default();
            if let Some(parent) = self.chunks.get(&parent) {
                covered.spans.extend(parent.spans.within(window.span).iter());
                covered.read_times.inherit([&parent.read_times], window.span);
            }
            covered.used_at = wall.0;
            self.chunks.insert(window.chunk.key, covered);
        }
    }

    /// Drops the parts of these windows that have not been read for too long.
    pub(in crate::machine) fn expire(&mut self, windows: &[Window], wall: Timestamp) {
        for window in windows {
            let Some(covered) = self.chunks.get_mut(&window.chunk.key) else { continue };
            // Older releases saved no times.
            covered.spans.iter().for_each(|span| covered.read_times.fill(span, wall.0));
            for expired in covered.read_times.expired(window.span, SPAN_TTL_S, wall).iter() {
                let synced = covered.spans.within(expired);
                synced.iter().for_each(|span| covered.expire(span));
            }
        }
    }

    /// Renews a span that the `Past` tier has rescanned.
    pub(in crate::machine) fn renew(&mut self, chunk: ChunkKey, span: Span, wall: Timestamp) {
        if let Some(covered) = self.chunks.get_mut(&chunk) {
            covered.read_times.record(span, wall);
        }
    }

    /// Starts a pagination round: clears the exclusions and drops long-unused chunks.
    pub(in crate::machine) fn begin_round(&mut self, wall: Timestamp) {
        self.excluded.clear();
        self.excluded_for_all = Spans::default();
        self.chunks.retain(|_, covered| covered.used_at + UNUSED_CHUNK_TTL_S > wall.0);
        if self.chunks.values().all(|covered| covered.spans.is_empty()) {
            self.track_unseen_kinds();
        }
    }

    pub(in crate::machine) fn track_unseen_kinds(&mut self) {
        let messages = Kind::all_that(Kind::is_private_message).map(|kind| kind.0);
        self.unshown_kinds.get_or_insert_with(|| messages.collect());
    }

    pub(in crate::machine) fn record_seen(&mut self, kind: Kind) {
        if let Some(kinds) = &mut self.unshown_kinds {
            kinds.retain(|unshown| *unshown != kind.0);
        }
    }

    /// Queues a window to be marked as synced once its events are stored. Times after `until` are
    /// left out, because new events may still arrive there.
    pub(in crate::machine) fn stage(
        &mut self,
        window: &Window,
        items: &[EventKey],
        until: Timestamp,
        ticket: Ticket,
    ) {
        let Some(span) = window.span.intersect(Span { since: 0, until: until.0 }) else { return };
        let items = &items[..items.partition_point(|(time, _)| *time <= until)];
        let extent = items.first().zip(items.last()).and_then(|(a, b)| Span::new(a.0.0, b.0.0));
        let events = items.len() as u64;
        self.staged.push_back(StagedSpan { ticket, chunk: window.chunk.key, span, events, extent });
    }

    /// Like [`Self::stage`], for a span whose events arrived through the live subscription.
    pub(in crate::machine) fn stage_live(
        &mut self,
        chunks: &[ChunkKey],
        span: Span,
        events: u64,
        ticket: Ticket,
    ) {
        let events = events / chunks.len().max(1) as u64;
        let extent = (events > 0).then_some(span);
        let staged = chunks.iter().map(|&chunk| StagedSpan { ticket, chunk, span, events, extent });
        self.staged.extend(staged);
    }

    /// Marks queued spans as synced if their events are stored: their ticket precedes `oldest`.
    pub(in crate::machine) fn commit(&mut self, oldest: Ticket, wall: Timestamp) {
        while let Some(staged) = self.staged.pop_front_if(|staged| staged.ticket < oldest) {
            let covered = self.chunks.entry(staged.chunk).or_default();
            let mut allowed = self.excluded_for_all.gaps(staged.span);
            let excluded = self.excluded.get(&staged.chunk).into_iter().flat_map(Spans::iter);
            excluded.for_each(|span| allowed.remove(span));
            if !allowed.is_empty() {
                covered.events += staged.events;
                covered.extent = covered.extent.into_iter().chain(staged.extent).reduce(Span::hull);
            }
            covered.spans.extend(allowed.iter());
            allowed.iter().for_each(|span| covered.read_times.record(span, wall));
            covered.used_at = wall.0;
            self.changes += 1;
        }
    }

    /// Excludes a window from the coverage, because the upstream has not returned all its events.
    pub(in crate::machine) fn exclude(&mut self, window: &Window) {
        self.excluded.entry(window.chunk.key).or_default().insert(window.span);
        if let Some(covered) = self.chunks.get_mut(&window.chunk.key) {
            covered.spans.remove(window.span);
        }
        self.changes += 1;
    }

    /// Excludes a span from the coverage of every chunk, because the local side may lack some of its events.
    pub(in crate::machine) fn forget(&mut self, span: Span) {
        self.forget_digests();
        self.excluded_for_all.insert(span);
        for covered in self.chunks.values_mut() {
            covered.spans.remove(span);
        }
        self.chunks.retain(|_, covered| !covered.spans.is_empty());
        self.changes += 1;
    }

    pub(in crate::machine) fn drop_staged(&mut self) {
        self.staged.clear();
    }

    pub(in crate::machine) fn clear(&mut self) {
        *self = Self { changes: self.changes + 1, ..Self::default() };
    }

    /// A tier's next span to rescan, and its event budget. `elapsed_s` counts from the last audit.
    pub(in crate::machine) fn next_rescan(
        &self,
        window: &Window,
        tier: RescanTier,
        wall: Timestamp,
        elapsed_s: u64,
    ) -> Option<(Span, usize)> {
        let covered = self.chunks.get(&window.chunk.key)?;
        let read = covered.spans.iter().reduce(Span::hull)?.intersect(window.span)?;
        let events = covered.events;
        let (since, until, budget) = match tier {
            RescanTier::Newest => (0, None, (events / 400).max(4)),
            RescanTier::Recent => (
                wall.0.saturating_sub(RECENT_PERIOD_S),
                covered.recent_until,
                (events / 50).max(200),
            ),
            RescanTier::Past => {
                // A kept window inherits spans without counting their events, so use its parent's count.
                let parent = window.chunk.parent.and_then(|key| self.chunks.get(&key));
                let events = events.max(parent.map_or(0, |parent| parent.events));
                let share = events * elapsed_s.min(RESCAN_STEP_MAX_S) / FULL_RESCAN_PERIOD_S;
                (0, covered.past_until, share.max(32))
            }
        };
        let whole = read.intersect(Span { since, ..Span::ALL })?;
        let rest = until.and_then(|until| whole.intersect(Span { since: 0, until }));
        Some((rest.unwrap_or(whole), budget as usize))
    }

    /// The newest part of a span that should hold about `budget` events, for a relay that ignores `limit`.
    pub(in crate::machine) fn limit_span_to_budget(
        &self,
        chunk: ChunkKey,
        span: Span,
        budget: usize,
    ) -> Span {
        let Some(ChunkCoverage { events, extent: Some(extent), .. }) = self.chunks.get(&chunk)
        else {
            return span;
        };
        let seconds = (extent.until - extent.since).saturating_mul(budget as u64) / events.max(&1);
        let since = span.until.min(extent.until).saturating_sub(seconds);
        if since <= extent.since { span } else { Span { since: since.max(span.since), ..span } }
    }

    /// Saves a rescan tier's cursor. `None` restarts it from the newest event.
    pub(in crate::machine) fn set_rescan_cursor(
        &mut self,
        chunk: ChunkKey,
        tier: RescanTier,
        until: Option<u64>,
    ) {
        let Some(covered) = self.chunks.get_mut(&chunk) else { return };
        match tier {
            RescanTier::Newest => return,
            RescanTier::Recent => covered.recent_until = until,
            RescanTier::Past => covered.past_until = until,
        }
        self.changes += 1;
    }
}

/// Methods that only collectors use.
impl Coverage {
    /// Gives each new chunk the spans that were read for all of its people in other chunks.
    pub(in crate::machine) fn inherit_synced_spans(&mut self, windows: &[Window], wall: Timestamp) {
        let mut by_age: Vec<_> =
            self.chunks.iter().filter(|(_, it)| !it.spans.is_empty()).collect();
        by_age.sort_by_key(|(_, covered)| covered.used_at);
        let mut latest = HashMap::new();
        for (key, covered) in by_age {
            let Some(FilterPeople { shape, people }) = &covered.members else { continue };
            latest.extend(people.iter().map(|person| ((*shape, *person), *key)));
        }
        for Window { chunk, .. } in windows {
            let Some(members) = chunk.members() else { continue };
            let parents: Option<Vec<ChunkKey>> = members
                .people
                .iter()
                .map(|it| latest.get(&(members.shape, *it)).copied())
                .collect();
            if let Some(parents) = parents.filter(|_| !self.has(chunk.key)) {
                self.chunks.insert(chunk.key, self.intersection(&parents));
            }
            let covered = self.chunks.entry(chunk.key).or_default();
            covered.members = Some(members.clone());
            covered.used_at = wall.0;
        }
    }

    /// The time spans that all of `parents` have synced. `parents` has one chunk per person.
    fn intersection(&self, parents: &[ChunkKey]) -> ChunkCoverage {
        let mut common =
            ChunkCoverage { spans: vec![Span::ALL].into(), ..ChunkCoverage::default() };
        for parent in parents.iter().map(|key| &self.chunks[key]) {
            let people = parent.members.as_ref().map_or(1, |members| members.people.len());
            common.spans.intersect_with(&parent.spans);
            common.events += parent.events / people as u64;
            common.extent = common.extent.into_iter().chain(parent.extent).reduce(Span::hull);
        }
        let distinct: HashSet<_> = parents.iter().collect();
        let times = distinct.into_iter().map(|key| &self.chunks[key].read_times);
        common.read_times.inherit(times, Span::ALL);
        common
    }

    /// The part of a covered span that follows its newest event, extended if necessary to allow for backdating.
    pub(in crate::machine) fn after_newest(&self, window: &Window, span: Span) -> Span {
        let extent = self.chunks.get(&window.chunk.key).and_then(|covered| covered.extent);
        let late_s =
            if window.chunk.role == Role::Private { RECENT_PERIOD_S } else { ARRIVAL_DELAY_MAX_S };
        let since = extent.map_or(0, |it| it.until + 1).min(span.until.saturating_sub(late_s));
        Span { since: since.max(span.since), ..span }
    }
}

/// Digest storage.
impl Coverage {
    /// Returns the previous digest, if complete, and reserves a slot for the next one. Clearing the
    /// digests during change detection also removes that slot.
    pub(in crate::machine) fn begin_digest(&mut self, key: ChunkKey) -> Option<Digest> {
        self.staged_digests.insert(key, None);
        self.digests.get(&key).filter(|digest| digest.local.is_some()).cloned()
    }

    pub(in crate::machine) fn keep_staged_digests(&mut self) {
        let staged = self.staged_digests.drain();
        self.digests.extend(staged.filter_map(|(key, digest)| Some((key, digest?))));
        self.changes += 1;
    }

    pub(in crate::machine) fn forget_digests(&mut self) {
        self.digests.clear();
        self.staged_digests.clear();
        self.changes += 1;
    }
}
