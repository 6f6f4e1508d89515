//! Keeps a mirror between two relays from publishing private events, unless `private` is set.
//!
//! A relay does not mark the events that it serves only after authentication, so the mirror reads
//! its sources without the key. It also holds back private kinds, which many relays serve to anyone.
//! With a store, neither is needed: a [`LocalStore`](crate::LocalStore) hides its own private events.

use std::collections::BTreeSet;

use zeolite_proto::Kind;

use super::interface::Side;
use crate::settings::Settings;

/// The kinds that a mirror does not pass on.
#[derive(Debug, Default)]
pub(super) enum HeldKinds {
    #[default]
    None,
    Confidential,
    Listed(BTreeSet<Kind>),
}

impl HeldKinds {
    pub(super) fn between_relays(settings: &Settings) -> Self {
        match &settings.private_kinds {
            _ if settings.sends_private() => Self::None,
            Some(kinds) => Self::Listed(kinds.clone()),
            None => Self::Confidential,
        }
    }

    pub(super) fn contain(&self, kind: Kind) -> bool {
        match self {
            Self::None => false,
            Self::Confidential => {
                (kind.is_confidential() && !kind.is_app_data()) || kind.is_gift_wrap()
            }
            Self::Listed(kinds) => kinds.contains(&kind),
        }
    }
}

/// Whether a mirror between two relays may authenticate to this one.
pub(crate) fn may_authenticate(settings: &Settings, side: Side) -> bool {
    let is_source = match side {
        Side::From => settings.dir.is_down(),
        Side::Into => settings.dir.is_up(),
    };
    !is_source || settings.sends_private()
}

/// The settings for the connection to one of the two relays.
pub(super) fn settings_for(settings: &Settings, side: Side) -> Settings {
    let auth_key_file = settings.auth_key_file.clone().filter(|_| may_authenticate(settings, side));
    Settings { auth_key_file, ..settings.clone() }
}
