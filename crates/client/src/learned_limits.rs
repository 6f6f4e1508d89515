//! A relay's advertised limits, and the limits and quirks learned from its behaviour.

mod narrowing;

use serde::{Deserialize, Serialize};
use zeolite_proto::{Event, Filter, Timestamp};

pub use self::narrowing::{NextStep, RejectedRequest};
use crate::filter_chunks::{List, ListLimits};
use crate::limits::RelayLimits;
use crate::refusal::{Refusal, Refused};

/// Maximum total size of requested events that have not arrived yet. strfry disconnects a client at
/// 32 MiB of buffered output, and our sizes are only estimates.
const IN_FLIGHT_BYTES_MAX: usize = 16 << 20;
const IN_FLIGHT_BYTES_MIN: usize = 256 << 10;

/// The initial estimate of the average event size, equal to a long contact list.
const INITIAL_MEAN_EVENT_BYTES: usize = 32 << 10;

/// Bytes of one message to a relay that states no limit, and the least that is assumed.
pub(crate) const DEFAULT_MESSAGE_BYTES_MAX: usize = 64 << 10;
const MESSAGE_BYTES_MIN: usize = 4096;

/// The subscription limit to assume if the relay advertises none. Most allow 20 or more.
pub(crate) const DEFAULT_SUBSCRIPTIONS_MAX: usize = 20;

/// How long to remember, across runs, that a relay does not support NIP-77.
const NO_NEGENTROPY_TTL_S: u64 = 24 * 3600;

/// Whether a relay treats `since` and `until` as inclusive, as NIP-01 requires.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Bounds {
    #[default]
    Unknown,
    Inclusive,
    Exclusive,
}

/// How a live subscription avoids fetching stored events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum LiveForm {
    #[default]
    LimitZero,
    /// For relays that reject `limit: 0` or treat it as unlimited.
    LimitOne,
    /// For relays that ignore `limit`. It misses backdated events, which later audits find.
    SinceNow,
}

/// A relay's observed quirks, which are persisted across restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RelayQuirks {
    /// Describes how the relay's NIP-77 set disagreed with its `REQ` results, if it did.
    pub contradiction: Option<String>,
    /// The Unix time and the message with which the relay reported NIP-77 as unsupported.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub no_negentropy: Option<(u64, String)>,
    /// The lengths beyond which the relay silently truncates filter lists.
    pub lists: ListLimits,
    /// List lengths that the relay has been verified not to truncate.
    pub checked_lists: Option<ListLimits>,
    /// The longest pubkey list that a collector has checked for truncation.
    pub checked_people: usize,
    pub ignores_limit: bool,
    /// The relay ignores `limit`, and returns too many events for a probe to finish.
    pub floods: bool,
    /// The relay removes hidden events after applying `limit`, so a short page may not be the last.
    pub hides_events: bool,
    pub bounds: Bounds,
    pub live_form: LiveForm,
}

#[derive(Debug)]
pub struct LearnedLimits {
    quirks: RelayQuirks,
    advertised: RelayLimits,
    /// The effective list limits: those in `quirks`, lowered further by rejections.
    lists: ListLimits,
    /// The rejection of a filter without `kinds`. Retained even if listing kinds did not help.
    kindless_refusal: Option<Refused>,
    /// The observed subscription limit, set once the relay has rejected a subscription for it.
    subscriptions_max: Option<usize>,
    /// The inferred request size limit, lowered when a large request is lost.
    request_bytes_max: usize,
    /// The largest result count so far. A smaller result cannot have hit the relay's limit.
    largest_answer: usize,
    /// A moving average of the JSON size of the relay's events.
    mean_event_bytes: usize,
    in_flight_bytes_max: usize,
}

impl Default for LearnedLimits {
    fn default() -> Self {
        Self {
            quirks: RelayQuirks::default(),
            advertised: RelayLimits::default(),
            lists: ListLimits::default(),
            kindless_refusal: None,
            subscriptions_max: None,
            request_bytes_max: usize::MAX,
            largest_answer: 0,
            mean_event_bytes: INITIAL_MEAN_EVENT_BYTES,
            in_flight_bytes_max: IN_FLIGHT_BYTES_MAX,
        }
    }
}

impl LearnedLimits {
    pub fn restore(&mut self, quirks: RelayQuirks) {
        self.lists = quirks.lists;
        self.quirks = quirks;
    }

    pub fn quirks(&self) -> &RelayQuirks {
        &self.quirks
    }

    pub fn quirks_mut(&mut self) -> &mut RelayQuirks {
        &mut self.quirks
    }

    pub fn note_contradiction(&mut self, how: String) {
        self.quirks.contradiction = Some(how);
    }

    pub fn note_no_negentropy(&mut self, text: String, wall: Timestamp) {
        self.quirks.no_negentropy = Some((wall.0, text));
    }

    pub fn forget_no_negentropy(&mut self) {
        self.quirks.no_negentropy = None;
    }

    /// The relay's rejection, if it has recently reported NIP-77 as unsupported.
    pub fn no_negentropy(&self, wall: Timestamp) -> Option<Refused> {
        let (at, text) = self.quirks.no_negentropy.as_ref()?;
        let is_recent = (*at..at.saturating_add(NO_NEGENTROPY_TTL_S)).contains(&wall.0);
        is_recent.then(|| Refused::new(Refusal::Final, text))
    }

    pub(crate) fn set_advertised_limits(&mut self, limits: RelayLimits) {
        self.advertised = limits;
    }

    /// Forgets inferred limits, which may have been caused by a transient failure.
    pub(crate) fn reset_inferred_limits(&mut self) {
        self.kindless_refusal.take_if(|_| !self.lists.kind_rules.needs_kinds);
        self.subscriptions_max = None;
        self.request_bytes_max = usize::MAX;
    }

    pub fn lists(&self) -> ListLimits {
        self.lists
    }

    pub fn note_checked_people(&mut self, people: usize) {
        self.quirks.checked_people = self.quirks.checked_people.max(people);
    }

    pub fn note_checked_lists(&mut self) {
        self.quirks.checked_lists = Some(self.lists);
    }

    /// Records that the relay silently truncated this list.
    pub fn note_cut_list(&mut self, list: List, filter: &Filter) {
        self.quirks.checked_people = 0;
        self.quirks.lists.shorten(list, filter);
        self.lists.shorten(list, filter);
    }

    pub fn results_max(&self) -> Option<usize> {
        self.advertised.results_max.map(saturating_usize)
    }

    pub(crate) fn advertised_message_bytes_max(&self) -> Option<usize> {
        self.advertised.message_bytes_max.map(saturating_usize)
    }

    /// The maximum request size, from the advertised and the inferred limit.
    pub fn request_bytes_max(&self) -> usize {
        let advertised = self.advertised_message_bytes_max().unwrap_or(DEFAULT_MESSAGE_BYTES_MAX);
        advertised.min(self.request_bytes_max).clamp(MESSAGE_BYTES_MIN, 16 << 20)
    }

    /// Notes that a request of this size may have been too large for the relay.
    pub(crate) fn lower_request_size_limit(&mut self, bytes: usize) {
        self.request_bytes_max = self.request_bytes_max.min(bytes / 2);
    }

    pub fn subscriptions_max(&self) -> usize {
        let advertised =
            self.advertised.subscriptions_max.map_or(DEFAULT_SUBSCRIPTIONS_MAX, saturating_usize);
        advertised.min(self.subscriptions_max.unwrap_or(usize::MAX)).max(1)
    }

    /// Records that the relay rejected a subscription while `open` others were open.
    pub(crate) fn record_subscription_limit(&mut self, open: usize) {
        self.subscriptions_max = Some(open.max(2));
    }

    pub fn largest_answer(&self) -> usize {
        self.largest_answer
    }

    pub(crate) fn record_event_size(&mut self, event: &Event) {
        // Estimate the JSON size (hex doubles keys and ids), as serialising would dominate CPU
        // time.
        let json_bytes = 2 * event.record_bytes();
        self.mean_event_bytes = (63 * self.mean_event_bytes + json_bytes) / 64;
    }

    pub(crate) fn record_result_count(&mut self, events: usize) {
        self.largest_answer = self.largest_answer.max(events);
        self.in_flight_bytes_max = IN_FLIGHT_BYTES_MAX.min(self.in_flight_bytes_max / 100 * 101);
    }

    /// Shrinks the download window after a disconnect with `events` events outstanding.
    pub fn note_lost_flight(&mut self, events: usize) {
        let bytes = self.in_flight_bytes_max.min(events.saturating_mul(self.mean_event_bytes));
        self.in_flight_bytes_max =
            IN_FLIGHT_BYTES_MIN.max(bytes / 2).max(self.in_flight_bytes_max / 4);
    }

    /// The maximum number of requested events that may be outstanding.
    pub fn flight_events_max(&self) -> usize {
        self.events_within(self.in_flight_bytes_max).max(1)
    }

    /// Estimates how many of this relay's events fit in `bytes`.
    pub fn events_within(&self, bytes: usize) -> usize {
        bytes / self.mean_event_bytes.max(1)
    }

    /// Whether a result with this many events was probably truncated by the relay's result limit.
    pub fn is_cap(&self, events: usize) -> bool {
        let is_round = events >= 100 && (events.is_multiple_of(50) || events.is_power_of_two());
        events >= self.largest_answer && (is_round || self.results_max() == Some(events))
    }
}

fn saturating_usize(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}
