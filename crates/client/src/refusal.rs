//! Classifies a relay's rejection messages. The NIP-01 prefix decides whether a rejection is
//! permanent, and keywords show whether a smaller or later request may succeed. If neither helps,
//! the client retries, and treats an identical second rejection as permanent.

use std::time::Duration;

use zeolite_proto::{Filter, FromRelay, Kind};

use crate::limits::RETRY_DELAY_MAX;

/// The category of a rejection, which determines how the client reacts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The message or its result is too large. A smaller request may succeed.
    TooLarge,
    /// A filter field has too many values.
    LongList,
    /// The client is sending too fast.
    RateLimited,
    /// Too many requests are open.
    Crowded,
    /// The relay had an internal error, which may be transient.
    Failed,
    /// The message does not indicate whether a retry may succeed.
    Unclear,
    /// The relay requires authentication.
    Auth,
    /// The rejection is permanent.
    Final,
}

impl Refusal {
    /// Whether retrying the same request may succeed.
    pub fn may_pass(self) -> bool {
        matches!(self, Self::RateLimited | Self::Crowded | Self::Failed | Self::Unclear)
    }
}

/// A rejection's category and the relay's message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refused {
    pub kind: Refusal,
    pub text: String,
}

impl Refused {
    pub fn new(kind: Refusal, text: impl Into<String>) -> Self {
        Self { kind, text: text.into() }
    }

    /// Whether the relay appears to reject the filter itself, so that a retry would fail too.
    pub fn is_objection(&self) -> bool {
        matches!(self.kind, Refusal::Final | Refusal::Unclear)
    }

    /// Whether the rejection concerns the filter's `kinds` field, or its absence.
    pub fn is_about_kinds(&self) -> bool {
        self.is_objection() && has_keyword(&self.text.to_ascii_lowercase(), KIND_WORDS)
    }

    /// Whether other kinds may succeed. Relays often require authentication for only some kinds.
    pub fn may_be_about_kinds(&self) -> bool {
        (self.kind == Refusal::Auth && !self.is_members_only()) || self.is_about_kinds()
    }

    /// The retry delay requested in a `rate-limited:` message, capped at `RETRY_DELAY_MAX`.
    pub(crate) fn retry_delay(&self) -> Option<Duration> {
        FromRelay::named_wait(&self.text).map(|wait| wait.min(RETRY_DELAY_MAX))
    }

    /// Whether the relay says that it serves only its members, so that no other filter can help.
    pub(crate) fn is_members_only(&self) -> bool {
        let text = &self.text.to_ascii_lowercase();
        has_keyword(text, "member")
            && !has_keyword(text, KIND_WORDS)
            && !has_keyword(text, FILTER_FIELD_WORDS)
    }

    /// Whether this may just mean that private events were withheld. Quota errors are excluded.
    pub(crate) fn may_mean_withheld_events(&self) -> bool {
        let text = &self.text.to_ascii_lowercase();
        prefix(text) == "auth-required"
            && !has_keyword(text, RATE_LIMIT_WORDS)
            && !has_keyword(text, OVER_LIMIT_WORDS)
    }

    /// The filter's kinds that the message mentions after "kind" and before any "NIP".
    pub(crate) fn mentioned_kinds(&self, filter: &Filter) -> Vec<Kind> {
        let text = self.text.to_ascii_lowercase();
        let rest = match text.split_once("kind") {
            Some((_, rest)) if self.may_be_about_kinds() => {
                rest.split("nip").next().unwrap_or(rest)
            }
            _ => return Vec::new(),
        };
        let numbers =
            rest.split(|c: char| !c.is_ascii_digit()).filter_map(|word| word.parse().ok());
        let kinds = filter.kinds.as_deref().unwrap_or_default();
        numbers.map(Kind).filter(|kind| kinds.contains(kind)).collect()
    }
}

const PREFIXES: &str = "\
    duplicate, pow, blocked, rate-limited, invalid, restricted, mute, error, auth-required, \
    unsupported, closed, policy";

const KIND_WORDS: &str = "kind, gift wrap, giftwrap, direct message, private message, dms";

/// Keywords that mark an `error:` as a policy decision. rust-nostr uses that prefix for all of
/// them.
const POLICY_WORDS: &str = "not allowed, forbidden, cannot request";

const FILTER_FIELD_WORDS: &str =
    "kinds, authors, pubkeys, ids, tags, tag values, filter items, keys";

const OVER_LIMIT_WORDS: &str =
    "too many, too long, too large, too big, exceed, more than, less than, max, at most";

const TOO_LARGE_WORDS: &str = "\
    too many results, too many records, too many events, too many items, too many elements, \
    too many matching, too many filters, too large, too big, too long, too broad, result set, \
    query results, max size, size limit, size exceed, maximum size, number of filters";

const SUBSCRIPTION_LIMIT_WORDS: &str = "\
    too many concurrent, too many open, too many subscriptions, too many sessions, too many active, \
    open subscriptions, subscription limit, max subscriptions, concurrent subscription, \
    number of subscriptions, subscriptions are allowed, too many subscription";

const RATE_LIMIT_WORDS: &str = "\
    rate-limit, rate limit, ratelimit, too many requests, too many messages, too many connections, \
    too fast, too quickly, slow down, throttl";

const TRANSIENT_WORDS: &str = "\
    try again, busy, overloaded, restart, shutting down, timeout, timed out, unavailable, \
    temporar, locked";

/// Keywords that mark an `error:` as transient. With other prefixes, "failed" may mean bad input.
const INTERNAL_ERROR_WORDS: &str = "database, internal, failed, write error, write event error";

/// Keywords for a request that is malformed or unsupported.
const UNSUPPORTED_WORDS: &str = "\
    unknown, unrecogni, unsupported, not supported, not implemented, invalid, bad msg, bad req, \
    bad message, could not parse, message type, command, disabled, protocol";

/// Keywords that mark an `error:` in an `OK` as a permanent problem with the event.
const INVALID_EVENT_WORDS: &str =
    "invalid delete, protected event, signature, vanished, not registered";

/// How strfry, nostr-relay and khatru, zeolite and nostream, rnostr, and `[[kind]]` name their age limits.
const AGE_LIMIT_WORDS: &str = "too early, too old, in the past, must be newer than, s old";

/// Additional keywords that mark a `NOTICE` as an error.
const ERROR_NOTICE_WORDS: &str = "\
    error, reject, refus, denied, not allowed, forbidden, cannot, can't, could not, too many, \
    exceed, must, failed, database, internal, filter";

fn has_keyword(text: &str, words: &str) -> bool {
    // Match only at the start of a word, so that "blocked" does not match "locked".
    let starts_word = |at: usize| !text[..at].ends_with(|c: char| c.is_ascii_alphabetic());
    // `contains` is much faster than `match_indices`, and rules out nearly every word.
    let mut present = words.split(',').map(str::trim_start).filter(|word| text.contains(word));
    present.any(|word| text.match_indices(word).any(|(at, _)| starts_word(at)))
}

/// A message's machine-readable prefix (NIP-01, NIP-42), ignoring strfry's leading `ERROR: `.
/// Unknown prefixes become "other", so that a relay cannot create unbounded counter labels.
pub fn prefix(text: &str) -> &'static str {
    let text = text.strip_prefix("ERROR: ").unwrap_or(text);
    let first = text.split(':').next().unwrap_or_default().trim();
    let mut prefixes = PREFIXES.split(',').map(str::trim_start);
    prefixes.find(|word| word.eq_ignore_ascii_case(first)).unwrap_or("other")
}

impl Refusal {
    /// Classifies a `NEG-ERR` or `CLOSED`. `cap` is the optional record limit in a `NEG-ERR`.
    pub fn of_request(text: &str, cap: Option<u64>) -> Self {
        let prefix = prefix(text);
        let text = &text.to_ascii_lowercase();
        let is_final =
            matches!(prefix, "blocked" | "invalid" | "pow" | "mute" | "unsupported" | "duplicate");
        match prefix {
            "auth-required" | "restricted" => Self::Auth,
            _ if has_keyword(text, SUBSCRIPTION_LIMIT_WORDS) => Self::Crowded,
            // rust-nostr's relay rate-limits a set for its size.
            _ if has_keyword(text, "too many negentropy items") => Self::TooLarge,
            "rate-limited" => Self::RateLimited,
            _ if !is_final && has_keyword(text, RATE_LIMIT_WORDS) => Self::RateLimited,
            _ if has_keyword(text, FILTER_FIELD_WORDS) && has_keyword(text, OVER_LIMIT_WORDS) => {
                Self::LongList
            }
            _ if cap.is_some_and(|cap| cap > 0) || has_keyword(text, TOO_LARGE_WORDS) => {
                Self::TooLarge
            }
            _ if is_final => Self::Final,
            "closed" => Self::Failed,
            _ if has_keyword(text, TRANSIENT_WORDS) => Self::Failed,
            "error" if has_keyword(text, INTERNAL_ERROR_WORDS) => Self::Failed,
            _ if has_keyword(text, UNSUPPORTED_WORDS) => Self::Final,
            "error" if has_keyword(text, POLICY_WORDS) => Self::Final,
            "error" => Self::Failed,
            _ => Self::Unclear,
        }
    }

    /// Classifies an `OK false`. Without a prefix it is permanent, unless keywords say otherwise.
    pub(crate) fn classify_ok(text: &str) -> Self {
        let lower = &text.to_ascii_lowercase();
        match (prefix(text), Self::of_request(text, None)) {
            ("auth-required", _) => Self::Auth,
            ("rate-limited", _) | ("error" | "other", Self::RateLimited) => Self::RateLimited,
            // For a single event, "too many events" means a rate limit rather than a size limit.
            ("error" | "other", _) if has_keyword(lower, "too many events") => Self::RateLimited,
            (_, Self::TooLarge) if !has_keyword(lower, "too many events") => Self::TooLarge,
            ("error", _) if has_keyword(lower, INVALID_EVENT_WORDS) => Self::Final,
            ("error", _) | ("other", Self::Failed) => Self::Failed,
            ("other", _) if has_keyword(lower, INTERNAL_ERROR_WORDS) => Self::Failed,
            _ => Self::Final,
        }
    }

    /// Classifies a `NOTICE`. Returns `None` if it does not look like an error.
    pub(crate) fn classify_notice(text: &str) -> Option<Self> {
        match Self::of_request(text, None) {
            Self::Unclear => {
                has_keyword(&text.to_ascii_lowercase(), ERROR_NOTICE_WORDS).then_some(Self::Unclear)
            }
            refusal => Some(refusal),
        }
    }
}

/// Whether a `NOTICE` indicates that the relay does not support NIP-77.
pub fn denies_negentropy(text: &str) -> bool {
    let is_permanent = matches!(Refusal::of_request(text, None), Refusal::Final | Refusal::Unclear);
    let text = &text.to_ascii_lowercase();
    is_permanent
        && (has_keyword(text, "neg-, negentropy, nip-77, nip77")
            || has_keyword(text, UNSUPPORTED_WORDS))
}

/// Whether the text of an `OK false` says that the relay has the event, or a newer version.
pub(crate) fn is_duplicate_or_outdated(text: &str) -> bool {
    let lower = &text.to_ascii_lowercase();
    prefix(text) == "duplicate"
        || lower.starts_with("replaced:")
        || has_keyword(lower, "previously replaced")
}

/// Whether the text of an `OK false` says that the event is too old, for an age limit or for zeolite's
/// retention.
pub fn is_too_old(text: &str) -> bool {
    let is_invalid = prefix(text) == "invalid" || text.starts_with("rejected: created_at");
    (is_invalid && has_keyword(&text.to_ascii_lowercase(), AGE_LIMIT_WORDS))
        || text.starts_with("blocked: older than this relay keeps")
}

/// Whether a `NOTICE`, received instead of an auth event's `OK`, rejects the authentication.
pub fn denies_login(text: &str) -> bool {
    let lower = &text.to_ascii_lowercase();
    let is_complaint =
        matches!(Refusal::classify_notice(text), Some(Refusal::Final | Refusal::Unclear));
    is_complaint
        && (has_keyword(lower, "auth failed, authentication failed")
            || has_keyword(lower, "unknown, unsupported"))
}

pub(crate) fn is_subscription_limit_error(text: &str) -> bool {
    Refusal::of_request(text, None) == Refusal::Crowded
}

/// Suffixes of the messages with which relays reject an event that its author has deleted.
const DELETED_SUFFIXES: [&str; 5] = [
    "deleted by its author",
    "gift wrap is not newer than their request",
    "user requested deletion",
    "event is deleted",
    "event has been deleted",
];

/// Whether a relay has rejected an event because its author has deleted it.
pub fn reports_deletion(text: &str) -> bool {
    text.starts_with("deleted:") || DELETED_SUFFIXES.iter().any(|it| text.ends_with(it))
}

#[cfg(test)]
mod tests {
    use super::Refusal::*;
    use super::*;

    #[test]
    fn request_rejections_are_classified_by_prefix_and_keywords() {
        for (text, cap, expected) in [
            ("blocked: too many query results", None, TooLarge),
            ("blocked: no", Some(1000), TooLarge),
            ("blocked: no", Some(0), Final),
            ("error: Result set larger than allowed", None, TooLarge),
            ("blocked: this filter is too broad", None, TooLarge),
            ("too many kinds", None, LongList),
            ("invalid: at most 10 authors", None, LongList),
            ("invalid: must be less than or equal to 20 kinds at [2].kinds", None, LongList),
            ("ERROR: bad req: invalid number of filters: 4", None, TooLarge),
            ("blocked: sync is off", None, Final),
            ("blocked: not a member, try again after paying", None, Final),
            ("ERROR: blocked: slow down", None, Final),
            ("too many requests", None, RateLimited),
            ("rate-limited: too many events", None, RateLimited),
            ("ERROR: too many concurrent REQs", None, Crowded),
            ("blocked: more than 20 open subscriptions", None, Crowded),
            ("Number of subscriptions exceeds limit", None, Crowded),
            ("blocked: No more than 128 subscriptions are allowed at any one time", None, Crowded),
            ("auth-required: log in first", None, Auth),
            ("ERROR: auth-required: log in first", None, Auth),
            ("restricted: members only", None, Auth),
            ("error: the database is restarting", None, Failed),
            ("error: oops", None, Failed),
            ("closed: unknown subscription handle", None, Failed),
            ("error: unsupported filter", None, Final),
            ("error: you cannot request another user's gift wrap", None, Final),
            ("PROTOCOL-ERROR", None, Final),
            ("invalid: limit 0", None, Final),
            ("ERROR: bad req: filter validation failed: kind not allowed: 10006", None, Final),
            ("error: failed to read an invalid page", None, Failed),
            ("too many events, slow down", None, RateLimited),
            ("rate limit for pubkeys exceeded", None, RateLimited),
            ("the query failed", None, Unclear),
            ("you are blocked", None, Unclear),
            ("", None, Unclear),
        ] {
            assert_eq!(Refusal::of_request(text, cap), expected, "{text:?} {cap:?}");
        }
    }

    #[test]
    fn ok_prefix_decides_whether_event_is_retried() {
        for (text, expected) in [
            ("rate-limited: slow down", RateLimited),
            ("slow down", RateLimited),
            ("slow down, too fast", RateLimited),
            ("error: too many events, slow down", RateLimited),
            ("too many events", RateLimited),
            ("blocked: too many events of this author", Final),
            ("failed to save it", Failed),
            ("Write error: MDB_MAP_FULL", Failed),
            ("error: failed to verify signature", Final),
            ("error: Invalid delete event, pocket-db/src/lib.rs:413:36", Final),
            ("blocked: slow down and try again", Final),
            ("restricted: try again after paying", Final),
            ("pow: try again with more work", Final),
            ("error: could not store it", Failed),
            ("error: event too large", TooLarge),
            ("ERROR: auth-required: who are you?", Auth),
            ("no", Final),
        ] {
            assert_eq!(Refusal::classify_ok(text), expected, "{text:?}");
        }
    }

    #[test]
    fn only_a_validation_error_or_retention_means_too_old() {
        for (text, expected) in [
            ("invalid: created_at too early", true),
            ("invalid: created_at is too far in the past", true),
            ("invalid: 1500000000 is too old", true),
            ("rejected: created_at is more than 86400 seconds in the past", true),
            ("blocked: older than this relay keeps", true),
            ("blocked: too old, unless you pay", false),
            ("invalid: created_at too late", false),
            ("invalid: an event of kind 7 may be 60 s old", true),
            ("invalid: event expired", false),
        ] {
            assert_eq!(is_too_old(text), expected, "{text}");
        }
    }

    #[test]
    fn rejected_kinds_are_parsed_only_after_the_word_kind() {
        let filter = Filter::new().kinds([1, 3, 4, 1059, 10_006]);
        for (text, expected) in [
            ("ERROR: bad req: filter validation failed: kind not allowed: 10006", &[10_006][..]),
            ("blocked: Kinds 4, 1059 and 99999 are not served", &[4, 1059]),
            ("restricted: no kind-4 without a login, see NIP-01", &[4]),
            ("blocked: at most 3 kind values", &[]),
            ("blocked: kind 7 is not served", &[]),
            ("too many kinds in filter: 4", &[]),
            ("rate-limited: kind 1 is busy", &[]),
        ] {
            let named =
                Refused::new(Refusal::of_request(text, None), text).mentioned_kinds(&filter);
            assert_eq!(named.iter().map(|kind| kind.0).collect::<Vec<_>>(), expected, "{text}");
        }
    }

    #[test]
    fn error_notices_are_distinguished_from_greetings() {
        for (text, expected, denies) in [
            ("ERROR: bad msg: negentropy disabled", Some(Final), true),
            ("unknown message type NEG-OPEN", Some(Final), true),
            ("invalid: could not parse your message", Some(Final), true),
            ("failed to parse envelope: unknown envelope label", Some(Final), true),
            ("NIP-77? Not here", None, true),
            ("too many requests", Some(RateLimited), false),
            ("request rejected", Some(Unclear), false),
            ("welcome to this relay", None, false),
        ] {
            assert_eq!(Refusal::classify_notice(text), expected, "{text:?}");
            assert_eq!(denies_negentropy(text), denies, "{text:?}");
        }
    }
}
