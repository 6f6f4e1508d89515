//! Who acts for a member. One rule holds for all events that people sign with other keys than their own:
//!
//! 1. A member's key has signed the event, or
//! 2. a member has logged in on the connection that brings it, or
//! 3. it answers a message of the first two sorts ([`crate::Conversations`]).
//!
//! Naming a member in a tag is never enough, since anybody can do that.

use zeolite_proto::{EventRef, Kind, PubKey, Reason};

use crate::rules::{AUTHOR_DENIED, Policy};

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

impl Policy {
    /// The member whose event this is, by its signature or by the `logins` of its connection. A login
    /// counts only for kinds that [have their own keys](has_own_key): passing on a stranger's note does
    /// not make it a member's.
    pub fn member_behind(&self, event: EventRef<'_>, logins: &[PubKey]) -> Option<PubKey> {
        if self.is_member(&event.pubkey()) {
            Some(event.pubkey())
        } else if has_own_key(event.kind()) {
            logins.iter().copied().find(|key| self.is_member(key))
        } else {
            None
        }
    }

    /// Refuses an event with its own key from a client that has logged in with a banned key, and as no
    /// member.
    pub fn judge_logins(&self, event: EventRef<'_>, logins: &[PubKey]) -> Result<(), Reason> {
        if has_own_key(event.kind())
            && logins.iter().any(|key| self.is_denied(key))
            && self.member_behind(event, logins).is_none()
        {
            return Err(Reason::blocked(AUTHOR_DENIED));
        }
        Ok(())
    }
}
