//! Bounds of what a machine keeps, and of how long it waits.

/// Remembered ids that one side refuses permanently. 1 Mi entries of 18 B in tables that are at most
/// 7/8 full and double: below 64 MB. The oldest are dropped.
pub(super) const REFUSED_IDS_MAX: usize = 1 << 20;

/// Refused ids of an upstream that a list names, of which hundreds are connected: 4 MB at most.
pub(super) const LISTED_REFUSED_IDS_MAX: usize = 96 * 1024;

/// Remembered ids that recently went either way, each in a table like those above.
pub(super) const RECENT_IDS_MAX: usize = 128 * 1024;

/// Bytes of records that the local side has not answered. At the bound nothing more is asked for, and
/// at twice the bound the socket is not read.
pub(super) const INGEST_BYTES_MAX: usize = 32 << 20;

/// Windows that wait at the same time.
pub(super) const WINDOWS_WAITING_MAX: usize = 4096;

/// Filters in one request, which nearly every relay takes.
pub(super) const FILTERS_MAX: usize = 10;

/// Ids that are remembered as present at an upstream without NIP-77: 2 Mi entries of 9 B in a table
/// that is half full, 36 MB. The upstream is asked about all further ones at each audit.
pub(super) const PRESENT_IDS_MAX: usize = 2 << 20;

/// Ids of the local side that are listed at once: 32 MiB. Larger windows are split.
pub(super) const LISTED_IDS_MAX: usize = 1 << 20;

/// Rounds of one window in one catch-up until what is left counts as unexplained.
pub(super) const ROUNDS_MAX: u32 = 12;

/// Windows that are read page by page at the same time: as many as there are requests by id.
pub(super) const PAGES_IN_FLIGHT_MAX: usize = 8;

/// Bytes of a reconciliation message to a relay, before its `max_message_length` bounds it further.
/// Hex doubles it, so 60,000 pass limits of 128 KiB.
pub(super) const FRAME_BYTES_MAX: usize = 60_000;

/// Connections in a row without any progress until a mirror that ends by itself gives up.
pub(super) const FRUITLESS_CONNECTIONS_MAX: u32 = 5;

/// Events that a machine may ask for however small its share of a pool's memory is.
pub(super) const SHARE_EVENTS_MIN: usize = 100;
