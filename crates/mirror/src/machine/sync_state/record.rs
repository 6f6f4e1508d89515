//! The serialized form of the sync state, which lets a mirror resume after a restart.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use zeolite_client::{ConnectionHints, RelayQuirks};

use super::age_probes::AgeProbes;
use super::base64_text;
use super::coverage::ChunkCoverage;
use super::digest::Digest;
use super::floods::FloodDates;
use super::rejections::{RejectionSample, SavedRejection};
use crate::machine::plan::span::Span;
use crate::machine::plan::window::ChunkKey;

/// The saved sync state for one upstream: its observed behaviour, the time spans already synced,
/// and the events to skip.
///
/// The sync state covers only events that the local side had acknowledged when
/// [`Machine::record`](crate::Machine::record) was called. Resume from it only if the local side
/// still has them all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    #[serde(rename = "habits")]
    pub(in crate::machine) quirks: RelayQuirks,
    pub(in crate::machine) pieces: BTreeMap<ChunkKey, ChunkCoverage>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(in crate::machine) outlines: BTreeMap<ChunkKey, Digest>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(in crate::machine) removal_passes: BTreeMap<u64, RemovalPasses>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(in crate::machine) private_owners: BTreeSet<u64>,
    pub(in crate::machine) unshown_kinds: Option<Vec<u16>>,
    pub(in crate::machine) state: State,
    pub(in crate::machine) ids: IdLists,
    pub(in crate::machine) rejections: Vec<(SavedRejection, u64)>,
    /// In a restore, the rejected events for each reason.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(in crate::machine) reasons: BTreeMap<String, PackedIds>,
}

/// When the successful passes over one scope of deletion or vanish requests began, in Unix time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::machine) struct RemovalPasses {
    pub latest: u64,
    pub thorough: u64,
}

/// Concatenated ids of 32 bytes each, or their prefixes in [`IdLists`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::machine) struct PackedIds(#[serde(with = "base64_text")] pub Vec<u8>);

/// Metadata that determines when the sync state expires or becomes invalid.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::machine) struct State {
    /// The Unix time at which the latest audit began.
    pub audited_at: Option<u64>,
    /// The Unix time at which remembered ids and the connection hints last expired.
    pub ids_since: Option<u64>,
    /// The store's latest horizon: a hash of its retention rules, and its eviction watermark.
    pub retention: Option<u64>,
    pub watermark: Option<u64>,
    /// The store's latest size limit, or `u64::MAX` for none.
    pub bytes_max: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub connection_hints: Option<ConnectionHints>,
    /// The id prefix at which the next audit resumes checking upstream presence.
    pub present_cursor: u64,
    /// The span read, and whether events were withheld, while unauthenticated.
    pub anonymous_span: Option<Span>,
    pub has_anonymous_ids: bool,
    /// The local policy has rejected at least one event.
    pub has_blocked: bool,
}

/// The saved ledger. Each list concatenates id prefixes, of 16 bytes unless stated otherwise.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::machine) struct IdLists {
    #[serde(with = "base64_text")]
    pub outdated: Vec<u8>,
    #[serde(with = "base64_text")]
    pub blocked: Vec<u8>,
    pub blocked_sample: RejectionSample,
    #[serde(with = "base64_text")]
    pub refused: Vec<u8>,
    pub refused_sample: RejectionSample,
    pub too_old_here: IdsWithReason,
    pub too_old_there: IdsWithReason,
    /// `None` in files of release 0.2.4 and earlier, whose rejections for age are not reliable.
    pub age_probes: Option<AgeProbes>,
    pub over_budget: IdsWithReason,
    pub flood_dates: FloodDates,
    /// Uploads that release 0.2.3 took for too old, perhaps without sending them.
    #[serde(with = "base64_text", skip_serializing)]
    pub too_old: Vec<u8>,
    #[serde(with = "base64_text")]
    pub evictable: Vec<u8>,
    #[serde(with = "base64_text")]
    pub unlisted: Vec<u8>,
    pub witnesses: LossCanaries,
    #[serde(with = "base64_text")]
    pub withheld: Vec<u8>,
    /// A sample of `withheld` as full ids, so that they can be requested.
    #[serde(with = "base64_text")]
    pub withheld_sample: Vec<u8>,
    /// The 8-byte prefixes of ids known to be at the upstream.
    #[serde(with = "base64_text")]
    pub present: Vec<u8>,
    /// The full ids of the most recent uploads.
    #[serde(with = "base64_text", skip_serializing_if = "Vec::is_empty")]
    pub latest_uploads: Vec<u8>,
}

/// Events whose rejection outlasts the weekly expiry, and the latest message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::machine) struct IdsWithReason(pub PackedIds, pub String);

/// Public events that the upstream once had. If one is lost, private events may be lost too.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::machine) struct LossCanaries {
    #[serde(with = "base64_text")]
    pub accepted: Vec<u8>,
    #[serde(with = "base64_text")]
    pub served: Vec<u8>,
    /// The full ids of events that the upstream once had, and then accepted as new.
    #[serde(with = "base64_text")]
    pub resent: Vec<u8>,
}
