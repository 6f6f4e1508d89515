//! Backfills an open subscription with the private events withheld before its client authenticated.
//!
//! A private event belongs to the first `AUTH` that makes it readable. Its `Seq` alone then
//! determines how it is sent, so there is no need to track sent ids:
//!
//! ```text
//!          ceiling of the REQ's query      position of the AUTH (`conn/auth.rs`)
//!   -------------------+---------------------------+----------------------> Seq
//!    a scan, with the  |  a replay of the log,     |  the live feed
//!    filters' limits   |  without limits           |
//! ```
//!
//! Only filters that list a private kind are backfilled. Only `EVENT` messages are sent, so a
//! client learns nothing about events that it may not read.

use std::sync::Arc;

use zeolite_proto::{EventRef, Filter, Seq, Timestamp, Viewer};
use zeolite_store::{ReadError, Scan, ScanState};

use super::job::{push_event, send_partial_results};
use super::{JobStatus, QueryContext};
use crate::live::auth_backfill::SavedBackfill;
use crate::live::subscription::Subscription;

pub(crate) struct BackfillJob {
    pub(super) subscription: Arc<Subscription>,
    pass: Option<BackfillPass>,
}

/// One backfill pass, covering the keys that were authenticated when it started.
struct BackfillPass {
    viewer: Arc<Viewer>,
    /// The number of keys whose events the subscription already has.
    keys_done: usize,
    /// The scan up to the query's ceiling, or `None` once it has finished.
    scan: Option<Scan>,
    /// `(after, through]` is the part of the log that remains to be read.
    after: Seq,
    through: Seq,
}

impl BackfillJob {
    pub(crate) fn new(subscription: Arc<Subscription>) -> Self {
        Self { subscription, pass: None }
    }

    pub(super) fn scan_bytes(&self) -> usize {
        self.pass.as_ref().and_then(|pass| pass.scan.as_ref()).map_or(0, Scan::memory_bytes)
    }

    pub(super) fn slice(
        &mut self,
        context: &mut QueryContext,
        now: Timestamp,
    ) -> anyhow::Result<JobStatus> {
        let Self { subscription, pass } = self;
        if pass.is_none() {
            *pass = BackfillPass::begin(subscription, context);
        }
        // Yield until the subscription's own query has sent `EOSE`.
        let Some(current) = pass else { return Ok(JobStatus::More) };
        let is_done = current.slice(subscription, context, now)?;
        let logins = current.viewer.logins().len();
        let status = send_partial_results(subscription, &mut context.frames);
        if !is_done {
            return Ok(status);
        }
        *pass = None;
        Ok(if subscription.backfill.mark_sent(logins) { status } else { JobStatus::Done(None) })
    }
}

impl BackfillPass {
    /// `None` before the subscription's `EOSE`.
    fn begin(subscription: &Subscription, context: &QueryContext) -> Option<Self> {
        let SavedBackfill { ceiling, logins: keys_done } = subscription.backfill.save()?;
        let ceiling = Seq(ceiling);
        let viewer = subscription.conn.auth.viewer();
        let positions = subscription.conn.auth.auth_positions();
        let through = positions.into_iter().take(viewer.logins().len()).max().unwrap_or(ceiling);
        let filters: Vec<_> = private_filters(subscription).cloned().collect();
        let scan = Scan::new(&context.store, &filters, context.options, &viewer).up_to(ceiling);
        Some(Self { viewer, keys_done, scan: Some(scan), after: ceiling, through })
    }

    /// Runs one time slice, appending to `context.frames`. Returns true when the pass is complete.
    fn slice(
        &mut self,
        subscription: &Subscription,
        context: &mut QueryContext,
        now: Timestamp,
    ) -> Result<bool, ReadError> {
        let Self { viewer, keys_done, scan, after, through } = self;
        let QueryContext { store, budget, frames, .. } = context;
        let slice_bytes = subscription.conn.send_buffer.slice_bytes();
        let is_new = |event: EventRef<'_>| {
            viewer.logins_needed(event, None).is_some_and(|needed| needed > *keys_done)
        };
        if let Some(stored) = scan {
            let state = stored.slice(now, *budget, &mut |_, event| {
                if is_new(event) {
                    push_event(frames, subscription, event);
                }
                frames.len() < slice_bytes
            })?;
            if state != ScanState::More {
                *scan = None;
            }
            return Ok(scan.is_none() && after >= through);
        }
        let reached = store.read_log(*after, *through, *budget, &mut |seq, event| {
            if is_new(event)
                && !event.is_expired(now)
                && !subscription.conn.auth.may_receive_live(Some(seq), event, None)
                && private_filters(subscription).any(|filter| filter.matches(event))
            {
                push_event(frames, subscription, event);
            }
            frames.len() < slice_bytes
        })?;
        // The log can end before `through` if a commit has failed.
        let is_finished = reached >= *through || reached == *after;
        *after = reached;
        Ok(is_finished)
    }
}

/// The filters that list a private kind. Searches are excluded, as they never find private events.
fn private_filters(subscription: &Subscription) -> impl Iterator<Item = &Filter> {
    let private_kinds = subscription.conn.auth.private_kinds();
    let filters = subscription.filters.iter();
    filters.filter(|filter| filter.search.is_none() && private_kinds.are_named_by(filter))
}
