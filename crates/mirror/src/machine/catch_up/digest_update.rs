//! Runs change detection on a window before it is compared: first locally, then at the upstream.

use zeolite_reconcile::Bound;

use super::context::Context;
use crate::machine::plan::span::{Span, Spans};
use crate::machine::plan::strategy::CheckEffort;
use crate::machine::plan::window::{ChunkKey, Window};
use crate::machine::sync_state::digest::{self, ChangeDetector, Digest};
use crate::machine::transfers::Mark;
use crate::settings::Direction;

#[derive(Debug)]
pub(super) struct DigestUpdate {
    earlier: Option<Digest>,
    /// Maximum depth of range splitting in the new digest.
    levels: u32,
    frame_bytes_max: usize,
    pub local: Option<ChangeDetector>,
    pub upstream: ChangeDetector,
}

impl DigestUpdate {
    /// Starts change detection. Queries the upstream immediately if no local pass is needed.
    pub(super) fn begin(window: &Window, frame_bytes_max: usize, ctx: &mut Context<'_>) -> Self {
        let earlier = ctx.coverage.begin_digest(digest_key(window, ctx));
        let mut levels = ctx.strategy.refinements_max + 1;
        // A collector always finds the changed ranges, to avoid reverifying unchanged ones.
        // Evicted events are permanent differences too, but their number is unknown.
        if let Some(earlier) = &earlier
            && ctx.strategy.effort_between_audits == CheckEffort::Full
            && !ctx.strategy.store_evicts
        {
            let marked = Mark::PERSISTED.into_iter().map(|mark| ctx.transfers.ledger.count(mark));
            levels = levels.min(digest::levels_for(earlier.ignored_ids + marked.sum::<u64>()));
        }
        let parts = earlier.as_ref().and_then(|earlier| earlier.local.clone());
        let local = if ctx.direction(window).is_up() {
            Some(ChangeDetector::new(parts, levels.saturating_sub(1), usize::MAX))
        } else if ctx.strategy.store_evicts {
            None
        } else {
            parts.map(ChangeDetector::replay)
        };
        let upstream = ChangeDetector::default();
        let mut digest_update = Self { earlier, levels, frame_bytes_max, local, upstream };
        if digest_update.local.is_none() {
            digest_update.query_upstream(ctx);
        }
        digest_update
    }

    pub(super) fn query_upstream(&mut self, ctx: &mut Context<'_>) {
        let refinements_max = match &self.local {
            // When only uploading, match the local depth, so that cost scales with the local set.
            Some(local) if !ctx.transfers.direction.is_down() => local.refinements(),
            _ => self.levels.saturating_sub(1),
        };
        let parts = self.earlier.as_ref().map(|earlier| earlier.upstream.clone());
        self.upstream = ChangeDetector::new(parts, refinements_max, self.frame_bytes_max);
        self.upstream.stops_at_top = self.levels == 0;
        ctx.peer.session.send_request(digest::mismatch([Bound::INFINITY]));
    }

    /// The parts of `span` that changed upstream, or that the previous digest does not cover.
    pub(super) fn changed_upstream(&self, span: Span) -> Spans {
        let mut outlined = Spans::default();
        outlined.extend(self.earlier.as_ref().map(|earlier| earlier.span));
        self.upstream.changed.iter().for_each(|changed| outlined.remove(changed));
        outlined.gaps(span)
    }

    /// Like [`Self::changed_upstream`], but includes local changes.
    pub(super) fn changed(&self, span: Span) -> Spans {
        let mut changed = self.changed_upstream(span);
        let local = self.local.iter().flat_map(|detector| detector.changed.iter());
        changed.extend(local.filter_map(|local| local.intersect(span)));
        changed
    }

    /// Holds the new fingerprints until the transfers finish. `LocalDigests` may add local ones.
    pub(super) fn stage(self, window: &Window, ctx: &mut Context<'_>) {
        let span = window.span;
        let is_unchanged = self.changed(span).is_empty();
        let ignored_ids = self.earlier.as_ref().map_or(0, |earlier| earlier.ignored_ids);
        let oldest = self.earlier.as_ref().and_then(|earlier| earlier.oldest);
        let earlier_local = self.earlier.filter(|_| is_unchanged).and_then(|earlier| earlier.local);
        let local = self.local.and_then(|detector| detector.computed).or(earlier_local);
        let digest = |upstream| Digest { upstream, local, span, ignored_ids, oldest };
        if let Some(staged_digest) = ctx.coverage.staged_digests.get_mut(&digest_key(window, ctx)) {
            *staged_digest = self.upstream.computed.map(digest);
        }
    }
}

/// The timestamp of the upstream's oldest event, as of the previous catch-up.
pub(super) fn oldest_timestamp(window: &Window, ctx: &Context<'_>) -> Option<u64> {
    ctx.coverage.digests.get(&digest_key(window, ctx))?.oldest
}

pub(super) fn staged_digest<'w>(
    window: &Window,
    ctx: &'w mut Context<'_>,
) -> Option<&'w mut Digest> {
    let key = digest_key(window, ctx);
    ctx.coverage.staged_digests.get_mut(&key)?.as_mut()
}

/// Drops the new digest that covers a window whose differences are not all accounted for.
pub(super) fn discard_digest(window: &Window, ctx: &mut Context<'_>) {
    let of_parent = window.chunk.parent.map(|it| with_direction(it, ctx.transfers.direction));
    ctx.coverage.staged_digests.remove(&of_parent.unwrap_or_else(|| digest_key(window, ctx)));
}

/// The digest's cache key. It includes the sync direction, as a digest is valid for only one.
fn digest_key(window: &Window, ctx: &Context<'_>) -> ChunkKey {
    with_direction(window.chunk.key, ctx.direction(window))
}

fn with_direction(chunk: ChunkKey, direction: Direction) -> ChunkKey {
    match direction {
        Direction::Down => chunk,
        Direction::Up => chunk ^ 1,
        Direction::Both => chunk ^ 2,
    }
}
