//! The operator's rules for what may be written: the tables `[policy]` and `[[kind]]`.

use std::collections::BTreeSet;

use serde::Serialize;
use zeolite_proto::{Kind, PubKey};
use zeolite_settings::*;

use crate::limits::{NON_MEMBER_QUOTA_BYTES, NON_MEMBER_QUOTA_DIVISOR};
use crate::retention::Retention;

settings! { #[derive(Serialize)] pub struct Rules {
    /// Allow only members to write (allowlist mode). Gift wraps must be addressed to a member.
    authors_only: bool = false, switch();
    /// Allowlist (whitelist) of members, in addition to the keys that an administrator allows.
    authors: BTreeSet<PubKey>, list(pubkey());
    /// Web of trust: these keys are members, and so is everyone in their stored follow lists.
    follows_of: BTreeSet<PubKey>, list(pubkey());
    /// Depth of the web of trust. With 2, follows of follows are members too.
    follow_steps: u32 = 1, integer(1, 2);
    /// Accept events from anyone if they tag a member, such as replies, zaps and wallet messages.
    accept_mentions: bool = false, switch();
    /// Denylist (blacklist) of authors who may not write.
    authors_denied: BTreeSet<PubKey>, list(pubkey());
    /// Accept only these event kinds. If empty, all kinds are accepted.
    kinds: BTreeSet<Kind>, list(kind());
    /// Reject these event kinds.
    kinds_denied: BTreeSet<Kind>, list(kind());
    /// Event kinds that anyone may write, even with policy.authors_only. The default is relay lists.
    // Relay lists must be discoverable by other users (NIP-17, NIP-65).
    kinds_open: BTreeSet<Kind> = vec![10_002, 10_050], list(kind());
    /// Maximum size of the content and tags of a non-member's event (an open kind, a mention or a
    /// gift wrap).
    // A zap receipt has 1 to 5 kB, and a list of 200 relays 7 kB.
    stranger_bytes_max: usize = "8 KiB", size("1 KiB", "64 MiB");
    /// Storage quota for all non-members combined. Events that do not fit are rejected, so 0 rejects
    /// them all. Defaults to 256 MiB, or a quarter of store.events_bytes_max if that is less.
    stranger_events_bytes_max: Option<usize>, optional(size("0 B", "64 GiB"));
    /// Accept client events that ask for a private group (NIP-29), even though anyone can read them
    /// here. Meant for a relay that only keeps a copy.
    accept_private_groups: bool = false, switch();
    /// Minimum proof of work (NIP-13), as the number of leading zero bits in the event id.
    work_bits_min: u32 = 0, integer(0, 256);
    /// Write policy plugin: a command that accepts or rejects each event, using strfry's plugin
    /// protocol.
    plugin: Option<String>, optional(parsed("a string"));
    /// Whether to reject events ("closed") or accept them ("open") while the plugin is not
    /// responding.
    plugin_fail: FailMode = "closed",
        one_of(&[("closed", FailMode::Closed), ("open", FailMode::Open)]);
    /// Restart the plugin after this many milliseconds without any response.
    plugin_answer_ms_max: u64 = 10_000, milliseconds(10, 600_000);
    /// Maximum number of events awaiting the plugin's response at one time.
    plugin_pending_max: usize = 1_000, integer(1, 100_000);
    fields {
        /// Per-kind limits, with at most one entry for each kind.
        of_kinds: Vec<KindRule> = Vec::new();
        /// Events that retention would remove immediately are rejected.
        retention: Retention = Retention::default();
        /// This relay's URLs, for matching the `relay` tags of vanish requests.
        own_urls: Vec<String> = Vec::new();
    }
} }

settings! { #[derive(Serialize)] pub struct KindRule {
    /// Event kind that these limits apply to.
    kind: Kind, kind().required();
    /// Maximum size of the content.
    content_bytes_max: Option<usize>, optional(size("0 B", "64 MiB"));
    /// Maximum number of tags.
    tags_max: Option<usize>, optional(integer(0, 1_000_000));
    /// Reject events that are more than this many seconds old when they arrive.
    age_s_max: Option<u64>, optional(age());
    /// Minimum proof of work for this kind, in leading zero bits. Overrides policy.work_bits_min.
    work_bits_min: Option<u32>, optional(integer(0, 256));
} }

impl Rules {
    /// The value of NIP-11's `restricted_writes`: whether writes are limited by author, kind or
    /// proof of work.
    pub fn restricts_writes(&self) -> bool {
        self.authors_only || !self.kinds.is_empty() || self.asks_for_work()
    }

    /// The storage quota for all non-members combined. `None` on a relay that is open to all.
    pub fn stranger_quota_bytes(&self) -> Option<u64> {
        let part_of_store = self.retention.bytes_max.unwrap_or(u64::MAX) / NON_MEMBER_QUOTA_DIVISOR;
        let bytes = match self.stranger_events_bytes_max {
            Some(bytes) => bytes as u64,
            None => NON_MEMBER_QUOTA_BYTES.min(part_of_store),
        };
        self.authors_only.then_some(bytes)
    }

    pub fn asks_for_work(&self) -> bool {
        let of_kinds = self.of_kinds.iter().filter_map(|rule| rule.work_bits_min);
        of_kinds.chain([self.work_bits_min]).any(|bits| bits > 0)
    }
}

/// Whether to reject (fail closed) or accept (fail open) events when the plugin doesn't respond.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum FailMode {
    /// Events are rejected with `error:`, so that clients can retry.
    #[default]
    Closed,
    Open,
}
