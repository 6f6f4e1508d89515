//! Tracks the events that wait for a relay's answer, without IO.
//!
//! A relay may drop a message that is too large, or the connection, without naming the event. So an
//! event that is larger than all that were answered travels alone, and a failure then points at it.
//! Sizes vary at random, so that happens about ten times in 20,000 events.

use std::collections::VecDeque;
use std::mem;

use zeolite_mirror::reports_event_rate;
use zeolite_proto::{Event, EventId, Outcome};

use super::refusal::prefix;
use super::size_limit::{Bound, Fit, SizeLimit};
use super::tally::{Place, Tally};

/// Events under way at most, if the relay does not object: at 40,000 events/s and a round trip
/// of 10 ms, 400 keep it busy.
const IN_FLIGHT_MAX: usize = 1024;

/// Bytes of messages under way at most, one event aside.
const IN_FLIGHT_BYTES_MAX: usize = 4 << 20;

/// Answers of a relay that works after which the window opens by one event.
const ANSWERS_PER_STEP: usize = 4;

/// Failures of one event, each on a connection that had worked, until it counts as too large. One
/// or two may be restarts of the relay.
const STRIKES_MAX: u32 = 3;

/// After a failure, untried events from this size on are tried in ascending order. Each takes a round
/// trip, and a chunk of the input holds at most 256.
const SORTED_BYTES_MIN: usize = 16 << 10;

/// The next step after an answer.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Reply {
    Fine,
    /// The event was refused as `rate-limited`. Wait; it will be sent again.
    SlowDown,
    Broken(String),
    /// No event with this id is under way.
    Unknown,
}

/// An event that is too large for the relay.
#[derive(Debug)]
pub(super) struct Skipped {
    pub(super) id: EventId,
    pub(super) place: Place,
    pub(super) bytes: usize,
    pub(super) bound: Bound,
}

#[derive(Clone)]
struct Entry {
    /// `None` if the event was counted, and is repeated only to see that the relay works.
    place: Option<Place>,
    event: Event,
    /// The size of its message.
    bytes: usize,
    strikes: u32,
}

/// What the relay has shown lately.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Health {
    #[default]
    Untried,
    /// No answer has come since a failure.
    Doubtful,
    Answering,
}

/// Events that are sent or about to be sent.
#[derive(Default)]
pub(super) struct Window {
    queue: VecDeque<Entry>,
    /// Sent and unanswered, in the order of sending, in which most relays answer.
    in_flight: VecDeque<Entry>,
    in_flight_bytes: usize,
    /// Falls when the relay tells of a rate limit, rises again with its answers.
    in_flight_max: usize,
    /// Whether `in_flight` is one event of an untried size.
    is_trial: bool,
    answers: usize,
    size_limit: SizeLimit,
    health: Health,
    /// The smallest event that the relay has answered.
    smallest_answered: Option<Entry>,
    skipped: Vec<Skipped>,
    pub tally: Tally,
}

impl Window {
    pub(super) fn new() -> Self {
        Self { in_flight_max: IN_FLIGHT_MAX, ..Self::default() }
    }

    pub(super) fn push(&mut self, tally: Tally, events: Vec<(Place, Event)>) {
        self.tally.merge(tally);
        self.queue.extend(events.into_iter().map(|(place, event)| {
            let bytes = r#"["EVENT",]"#.len() + event.json().len();
            Entry { place: Some(place), event, bytes, strikes: 0 }
        }));
        if self.size_limit.was_hit() {
            self.postpone_large();
        }
    }

    /// Takes the limit that the relay states for a message. One that it stated before stays otherwise.
    pub(super) fn connected(&mut self, message_bytes_max: Option<u64>) {
        if let Some(bytes) = message_bytes_max {
            self.size_limit.stated = usize::try_from(bytes).ok();
        }
    }

    pub(super) fn wants_more(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn awaits_answers(&self) -> bool {
        !self.in_flight.is_empty()
    }

    pub(super) fn unanswered(&self) -> usize {
        self.in_flight.len()
    }

    /// The id and size of the event under way, if it travels alone for its size.
    pub(super) fn on_trial(&self) -> Option<(EventId, usize)> {
        let entry = self.in_flight.front()?;
        self.is_trial.then(|| (entry.event.id(), entry.bytes))
    }

    /// The events that were counted as too large since the last call.
    pub(super) fn take_skipped(&mut self) -> Vec<Skipped> {
        mem::take(&mut self.skipped)
    }

    /// `None` if the window is full or the queue is empty.
    pub(super) fn next_to_send(&mut self) -> Option<Event> {
        let is_full = self.in_flight.len() >= self.in_flight_max
            || self.in_flight_bytes >= IN_FLIGHT_BYTES_MAX;
        if is_full || self.is_trial {
            return None;
        }
        if self.skip_too_large()? == Fit::Untried {
            if self.awaits_answers() {
                return None;
            }
            if self.health == Health::Doubtful {
                self.put_harmless_first();
            }
        }
        let entry = self.queue.pop_front()?;
        let event = entry.event.clone();
        self.is_trial = self.size_limit.fit(entry.bytes) != Fit::Fits;
        self.in_flight_bytes += entry.bytes;
        self.in_flight.push_back(entry);
        Some(event)
    }

    /// Skips events at the front of the queue. Returns how the next one fits.
    fn skip_too_large(&mut self) -> Option<Fit> {
        loop {
            let fit = self.size_limit.fit(self.queue.front()?.bytes);
            let Fit::TooLarge(bound) = fit else { return Some(fit) };
            if let Entry { place: Some(place), event, bytes, .. } = self.queue.pop_front()? {
                self.tally.refuse(&"too large for the relay", place.clone());
                self.skipped.push(Skipped { id: event.id(), place, bytes, bound });
            }
        }
    }

    /// A failure says something about an event only if the relay has just answered another.
    fn put_harmless_first(&mut self) {
        let smallest = self.queue.iter().enumerate().min_by_key(|(_, entry)| entry.bytes);
        let Some((at, smallest)) = smallest else { return };
        let is_untried = self.size_limit.fit(smallest.bytes) != Fit::Fits;
        let first = match &self.smallest_answered {
            Some(answered) if is_untried && answered.bytes < smallest.bytes => {
                Some(Entry { place: None, ..answered.clone() })
            }
            _ => self.queue.remove(at),
        };
        if let Some(first) = first {
            self.queue.push_front(first);
        }
    }

    /// In ascending order, the first event that fails spares all larger ones their trial.
    fn postpone_large(&mut self) {
        let size_limit = &self.size_limit;
        self.queue.make_contiguous().sort_by_key(|entry| {
            let is_large = entry.bytes >= SORTED_BYTES_MIN;
            (is_large && size_limit.fit(entry.bytes) != Fit::Fits).then_some(entry.bytes)
        });
    }

    pub(super) fn answer(&mut self, id: &EventId, accepted: bool, text: &str) -> Reply {
        let Some(entry) = self.take_answered(id) else { return Reply::Unknown };
        self.health = Health::Answering;
        self.size_limit.note_answered(entry.bytes);
        match (accepted, prefix(text)) {
            (false, _) if reports_event_rate(text) => {
                self.queue.push_front(entry);
                self.slow_down();
                return Reply::SlowDown;
            }
            (false, "error") => {
                self.queue.push_front(entry);
                return Reply::Broken(text.to_owned());
            }
            _ => {}
        }
        if let Some(place) = entry.place.clone() {
            self.count(accepted, text, place);
        }
        if self.smallest_answered.as_ref().is_none_or(|smallest| entry.bytes < smallest.bytes) {
            self.smallest_answered = Some(entry);
        }
        self.answers += 1;
        if self.answers.is_multiple_of(ANSWERS_PER_STEP) {
            self.in_flight_max = (self.in_flight_max + 1).min(IN_FLIGHT_MAX);
        }
        Reply::Fine
    }

    /// An answer may also come late, when its event waits to be sent again.
    fn take_answered(&mut self, id: &EventId) -> Option<Entry> {
        let is_meant = |entry: &Entry| entry.event.id() == *id;
        let Some(at) = self.in_flight.iter().position(is_meant) else {
            return self.queue.remove(self.queue.iter().position(is_meant)?);
        };
        let entry = self.in_flight.remove(at)?;
        self.in_flight_bytes -= entry.bytes;
        self.is_trial = false;
        Some(entry)
    }

    fn count(&mut self, accepted: bool, text: &str, place: Place) {
        match (accepted, prefix(text)) {
            (true, "duplicate") => self.tally.add(Outcome::Duplicate, place),
            (true, _) => self.tally.add(Outcome::Stored, place),
            (false, "duplicate") => self.tally.add(Outcome::Superseded, place),
            // Our own words; another relay's are counted as they are.
            _ if text == "blocked: deleted by its author" => {
                self.tally.add(Outcome::Deleted, place)
            }
            _ if text == "invalid: the event has expired" => {
                self.tally.add(Outcome::Expired, place)
            }
            _ => self.tally.refuse(&text, place),
        }
    }

    pub(super) fn slow_down(&mut self) {
        self.in_flight_max = (self.in_flight_max / 2).max(1);
    }

    /// Unanswered events are sent again. Those that the relay has stored will be answered as
    /// duplicates.
    pub(super) fn rewind(&mut self) {
        self.in_flight.append(&mut self.queue);
        mem::swap(&mut self.in_flight, &mut self.queue);
        self.in_flight_bytes = 0;
        self.is_trial = false;
    }

    pub(super) fn connection_lost(&mut self) {
        if !self.is_trial && self.awaits_answers() {
            self.size_limit.forget_answers();
        }
        self.trial_failed();
    }

    /// The event on trial will get no answer, and the relay has not said why.
    pub(super) fn trial_failed(&mut self) {
        self.strike(u32::from(self.health == Health::Answering));
        self.health = Health::Doubtful;
    }

    /// The relay has said that a message is too large.
    pub(super) fn trial_too_large(&mut self) {
        self.strike(STRIKES_MAX);
    }

    /// Rewinds, and holds these strikes against the event on trial if there is one.
    fn strike(&mut self, strikes: u32) {
        let was_trial = self.is_trial;
        self.rewind();
        if was_trial && let Some(entry) = self.queue.front_mut() {
            entry.strikes += strikes;
            if entry.strikes >= STRIKES_MAX {
                self.size_limit.note_refused(entry.bytes);
            }
            self.postpone_large();
        }
    }
}

#[cfg(test)]
mod tests {
    use zeolite_proto::EventParser;
    use zeolite_testkit::Factory;

    use super::*;

    fn events(count: u64) -> Vec<(Place, Event)> {
        let mut factory = Factory::unsigned(1);
        let mut parser = EventParser::new();
        let mut event = |line| {
            let json = factory.note(0, line, "").to_string();
            (
                Place { file: 0, entry: None, line },
                parser.parse(&json).expect("the factory makes events"),
            )
        };
        (1..=count).map(&mut event).collect()
    }

    fn send_all(window: &mut Window) -> Vec<EventId> {
        std::iter::from_fn(|| window.next_to_send()).map(|event| event.view().id()).collect()
    }

    #[test]
    fn answers_are_counted_by_prefix() {
        for (accepted, text, row) in [
            (true, "", "stored"),
            (true, "anything", "stored"),
            (true, "duplicate: seen", "duplicate"),
            (false, "duplicate: a newer version is stored", "superseded"),
            (false, "blocked: deleted by its author", "deleted"),
            (false, "invalid: the event has expired", "expired"),
            (false, "blocked: spam", "blocked: spam (line 1)"),
            (false, "invalid: bad", "invalid: bad (line 1)"),
            (false, "blocked: slow down, try again", "blocked: slow down, try again (line 1)"),
            (false, "ERROR: blocked: try again", "ERROR: blocked: try again (line 1)"),
            (false, "ERROR: duplicate: have a newer one", "superseded"),
        ] {
            let mut window = Window::new();
            window.push(Tally::default(), events(1));
            let sent = send_all(&mut window);
            assert_eq!(window.answer(&sent[0], accepted, text), Reply::Fine, "{text}");
            assert_eq!(window.answer(&sent[0], accepted, text), Reply::Unknown, "{text}");
            assert!(window.wants_more() && !window.awaits_answers());
            let summary = window.tally.summary(&["a".to_owned()]);
            assert!(summary.contains(&format!("1 {row}")), "{summary}");
        }
    }

    #[test]
    fn event_that_came_too_fast_is_sent_again() {
        for text in
            ["rate-limited: wait", "slow down, too fast", "error: too many events, slow down"]
        {
            let mut window = Window::new();
            window.push(Tally::default(), events(1));
            let sent = send_all(&mut window);
            assert_eq!(window.answer(&sent[0], false, text), Reply::SlowDown, "{text}");
            assert_eq!(send_all(&mut window), sent, "{text}");
        }
    }

    #[test]
    fn the_window_is_bounded_and_rewinds() {
        let mut window = Window::new();
        window.push(Tally::default(), events(IN_FLIGHT_MAX as u64 + 5));
        let sent = send_all(&mut window);
        assert_eq!(sent.len(), IN_FLIGHT_MAX);
        assert!(!window.wants_more());
        window.answer(&sent[7], true, "");
        window.rewind();
        let again = send_all(&mut window);
        assert_eq!(again.len(), IN_FLIGHT_MAX);
        assert_eq!((&again[..7], &again[7..20]), (&sent[..7], &sent[8..21]));
    }
}
