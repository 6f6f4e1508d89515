//! Limits for one client, each with its reason.
//!
//! `relay/http/nip11.rs` publishes them as NIP-11's `limitation`. The length of a subscription id
//! has a fixed limit, [`zeolite_proto::limits::SUB_ID_CHARS_MAX`].

use zeolite_settings::*;

settings! { #[derive(serde::Serialize)] pub struct SessionLimits {
    /// Maximum size of a message from a client.
    // A longer message closes the connection (1009). At 75 bytes per key, a follow list of 5,000
    // keys is 375 kB, and 6,500 still fit. 1,000 connections that each stall halfway through a
    // message use 256 MiB.
    message_bytes_max: usize = "512 KiB", size("1 KiB", "64 MiB");
    /// Maximum number of open subscriptions per connection.
    // NDK opens one per in-flight `fetchEvents`, sometimes hundreds, and hangs if one is rejected.
    // Each costs the session 32 bytes plus its id.
    subscriptions_max: usize = 500, integer(1, 100_000);
    /// Maximum number of filters in a REQ or COUNT. The effective range is 1 to 1000: higher values
    /// are accepted, but act as 1000.
    // The default matches strfry. Each filter is a separate scan, interleaved with other queries.
    // The parser stops at `MESSAGE_FILTERS_MAX`; higher values remain valid for compatibility.
    filters_max: usize = 200, integer(1, 10_000);
    /// Maximum total number of ids, authors and other list values in the filters of a connection's
    /// open subscriptions.
    // strfry allows 200 subscriptions of 128 KiB, or 391,000 keys. At 100 bytes per value, one
    // connection uses at most 40 MB of `server.client_memory_bytes_max`.
    filter_values_max: usize = 400_000, integer(1, 100_000_000);
    /// Maximum number of tags in an event.
    // A follow list has one 73-byte tag per key, so 7,177 fit the default message size. The
    // per-event work bound in `docs/internals/resource-bounds.md` holds up to this default.
    event_tags_max: usize = 7_200, integer(1, 1_000_000);
    /// Maximum length of an event's content, in Unicode characters.
    // Half the default message size, so that content still fits if JSON escaping doubles it.
    content_chars_max: usize = 262_144, integer(1, 64 << 20);
    /// Reject events whose created_at is more than this many seconds in the past.
    // Requests to vanish are accepted at any age (NIP-62). Gift wraps get two extra days, because
    // they are deliberately backdated (NIP-59).
    created_at_past_s_max: Option<u64> = "any", or("any", age());
    /// Reject events whose created_at is more than this many seconds in the future.
    // 15 minutes tolerates clock skew, but stops a future-dated request to vanish from locking its
    // author out for long (NIP-62).
    created_at_future_s_max: Option<u64> = 900, or("any", seconds(1, u32::MAX.into()));
    /// Reject ephemeral events whose created_at is more than this many seconds in the past.
    // Ephemeral events aren't stored, so this is their only replay protection. An hour covers clock
    // skew; ephemeral gift wraps get two extra days.
    ephemeral_age_s_max: Option<u64> = 3_600, or("any", seconds(1, u32::MAX.into()));
    fields {
        /// Maximum open NIP-77 reconciliations per connection; 0 disables NIP-77. A mirror syncs a
        /// few time windows concurrently. Their filters get a separate budget of
        /// [`Self::filter_values_max`] values, and the relay limits the sets that it must build.
        reconciliations_max: usize = 16;
        /// Whether a `REQ` may have `search` (NIP-50).
        offers_search: bool = false;
    }
} }
