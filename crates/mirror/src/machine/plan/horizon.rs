//! The horizon: how far back a store accepts events. A mirror does not download what lies behind it.
//!
//! Retention differs by kind and author, and a filter cannot exclude either. A window is therefore
//! cut at the retention of the kinds and authors that no rule names. The older events that the store
//! keeps get windows of their own, with the kinds or authors spelled out:
//!
//! ```text
//!                                         cut                 now
//!   the window's filter                    |-------------------|--->
//!   kinds that are kept for a year  |------|
//!   profiles, lists, deletions  <----------|
//!   authors who are exempt      <----------|
//! ```
//!
//! Kinds and authors with a shorter retention cannot be left out without listing all others. Their
//! old events are downloaded once, and remembered as too old.
//!
//! The store may still hold events behind its horizon, for example from an import. A two-way mirror
//! therefore compares everything behind the cut once more, only to upload.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use zeolite_client::ListLimits;
use zeolite_policy::Retention;
use zeolite_proto::{Filter, Kind, PubKey, Timestamp};

use super::span::Span;
use super::window::Window;

/// A store's retention rules and eviction watermark.
#[derive(Clone, Debug)]
pub struct Horizon {
    retention: Arc<Retention>,
    pub(in crate::machine) watermark: Option<Timestamp>,
}

impl Horizon {
    pub fn new(retention: Arc<Retention>, watermark: Option<Timestamp>) -> Self {
        Self { retention, watermark }
    }

    /// A hash of the retention rules. `None` if they are those of `earlier`, as long lists are slow to hash.
    pub(in crate::machine) fn new_rules(&self, earlier: Option<&Self>) -> Option<u64> {
        let is_same = earlier.is_some_and(|it| Arc::ptr_eq(&self.retention, &it.retention));
        (!is_same).then(|| self.retention.rules_fingerprint())
    }

    /// The size limit, or `u64::MAX` if there is none.
    pub(in crate::machine) fn bytes_max(&self) -> u64 {
        self.retention.bytes_max.unwrap_or(u64::MAX)
    }

    /// Whether a rule keeps some events for good, outside the size limit.
    pub(in crate::machine) fn has_keep_rule(&self) -> bool {
        self.retention.rules.iter().any(|rule| rule.age_s_max.is_none())
    }

    fn has_size_limit(&self) -> bool {
        self.retention.bytes_max.is_some()
    }

    /// Whether the store has reached its size limit.
    pub(in crate::machine) fn is_full(&self) -> bool {
        self.has_size_limit() && self.watermark.is_some()
    }

    /// Whether the store may evict an event of this kind, and then accept it again.
    pub(in crate::machine) fn readmits_evicted(&self, kind: Kind) -> bool {
        self.has_size_limit() && Retention::outlives_watermark(kind)
    }

    /// The cutoffs at this time. `None` if the store accepts events of any age.
    pub(in crate::machine) fn at(&self, now: Timestamp, limits: ListLimits) -> Option<Cutoffs> {
        let has_age_rule = self.retention.rules.iter().any(|rule| rule.age_s_max.is_some());
        (has_age_rule || self.watermark.is_some()).then(|| Cutoffs {
            author_groups: self.retention.author_groups(),
            horizon: self.clone(),
            now,
            limits,
        })
    }
}

/// The horizon at one moment. It stays fixed during a stage, so that a window is cut only once.
#[derive(Debug)]
pub(in crate::machine) struct Cutoffs {
    horizon: Horizon,
    author_groups: Vec<Vec<PubKey>>,
    now: Timestamp,
    limits: ListLimits,
}

/// A window without the events that the store would reject for their age.
#[derive(Debug)]
pub(in crate::machine) struct Cut {
    /// The part of the window after the cut, unless all of it is older.
    pub recent: Option<Window>,
    /// The windows for the older events that the store keeps.
    pub kept: Vec<Window>,
    /// The whole part before the cut, for uploads.
    pub older: Window,
}

impl Cutoffs {
    /// Returns `None` if nothing can be left out of the window.
    pub(in crate::machine) fn cut(&self, window: &Window) -> Option<Cut> {
        let filter = &window.chunk.filter;
        if window.is_deletions() || window.is_kept() || filter.ids.is_some() {
            return None;
        }
        let kinds: Vec<Kind> = match &filter.kinds {
            Some(kinds) => kinds.to_vec(),
            None => (0..=u16::MAX).map(Kind).filter(|kind| !kind.is_ephemeral()).collect(),
        };
        let mut groups = self.groups_in(filter);
        let is_one_group = |group: &mut Vec<PubKey>| {
            filter.authors.as_ref().is_some_and(|authors| authors.len() == group.len())
        };
        let author = groups.pop_if(is_one_group).map(|group| group[0]);
        let usual = self.oldest_accepted(&kinds, author.as_ref());
        let since = self.cut_time(&kinds, &usual).filter(|since| *since > window.span.since)?;

        let older = usual.iter().map(|oldest| (*oldest, since));
        let mut kept = self.by_kind(window, filter, &kinds, older);
        for group in groups {
            let own = self.oldest_accepted(&kinds, group.first());
            if own.iter().zip(&usual).all(|(own, usual)| *own >= since.min(*usual)) {
                continue;
            }
            let filter = filter.clone().authors(group);
            let own_since = self.cut_time(&kinds, &own)?.min(since);
            if let Some(span) = span_between(own_since, since, window) {
                kept.extend(
                    self.limits.split(&filter).iter().map(|chunk| window.kept(chunk, span)),
                );
            }
            let older = own.iter().zip(&usual).map(|(own, usual)| (*own, own_since.min(*usual)));
            kept.extend(self.by_kind(window, &filter, &kinds, older));
        }
        let recent = Span::new(since, window.span.until).map(|span| window.over(span));
        let older = window.upload_only(span_between(0, since, window)?);
        Some(Cut { recent, kept, older })
    }

    /// The latest of the kinds' `cutoffs`, ignoring the kinds that rules name unless there are no others.
    fn cut_time(&self, kinds: &[Kind], cutoffs: &[u64]) -> Option<u64> {
        let is_unnamed = |kind: &Kind| !self.horizon.retention.names_kind(*kind);
        kinds.iter().map(is_unnamed).zip(cutoffs).max().map(|(_, cutoff)| *cutoff)
    }

    /// Cuts all windows for downloading. The kept windows come last.
    pub(in crate::machine) fn cut_all(&self, windows: &[Window]) -> Vec<Window> {
        let (mut all, mut all_kept) = (Vec::new(), Vec::new());
        for window in windows.iter().filter(|window| !window.chunk.is_upload_only) {
            match self.cut(window) {
                Some(Cut { recent, kept, .. }) => {
                    all.extend(recent);
                    // Overlap the newer windows, or a relay with exclusive bounds could skip the cut.
                    all_kept.extend(kept.iter().map(|kept| {
                        let until = window.span.until.min(kept.span.until + 2);
                        kept.over(Span { until, ..kept.span })
                    }));
                }
                None => all.push(window.clone()),
            }
        }
        all.append(&mut all_kept);
        Window::merge(all)
    }

    /// The groups of named authors, reduced to the authors that the filter matches.
    fn groups_in(&self, filter: &Filter) -> Vec<Vec<PubKey>> {
        let in_filter = |group: &Vec<PubKey>| match &filter.authors {
            Some(authors) => authors
                .iter()
                .filter(|author| group.binary_search(author).is_ok())
                .copied()
                .collect(),
            None => group.clone(),
        };
        self.author_groups.iter().map(in_filter).filter(|group| !group.is_empty()).collect()
    }

    fn oldest_accepted(&self, kinds: &[Kind], author: Option<&PubKey>) -> Vec<u64> {
        let Horizon { retention, watermark } = &self.horizon;
        let oldest = |kind: &Kind| retention.oldest_accepted(*kind, author, self.now, *watermark).0;
        kinds.iter().map(oldest).collect()
    }

    /// Makes windows for the kinds that share a period. `periods` has each kind's start and exclusive end.
    fn by_kind(
        &self,
        parent: &Window,
        filter: &Filter,
        kinds: &[Kind],
        periods: impl Iterator<Item = (u64, u64)>,
    ) -> Vec<Window> {
        let mut lists: BTreeMap<(u64, u64), Vec<u16>> = BTreeMap::new();
        for (kind, (start, end)) in kinds.iter().zip(periods) {
            if let Some(span) = span_between(start, end, parent) {
                lists.entry((span.since, span.until)).or_default().push(kind.0);
            }
        }
        let mut windows = Vec::new();
        for ((since, until), kinds) in lists {
            let chunks = self.limits.split_generated(&filter.clone().kinds(kinds));
            windows.extend(chunks.iter().map(|chunk| parent.kept(chunk, Span { since, until })));
        }
        windows
    }
}

/// The part of a window's span from `start` until just before `end`.
fn span_between(start: u64, end: u64, window: &Window) -> Option<Span> {
    Span::new(start, end.checked_sub(1)?)?.intersect(window.span)
}
