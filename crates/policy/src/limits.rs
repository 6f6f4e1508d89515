//! This crate's hard-coded limits, and how they were derived.

/// Maximum clock skew of an HTTP authorisation's `created_at`, in either direction (NIP-98 suggests
/// 60 seconds).
pub const HTTP_AUTH_AGE_S_MAX: u64 = 60;

/// An administrator's reason is truncated to this size, so that a list of 100,000 banned keys takes
/// at most 30 MB.
pub(crate) const REASON_BYTES_MAX: usize = 256;

/// How long an event counts as new. New events are never rejected by the eviction watermark, and
/// are evicted in arrival order. An hour allows for clock skew and delayed sends.
pub(crate) const NEW_EVENT_AGE_S_MAX: u64 = 60 * 60;

/// Maximum number of kinds in a retention rule's filter. Each kind needs its own index scan, so a
/// rule with more kinds scans the time index instead.
pub(crate) const RETENTION_FILTER_KINDS_MAX: usize = 256;

/// Maximum number of authors in a retention rule's filter. Each needs its own index scan.
pub(crate) const RETENTION_FILTER_AUTHORS_MAX: usize = 2_000;

/// An eviction pass frees an extra 1/16 of the size limit, so that passes are infrequent.
pub(crate) const EVICTION_SLACK_DIVISOR: u64 = 16;

/// The eviction watermark is lifted, and old events are accepted again, once 1/4 of the size limit
/// is free. That is four times the slack that an eviction pass frees.
pub(crate) const WATERMARK_RESET_DIVISOR: u64 = 4;

/// Maximum number of web-of-trust members: a table of 2^19 entries of 37 bytes, or 19 MB.
pub(crate) const FOLLOWED_KEYS_MAX: usize = 400_000;

/// Maximum number of entries in a `listmembers` response, at up to 250 bytes each.
pub(crate) const LISTED_MEMBERS_MAX: usize = 1_000;

/// Maximum text size of a deletion or vanish request that needs an exemption. Enough for a 500-word
/// legal notice, or a reason and 100 relay URLs.
pub(crate) const REQUEST_TEXT_BYTES_MAX: usize = 4 << 10;

/// Ciphertext up to this size doesn't count as text. It is the base64 size of a 65,535-byte NIP-44
/// message, including version, nonce, length, padding and MAC.
pub(crate) const ENCRYPTED_BYTES_MAX: usize = 87_472;

/// How many maximum-size responses a member's request allows. A signer may send a consent link
/// before its actual response.
pub(crate) const RESPONSES_PER_REQUEST: usize = 2;

/// Maximum tag size of a signer or wallet response: a key, an id, relay hints and a cipher name.
pub(crate) const RESPONSE_TAGS_BYTES_MAX: usize = 1 << 10;

/// How long a conversation stays open. An app's next request counts as a response to the signer's
/// last message, and may come a week later.
pub(crate) const RESPONSE_DELAY_S_MAX: u64 = 30 * 86_400;

/// Cap on a conversation's accumulated response allowance: enough for 4,000 decrypted messages.
pub(crate) const CONVERSATION_BYTES_MAX: usize = 8 << 20;

/// Maximum number of tracked conversations: a table of 2^15 entries of 120 bytes, or 4 MB.
pub(crate) const CONVERSATIONS_MAX: usize = 20_000;

/// Default storage quota for all non-members combined: 150,000 short private messages.
pub(crate) const NON_MEMBER_QUOTA_BYTES: u64 = 256 << 20;

/// The default non-member quota is capped at 1/4 of the store's size limit.
pub(crate) const NON_MEMBER_QUOTA_DIVISOR: u64 = 4;

/// Repeats of a relay hint up to this size don't count as text. Typical hints are 15 to 40 bytes.
pub(crate) const RELAY_HINT_BYTES_MAX: usize = 64;

/// A `d` identifier up to this size (a long title) doesn't count as text in a deletion's `a` tag.
pub(crate) const IDENTIFIER_BYTES_MAX: usize = 128;

/// Total size of the `d` identifiers in one deletion that don't count as text: 900 UUIDs.
pub(crate) const IDENTIFIER_TOTAL_BYTES_MAX: usize = 32 << 10;

/// How many targets of a non-member's deletion are looked up, before its signature is verified.
pub(crate) const DELETION_LOOKUPS_MAX: usize = 100;

/// Maximum number of roles, at up to 1.5 kB each.
pub(crate) const ROLES_MAX: usize = 100;

/// Maximum number of role assignments. With the longest role ids, they take 430 kB in the member
/// list, which fits the default message size limit of 512 KiB.
pub(crate) const ASSIGNMENTS_MAX: usize = 2_000;

/// Maximum size of a role id: long enough for a hex key.
pub(crate) const ROLE_ID_BYTES_MAX: usize = 64;

pub(crate) const ROLE_LABEL_BYTES_MAX: usize = 256;

pub(crate) const ROLE_DESCRIPTION_BYTES_MAX: usize = 1_024;
