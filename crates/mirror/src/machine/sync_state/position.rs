//! How far a `live_only` mirror has come. Unlike the rest of the sync state, this is not a cache:
//! no comparison would find the events again.

use serde::{Deserialize, Serialize};
use zeolite_proto::Timestamp;

/// A stream of events that a `live_only` mirror passes on. Each has its own [`Position`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Flow {
    /// New local events.
    Upload,
    /// The upstream's new events.
    Download,
    /// The upstream's new private events, if the mirror reads them on a connection of their own.
    PrivateDownload,
}

/// Where a [`Flow`] resumes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// For an upload, the `Seq` in the store's log up to which the upstream has answered.
    pub seq: u64,
    /// When an upload last made progress, or the `created_at` from which a download resumes.
    pub time: Timestamp,
}
