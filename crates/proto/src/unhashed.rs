//! An event whose id was not compared with its content.

use crate::canonical;
use crate::event::Event;
use crate::parse::{EventError, EventParser};
use crate::record::EventRef;

/// An event as a client claims it. Hashing costs more than parsing, and is not needed for a copy of an
/// event that was hashed before.
#[derive(Debug)]
pub struct UnhashedEvent(Box<[u8]>);

impl UnhashedEvent {
    /// Reads an `EVENT` message in the form that JSON libraries write. `None` for any other text, which
    /// [`ClientMsg::parse`](crate::ClientMsg::parse) may still accept.
    pub fn from_message(json: &str, parser: &mut EventParser) -> Option<Self> {
        let event = json.strip_prefix("[\"EVENT\",")?.strip_suffix(']')?;
        parser.parse_unhashed(event).map(Self)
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
        if canonical::id_matches(self.view(), scratch) {
            Ok(Event::from_checked(self.0))
        } else {
            Err(EventError::WrongId)
        }
    }
}
