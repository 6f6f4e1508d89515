//! The report of a mirror with many upstreams.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use zeolite_proto::{EventId, PubKey, Timestamp};

/// What a mirror with several upstreams, or with people, has found where.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Collection {
    /// The people who are collected, with their follows.
    pub people: u64,
    /// Those of them without a usable relay list, whom the named upstreams are asked for.
    pub people_without_list: u64,
    /// Those of them whose new events arrive only when their relays have their turn.
    pub people_not_live: u64,
    /// The named upstreams first, and then the others by the number of their people.
    pub upstreams: Vec<UpstreamReport>,
    /// Entries of lists that are no URLs, or that exceed the bounds of a list or of a host.
    pub urls_left_out: u64,
    /// Those of them that are no URLs of relays.
    pub urls_malformed: u64,
    /// The people whom the settings name.
    pub named_people: Vec<PersonReport>,
    /// The number of follows who were read.
    pub follows_read: u64,
    /// The follows none of whose relays could be read.
    pub unread_follows: Vec<PersonReport>,
    /// New events that came as [context](crate::Settings::context), and the notes that no relay had.
    pub context_stored: u64,
    pub context_missing: u64,
    /// Upstreams that another node of the cluster calls. They are not in `upstreams`.
    pub upstreams_elsewhere: u64,
    /// Upstreams that are connected or being dialled.
    pub sockets: u64,
    /// Bytes on the sockets.
    pub bytes_received: u64,
    pub bytes_sent: u64,
    /// How many of the events that this run has stored were on one relay only. It is counted at the end,
    /// by a pool that [counts copies](crate::Pool::count_copies), unless the run stored millions.
    pub single_copies: Option<u64>,
    /// The people's events that a restore sends only with
    /// [`restore_anyway`](crate::Settings::restore_anyway), and in a dry run their ids.
    pub held_back: u64,
    pub held_back_ids: Vec<EventId>,
    /// The people's events that a restore never sends: private kinds, and protected events.
    pub kept_private: u64,
}

impl Collection {
    /// The number of upstreams with this state.
    pub fn count(&self, state: UpstreamState) -> usize {
        self.upstreams.iter().filter(|upstream| upstream.state == state).count()
    }
}

/// One person of a [`Collection`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PersonReport {
    pub key: PubKey,
    /// The name in the profile, shortened and without control characters. Anybody can take any name.
    pub name: Option<String>,
    pub state: PersonState,
    /// Why the person is unread.
    pub reason: Option<String>,
    /// The person's stored events. Only those of named people are counted.
    pub events: Option<u64>,
    /// The person's write relays, or those that take their place, and how many of them were read.
    pub relays: u64,
    pub relays_read: u64,
}

impl PersonReport {
    /// The name with the beginning of the npub, or else the whole npub.
    pub fn label(&self) -> String {
        let npub = self.key.to_npub();
        match &self.name {
            Some(name) => format!("{name} ({}..)", &npub[..NPUB_CHARS_SHOWN]),
            None => npub,
        }
    }
}

/// Enough to tell two people with one name apart.
const NPUB_CHARS_SHOWN: usize = 13;

/// Whether a person's own events were collected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PersonState {
    /// One of the person's write relays was read completely.
    Read,
    /// None was so far, and one has yet to have its turn, here or at another node of the cluster.
    Waiting,
    Unread,
}

impl PersonState {
    /// The name in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Waiting => "waiting",
            Self::Unread => "unread",
        }
    }
}

/// One upstream of a [`Collection`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct UpstreamReport {
    /// The URL, as [`RelayAddress::shown`](crate::RelayAddress::shown) has it if the settings name it.
    pub url: String,
    /// Whether the settings name it. Otherwise a list does.
    pub is_named: bool,
    pub state: UpstreamState,
    /// Why it is behind, refused or dead.
    pub reason: Option<String>,
    /// For a named upstream, whether it has failed to serve what the settings name: their filters, or the
    /// lists and the named people's events. A refusal of anything else shows only in `state`.
    pub is_unread: bool,
    /// Whether it has answered in this run. A refused relay that has not was never called.
    pub has_answered: bool,
    /// How differences are found, "negentropy" or "req", once that is known.
    pub method: Option<&'static str>,
    /// The people whom it is asked for.
    pub people: u64,
    /// New events that came from it, and events that it has accepted.
    pub stored: u64,
    pub sent: u64,
    /// Its part of [`Collection::single_copies`].
    pub single_copies: u64,
    /// In a dry run, the events that a restore would send there.
    pub would_send: Vec<EventId>,
    /// When it is called again, if it is waiting for that.
    pub next_visit: Option<Timestamp>,
    /// `None` unless it is a write relay in a restore.
    pub restore: Option<RestoreReport>,
}

/// What one write relay has of the people's events.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RestoreReport {
    /// The events that may be sent there; 0 until the restore there begins.
    pub events: u64,
    /// How many of them it has; `None` until it is compared with the store.
    pub present: Option<u64>,
    /// The number of the others for each reason, which may be in the relay's words.
    pub lacking: BTreeMap<String, u64>,
    /// About how long the rest will take, while the relay limits the rate.
    pub seconds_left: Option<u64>,
}

/// The outcome of an upstream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum UpstreamState {
    /// It was read completely at its latest turn, and is not connected.
    Complete,
    /// It was read completely, and its new events arrive.
    Live,
    /// It is being read, waits for its turn, or could not be read completely.
    #[default]
    Behind,
    /// It refuses this client, or it may not be called.
    Refused,
    /// It does not answer.
    Dead,
}

impl UpstreamState {
    /// Every state, the best first.
    pub const ALL: &[Self] = &[Self::Complete, Self::Live, Self::Behind, Self::Refused, Self::Dead];

    /// The name in reports and metrics.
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
