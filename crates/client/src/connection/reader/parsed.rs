//! Parses a batch of relay messages. Event ids are verified before delivery, in one batch if that
//! is faster on this CPU.

use zeolite_proto::{EoseHint, EventParser, FromRelay, InvalidEvent, UnhashedEvent};

use crate::client::LIVE_SUB_PREFIX;
use crate::connection::sanitise;
use crate::incoming::Incoming;

pub(super) enum Parsed {
    Checked(Incoming),
    EoseWithAuthHint { sub: Box<str>, hint: EoseHint },
    Unhashed { sub: Box<str>, event: UnhashedEvent },
}

impl Parsed {
    /// Whether this is an unhashed query result, which can be delayed since an `EOSE` will follow.
    pub(super) fn can_be_delayed(&self) -> bool {
        matches!(self, Self::Unhashed { sub, .. } if !sub.starts_with(LIVE_SUB_PREFIX))
    }
}

pub(super) fn parse(text: &[u8], parser: &mut EventParser) -> Parsed {
    let Ok(text) = simdutf8::basic::from_utf8(text) else {
        return Parsed::Checked(Incoming::Unreadable("a message is not UTF-8".to_owned()));
    };
    if UnhashedEvent::prefers_batches()
        && let Some((sub, event)) = UnhashedEvent::from_relay_message(text, parser)
    {
        return Parsed::Unhashed { sub: sub.into(), event };
    }
    match FromRelay::parse(text, parser) {
        // None of our subscriptions is named `auth`.
        Ok(FromRelay::Eose { sub, hint }) if text.contains(r#""auth""#) => {
            Parsed::EoseWithAuthHint { sub, hint }
        }
        Err(_) if let Some((sub, event)) = InvalidEvent::from_relay_message(text.as_bytes()) => {
            Parsed::Checked(Incoming::InvalidEvent(sub, event))
        }
        parsed => Parsed::Checked(to_incoming(parsed)),
    }
}

/// Verifies the ids of all unhashed events in one batch, preserving message order.
pub(super) fn check_ids(messages: Vec<Parsed>) -> Vec<Incoming> {
    let mut inputs = Vec::with_capacity(messages.len());
    let mut auth_hints = Vec::new();
    let mut placeholders = Vec::new();
    let mut events = Vec::new();
    for message in messages {
        match message {
            Parsed::Checked(input) => inputs.push(input),
            Parsed::EoseWithAuthHint { sub, hint } => {
                auth_hints.push(Incoming::AuthHint(sub.clone()));
                inputs.push(Incoming::Received(FromRelay::Eose { sub, hint }));
            }
            Parsed::Unhashed { sub, event } => {
                placeholders.push((inputs.len(), sub));
                events.push(event);
                // A placeholder, replaced below once the id is verified.
                inputs.push(Incoming::Unreadable(String::new()));
            }
        }
    }
    for ((index, sub), checked) in placeholders.into_iter().zip(UnhashedEvent::check_ids(events)) {
        let message = checked.map(|event| FromRelay::Event { sub, event });
        inputs[index] = to_incoming(message.map_err(|error| error.to_string()));
    }
    // The hints go first, so that an authentication later in the batch clears them.
    inputs.splice(..0, auth_hints);
    inputs
}

fn to_incoming(parsed: Result<FromRelay, String>) -> Incoming {
    match parsed {
        Ok(mut message) => {
            if let FromRelay::Ok { text, .. }
            | FromRelay::Closed { text, .. }
            | FromRelay::Notice { text }
            | FromRelay::NegErr { text, .. } = &mut message
                && !text.is_empty()
            {
                *text = sanitise(text).into();
            }
            Incoming::Received(message)
        }
        Err(error) => Incoming::Unreadable(sanitise(&error)),
    }
}
