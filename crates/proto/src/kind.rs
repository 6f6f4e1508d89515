//! Event kinds, and their storage classes under NIP-01.

mod privacy;

use std::fmt;

/// An event kind, 0..=65535 (NIP-01).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize)]
pub struct Kind(pub u16);

/// How a relay keeps the events of a kind (NIP-01).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KindClass {
    /// Every event is kept. Kinds without their own class count as regular.
    Regular,
    /// Only the newest per author and kind is kept.
    Replaceable,
    /// Delivered to subscribers, never stored.
    Ephemeral,
    /// Only the newest per author, kind and `d` tag is kept.
    Addressable,
}

impl Kind {
    /// Profile (NIP-01).
    pub const METADATA: Self = Self(0);
    /// Short text note (NIP-01).
    pub const TEXT_NOTE: Self = Self(1);
    /// Encrypted direct message (NIP-04).
    pub const DIRECT_MESSAGE: Self = Self(4);
    /// Deletion request (NIP-09).
    pub const DELETION: Self = Self(5);
    /// Request to vanish (NIP-62).
    pub const VANISH: Self = Self(62);
    /// Gift wrap (NIP-59).
    pub const GIFT_WRAP: Self = Self(1059);
    /// Ephemeral gift wrap (NIP-59).
    pub const EPHEMERAL_GIFT_WRAP: Self = Self(21059);
    /// Client authentication (NIP-42); never relayed.
    pub const AUTH: Self = Self(22242);
    /// A message between an app and a remote signer (NIP-46).
    pub const SIGNER_MESSAGE: Self = Self(24133);
    /// A request to join a relay, with an invite code (NIP-43); never relayed.
    pub const JOIN_REQUEST: Self = Self(28934);
    /// An invite code that a relay hands out (NIP-43); never relayed.
    pub const INVITATION: Self = Self(28935);
    /// A request to leave a relay (NIP-43); never relayed.
    pub const LEAVE_REQUEST: Self = Self(28936);

    /// Whether the kind is regular, replaceable, ephemeral or addressable.
    pub fn class(self) -> KindClass {
        match self.0 {
            0 | 3 | 10_000..=19_999 => KindClass::Replaceable,
            20_000..=29_999 => KindClass::Ephemeral,
            30_000..=39_999 => KindClass::Addressable,
            _ => KindClass::Regular,
        }
    }

    /// True for kinds 20000 to 29999, which relays deliver but don't store.
    pub fn is_ephemeral(self) -> bool {
        self.class() == KindClass::Ephemeral
    }

    /// True for gift wraps, whose authors are one-time keys (NIP-59).
    pub fn is_gift_wrap(self) -> bool {
        matches!(self, Self::GIFT_WRAP | Self::EPHEMERAL_GIFT_WRAP)
    }

    /// Names kinds in a message, as in `kind 4` or `kinds 4, 1059`.
    pub fn describe_all(kinds: impl IntoIterator<Item: fmt::Display>) -> String {
        match &*kinds.into_iter().map(|kind| kind.to_string()).collect::<Vec<_>>() {
            [] => "no kind".to_owned(),
            [one] => format!("kind {one}"),
            several => format!("kinds {}", several.join(", ")),
        }
    }

    /// True for requests to join or leave, which a relay answers itself (NIP-43).
    pub fn is_membership_request(self) -> bool {
        matches!(self, Self::JOIN_REQUEST | Self::LEAVE_REQUEST)
    }

    /// True for events that must stay between one client and the relay: authentication, invite
    /// codes, and requests to join or leave.
    pub fn is_never_relayed(self) -> bool {
        matches!(self, Self::AUTH | Self::JOIN_REQUEST | Self::INVITATION | Self::LEAVE_REQUEST)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tests both boundaries of every kind range.
    #[test]
    fn classes_follow_nip_01() {
        use KindClass::{Addressable, Ephemeral, Regular, Replaceable};
        for (kinds, class) in [
            (&[1, 2, 4, 5, 41, 44, 45, 62, 999, 1000, 9999, 40_000, 65_535][..], Regular),
            (&[0, 3, 10_000, 19_999], Replaceable),
            (&[20_000, 29_999], Ephemeral),
            (&[30_000, 39_999], Addressable),
        ] {
            for &kind in kinds {
                assert_eq!(Kind(kind).class(), class, "kind {kind}");
            }
        }
    }
}
