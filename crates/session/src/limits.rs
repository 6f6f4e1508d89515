//! Limits for one client, each with its reason.
//!
//! `relay/http/nip11.rs` publishes them as NIP-11's `limitation`. The length of a subscription id
//! has a fixed limit, [`zeolite_proto::limits::SUB_ID_CHARS_MAX`].

use zeolite_settings::*;

settings! { pub struct SessionLimits {
    /// Maximum size of a message from a client.
    // A longer one ends the connection (1009). A follow list of 5,000 keys of 75 bytes each is
    // 375 kB; one of 6,500 still fits. 1,000 connections that each hold half a message back cost
    // 256 MiB.
    message_bytes_max: usize = "512 KiB", size("1 KiB", "64 MiB");
    /// Maximum number of open subscriptions per connection.
    // NDK opens one for each `fetchEvents` that runs, which can be hundreds at once, and waits for
    // ever for one that was refused. An entry here takes 32 bytes and the id's own.
    subscriptions_max: usize = 500, integer(1, 100_000);
    /// Maximum number of filters in a REQ or COUNT. The effective range is 1 to 1000: higher values
    /// are accepted, but act as 1000.
    // As many as strfry takes. Each is a scan of its own; they take turns with those of others.
    // The parser stops at `MESSAGE_FILTERS_MAX`. Higher values stay valid, since releases accept them.
    filters_max: usize = 200, integer(1, 10_000);
    /// Maximum total number of ids, authors and other list values in the filters of a connection's
    /// open subscriptions.
    // strfry takes 200 subscriptions of 128 KiB, which hold 391,000 keys. At 100 bytes each, the
    // greediest connection has 40 MB of `server.client_memory_bytes_max`.
    filter_values_max: usize = 400_000, integer(1, 100_000_000);
    /// Maximum number of tags in an event.
    // A follow list has one of 73 bytes for each key, so the default message holds 7,177. The work
    // that `docs/reference/threat-model.md` promises for one event holds up to this number.
    event_tags_max: usize = 7_200, integer(1, 1_000_000);
    /// Maximum length of an event's content, in Unicode characters.
    // Half of the default message, so that text which doubles in JSON still fits.
    content_chars_max: usize = 262_144, integer(1, 64 << 20);
    /// Reject events whose created_at is more than this many seconds in the past.
    // Requests to vanish are taken at any age (NIP-62), gift wraps with two days of grace because
    // they are back-dated on purpose (NIP-59).
    created_at_past_s_max: Option<u64> = "any", or("any", age());
    /// Reject events whose created_at is more than this many seconds in the future.
    // 15 minutes forgive a clock that is wrong, and keep a request to vanish from barring its
    // author for long (NIP-62).
    created_at_future_s_max: Option<u64> = 900, or("any", seconds(1, u32::MAX.into()));
    /// Reject ephemeral events whose created_at is more than this many seconds in the past.
    // They are not stored, so nothing else stops an old one from being sent again and again. An
    // hour is more than any clock is wrong; ephemeral gift wraps get two days more.
    ephemeral_age_s_max: Option<u64> = 3_600, or("any", seconds(1, u32::MAX.into()));
    fields {
        /// Open reconciliations of one connection (NIP-77); 0: none are offered. A mirror works on
        /// a few windows of time at once. The filters' list entries are bounded by
        /// [`Self::filter_values_max`] again; sets that must be built are bounded by the relay.
        reconciliations_max: usize = 16;
        /// Whether a `REQ` may have `search` (NIP-50).
        offers_search: bool = false;
    }
} }
