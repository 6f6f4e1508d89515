//! Who acts for a member. One rule holds for all events that people sign with other keys than their own:
//!
//! 1. A member's key has signed the event, or
//! 2. a member has logged in on the connection that brings it, or
//! 3. it answers a message of the first two sorts ([`crate::Conversations`]).
//!
//! Naming a member in a tag is never enough, since anybody can do that.
//! [`crate::Policy::member_behind`] applies the first two.

use zeolite_proto::Kind;

/// A message of an encrypted group, signed by a one-time key (NIP-EE).
const GROUP_MESSAGE: Kind = Kind(445);

/// What a wallet can do, signed by a key that is made for one app (NIP-47).
const WALLET_INFO: Kind = Kind(13_194);

/// The protocols in which two programs talk through the relay, each with a key of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Protocol {
    /// NIP-46.
    Signer,
    /// NIP-47.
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

/// Whether people sign events of this kind with a one-time key, or with the key of a program.
pub fn has_own_key(kind: Kind) -> bool {
    kind.is_gift_wrap() || kind == GROUP_MESSAGE || Protocol::of(kind).is_some()
}
