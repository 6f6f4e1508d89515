//! Filter chunks and time windows, the units of work in a catch-up.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use zeolite_proto::{EventId, Filter, Timestamp};

use super::filter_people::{FilterPeople, short_hash};
use super::span::{Span, Spans};

/// An event's sort key.
pub(in crate::machine) type EventKey = (Timestamp, EventId);

/// A hash of a chunk's filter, stable across restarts.
pub(in crate::machine) type ChunkKey = u64;

/// The purpose of a filter chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::machine) enum Role {
    /// Events that match one of the mirror's filters.
    Main,
    /// Deletion requests that a main chunk also matches, synced separately so that they come first.
    EarlyDeletions,
    /// Deletion requests by the filter's authors that the filter itself does not match.
    OtherDeletions,
    /// Private kinds, such as gift wraps. Most relays reject these, which is not a failure.
    Private,
}

/// A part of a filter that is small enough for one request, without `since` and `until`.
#[derive(Debug)]
pub(in crate::machine) struct Chunk {
    pub filter: Filter,
    pub key: ChunkKey,
    pub role: Role,
    /// The chunk that this one was cut from, if it holds kept events behind the store's horizon.
    pub parent: Option<ChunkKey>,
    /// Whether this is a part of the parent that is compared only for uploads.
    pub is_upload_only: bool,
    members: OnceLock<Option<FilterPeople>>,
}

impl Chunk {
    pub(in crate::machine) fn members(&self) -> Option<&FilterPeople> {
        self.members.get_or_init(|| FilterPeople::of(&self.filter)).as_ref()
    }
}

/// A filter chunk restricted to a time span.
#[derive(Clone, Debug)]
pub(in crate::machine) struct Window {
    pub chunk: Arc<Chunk>,
    pub span: Span,
}

impl Window {
    /// The window for a whole filter, or `None` if its time range is empty.
    pub(in crate::machine) fn new(filter: &Filter, role: Role) -> Option<Self> {
        let span = Span::of(filter)?;
        let filter = Filter { since: None, until: None, limit: None, ..filter.clone() };
        let key = short_hash(filter.to_string());
        let chunk = Chunk {
            filter,
            key,
            role,
            parent: None,
            is_upload_only: false,
            members: OnceLock::new(),
        };
        Some(Self { chunk: Arc::new(chunk), span })
    }

    /// A window for those of this window's events that `filter` matches, behind the store's horizon.
    pub(super) fn kept(&self, filter: &Filter, span: Span) -> Self {
        self.child(filter, span, false)
    }

    /// A window for uploading what the store holds in a span that is not downloaded.
    pub(in crate::machine) fn upload_only(&self, span: Span) -> Self {
        self.child(&self.chunk.filter, span, true)
    }

    fn child(&self, filter: &Filter, span: Span, is_upload_only: bool) -> Self {
        let Chunk { key: parent, role, .. } = *self.chunk;
        let chunk = Chunk {
            filter: filter.clone(),
            key: short_hash(format!("{parent} {filter}")) ^ u64::from(is_upload_only),
            role,
            parent: Some(parent),
            is_upload_only,
            members: OnceLock::new(),
        };
        Self { chunk: Arc::new(chunk), span }
    }

    pub(in crate::machine) fn is_kept(&self) -> bool {
        self.chunk.parent.is_some()
    }

    pub(in crate::machine) fn filter(&self) -> Filter {
        self.span.bound(&self.chunk.filter)
    }

    pub(in crate::machine) fn over(&self, span: Span) -> Self {
        Self { chunk: Arc::clone(&self.chunk), span }
    }

    /// Merges adjacent and overlapping windows of the same chunk.
    pub(in crate::machine) fn merge(windows: Vec<Self>) -> Vec<Self> {
        let mut merged: Vec<(Self, Spans)> = Vec::new();
        let mut places = HashMap::new();
        for window in windows {
            let at =
                *places.entry((window.chunk.key, window.is_deletions())).or_insert_with(|| {
                    merged.push((window.clone(), Spans::default()));
                    merged.len() - 1
                });
            merged[at].1.insert(window.span);
        }
        let windows =
            merged.iter().flat_map(|(it, spans)| spans.iter().rev().map(|span| it.over(span)));
        windows.collect()
    }

    pub(in crate::machine) fn is_deletions(&self) -> bool {
        matches!(self.chunk.role, Role::EarlyDeletions | Role::OtherDeletions)
    }
}
