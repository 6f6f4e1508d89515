//! Bounds of what a machine keeps, and of how long it waits.

/// Remembered ids that one side refuses permanently. 1 Mi entries of 18 B in tables that are at most
/// 7/8 full and double: below 64 MB. The oldest are dropped.
pub(super) const REFUSED_IDS_MAX: usize = 1 << 20;

/// The same for an upstream that a list names, of which hundreds are connected: 4 MB at most.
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

/// Pieces into which refusals may cut a mirror's filters: 10,000 authors in lists of 5.
pub(super) const PIECES_MAX: usize = 2048;

/// Ids that are remembered as present at an upstream without NIP-77: 2 Mi entries of 9 B in a table
/// that is half full, 36 MB. The upstream is asked about all further ones at each audit.
pub(super) const PRESENT_IDS_MAX: usize = 2 << 20;

/// Ids of the local side that are listed at once: 32 MiB. Larger windows are split.
pub(super) const LISTED_IDS_MAX: usize = 1 << 20;

/// Rounds of one window in one catch-up until what is left counts as unexplained.
pub(super) const ROUNDS_MAX: u32 = 12;

/// Windows that are read page by page at the same time.
pub(super) const PAGES_IN_FLIGHT_MAX: usize = 4;

/// Bytes of a reconciliation message to a relay, before its `max_message_length` bounds it further.
/// Hex doubles it, so 60,000 pass limits of 128 KiB.
pub(super) const FRAME_BYTES_MAX: usize = 60_000;

/// Connections in a row without any progress until a mirror that ends by itself gives up.
pub(super) const FRUITLESS_CONNECTIONS_MAX: u32 = 5;

/// Events that a machine may ask for however small its share of a pool's memory is.
pub(super) const SHARE_EVENTS_MIN: usize = 100;

/// Bounds that tests lower, so that few events reach them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Ids that wait in each direction: 256 Ki x 32 B = 8 MiB. From half of it on the next message of
    /// a reconciliation waits. What is above the bound is found again in the next round.
    pub waiting_ids_max: usize,
    /// Ids in one `REQ`, below what the upstream's own limits allow: 500 is the usual `max_limit`, and
    /// 500 x 67 B = 33.5 kB pass every known message limit.
    pub fetch_batch_ids_max: usize,
    /// Such `REQ`s in flight: 4,000 events are a tenth of a second at 40,000 events/s.
    pub fetch_batches_max: usize,
    /// Events that the local side has not answered: 16 Ki events of 700 B = 11 MB. At the bound nothing
    /// more is asked for, and at twice the bound the socket is not read.
    pub ingest_events_max: usize,
    /// Events sent up without an `OK` yet.
    pub send_events_max: usize,
    /// Bytes of records sent up without an `OK` yet, or read from the local side to be sent.
    pub send_bytes_max: usize,
    /// Events of one page, below the upstream's `max_limit`.
    pub page_events_max: usize,
    /// Windows of one catch-up. An upstream that refuses so many as too large refuses every size.
    pub windows_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            waiting_ids_max: 256 * 1024,
            fetch_batch_ids_max: 500,
            fetch_batches_max: 8,
            ingest_events_max: 16 * 1024,
            send_events_max: 2048,
            send_bytes_max: 8 << 20,
            page_events_max: 5000,
            windows_max: 16 * 1024,
        }
    }
}
