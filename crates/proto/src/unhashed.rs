//! An event whose id was not compared with its content.

use zeolite_cpu::Sha256Lanes;

use crate::event::Event;
use crate::from_relay::split_compact_event;
use crate::id_check;
use crate::parse::{EventError, EventParser};
use crate::record::EventRef;

/// An event as its sender claims it. Hashing costs more than parsing. It is not needed for a copy of an
/// event that was hashed before, and on some processors it is faster [for many events](Self::check_ids).
#[derive(Debug)]
pub struct UnhashedEvent(Box<[u8]>);

impl UnhashedEvent {
    /// Reads an `EVENT` message in the form that JSON libraries write. `None` for any other text, which
    /// [`ClientMsg::parse`](crate::ClientMsg::parse) may still accept.
    pub fn from_message(json: &str, parser: &mut EventParser) -> Option<Self> {
        let event = json.strip_prefix("[\"EVENT\",")?.strip_suffix(']')?;
        Self::from_json(event, parser)
    }

    /// Reads a relay's `EVENT` message, with its subscription id. Any other text is for
    /// [`FromRelay::parse`](crate::FromRelay::parse).
    pub fn from_relay_message<'a>(
        json: &'a str,
        parser: &mut EventParser,
    ) -> Option<(&'a str, Self)> {
        let (sub, event) = split_compact_event(json)?;
        Some((sub, Self::from_json(event, parser)?))
    }

    /// Reads an event by itself, in the usual form. Any other text is for [`EventParser::parse`].
    pub fn from_json(json: &str, parser: &mut EventParser) -> Option<Self> {
        parser.parse_unhashed(json).map(Self)
    }

    /// The fields as claimed.
    pub fn view(&self) -> EventRef<'_> {
        EventRef::new(&self.0).expect("the builder writes whole records")
    }

    /// Whether it has the same record as `other`, and so the right id if that has. False says nothing:
    /// an event can have several signatures, and older stores have longer records.
    pub fn is_copy_of(&self, other: EventRef<'_>) -> bool {
        *self.0 == *other.record()
    }

    /// Checks the id as [`EventParser::parse`] does. `scratch` is a buffer that can be used again.
    pub fn check_id(self, scratch: &mut Vec<u8>) -> Result<Event, EventError> {
        let is_right = id_check::id_matches(self.view(), scratch);
        self.into_event(is_right)
    }

    /// Whether this processor should leave ids to [`Self::check_ids`]. With SHA instructions it is faster
    /// to hash each event while it is parsed.
    pub fn prefers_batches() -> bool {
        Sha256Lanes::is_needed()
    }

    /// The result of [`Self::check_id`] for each event, in the same order.
    pub fn check_ids(events: Vec<Self>) -> Vec<Result<Event, EventError>> {
        let views: Vec<_> = events.iter().map(Self::view).collect();
        let are_right = id_check::ids_match(&views);
        events
            .into_iter()
            .zip(are_right)
            .map(|(event, is_right)| event.into_event(is_right))
            .collect()
    }

    fn into_event(self, is_id_right: bool) -> Result<Event, EventError> {
        if is_id_right { Ok(Event::from_checked(self.0)) } else { Err(EventError::WrongId) }
    }
}
