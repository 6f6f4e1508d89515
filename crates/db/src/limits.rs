//! The limits of this crate, each with its arithmetic.

use std::time::Duration;

/// The default address space. Phones give a process far less of it than other systems.
pub(crate) const MAP_BYTES_DEFAULT: usize =
    if cfg!(any(target_os = "android", target_os = "ios")) { 2 << 30 } else { 64 << 30 };

/// Events that are verified, written or read from the log together: about 1 MB.
pub(crate) const BATCH_EVENTS: usize = 1024;

/// Public keys that the verifier remembers, in 230 bytes each: 1 MB.
pub(crate) const VERIFIER_KEYS_MAX: usize = 4096;

/// The time between two searches for expired events. Expirations are whole seconds (NIP-40).
pub(crate) const EXPIRY_PERIOD: Duration = Duration::from_secs(1);

/// Unread changes of one observer: about 16 MB of events, which observers share.
pub(crate) const OBSERVER_CHANGES_MAX: usize = 16_384;

/// Ids of deleted events that are remembered for nostr-sdk, in about 100 bytes each: 800 kB.
pub(crate) const DELETED_IDS_MAX: usize = 8192;

/// The longest pause between attempts to get the first page of a sync. It doubles from a second.
#[cfg(feature = "sync")]
pub(crate) const SYNC_RETRY_MAX: Duration = Duration::from_secs(30);

/// Batches of all syncs whose signatures are checked at once, each on a thread.
#[cfg(feature = "sync")]
pub(crate) const SYNC_VERIFIERS: usize = 2;

/// How long closing waits for the blocking work of syncs, such as the lookup of a host name.
pub(crate) const SYNC_SHUTDOWN_MAX: Duration = Duration::from_secs(5);

/// Refused pieces of a filter after which a relay that has served none is not asked for the others.
#[cfg(feature = "sync")]
pub(crate) const SYNC_REFUSALS_MAX: usize = 20;

/// The silence after which a sync's first request is sent again. nostream drops one that follows the handshake.
#[cfg(feature = "sync")]
pub(crate) const SYNC_REPEAT_AFTER: Duration = Duration::from_secs(3);

/// The newest matches of a sync's filter without a limit that eviction spares.
#[cfg(feature = "sync")]
pub(crate) const SYNC_ROWS_UNLIMITED: u64 = 1000;

/// How often a live sync with a limit looks whether its rows have become too few.
#[cfg(feature = "sync")]
pub(crate) const SYNC_REFILL_PERIOD: Duration = Duration::from_secs(1);
