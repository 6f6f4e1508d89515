//! Keeps a node from serving events that another node keeps private.
//!
//! Every node includes its read restrictions in its status and in each stream message, so a
//! message's restrictions are known even when its publisher is offline.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};
use zeolite_proto::Kind;

use crate::config::Config;

/// A node's read restrictions, which only `auth.make_public` overrides. `auth.required` is
/// excluded, since anyone can authenticate with a new key. So are application data and drafts, so
/// that nodes can start or stop keeping them private one at a time, as in a rolling upgrade. A node
/// without its own `auth.private_kinds` adopts private application data instead.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ReadRestrictions {
    pub(super) members_only: bool,
    pub(super) private_kinds: BTreeSet<u16>,
    /// The kinds of application data that are private.
    #[serde(default = "all_app_data")]
    pub(super) app_data: BTreeSet<u16>,
    /// As on a single relay, an empty `auth.private_kinds` deliberately publishes every kind.
    #[serde(skip)]
    publishes_every_kind: bool,
}

/// Release 0.3.0 does not announce application data, and keeps it private by default.
pub(super) fn all_app_data() -> BTreeSet<u16> {
    Kind::all_that(Kind::is_app_data).map(|kind| kind.0).collect()
}

/// What this node would expose by copying another node's events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Exposure {
    MembersOnly,
    PrivateKinds(Vec<u16>),
    /// Lasts until the node has opened its store again with these kinds private.
    AppData(BTreeSet<Kind>),
}

impl ReadRestrictions {
    pub(super) fn of(config: &Config) -> Self {
        let kinds = &config.auth.private_kinds;
        let compared = kinds.iter().filter(|kind| !kind.is_author_only());
        Self {
            members_only: config.auth.members_only,
            private_kinds: compared.map(|kind| kind.0).collect(),
            app_data: kinds.iter().filter(|kind| kind.is_app_data()).map(|kind| kind.0).collect(),
            publishes_every_kind: kinds.is_empty(),
        }
    }

    pub(super) fn of_peer(
        members_only: bool,
        private_kinds: BTreeSet<u16>,
        app_data: BTreeSet<u16>,
    ) -> Self {
        Self { members_only, private_kinds, app_data, publishes_every_kind: false }
    }

    /// The application data that is private at the events' `source`, and not here.
    pub(super) fn app_data_exposure(&self, source: &Self) -> Option<Exposure> {
        let kinds: BTreeSet<_> =
            source.app_data.difference(&self.app_data).copied().map(Kind).collect();
        (!kinds.is_empty()).then_some(Exposure::AppData(kinds))
    }

    /// `None` if these restrictions are at least as strict as those of the events' `source`.
    pub(super) fn exposure(&self, source: &Self) -> Option<Exposure> {
        if source.members_only && !self.members_only {
            return Some(Exposure::MembersOnly);
        }
        if self.publishes_every_kind {
            return None;
        }
        let kinds = Vec::from_iter(&source.private_kinds - &self.private_kinds);
        (!kinds.is_empty()).then_some(Exposure::PrivateKinds(kinds))
    }
}

impl Exposure {
    /// A short message for `/health`, without details because that route is public.
    pub(super) fn health_error(&self) -> &'static str {
        match self {
            Self::MembersOnly => "another node is for members only",
            Self::PrivateKinds(_) => "another node has more private kinds",
            Self::AppData(_) => "adopting another node's private kinds",
        }
    }
}

impl fmt::Display for Exposure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MembersOnly => f.write_str(
                "its events are for members only, and anyone can read this node; set \
                 auth.members_only = true here too",
            )?,
            Self::AppData(kinds) => {
                let kinds = Kind::describe_all(kinds);
                return write!(
                    f,
                    "its application data ({kinds}) is private; if this node does not adopt that by itself, restart it"
                );
            }
            Self::PrivateKinds(kinds) => write!(
                f,
                "its events of the kinds {kinds:?} are private, and this node would serve them to \
                 every reader; add them to auth.private_kinds here too"
            )?,
        }
        f.write_str(", or set auth.make_public = true to publish them")
    }
}
