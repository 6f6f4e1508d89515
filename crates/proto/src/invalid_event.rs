//! Recognises events that some relays store although NIP-01 forbids them.

use serde_json::Value;

use crate::event::Event;
use crate::id_check::is_hash_of;
use crate::ids::{EventId, Timestamp};

/// Longer JSON is not examined, since its parsed form takes many times its size in memory.
const JSON_BYTES_MAX: usize = 1 << 20;

/// An event that can never be valid, because its id covers a forbidden value, such as `null` in a
/// tag. A valid event that was corrupted later is not one, since its id no longer matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidEvent {
    /// The id, which matches the content.
    pub id: EventId,
    /// `None` unless it is a whole number of seconds.
    pub created_at: Option<Timestamp>,
}

impl InvalidEvent {
    /// Examines an event object that has failed to parse.
    pub fn from_json(json: &[u8]) -> Option<Self> {
        Self::from_value(parse(json)?)
    }

    /// Likewise for a relay's `EVENT` message. Also returns the subscription id.
    pub fn from_relay_message(json: &[u8]) -> Option<(Box<str>, Self)> {
        let mut message = parse(json).filter(|message| message[0] == "EVENT")?;
        let event = Self::from_value(message.get_mut(2)?.take())?;
        Some((message[1].as_str()?.into(), event))
    }

    fn from_value(mut event: Value) -> Option<Self> {
        let id = EventId::from_hex(event["id"].as_str()?).ok()?;
        let [pubkey, created_at, kind, tags, content] =
            ["pubkey", "created_at", "kind", "tags", "content"].map(|name| event.get(name));
        let preimage =
            serde_json::to_vec(&(0, pubkey?, created_at?, kind?, tags?, content?)).ok()?;
        let created_at = created_at?.as_u64().map(Timestamp);
        // The id does not cover the signature, so another copy may have a well-formed one.
        event["sig"] = "0".repeat(128).into();
        let is_invalid =
            is_hash_of(&id.0, &[&preimage]) && Event::from_json(&event.to_string()).is_err();
        is_invalid.then_some(Self { id, created_at })
    }
}

fn parse(json: &[u8]) -> Option<Value> {
    (json.len() <= JSON_BYTES_MAX).then(|| serde_json::from_slice(json).ok())?
}

#[cfg(test)]
mod tests {
    use rand::RngExt;
    use rand::seq::IndexedRandom;
    use serde_json::json;
    use zeolite_testkit::{Factory, canonical_id, for_seeds};

    use super::*;

    #[test]
    fn event_is_invalid_only_if_its_id_covers_a_forbidden_value() {
        let values = [
            json!(null),
            json!(-1),
            json!(1.5),
            json!("x"),
            json!([[null]]),
            json!([["t", 7]]),
            json!([]),
            json!(7),
        ];
        let fields = ["pubkey", "created_at", "kind", "tags", "content", "sig", "other"];
        for_seeds(200, |rng| {
            let mut event = Factory::unsigned(1).note(0, 1_700_000_000, "a\n\"é");
            let field = *fields.choose(rng).unwrap();
            event[field] = values.choose(rng).unwrap().clone();
            let is_covered = rng.random();
            if is_covered {
                event["id"] = canonical_id(&event).into();
            }
            let expected =
                is_covered && field != "sig" && Event::from_json(&event.to_string()).is_err();
            let json = event.to_string().into_bytes();
            assert_eq!(InvalidEvent::from_json(&json).is_some(), expected, "{event}");
            assert_eq!(InvalidEvent::from_json(&json[..rng.random_range(0..json.len())]), None);

            let message = json!(["EVENT", "sub", event]).to_string();
            assert_eq!(InvalidEvent::from_relay_message(message.as_bytes()).is_some(), expected);
            let other = json!(["EVENT", "sub", values.choose(rng)]).to_string();
            assert_eq!(InvalidEvent::from_relay_message(other.as_bytes()), None);
        });
    }
}
