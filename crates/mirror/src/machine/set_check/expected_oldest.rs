//! The events up to the timestamp that was the oldest in the previous check, requested in advance.

use zeolite_proto::{Event, EventId};

use crate::machine::peer::ProbeResult;

#[derive(Debug, Default)]
pub(super) struct ExpectedOldest {
    /// `None` if there is no expectation, or if the response is no longer available.
    until: Option<u64>,
    events: Option<Vec<Event>>,
}

impl ExpectedOldest {
    pub(super) fn at(until: u64) -> Self {
        Self { until: Some(until), events: None }
    }

    /// The `until` of the request, if that still needs a response.
    pub(super) fn unanswered(&self) -> Option<u64> {
        self.until.filter(|_| self.events.is_none())
    }

    /// A rejection drops the expectation, so the check takes its steps one by one.
    pub(super) fn on_response(&mut self, probed: ProbeResult) {
        match probed {
            Ok(events) => self.events = Some(events),
            Err(_) => self.until = None,
        }
    }

    /// The event's timestamp, if the relay has served it.
    pub(super) fn timestamp_of(&self, id: &EventId) -> Option<u64> {
        let event = self.events.iter().flatten().find(|event| event.id() == *id)?;
        Some(event.created_at().0)
    }

    /// Removes the response, if its request had this `until`.
    pub(super) fn take_events(&mut self, until: u64) -> Option<Vec<Event>> {
        self.until.take_if(|expected| *expected == until)?;
        self.events.take()
    }
}
