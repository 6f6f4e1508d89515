//! The machine's memory and retry limits.

use std::time::Duration;

/// The allowed skew between an event's `created_at` and its arrival at the relay.
pub(super) const CLOCK_SKEW_MAX: Duration = Duration::from_secs(60);

/// Maximum cached ids of permanently rejected events; the oldest are evicted. 1 Mi entries of 18 B,
/// in tables that double at 7/8 load, stay under 64 MB.
pub(super) const REJECTED_IDS_MAX: usize = 1 << 20;

/// Maximum cached rejected ids per discovered upstream (4 MB), as hundreds may be connected.
pub(super) const DISCOVERED_REJECTED_IDS_MAX: usize = 96 * 1024;

/// Maximum cached ids of recently transferred events, per `RecentIds` table.
pub(super) const RECENT_IDS_MAX: usize = 128 * 1024;

/// Maximum bytes of events awaiting a local outcome. At this limit no more are requested, and at
/// twice the limit the socket is not read.
pub(super) const INGEST_BYTES_MAX: usize = 32 << 20;

/// Maximum number of windows queued for comparison.
pub(super) const WINDOWS_WAITING_MAX: usize = 4096;

/// Maximum filters per `REQ`. Nearly every relay accepts this many.
pub(super) const FILTERS_MAX: usize = 10;

/// Maximum ids cached as present at an upstream without NIP-77: 2 Mi entries of 9 B at half load,
/// or 36 MB. Any further ids are looked up at every audit.
pub(super) const PRESENT_IDS_MAX: usize = 2 << 20;

/// Maximum local ids listed in one batch (32 MiB). Larger windows are split.
pub(super) const LISTED_IDS_MAX: usize = 1 << 20;

/// Maximum comparison rounds per window and catch-up, before remaining differences are reported.
pub(super) const ROUNDS_MAX: u32 = 12;

/// Maximum windows paginated concurrently. Matches the number of concurrent requests by id.
pub(super) const PAGES_IN_FLIGHT_MAX: usize = 8;

/// Maximum size of an outgoing NIP-77 message; a relay's `max_message_length` may lower it. Hex
/// encoding doubles the size, which still fits a 128 KiB limit.
pub(super) const FRAME_BYTES_MAX: usize = 60_000;

/// Consecutive outages of the local side, without a transfer, after which a one-off mirror gives up.
pub(super) const LOCAL_OUTAGES_MAX: u32 = 5;

/// A machine may always request this many events, however small its share of the pool's memory.
pub(super) const IN_FLIGHT_EVENTS_MIN: usize = 100;

pub(super) const DAY_S: u64 = 24 * 3600;

/// How long the sync state is trusted, apart from rejections for age.
pub(super) const WEEK_S: u64 = 7 * DAY_S;

/// A rejected event that is dated at most this far ahead is retried until its time has come.
pub(super) const NEAR_FUTURE_S: u64 = 30 * DAY_S;

/// How many times a digest's ranges may be split. Each split multiplies their number by 16.
pub(super) const RANGE_SPLIT_DEPTH_MAX: u32 = 2;
