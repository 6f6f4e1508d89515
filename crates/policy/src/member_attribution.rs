//! Attributes events signed by one-time or app keys to a member. An event counts as a member's if:
//!
//! 1. the member's key signed it,
//! 2. the member has authenticated on the connection that sent it, or
//! 3. it responds to a message covered by 1 or 2 ([`crate::Conversations`]).
//!
//! Naming a member in a tag is never enough, since anybody can do that.
//! [`crate::Policy::member_behind`] applies the first two.

use zeolite_proto::Kind;

/// A message of an encrypted group, signed by a one-time key (NIP-EE).
const GROUP_MESSAGE: Kind = Kind(445);

/// A wallet's capability list, signed by a per-app key (NIP-47).
const WALLET_INFO: Kind = Kind(13_194);

/// Request/response protocols that run through the relay, using app keys rather than user keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// Remote signing (NIP-46).
    Signer,
    /// Nostr Wallet Connect (NIP-47).
    Wallet,
}

impl Protocol {
    /// The protocol to which events of this kind belong, if any.
    pub fn of(kind: Kind) -> Option<Self> {
        match kind {
            Kind::SIGNER_MESSAGE => Some(Self::Signer),
            WALLET_INFO | Kind(23_194..=23_197) => Some(Self::Wallet),
            _ => None,
        }
    }
}

/// Whether this kind is signed with a one-time key or an app's key instead of the user's key.
pub fn has_own_key(kind: Kind) -> bool {
    kind.is_gift_wrap() || kind == GROUP_MESSAGE || Protocol::of(kind).is_some()
}
