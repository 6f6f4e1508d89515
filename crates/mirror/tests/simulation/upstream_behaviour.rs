//! The behaviour of a simulated relay, with its faults.

use std::collections::HashSet;
use std::ops::Range;
use std::time::Duration;

use zeolite_proto::EventId;

use crate::upstream::kind_refusal::KindRefusal;
use crate::upstream::{EventRate, Profile};

/// How a relay answers `NEG-OPEN`.
#[derive(Clone, Debug)]
pub(crate) enum Negentropy {
    /// By reconciling sets of at most `cap` events.
    Supported { cap: usize, states_cap: bool, frame_bytes_max: u64 },
    /// By this text, in which `SUB` stands for the subscription id.
    Answers(String),
    /// Not at all.
    Silent,
    /// By closing the connection.
    Drops,
}

impl Negentropy {
    pub(crate) const UNLIMITED: Self =
        Self::Supported { cap: usize::MAX, states_cap: false, frame_bytes_max: 0 };

    pub(crate) fn switched_off() -> Self {
        Self::Answers(r#"["NEG-ERR","SUB","blocked: switched off"]"#.into())
    }
}

/// How a relay refuses a `REQ`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Style {
    Closed,
    NoticeAndEose,
    /// A notice, and no other answer.
    Notice,
    /// An `EOSE`, as if nothing matched.
    Eose,
}

/// What a relay does with a message above its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Oversize {
    HangsUp,
    /// It says so in a notice, and gives no other answer.
    Notice,
}

/// How a relay behaves. Chances are "one in so many"; 0 is never.
#[derive(Clone, Debug)]
pub(crate) struct Behaviour {
    /// A real relay, which answers in its own way. Of the other fields, only the limits and chances apply.
    pub profile: Option<Profile>,
    pub negentropy: Negentropy,
    /// More results of a `REQ` are left out.
    pub results_max: u64,
    /// The same limit in its information document, right or wrong.
    pub stated_results_max: Option<u64>,
    pub accepts_limit_zero: bool,
    /// It closes subscriptions with a limit below 2 as soon as they are answered.
    pub closes_limited: bool,
    pub gives_eose_hints: bool,
    /// Listed by NIP-77, counted against limits, and never sent.
    pub hidden: HashSet<EventId>,
    /// Refused permanently when sent up.
    pub refused: HashSet<EventId>,
    /// Refused when sent up without a login.
    pub needs_login: HashSet<EventId>,
    /// Until this time it refuses all requests and events, and names the wait (NIP-01).
    pub names_wait: Option<Duration>,
    /// Accepted when sent up, and never stored.
    pub swallowed: HashSet<EventId>,
    /// Shown only after a login, which it asks for at the first question.
    pub members_only: HashSet<EventId>,
    /// It serves only after a login, and asks for it when it first refuses something.
    pub requires_login: bool,
    /// An `EVENT` is refused for being too fast.
    pub limits_rate: u32,
    pub event_rate: Option<EventRate>,
    /// Events that are older at the start are refused.
    pub age_max_s: u64,
    /// All events are refused.
    pub is_paid: bool,
    /// Its refusals have an empty id, and a few of them silence the connection.
    pub refuses_without_id: bool,
    /// The answer contains an event that does not match.
    pub adds_unasked: u32,
    /// The `EOSE` comes before the events.
    pub early_eose: u32,
    /// A message makes it close the connection.
    pub drops: u32,
    /// A `REQ` is refused for the moment.
    pub is_busy: u32,
    /// A message is not answered.
    pub ignores: u32,
    /// For so long after the handshake it drops all messages. Then it greets. Applies to profiles too.
    pub deaf_for: Duration,
    /// No event matches a filter without a list or a time above 0. In a profile this holds only for new events.
    pub live_needs_condition: bool,
    /// Its NIP-77 sets hold only so many of the newest events.
    pub set_events_max: usize,
    /// Served by `REQ`, and in no NIP-77 set.
    pub unlisted: HashSet<EventId>,
    /// Kinds 4 and 1059 need a login, which it asks for only at a filter of them alone. Sets list them
    /// only for filters without kinds.
    pub guards_private_kinds: bool,
    /// It hangs up at a `REQ` before the login. It sends its challenge at once.
    pub hangs_up_before_login: bool,
    /// Longer lists of a filter are refused.
    pub kinds_max: usize,
    pub authors_max: usize,
    /// Further authors of a filter are ignored.
    pub authors_read: usize,
    pub refuses_empty_filter: bool,
    pub refuses_ids: bool,
    /// This refusal applies in front of a profile too.
    pub kind_refusal: Option<KindRefusal>,
    pub style: Style,
    /// In this time every `REQ` is refused with an error.
    pub outage: Range<Duration>,
    pub ignores_until: bool,
    pub ignores_since: bool,
    pub ignores_limit: bool,
    pub takes_zero_for_no_bound: bool,
    pub has_exclusive_bounds: bool,
    /// A limit keeps the oldest events, which come first.
    pub sends_oldest_first: bool,
    /// An event is left out of an answer.
    pub loses_events: u32,
    /// A notice comes before each answer.
    pub greets: bool,
    /// Names of messages are in lower case, and `ERROR: ` stands before prefixes.
    pub spells_differently: bool,
    pub message_bytes_max: usize,
    pub stated_message_bytes_max: Option<u64>,
    pub stated_subscriptions_max: Option<u64>,
    pub oversize: Oversize,
    /// An event at which it hangs up.
    pub poison: Option<EventId>,
    /// It hangs up when it holds more bytes for the client.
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
            closes_limited: false,
            gives_eose_hints: false,
            hidden: HashSet::new(),
            refused: HashSet::new(),
            needs_login: HashSet::new(),
            names_wait: None,
            swallowed: HashSet::new(),
            members_only: HashSet::new(),
            requires_login: false,
            limits_rate: 0,
            event_rate: None,
            age_max_s: u64::MAX,
            is_paid: false,
            refuses_without_id: false,
            adds_unasked: 0,
            early_eose: 0,
            drops: 0,
            is_busy: 0,
            ignores: 0,
            deaf_for: Duration::ZERO,
            live_needs_condition: false,
            set_events_max: usize::MAX,
            unlisted: HashSet::new(),
            guards_private_kinds: false,
            hangs_up_before_login: false,
            kinds_max: usize::MAX,
            authors_max: usize::MAX,
            authors_read: usize::MAX,
            refuses_empty_filter: false,
            refuses_ids: false,
            kind_refusal: None,
            style: Style::Closed,
            outage: Duration::ZERO..Duration::ZERO,
            ignores_until: false,
            ignores_since: false,
            ignores_limit: false,
            takes_zero_for_no_bound: false,
            has_exclusive_bounds: false,
            sends_oldest_first: false,
            loses_events: 0,
            greets: false,
            spells_differently: false,
            message_bytes_max: usize::MAX,
            stated_message_bytes_max: None,
            stated_subscriptions_max: None,
            oversize: Oversize::HangsUp,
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
        Self::with(Negentropy::Answers(r#"["NOTICE","invalid: unknown message type"]"#.into()))
    }

    /// How it differs from a correct relay, for the report of a failed test.
    pub(crate) fn faults(&self) -> String {
        let correct = format!("{:#?}", Self::default());
        let own = format!("{self:#?}");
        let is_field = |line: &&str| line.starts_with("    ") && !line.starts_with("     ");
        let lines =
            own.lines().filter(is_field).filter(|line| !correct.lines().any(|it| it == *line));
        lines.map(str::trim).collect::<Vec<_>>().join(" ")
    }

    /// The same relay without random faults, and with the same unsupported features.
    pub(crate) fn healed(&self) -> Self {
        Self {
            limits_rate: 0,
            adds_unasked: 0,
            early_eose: 0,
            drops: 0,
            is_busy: 0,
            ignores: 0,
            ..self.clone()
        }
    }
}
