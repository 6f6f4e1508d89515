//! Report types for a mirror with several upstreams.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use zeolite_proto::{EventId, PubKey, Timestamp};

use super::wire::{self, Label};

/// Per-relay and per-person results of a mirror that has several upstreams or collects people.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Collection {
    /// The number of people collected, including follows.
    pub people: u64,
    /// People without a usable relay list. Their events come from the configured upstreams.
    pub people_without_list: u64,
    /// People without a live subscription, whose new events arrive only at periodic syncs.
    pub people_not_live: u64,
    /// Configured upstreams first, then discovered ones ordered by their number of people.
    pub upstreams: Vec<UpstreamReport>,
    /// Relay list entries skipped as malformed, or for exceeding a per-list or per-host limit.
    pub urls_left_out: u64,
    /// How many of `urls_left_out` are not valid relay URLs.
    pub urls_malformed: u64,
    /// The people configured in the settings.
    pub named_people: Vec<PersonReport>,
    /// The number of follows whose events were synced.
    pub follows_read: u64,
    /// The follows for whom no relay could be read.
    pub unread_follows: Vec<PersonReport>,
    /// New events stored as [context](crate::Settings::context).
    pub context_stored: u64,
    /// The number of referenced notes that no relay had.
    pub context_missing: u64,
    /// The number of upstreams assigned to other cluster nodes. They are not in `upstreams`.
    pub upstreams_elsewhere: u64,
    /// Upstreams that are connected or being dialled.
    pub sockets: u64,
    /// Total bytes received from relays.
    pub bytes_received: u64,
    /// Total bytes sent to relays.
    pub bytes_sent: u64,
    /// How many of the events that this run has stored were on one relay only. It is counted at the end,
    /// by a pool that [counts copies](crate::Pool::count_copies), unless the run stored millions.
    pub single_copies: Option<u64>,
    /// The number of events that a restore skips unless
    /// [`restore_anyway`](crate::Settings::restore_anyway) is set.
    pub held_back: u64,
    /// The ids counted in `held_back`. Empty except in a dry run.
    pub held_back_ids: Vec<EventId>,
    /// The number of private and protected events, which a restore never sends.
    pub kept_private: u64,
}

impl Collection {
    /// The number of upstreams with this state.
    pub fn count(&self, state: UpstreamState) -> usize {
        self.upstreams.iter().filter(|upstream| upstream.state == state).count()
    }
}

/// The sync result for one person in a [`Collection`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PersonReport {
    pub key: PubKey,
    /// The profile name, truncated and without control characters. It is unverified.
    pub name: Option<String>,
    pub state: PersonState,
    /// Why the person's events could not be read.
    pub reason: Option<String>,
    /// The number of stored events by this person. Counted only for configured people.
    pub events: Option<u64>,
    /// The number of the person's write relays (or fallback relays).
    pub relays: u64,
    /// How many of `relays` were read completely.
    pub relays_read: u64,
}

impl PersonReport {
    /// The name followed by an npub prefix, or the full npub if there is no name.
    pub fn label(&self) -> String {
        let npub = self.key.to_npub();
        match &self.name {
            Some(name) => format!("{name} ({}..)", &npub[..NPUB_CHARS_SHOWN]),
            None => npub,
        }
    }
}

/// The npub prefix length, enough to distinguish two people with the same name.
const NPUB_CHARS_SHOWN: usize = 13;

/// Whether a person's own events were collected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum PersonState {
    /// One of the person's write relays was read completely.
    Read,
    /// No write relay has been fully read, but one is still queued on this or another cluster node.
    Waiting,
    /// No relay could be read, or neither a relay list nor notes were found.
    Unread,
}

impl PersonState {
    /// The state's label in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Waiting => "waiting",
            Self::Unread => "unread",
        }
    }
}

/// The sync result for one upstream in a [`Collection`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct UpstreamReport {
    /// The URL. A configured one is formatted by [`shown`](crate::RelayAddress::shown).
    pub url: String,
    /// True if the upstream is configured, false if it was discovered in a relay list.
    pub is_named: bool,
    pub state: UpstreamState,
    /// The explanation for a `Behind`, `Refused` or `Dead` state.
    pub reason: Option<String>,
    /// Whether a configured upstream failed to serve the configured filters, or the lists and the
    /// configured people's events. Other rejections are reflected only in `state`.
    pub is_unread: bool,
    /// Whether the relay has responded in this run. If not, `Refused` means it was never contacted.
    pub has_answered: bool,
    /// The sync method, "negentropy" or "req", once known.
    #[serde(deserialize_with = "wire::optional_label")]
    pub method: Option<Label>,
    /// The number of people whose events are requested from this relay.
    pub people: u64,
    /// The number of new events downloaded from this relay.
    pub stored: u64,
    /// The number of uploads that this relay accepted.
    pub sent: u64,
    /// This relay's share of [`Collection::single_copies`].
    pub single_copies: u64,
    /// In a dry run, the events that a restore would send there.
    pub would_send: Vec<EventId>,
    /// The time of the next sync session, if one is scheduled.
    pub next_visit: Option<Timestamp>,
    /// The restore's progress. `None` unless this is a write relay in a restore.
    pub restore: Option<RestoreReport>,
}

/// The progress of a restore to one write relay.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RestoreReport {
    /// The number of events eligible for this relay; 0 until its restore begins.
    pub events: u64,
    /// How many eligible events the relay has; `None` until it is compared with the store.
    pub present: Option<u64>,
    /// Missing event counts by reason. A reason may quote the relay's message.
    pub lacking: BTreeMap<String, u64>,
    /// The estimated time remaining, while the relay is rate-limiting uploads.
    pub seconds_left: Option<u64>,
}

/// The sync status of an upstream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum UpstreamState {
    /// Fully synced in its latest session, and currently disconnected.
    Complete,
    /// Fully synced, and streaming new events.
    Live,
    /// Syncing, queued, or only partly synced.
    #[default]
    Behind,
    /// The relay rejects this client, or the mirror is not allowed to connect to it.
    Refused,
    /// The relay does not respond.
    Dead,
}

impl UpstreamState {
    /// Every state, the best first.
    pub const ALL: &[Self] = &[Self::Complete, Self::Live, Self::Behind, Self::Refused, Self::Dead];

    /// The state's label in reports and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Complete => "complete",
            Self::Live => "live",
            Self::Behind => "behind",
            Self::Refused => "refused",
            Self::Dead => "dead",
        }
    }
}
