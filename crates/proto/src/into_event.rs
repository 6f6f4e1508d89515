//! Lets a function accept an event either parsed or as JSON.

use crate::event::Event;
use crate::parse::{EventError, EventParser};

/// An [`Event`], a reference to one, or its JSON in anything that is `AsRef<str>`.
pub trait IntoEvent {
    /// Uses `parser` if the event is text. The signature is not checked.
    fn into_event(self, parser: &mut EventParser) -> Result<Event, EventError>;
}

impl<T: AsRef<str>> IntoEvent for T {
    fn into_event(self, parser: &mut EventParser) -> Result<Event, EventError> {
        parser.parse(self.as_ref())
    }
}

impl IntoEvent for Event {
    fn into_event(self, _: &mut EventParser) -> Result<Event, EventError> {
        Ok(self)
    }
}

impl IntoEvent for &Event {
    fn into_event(self, _: &mut EventParser) -> Result<Event, EventError> {
        Ok(self.clone())
    }
}
