//! Tracks the responses that members expect from remote signers (NIP-46) and wallets (NIP-47).
//!
//! The messages are encrypted, so the relay sees only who writes to whom. A member's message from
//! key A to key B lets B send a limited amount of ciphertext to A. A response grants no allowance
//! of its own, so two non-members cannot keep a conversation open.

use std::collections::HashMap;

use zeolite_proto::{EventRef, PubKey, Timestamp};

use crate::Policy;
use crate::exemptions::{is_ciphertext, tags_text_bytes};
use crate::limits::{
    CONVERSATION_BYTES_MAX, CONVERSATIONS_MAX, ENCRYPTED_BYTES_MAX, RESPONSE_DELAY_S_MAX,
    RESPONSE_TAGS_BYTES_MAX, RESPONSES_PER_REQUEST,
};
use crate::members::tagged_keys;

/// The open conversations. All methods except [`Self::expects`] require verified signatures.
#[derive(Debug, Default)]
pub struct Conversations {
    open: HashMap<Direction, Allowance>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Direction {
    from: PubKey,
    to: PubKey,
}

#[derive(Clone, Copy, Debug)]
struct Allowance {
    /// The requesting member. The allowance is valid only while this key remains a member.
    member: PubKey,
    requested_at: Timestamp,
    /// Maximum content size of one response.
    content_bytes_max: usize,
    bytes_left: usize,
}

impl Direction {
    /// `None` unless the message has exactly one recipient.
    fn of(message: EventRef<'_>) -> Option<Self> {
        let mut recipients = tagged_keys(message);
        match (recipients.next(), recipients.next()) {
            (Some(to), None) => Some(Self { from: message.pubkey(), to }),
            _ => None,
        }
    }
}

impl Conversations {
    /// Records a request sent by or on behalf of `member`, allowing its recipient to respond.
    pub fn add_request(&mut self, request: EventRef<'_>, member: PubKey, now: Timestamp) {
        let Some(Direction { from, to }) = Direction::of(request) else { return };
        let back = Direction { from: to, to: from };
        if self.open.len() >= CONVERSATIONS_MAX && !self.open.contains_key(&back) {
            self.evict_older_half();
        }
        // Allow twice the request size: signing lengthens an event, and NIP-44 adds padding.
        let mut content_bytes_max = ENCRYPTED_BYTES_MAX.max(2 * request.content_bytes());
        let mut bytes_left = RESPONSES_PER_REQUEST * (content_bytes_max + RESPONSE_TAGS_BYTES_MAX);
        if let Some(earlier) = self.open.get(&back) {
            content_bytes_max = content_bytes_max.max(earlier.content_bytes_max);
            bytes_left = CONVERSATION_BYTES_MAX.min(bytes_left + earlier.bytes_left);
        }
        self.open
            .insert(back, Allowance { member, requested_at: now, content_bytes_max, bytes_left });
    }

    /// Whether this message is a response to a member's request and fits the remaining allowance.
    pub fn expects(&self, message: EventRef<'_>, policy: &Policy, now: Timestamp) -> bool {
        let allowance = Direction::of(message).and_then(|direction| self.open.get(&direction));
        allowance.is_some_and(|allowance| {
            now <= allowance.requested_at.saturating_add(RESPONSE_DELAY_S_MAX)
                && policy.is_member(&allowance.member)
                && message.content_bytes() <= allowance.content_bytes_max
                && message_bytes(message) <= allowance.bytes_left
                && tags_text_bytes(message) <= RESPONSE_TAGS_BYTES_MAX
                && is_ciphertext(message)
        })
    }

    /// Like [`Self::expects`], but also deducts an expected message from the allowance.
    pub fn take_answer(&mut self, message: EventRef<'_>, policy: &Policy, now: Timestamp) -> bool {
        if self.expects(message, policy, now)
            && let Some(direction) = Direction::of(message)
            && let Some(allowance) = self.open.get_mut(&direction)
        {
            allowance.bytes_left -= message_bytes(message);
            return true;
        }
        false
    }

    fn evict_older_half(&mut self) {
        let mut by_age: Vec<_> = self.open.drain().collect();
        by_age.sort_unstable_by_key(|(_, allowance)| allowance.requested_at);
        self.open.extend(by_age.split_off(by_age.len() / 2));
    }
}

/// A message's cost. Tags are charged at their maximum size, which also bounds the message count.
fn message_bytes(message: EventRef<'_>) -> usize {
    message.content_bytes() + RESPONSE_TAGS_BYTES_MAX
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use zeolite_proto::{Event, EventParser};
    use zeolite_testkit::Factory;

    use super::*;
    use crate::Rules;

    const MEMBER: PubKey = PubKey([1; 32]);

    fn key(number: usize) -> PubKey {
        PubKey::from_hex(&format!("{number:064x}")).unwrap()
    }

    fn message(from: PubKey, to: PubKey) -> Event {
        let mut factory = Factory::unsigned(1);
        let mut event = factory.draft(0).kind(24_133).tags(json!([["p", to]])).build();
        event["pubkey"] = json!(from);
        event["id"] = zeolite_testkit::canonical_id(&event).into();
        EventParser::new().parse(&event.to_string()).unwrap()
    }

    fn policy() -> Policy {
        let rules = Rules { authors: [MEMBER].into(), ..Rules::default() };
        Policy { rules: rules.into(), ..Policy::default() }
    }

    #[test]
    fn response_allowance_expires() {
        let mut conversations = Conversations::default();
        conversations.add_request(message(key(1), key(2)).view(), MEMBER, Timestamp(0));
        let response = message(key(2), key(1));
        for (now, expected) in [(RESPONSE_DELAY_S_MAX, true), (RESPONSE_DELAY_S_MAX + 1, false)] {
            assert_eq!(conversations.expects(response.view(), &policy(), Timestamp(now)), expected);
        }
    }

    #[test]
    fn full_table_keeps_the_newest_conversations() {
        let mut conversations = Conversations::default();
        for number in 0..=CONVERSATIONS_MAX {
            let now = Timestamp(number as u64);
            conversations.add_request(message(MEMBER, key(number)).view(), MEMBER, now);
        }
        assert!(conversations.open.len() <= CONVERSATIONS_MAX);
        for (number, expected) in [(0, false), (CONVERSATIONS_MAX - 1, true)] {
            let response = message(key(number), MEMBER);
            assert_eq!(conversations.expects(response.view(), &policy(), Timestamp(0)), expected);
        }
    }
}
