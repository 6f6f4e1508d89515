//! Parses events while deferring the verification of their ids.

use zeolite_cpu::Sha256Lanes;

use crate::event::Event;
use crate::from_relay::split_compact_event;
use crate::id_check;
use crate::parse::{EventError, EventParser};
use crate::record::EventRef;

/// A parsed event whose id is not yet verified. Hashing costs more than parsing, so deferring it
/// lets callers skip duplicates, or [hash in batches](Self::check_ids), which some CPUs do faster.
#[derive(Debug)]
pub struct UnhashedEvent(Box<[u8]>);

impl UnhashedEvent {
    /// Parses a client's `EVENT` message in compact JSON. Returns `None` for other input, which
    /// [`ClientMsg::parse`](crate::ClientMsg::parse) may still accept.
    pub fn from_message(json: &str, parser: &mut EventParser) -> Option<Self> {
        let event = json.strip_prefix("[\"EVENT\",")?.strip_suffix(']')?;
        Self::from_json(event, parser)
    }

    /// Parses a relay's compact `EVENT` message and its subscription id. On `None`, fall back to
    /// [`FromRelay::parse`](crate::FromRelay::parse).
    pub fn from_relay_message<'a>(
        json: &'a str,
        parser: &mut EventParser,
    ) -> Option<(&'a str, Self)> {
        let (sub, event) = split_compact_event(json)?;
        Some((sub, Self::from_json(event, parser)?))
    }

    /// Parses a bare event in compact JSON. On `None`, fall back to [`EventParser::parse`].
    pub fn from_json(json: &str, parser: &mut EventParser) -> Option<Self> {
        parser.parse_unhashed(json).map(Self)
    }

    /// Borrows the event's unverified fields.
    pub fn view(&self) -> EventRef<'_> {
        EventRef::new(&self.0).expect("the builder writes whole records")
    }

    /// Whether the record is byte-identical to `other`, and so has a valid id if `other` does. The
    /// same event can still compare unequal, with another signature or an older encoding.
    pub fn is_copy_of(&self, other: EventRef<'_>) -> bool {
        *self.0 == *other.record()
    }

    /// Whether batching with [`Self::check_ids`] is faster on this CPU. With SHA instructions, it
    /// is faster to hash each event while parsing it.
    pub fn prefers_batches() -> bool {
        Sha256Lanes::is_needed()
    }

    /// Checks each id as [`EventParser::parse`] does, and returns the results in the same order.
    pub fn check_ids(events: Vec<Self>) -> Vec<Result<Event, EventError>> {
        let views: Vec<_> = events.iter().map(Self::view).collect();
        let are_valid = id_check::ids_match(&views);
        let checked = |(Self(record), is_valid)| {
            if is_valid { Ok(Event::from_checked(record)) } else { Err(EventError::WrongId) }
        };
        events.into_iter().zip(are_valid).map(checked).collect()
    }
}
