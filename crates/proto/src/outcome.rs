//! The outcomes of publishing an event, and the reasons sent in `OK` and `CLOSED` (NIP-01).

use std::borrow::Cow;
use std::fmt;
use std::num::NonZeroU32;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The machine-readable prefix of an `OK` or `CLOSED` reason (NIP-01, NIP-42).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Prefix {
    /// The relay already has the event, or a newer version of it.
    Duplicate,
    /// Not enough proof of work (NIP-13).
    Pow,
    /// Rejected by policy, or deleted by its author.
    Blocked,
    /// The client exceeded a rate limit.
    RateLimited,
    /// The message breaks the protocol or a limit.
    Invalid,
    /// The client is authenticated, but not authorised (NIP-42).
    Restricted,
    /// No subscription matches this ephemeral event.
    Mute,
    /// The relay failed for some other reason.
    Error,
    /// The client must authenticate first (NIP-42).
    AuthRequired,
    /// The request uses a feature that the relay doesn't support.
    Unsupported,
    /// A reconciliation timed out, is unknown, or lacks resources (NIP-77).
    Closed,
}

impl Prefix {
    /// The prefix as sent on the wire, without the colon.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Duplicate => "duplicate",
            Self::Pow => "pow",
            Self::Blocked => "blocked",
            Self::RateLimited => "rate-limited",
            Self::Invalid => "invalid",
            Self::Restricted => "restricted",
            Self::Mute => "mute",
            Self::Error => "error",
            Self::AuthRequired => "auth-required",
            Self::Unsupported => "unsupported",
            Self::Closed => "closed",
        }
    }
}

/// A limit on what a store keeps. A mirror needs it to decide when to offer a rejected event again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StorageLimit {
    /// The event is too old, or was evicted. That lasts until the rules change or space is freed.
    Retention,
    /// The event would displace too much history under the size limit. It may be part of a flood.
    Budget,
    /// The non-member quota is full. The author may become a member.
    Quota,
}

/// The reason in an `OK`, `CLOSED` or `NEG-ERR`: a prefix and a human-readable message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reason {
    pub prefix: Prefix,
    pub text: Cow<'static, str>,
    /// The limit of the local store that rejected the event, if any. It is never sent or saved.
    #[serde(skip)]
    pub limit: Option<StorageLimit>,
    /// How long a rate-limited client should wait, which follows the message in an `OK` or `CLOSED`.
    #[serde(skip)]
    pub wait_ms: Option<NonZeroU32>,
}

impl Reason {
    /// The reason for rejecting a protected event (NIP-70) from a mirror or an import.
    pub fn protected() -> Self {
        Self::blocked("protected events come from their authors")
    }

    /// Creates a reason from a static or owned message.
    pub fn new(prefix: Prefix, text: impl Into<Cow<'static, str>>) -> Self {
        Self { prefix, text: text.into(), limit: None, wait_ms: None }
    }

    /// Like [`Self::new`], for constants.
    pub const fn fixed(prefix: Prefix, text: &'static str) -> Self {
        Self { prefix, text: Cow::Borrowed(text), limit: None, wait_ms: None }
    }

    /// Like [`Self::fixed`], for a rejection by a storage limit.
    pub const fn of_limit(limit: StorageLimit, prefix: Prefix, text: &'static str) -> Self {
        Self { prefix, text: Cow::Borrowed(text), limit: Some(limit), wait_ms: None }
    }

    /// Attributes a rejection to a storage limit.
    #[must_use]
    pub fn due_to(self, limit: StorageLimit) -> Self {
        Self { limit: Some(limit), ..self }
    }

    /// Creates a `rate-limited:` reason with the time to wait (NIP-01), rounded up to milliseconds.
    /// A wait of zero or of many weeks is left out.
    pub fn rate_limited(text: &'static str, wait: Duration) -> Self {
        let wait_ms = u32::try_from(wait.as_nanos().div_ceil(1_000_000)).ok();
        Self {
            wait_ms: wait_ms.and_then(NonZeroU32::new),
            ..Self::fixed(Prefix::RateLimited, text)
        }
    }

    /// Creates an `invalid:` reason.
    pub fn invalid(text: impl Into<Cow<'static, str>>) -> Self {
        Self::new(Prefix::Invalid, text)
    }

    /// Creates an `unsupported:` reason.
    pub fn unsupported(text: impl Into<Cow<'static, str>>) -> Self {
        Self::new(Prefix::Unsupported, text)
    }

    /// Creates a `blocked:` reason.
    pub fn blocked(text: impl Into<Cow<'static, str>>) -> Self {
        Self::new(Prefix::Blocked, text)
    }

    /// Creates an `error:` reason.
    pub fn error(text: impl Into<Cow<'static, str>>) -> Self {
        Self::new(Prefix::Error, text)
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.prefix.as_str(), self.text)
    }
}

/// The decision of a store or a relay about an event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The event is new, and was stored.
    Stored,
    /// The event was delivered to live subscribers, but its kind is never stored (NIP-01).
    Ephemeral,
    /// The event was already stored.
    Duplicate,
    /// A newer version of its address is stored (NIP-01).
    Superseded,
    /// Its author, or the recipient of a gift wrap, deleted it (NIP-09).
    Deleted,
    /// A later request to vanish by its author, or a gift wrap's recipient, covers it (NIP-62).
    Vanished,
    /// It expired before it arrived (NIP-40).
    Expired,
    /// It is malformed, exceeds a limit, or its signature is wrong.
    Invalid(Reason),
    /// The event was rejected by policy.
    Blocked(Reason),
    /// The operator's policy drops it, and the publisher must not learn that.
    ShadowBlocked,
    /// The store is out of space. The event itself may be valid.
    Full,
    /// The store failed. The event itself may be valid.
    Failed,
}

impl Outcome {
    /// The outcome for an event whose signature does not verify.
    pub const BAD_SIGNATURE: Self =
        Self::Invalid(Reason::fixed(Prefix::Invalid, "the signature is wrong"));

    /// Wraps a rejection reason: `Invalid` if it has that prefix, and otherwise `Blocked`.
    pub fn refused(reason: Reason) -> Self {
        match reason.prefix {
            Prefix::Invalid => Self::Invalid(reason),
            _ => Self::Blocked(reason),
        }
    }

    /// The storage limit that rejected the event, if any.
    pub fn limit(&self) -> Option<StorageLimit> {
        match self {
            Self::Invalid(reason) | Self::Blocked(reason) => reason.limit,
            _ => None,
        }
    }

    /// One lower-case word, for summaries.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Stored => "stored",
            Self::Ephemeral => "ephemeral",
            Self::Duplicate => "duplicate",
            Self::Superseded => "superseded",
            Self::Deleted => "deleted",
            Self::Vanished => "vanished",
            Self::Expired => "expired",
            Self::Invalid(_) => "invalid",
            Self::Blocked(_) | Self::ShadowBlocked => "blocked",
            Self::Full | Self::Failed => "failed",
        }
    }

    /// The `OK` reply for this outcome: `Ok` means accepted, and `Err` means rejected.
    pub fn to_ok(self) -> Result<Option<Reason>, Reason> {
        match self {
            Self::Stored | Self::Ephemeral | Self::ShadowBlocked => Ok(None),
            Self::Duplicate => Ok(Some(Reason::new(Prefix::Duplicate, "already have this event"))),
            Self::Superseded => Err(Reason::new(Prefix::Duplicate, "a newer version is stored")),
            Self::Deleted | Self::Vanished => Err(Reason::blocked("deleted by its author")),
            Self::Expired => Err(Reason::invalid("the event has expired")),
            Self::Invalid(reason) | Self::Blocked(reason) => Err(reason),
            Self::Full => Err(Reason::error("the store is full")),
            Self::Failed => Err(Reason::error("the event could not be stored")),
        }
    }
}

/// Why a stored event was removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemovalCause {
    /// A newer version of its address was stored (NIP-01).
    Replaced,
    /// Its author, or the recipient of a gift wrap, deleted it (NIP-09).
    Deleted,
    /// Its author, or the recipient of a gift wrap, vanished (NIP-62).
    Vanished,
    /// Its expiration was reached (NIP-40).
    Expired,
    /// The store's owner or a size bound removed it. It can be stored again.
    Evicted,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RelayMsg;

    /// NIP-01 requires a standard prefix in every `OK false`.
    #[test]
    fn every_outcome_has_its_ok_message() {
        for (outcome, accepted, text) in [
            (Outcome::Stored, true, ""),
            (Outcome::Ephemeral, true, ""),
            (Outcome::Duplicate, true, "duplicate: already have this event"),
            (Outcome::Superseded, false, "duplicate: a newer version is stored"),
            (Outcome::Deleted, false, "blocked: deleted by its author"),
            (Outcome::Vanished, false, "blocked: deleted by its author"),
            (Outcome::Expired, false, "invalid: the event has expired"),
            (Outcome::BAD_SIGNATURE, false, "invalid: the signature is wrong"),
            (Outcome::refused(Reason::invalid("too long")), false, "invalid: too long"),
            (Outcome::refused(Reason::blocked("no")), false, "blocked: no"),
            (Outcome::ShadowBlocked, true, ""),
            (Outcome::Full, false, "error: the store is full"),
            (Outcome::Failed, false, "error: the event could not be stored"),
        ] {
            let mut json = Vec::new();
            RelayMsg::Ok("x", outcome.to_ok()).encode(&mut json);
            assert_eq!(json, format!(r#"["OK","x",{accepted},"{text}"]"#).into_bytes());
        }
    }
}
