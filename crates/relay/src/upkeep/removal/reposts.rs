//! Finds the stored reposts that contain a banned event. It reads all reposts, since their tags need not
//! name the event or its author.

use zeolite_policy::{Moderation, REPOST_KINDS};
use zeolite_proto::{EventRef, Filter, Seq, Timestamp};
use zeolite_store::{ReadError, Scan, ScanState, SliceBudget, Store};

use crate::limits::PURGE_BATCH_EVENTS;

const BATCH_BUDGET: SliceBudget =
    SliceBudget { events_max: PURGE_BATCH_EVENTS, ..SliceBudget::UNLIMITED };

/// How many of the newest reposts a count inspects regardless of their tags. `admin` counts before
/// each ban, and must not wait for a scan of every repost in a large store.
const UNTAGGED_REPOSTS_SCANNED_MAX: u64 = 50_000;

/// Counts the reposts of content that `ban` covers, skipping those for which `is_counted` is true.
pub(crate) fn count_reposts(
    store: &Store,
    ban: &Moderation,
    is_counted: impl Fn(EventRef<'_>) -> bool,
) -> Result<u64, ReadError> {
    let reposts = || Filter::new().kinds(REPOST_KINDS);
    let filters = [
        reposts().limit(UNTAGGED_REPOSTS_SCANNED_MAX),
        reposts().tag('e', ban.banned_events.keys()),
        reposts().tag('a', ban.banned_event_addresses.keys()),
        reposts().tag('p', ban.banned_pubkeys.keys()),
    ];
    let mut scan = Scan::of_everything(store, &filters);
    let mut count = 0;
    let mut add = |_, repost: EventRef<'_>| {
        count += u64::from(!is_counted(repost) && ban.is_repost_of_banned(repost));
        true
    };
    while scan.slice(Timestamp(0), BATCH_BUDGET, &mut add)? == ScanState::More {}
    Ok(count)
}

/// An incremental scan of all reposts, newest first. Bans that arrive mid-scan share the next one.
#[derive(Default)]
pub(super) struct RepostSweep {
    pass: Option<Scan>,
    is_requested: bool,
}

impl RepostSweep {
    pub(super) fn request(&mut self) {
        self.is_requested = true;
    }

    /// Abandons the current scan and requests a new one.
    pub(super) fn restart(&mut self) {
        *self = Self { pass: None, is_requested: true };
    }

    pub(super) fn is_due(&self) -> bool {
        self.is_requested || self.pass.is_some()
    }

    /// Scans the next batch of reposts, and returns those that match `is_wanted`.
    pub(super) fn slice(
        &mut self,
        store: &Store,
        is_wanted: impl Fn(EventRef<'_>) -> bool,
    ) -> Result<Vec<Seq>, ReadError> {
        if self.pass.is_none() && std::mem::take(&mut self.is_requested) {
            self.pass = Some(Scan::of_everything(store, &[Filter::new().kinds(REPOST_KINDS)]));
        }
        let mut found = Vec::new();
        let Some(pass) = &mut self.pass else { return Ok(found) };
        // Pass 0 as the current time to include expired events.
        let state = pass.slice(Timestamp(0), BATCH_BUDGET, &mut |seq, repost| {
            if is_wanted(repost) {
                found.push(seq);
            }
            true
        })?;
        if state != ScanState::More {
            self.pass = None;
        }
        Ok(found)
    }
}
