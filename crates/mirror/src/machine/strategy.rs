//! How much a machine asks, and how long it waits. This is chosen once, before the first input: a mirror has one
//! upstream and is thorough with it, and a collector's visit pays each cost at hundreds of relays.

use std::time::Duration;

use crate::settings::{Direction, Mode, Settings};

/// How a window is compared by NIP-77.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CompareMode {
    /// Both sides list all that differs.
    Whole,
    /// As [`Self::Whole`], but a first copy is read by pages before, which relays serve faster than ids.
    PagesFirst,
    /// A comparison begins with the outline of the upstream's set, and lists no ids of the local side.
    Outlines,
    /// Only ranges with local events are compared, since nothing is downloaded.
    OwnRanges,
}

/// How much a catch-up asks in order to check the upstream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effort {
    Full,
    /// Samples are small, and no known event is read if that can be helped.
    Brief,
}

/// What a machine copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Subject {
    /// The filters of the settings, which never change.
    Filters,
    /// A collector's selections of people, which change while the machine runs.
    People,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Strategy {
    pub subject: Subject,
    pub compare_mode: CompareMode,
    /// Audits always have the full effort.
    pub effort_between_audits: Effort,
    /// How long to wait for the `EOSE` of the live subscription before going on without it.
    pub tail_eose_max: Duration,
    /// How long the upstream may take for its very first answer, if that is less than the timeout.
    pub first_answer_max: Option<Duration>,
    /// Whether the machine ends when the upstream stays away.
    pub gives_up: bool,
    /// Connections on which the upstream answers nothing until the machine ends, if it gives up.
    pub silent_connections_max: u64,
}

impl Strategy {
    /// `has_store` unless a second relay is the local side.
    pub(super) fn of_mirror(settings: &Settings, has_store: bool) -> Self {
        let compare_mode = match settings.dir {
            _ if !has_store => CompareMode::Whole,
            Direction::Up => CompareMode::OwnRanges,
            _ if settings.mode == Mode::Auto && !settings.dry_run => CompareMode::PagesFirst,
            _ => CompareMode::Whole,
        };
        Self {
            subject: Subject::Filters,
            compare_mode,
            effort_between_audits: Effort::Full,
            tail_eose_max: Duration::from_secs(20),
            first_answer_max: None,
            gives_up: settings.is_bounded(),
            silent_connections_max: u64::MAX,
        }
    }

    /// The collector decides when to try again, and waits for the `EOSE` at each change of its plan. Outlines need
    /// a store, which tells when it has lost events. Pages would bring what other upstreams have brought.
    /// `is_listed` unless the user has named the relay.
    pub(super) fn of_visit(
        settings: &Settings,
        subject: Subject,
        has_store: bool,
        is_listed: bool,
    ) -> Self {
        let compare_mode = match settings.dir {
            _ if !has_store => CompareMode::Whole,
            Direction::Up => CompareMode::OwnRanges,
            Direction::Down if !settings.dry_run => CompareMode::Outlines,
            _ => CompareMode::Whole,
        };
        Self {
            subject,
            compare_mode,
            effort_between_audits: Effort::Brief,
            tail_eose_max: Duration::from_secs(2),
            first_answer_max: is_listed.then_some(Duration::from_secs(5)),
            gives_up: true,
            silent_connections_max: 2,
        }
    }
}
