//! The behaviour of a simulated relay, with its faults.

use std::collections::HashSet;
use std::ops::Range;
use std::time::Duration;

use zeolite_proto::EventId;

use crate::upstream::kind_rejection::KindRejection;
use crate::upstream::{EventRate, Profile};

/// How a relay responds to `NEG-OPEN`.
#[derive(Clone, Debug)]
pub(crate) enum Negentropy {
    /// Reconciles sets of at most `cap` events.
    Supported { cap: usize, reports_cap: bool, frame_bytes_max: u64 },
    /// Sends this message, with `SUB` replaced by the subscription id.
    RespondsWith(String),
    /// Never responds.
    Silent,
    /// Closes the connection.
    Disconnects,
}

impl Negentropy {
    pub(crate) const UNLIMITED: Self =
        Self::Supported { cap: usize::MAX, reports_cap: false, frame_bytes_max: 0 };

    pub(crate) fn switched_off() -> Self {
        Self::RespondsWith(r#"["NEG-ERR","SUB","blocked: switched off"]"#.into())
    }
}

/// How a relay rejects a `REQ`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RejectionStyle {
    Closed,
    NoticeAndEose,
    /// Sends only a `NOTICE`.
    Notice,
    /// An `EOSE`, as if nothing matched.
    Eose,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AndTags {
    Supported,
    Ignored,
    Rejected,
}

/// What a relay does with a message above its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OversizeResponse {
    Disconnects,
    /// Sends only a `NOTICE`.
    Notice,
}

/// A relay's limits and faults. A `*_one_in` fault has probability 1/n, and 0 disables it.
#[derive(Clone, Debug)]
pub(crate) struct Behaviour {
    /// The real relay to model. If set, only the limits and random faults below apply.
    pub profile: Option<Profile>,
    pub negentropy: Negentropy,
    /// Maximum number of results per `REQ` filter.
    pub results_max: u64,
    /// The result limit advertised in NIP-11, which may be wrong.
    pub stated_results_max: Option<u64>,
    pub accepts_limit_zero: bool,
    /// Closes subscriptions with a limit below 2 right after `EOSE`.
    pub closes_low_limit_reqs: bool,
    pub gives_eose_hints: bool,
    /// Listed by NIP-77, counted against limits, and never sent.
    pub hidden: HashSet<EventId>,
    /// Events whose upload is always rejected.
    pub refused: HashSet<EventId>,
    /// Events whose upload requires authentication.
    pub ids_requiring_auth: HashSet<EventId>,
    /// Until this time, rejects all requests and events with a retry-after hint (NIP-01).
    pub rate_limited_until: Option<Duration>,
    /// Events whose upload is acknowledged, but which are never stored.
    pub silently_dropped: HashSet<EventId>,
    /// Events visible only after authentication. The first request triggers the challenge.
    pub members_only: HashSet<EventId>,
    /// Requires authentication for everything. The challenge comes with the first rejection.
    pub requires_auth: bool,
    /// Rejects an `EVENT` with `rate-limited`.
    pub throttle_event_one_in: u32,
    pub event_rate: Option<EventRate>,
    /// Rejects events that are older than this at the start of the simulation.
    pub age_max_s: u64,
    /// Rejects all uploads, like a paid relay.
    pub is_paid: bool,
    /// Sends `OK` rejections with an empty event id, and stops responding to uploads after a few.
    pub rejects_without_id: bool,
    /// Adds a non-matching event to the results.
    pub extra_event_one_in: u32,
    /// The `EOSE` comes before the events.
    pub early_eose_one_in: u32,
    /// Disconnects on receiving a message.
    pub disconnect_one_in: u32,
    /// Rejects a `REQ` with `rate-limited`.
    pub throttle_req_one_in: u32,
    /// Ignores a message.
    pub ignore_one_in: u32,
    /// Drops all messages for this long after the handshake, then greets. Also applies to profiles.
    pub drops_input_for: Duration,
    /// A filter with no list or non-zero time matches nothing. With a profile, only live events.
    pub ignores_empty_filter: bool,
    /// Truncates NIP-77 sets to this many of the newest events.
    pub set_events_max: usize,
    /// Served by `REQ`, and in no NIP-77 set.
    pub unlisted: HashSet<EventId>,
    /// Kinds 4 and 1059 require authentication, but only a filter for just those kinds triggers a
    /// challenge. NIP-77 sets list them only for filters without kinds.
    pub guards_private_kinds: bool,
    /// Sends a challenge on connect, and disconnects if a request precedes `AUTH`.
    pub disconnects_before_auth: bool,
    /// Rejects filters with more kinds, or more authors, than these limits.
    pub kinds_max: usize,
    pub authors_max: usize,
    /// Silently ignores a filter's authors beyond this many.
    pub author_cutoff: usize,
    pub rejects_empty_filter: bool,
    pub rejects_id_filters: bool,
    /// Rejects requests for certain kinds. Also applies to profiles.
    pub kind_rejection: Option<KindRejection>,
    pub style: RejectionStyle,
    /// A period during which every `REQ` fails with an error.
    pub outage: Range<Duration>,
    /// The `REQ`s, counted from zero, that get only an `EOSE`.
    pub bare_requests: Range<usize>,
    /// The message with which a NIP-77 set above the cap is rate-limited, instead of blocked.
    pub large_set_rate_limit: Option<&'static str>,
    /// How it treats `&t` (NIP-91).
    pub and_tags: AndTags,
    pub ignores_until: bool,
    pub ignores_since: bool,
    pub ignores_limit: bool,
    pub ignores_zero_until: bool,
    pub has_exclusive_bounds: bool,
    /// A limit keeps the oldest events, which come first.
    pub sends_oldest_first: bool,
    /// Omits an event from the results.
    pub omit_event_one_in: u32,
    /// Sends a welcome `NOTICE` before the results of each `REQ`.
    pub sends_welcome_notice: bool,
    /// Sends `eose` and `NEG-ERROR`, and puts `ERROR: ` before reason prefixes.
    pub has_nonstandard_spelling: bool,
    pub message_bytes_max: usize,
    pub stated_message_bytes_max: Option<u64>,
    pub stated_subscriptions_max: Option<u64>,
    pub oversize: OversizeResponse,
    /// An event whose upload makes the relay disconnect.
    pub poison: Option<EventId>,
    /// Disconnects when the client's send buffer exceeds this size.
    pub unsent_bytes_max: usize,
    /// Further messages within a minute are dropped with a notice.
    pub messages_per_minute: usize,
    pub subscriptions_max: usize,
}

impl Default for Behaviour {
    fn default() -> Self {
        Self {
            profile: None,
            negentropy: Negentropy::UNLIMITED,
            results_max: u64::MAX,
            stated_results_max: None,
            accepts_limit_zero: true,
            closes_low_limit_reqs: false,
            gives_eose_hints: false,
            hidden: HashSet::new(),
            refused: HashSet::new(),
            ids_requiring_auth: HashSet::new(),
            rate_limited_until: None,
            silently_dropped: HashSet::new(),
            members_only: HashSet::new(),
            requires_auth: false,
            throttle_event_one_in: 0,
            event_rate: None,
            age_max_s: u64::MAX,
            is_paid: false,
            rejects_without_id: false,
            extra_event_one_in: 0,
            early_eose_one_in: 0,
            disconnect_one_in: 0,
            throttle_req_one_in: 0,
            ignore_one_in: 0,
            drops_input_for: Duration::ZERO,
            ignores_empty_filter: false,
            set_events_max: usize::MAX,
            unlisted: HashSet::new(),
            guards_private_kinds: false,
            disconnects_before_auth: false,
            kinds_max: usize::MAX,
            authors_max: usize::MAX,
            author_cutoff: usize::MAX,
            rejects_empty_filter: false,
            rejects_id_filters: false,
            kind_rejection: None,
            style: RejectionStyle::Closed,
            outage: Duration::ZERO..Duration::ZERO,
            bare_requests: 0..0,
            large_set_rate_limit: None,
            and_tags: AndTags::Supported,
            ignores_until: false,
            ignores_since: false,
            ignores_limit: false,
            ignores_zero_until: false,
            has_exclusive_bounds: false,
            sends_oldest_first: false,
            omit_event_one_in: 0,
            sends_welcome_notice: false,
            has_nonstandard_spelling: false,
            message_bytes_max: usize::MAX,
            stated_message_bytes_max: None,
            stated_subscriptions_max: None,
            oversize: OversizeResponse::Disconnects,
            poison: None,
            unsent_bytes_max: usize::MAX,
            messages_per_minute: usize::MAX,
            subscriptions_max: usize::MAX,
        }
    }
}

impl Behaviour {
    pub(crate) fn with(negentropy: Negentropy) -> Self {
        Self { negentropy, ..Self::default() }
    }

    pub(crate) fn without_negentropy() -> Self {
        Self::with(Negentropy::RespondsWith(r#"["NOTICE","invalid: unknown message type"]"#.into()))
    }

    /// Lists the fields that differ from a correct relay, for failure messages.
    pub(crate) fn faults(&self) -> String {
        let correct = format!("{:#?}", Self::default());
        let own = format!("{self:#?}");
        let is_field = |line: &&str| line.starts_with("    ") && !line.starts_with("     ");
        let lines =
            own.lines().filter(is_field).filter(|line| !correct.lines().any(|it| it == *line));
        lines.map(str::trim).collect::<Vec<_>>().join(" ")
    }

    /// The same relay without random faults, and with the same unsupported features.
    pub(crate) fn without_random_faults(&self) -> Self {
        Self {
            throttle_event_one_in: 0,
            extra_event_one_in: 0,
            early_eose_one_in: 0,
            disconnect_one_in: 0,
            throttle_req_one_in: 0,
            ignore_one_in: 0,
            ..self.clone()
        }
    }
}
