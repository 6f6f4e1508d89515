//! Timeouts and verification effort, chosen once before the first input. A single-upstream mirror
//! can be thorough, whereas a collector pays each cost at hundreds of relays.

use std::time::Duration;

use crate::machine::limits::RANGE_SPLIT_DEPTH_MAX;
use crate::settings::Settings;

/// How thoroughly a catch-up verifies the upstream's responses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::machine) enum CheckEffort {
    Full,
    /// Use small samples, and avoid refetching known events.
    Brief,
}

/// Whether a machine syncs fixed filters or a collector's people.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SyncSubject {
    /// The configured filters, which never change.
    Filters,
    /// A collector's selections of people, which change while the machine runs.
    People,
}

/// What a machine may do with the mirror's key, if there is one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyUse {
    Unrestricted,
    /// A mirror between two relays reads without the key, unless `private` is set.
    OnlyToWrite,
    /// The machine downloads into a public store, and therefore does not authenticate.
    PublicLane {
        has_private_lane: bool,
    },
    /// The machine authenticates, and downloads only a public store's private kinds.
    PrivateLane,
}

#[derive(Clone, Copy, Debug)]
pub(in crate::machine) struct Strategy {
    pub subject: SyncSubject,
    pub key_use: KeyUse,
    /// Whether to save digests. They require a store that reports its removals.
    pub keeps_digests: bool,
    /// The store's policy evicts events. They are not downloaded again until that policy changes,
    /// because the store would only reject them.
    pub store_evicts: bool,
    /// How many times a digest's ranges may be split. Zero for people, whose sets are small.
    pub refinements_max: u32,
    /// The effort for catch-ups other than audits, which always use `CheckEffort::Full`.
    pub effort_between_audits: CheckEffort,
    /// How long to wait for the `EOSE` of the live subscription before going on without it.
    pub tail_eose_max: Duration,
    /// An optional shorter timeout for the upstream's first response.
    pub first_response_max: Option<Duration>,
}

impl Strategy {
    pub(in crate::machine) fn of_mirror(settings: &Settings) -> Self {
        Self {
            subject: SyncSubject::Filters,
            key_use: KeyUse::Unrestricted,
            keeps_digests: !settings.dry_run,
            store_evicts: false,
            refinements_max: RANGE_SPLIT_DEPTH_MAX,
            effort_between_audits: CheckEffort::Full,
            tail_eose_max: Duration::from_secs(20),
            first_response_max: None,
        }
    }

    /// The strategy for a collector, which schedules retries itself and waits for `EOSE` at every
    /// filter change. `is_discovered` is true unless the user configured the relay.
    pub(in crate::machine) fn for_collector(
        self,
        subject: SyncSubject,
        is_discovered: bool,
    ) -> Self {
        Self {
            subject,
            key_use: self.key_use,
            keeps_digests: self.keeps_digests,
            store_evicts: self.store_evicts,
            refinements_max: if subject == SyncSubject::People { 0 } else { RANGE_SPLIT_DEPTH_MAX },
            effort_between_audits: CheckEffort::Brief,
            tail_eose_max: Duration::from_secs(2),
            first_response_max: is_discovered.then_some(Duration::from_secs(5)),
        }
    }
}
