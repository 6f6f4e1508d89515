//! The limits of this crate, each with its arithmetic.

use std::time::Duration;

/// Seconds by which the `created_at` of an HTTP authorisation may differ from the clock, either
/// way (NIP-98 suggests 60).
pub const HTTP_AUTH_AGE_S_MAX: u64 = 60;

/// Bytes of a reason that an administrator gives; longer ones are cut. A list of 100,000 banned
/// keys then takes at most 30 MB.
pub(crate) const REASON_BYTES_MAX: usize = 256;

/// Bytes of a policy program's message that reach a client; the rest is cut.
pub(crate) const PLUGIN_MESSAGE_BYTES_MAX: usize = 512;

/// How long a policy program must run to count as working, if the one before it ended without an open
/// question. An interpreter finds a syntax error or a missing module sooner.
pub(crate) const PLUGIN_SUSPECT_AFTER_END: Duration = Duration::from_secs(1);

/// The same if the one before it failed to answer. Only an answer proves that the new one works, but a
/// load balancer sends no events to a relay that is not healthy.
pub(crate) const PLUGIN_SUSPECT_AFTER_REFUSALS: Duration = Duration::from_secs(10);

/// Seconds for which an event counts as new: it is neither refused as too old for the store's size
/// nor removed before what arrived earlier. Clocks are wrong by minutes, and clients send late what
/// they could not send at once.
pub(crate) const NEW_EVENT_S: u64 = 60 * 60;

/// Kinds up to which a retention rule is searched for by kind. Each is one walk over the index;
/// more are found by walking the timeline.
pub(crate) const RETENTION_FILTER_KINDS_MAX: usize = 256;

/// Authors up to which a retention rule is searched for by author, for the same reason.
pub(crate) const RETENTION_FILTER_AUTHORS_MAX: usize = 2_000;

/// The part of the size bound that a pass frees, so that passes are few and long: a sixteenth.
pub(crate) const RETENTION_SLACK_FRACTION: u64 = 16;

/// The part of the size bound that must be free before events are taken again that are as old as
/// those that were removed: a quarter, four times what a pass frees.
pub(crate) const RETENTION_FLOOR_FRACTION: u64 = 4;

/// Keys that are members because they are followed: a table of 2^19 entries of 37 bytes, 19 MB.
pub(crate) const FOLLOWED_KEYS_MAX: usize = 400_000;

/// Members in an answer to `listmembers`, of up to 250 bytes each.
pub(crate) const LISTED_MEMBERS_MAX: usize = 1_000;

/// Bytes of text in a deletion or a request to vanish that needs an exemption: a legal notice of 500
/// words, or a reason and 100 relays.
pub(crate) const REQUEST_TEXT_BYTES_MAX: usize = 4 << 10;

/// Bytes of an encrypted content that are no text: 65,535 bytes under NIP-44, with version, nonce,
/// length, padding and MAC, in base64.
pub(crate) const ENCRYPTED_BYTES_MAX: usize = 87_472;

/// Answers of the largest size that one request of a member allows: a signer may first send a link for the
/// user's consent.
pub(crate) const ANSWERS_PER_REQUEST: usize = 2;

/// Bytes of tags in such an answer: a key and an id with relay hints, and the name of the encryption.
pub(crate) const ANSWER_TAGS_BYTES_MAX: usize = 1 << 10;

/// Seconds for which a request may be answered. An app's next request answers the signer's last message,
/// and may come after a week.
pub(crate) const ANSWER_AGE_S_MAX: u64 = 30 * 86_400;

/// Bytes of answers that the open requests of one conversation allow: 4,000 decrypted messages.
pub(crate) const CONVERSATION_BYTES_MAX: usize = 8 << 20;

/// Conversations that are remembered: a table of 2^15 entries of 120 bytes, 4 MB.
pub(crate) const CONVERSATIONS_MAX: usize = 20_000;

/// Bytes that the events of non-members may take by default: 150,000 short private messages.
pub(crate) const STRANGER_QUOTA_BYTES: u64 = 256 << 20;

/// The part of the size bound that they may take by default: a quarter.
pub(crate) const STRANGER_QUOTA_FRACTION: u64 = 4;

/// Bytes of a relay hint that may be repeated for free. Usual ones have 15 to 40.
pub(crate) const HINT_BYTES_MAX: usize = 64;

/// Bytes of the identifier (`d`) in an address that a deletion names for free: a long title.
pub(crate) const IDENTIFIER_BYTES_MAX: usize = 128;

/// The same for all its addresses together: 900 UUIDs.
pub(crate) const IDENTIFIERS_BYTES_MAX: usize = 32 << 10;

/// Targets of a stranger's deletion that are looked up in the store, before its signature is verified.
pub(crate) const LOOKED_UP_TARGETS_MAX: usize = 100;

/// Roles, of at most 1.5 kB each.
pub(crate) const ROLES_MAX: usize = 100;

/// Times that a role is assigned. With the longest ids the holders take 430 kB of the member list, which
/// fits into the default message of 512 KiB.
pub(crate) const ASSIGNMENTS_MAX: usize = 2_000;

/// Bytes of a role's id: a key in hex, or any shorter name.
pub(crate) const ROLE_ID_BYTES_MAX: usize = 64;

/// Bytes of a role's label, a few words.
pub(crate) const ROLE_LABEL_BYTES_MAX: usize = 256;

/// Bytes of a role's description, a paragraph.
pub(crate) const ROLE_DESCRIPTION_BYTES_MAX: usize = 1_024;
