//! The operator's rules for what may be written: the tables `[policy]` and `[[kind]]`.

use std::collections::BTreeSet;

use zeolite_proto::{Kind, PubKey};
use zeolite_settings::*;

use crate::limits::{STRANGER_QUOTA_BYTES, STRANGER_QUOTA_FRACTION};
use crate::retention::Retention;

settings! { pub struct Rules {
    /// Only members may write, and gift wraps must be addressed to one.
    authors_only: bool = false, switch();
    /// Members, besides those that an administrator allows.
    authors: BTreeSet<PubKey>, list(pubkey());
    /// These keys are members, and so is everybody in their stored contact lists.
    follows_of: BTreeSet<PubKey>, list(pubkey());
    /// With 2, the contact lists of the followed keys make members too.
    follow_steps: u32 = 1, integer(1, 2);
    /// Everybody may write events that tag a member: replies, zaps, wallet messages.
    accept_mentions: bool = false, switch();
    /// Authors that may not write.
    authors_denied: BTreeSet<PubKey>, list(pubkey());
    /// The only kinds that are accepted; empty: all.
    kinds: BTreeSet<Kind>, list(kind());
    /// Kinds that are not accepted.
    kinds_denied: BTreeSet<Kind>, list(kind());
    /// Kinds that everyone may write, even with authors_only: by default relay lists.
    // Others need to find them (NIP-17, NIP-65).
    kinds_open: BTreeSet<Kind> = vec![10_002, 10_050], list(kind());
    /// Bytes of text in content and tags that a non-member may write: open kinds, mentions, gift wraps.
    // A zap receipt has 1 to 5 kB, and a list of 200 relays 7 kB.
    stranger_bytes_max: usize = "8 KiB", size("1 KiB", "64 MiB");
    /// Bytes of all that non-members store; 0: they may not. Not set: 256 MiB, or a quarter of store.events_bytes_max if that is less.
    stranger_events_bytes_max: Option<usize>, optional(size("0 B", "64 GiB"));
    /// Clients may send events that ask for a private group (NIP-29), which everybody can read: for a relay that only keeps a copy.
    accept_private_groups: bool = false, switch();
    /// Leading zero bits that an event's id needs (NIP-13).
    work_bits_min: u32 = 0, integer(0, 256);
    /// A command that is asked about each event, by the line protocol of strfry's plug-ins.
    plugin: Option<String>, optional(parsed("a text"));
    /// Whether events are refused (closed) or accepted (open) while it does not answer.
    plugin_fail: FailMode = "closed",
        one_of(&[("closed", FailMode::Closed), ("open", FailMode::Open)]);
    /// Milliseconds without any answer after which the command is started anew.
    plugin_answer_ms_max: u64 = 10_000, milliseconds(10, 600_000);
    /// Events that may wait for the command's answer at once.
    plugin_pending_max: usize = 1_000, integer(1, 100_000);
    fields {
        /// At most one for each kind.
        of_kinds: Vec<KindRule> = Vec::new();
        /// Events that it would remove at once are refused.
        retention: Retention = Retention::default();
        /// The URLs by which requests to vanish name this relay.
        own_urls: Vec<String> = Vec::new();
    }
} }

settings! { pub struct KindRule {
    /// The kind that these limits are for.
    kind: Kind, kind().required();
    /// Bytes of content.
    content_bytes_max: Option<usize>, optional(size("0 B", "64 MiB"));
    /// Number of tags.
    tags_max: Option<usize>, optional(integer(0, 1_000_000));
    /// Seconds that an event may be old when it arrives.
    age_s_max: Option<u64>, optional(age());
    /// Leading zero bits that its id needs, in place of policy.work_bits_min.
    work_bits_min: Option<u32>, optional(integer(0, 256));
} }

impl Rules {
    /// Whether some clients or events are refused that others are not (NIP-11,
    /// `restricted_writes`).
    pub fn restricts_writes(&self) -> bool {
        self.authors_only || !self.kinds.is_empty() || self.asks_for_work()
    }

    /// Bytes that the stored events of all non-members may take; `None` on a relay that is open to all.
    pub fn stranger_quota_bytes(&self) -> Option<u64> {
        let part_of_store = self.retention.bytes_max.unwrap_or(u64::MAX) / STRANGER_QUOTA_FRACTION;
        let bytes = match self.stranger_events_bytes_max {
            Some(bytes) => bytes as u64,
            None => STRANGER_QUOTA_BYTES.min(part_of_store),
        };
        self.authors_only.then_some(bytes)
    }

    pub fn asks_for_work(&self) -> bool {
        let of_kinds = self.of_kinds.iter().filter_map(|rule| rule.work_bits_min);
        of_kinds.chain([self.work_bits_min]).any(|bits| bits > 0)
    }
}

/// The decision about events when the policy program does not answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FailMode {
    /// They are refused with `error:`, so that clients can try again.
    #[default]
    Closed,
    Open,
}
