//! Sending events to a relay, paced by its `OK`s.

mod ephemerals;
mod suspects;

use std::collections::{HashMap, HashSet, VecDeque};
use std::time::Duration;

use zeolite_proto::{Event, EventId, Kind, TagStr};

use self::ephemerals::Ephemerals;
use self::suspects::{Guilt, Suspects};
use super::line::{Asker, Complaint, Ending, Line};
use super::refusal::{Refusal, Refused, prefix, reports_newer_version};
use crate::machine::interface::Effect;
use crate::machine::limits::{LIVE_UP_EVENTS_MAX, Limits};

/// Events without an `OK` that a relay gets before it has answered any.
const IN_FLIGHT_START: usize = 128;

/// Ids read from the local side at once.
const READ_IDS_MAX: usize = 512;

/// Bytes read from the local side at once: 2 kB for each id, which is three times the usual event.
/// Larger events come in smaller parts.
const READ_BYTES_MAX: usize = 1 << 20;

/// How often an event is sent that the relay fails on while it takes others.
const TRIES_MAX: u8 = 4;

/// Events in a row that break the connection until the relay counts as one that takes none.
const BREAKERS_MAX: u32 = 3;

/// Why an event is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::machine) enum Errand {
    /// A comparison found it missing.
    CatchUp,
    /// It is new.
    Live,
}

/// What became of an event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::machine) enum Fate {
    Accepted,
    Duplicate,
    /// The relay has a newer version, or has the event and refuses repetitions.
    Superseded,
    /// The relay, or the policy program, does not want it.
    Refused(String),
    /// Its message has more bytes than the relay takes. `prefix` is that of the relay's `OK`, if any.
    TooLarge {
        bytes: usize,
        prefix: Option<&'static str>,
    },
    /// The relay may take it another time.
    Failed(String),
    /// The relay requires a login before it accepts anything.
    Barred(String),
    /// Only its author may send it.
    Protected,
    /// The local side has not given it.
    Unread,
}

#[derive(Debug)]
pub(in crate::machine) enum UploadEvent {
    /// An event went out, maybe not for the first time.
    Sent,
    Done {
        id: EventId,
        errand: Errand,
        fate: Fate,
    },
    EphemeralAnswered(Fate),
    EphemeralDropped,
}

/// An event that is to be sent, or was sent and has no `OK`.
#[derive(Debug)]
struct Sending {
    event: Event,
    errand: Errand,
    sent_at: Duration,
    /// Bytes of its message, once it was sent.
    bytes: usize,
    /// How often the relay has failed on it and taken another event afterwards.
    failures: u8,
    /// The number of accepted events at the latest of these failures.
    failed_after: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Upload {
    limits: Limits,
    /// Ids whose events are still to be read from the local side.
    waiting: VecDeque<EventId>,
    /// Ids that the local side is reading.
    reading: HashSet<EventId>,
    ready: VecDeque<Sending>,
    in_flight: HashMap<EventId, Sending>,
    /// All ids in one of the above, and whether the catch-up waits for each.
    busy: HashMap<EventId, bool>,
    /// Bytes of the records in `ready` and `in_flight`.
    bytes: usize,
    /// How many of `busy` the catch-up waits for.
    catch_up_events: usize,
    /// Grows with every `OK`, and shrinks when the relay asks for patience or hangs up.
    in_flight_max: usize,
    /// The one event in flight may be the reason if the connection is lost.
    is_on_trial: bool,
    suspects: Suspects,
    breakers: u32,
    accepted: u64,
    /// The fate of all events, once the relay has shown that it takes none.
    verdict: Option<Fate>,
    ephemerals: Ephemerals,
    events: VecDeque<UploadEvent>,
}

impl Upload {
    pub(super) fn new(limits: &Limits, jitter: f64) -> Self {
        Self {
            limits: limits.clone(),
            in_flight_max: IN_FLIGHT_START.min(limits.send_events_max),
            ephemerals: Ephemerals::new(limits, jitter),
            ..Self::default()
        }
    }

    pub(super) fn poll(&mut self) -> Option<UploadEvent> {
        self.events.pop_front()
    }

    /// Adds an id whose event is to be read and sent. False if there is no room for it.
    pub(super) fn push(&mut self, id: EventId) -> bool {
        if let Some(is_awaited) = self.busy.get_mut(&id) {
            self.catch_up_events += usize::from(!std::mem::replace(is_awaited, true));
            return true;
        }
        let has_room = self.waiting.len() < self.limits.waiting_ids_max;
        if has_room {
            self.busy.insert(id, true);
            self.catch_up_events += 1;
            self.waiting.push_back(id);
        }
        has_room
    }

    /// Adds an event that nothing waits for. The caller bounds their number.
    pub(super) fn push_event(&mut self, event: Event) {
        if !self.is_sending(&event.id()) {
            self.busy.insert(event.id(), false);
            self.make_ready(event, Errand::Live);
        }
    }

    /// Sends an ephemeral event at once or not at all. True if it was sent.
    pub(super) fn send_ephemeral(&mut self, event: &Event, line: &mut Line) -> bool {
        if !may_be_sent(event) {
            return false;
        }
        let is_sent = self.verdict.is_none()
            && !self.suspects.is_too_large(event.json().len(), line.known())
            && self.ephemerals.send(event, line);
        self.events.push_back(if is_sent {
            UploadEvent::Sent
        } else {
            UploadEvent::EphemeralDropped
        });
        is_sent
    }

    /// Whether the events that wait stay below this multiple of their bound.
    pub(super) fn has_room(&self, times: usize) -> bool {
        self.ready.len() < times * LIVE_UP_EVENTS_MAX
            && self.bytes < times * self.limits.send_bytes_max
    }

    fn make_ready(&mut self, event: Event, errand: Errand) {
        if !may_be_sent(&event) {
            return self.finish(event.id(), errand, Fate::Protected);
        }
        self.bytes += event.record_bytes();
        let sent_at = Duration::ZERO;
        let sending = Sending { event, errand, sent_at, bytes: 0, failures: 0, failed_after: None };
        self.ready.push_back(sending);
    }

    /// Takes what the local side read: the events of these ids, or of the first of them.
    pub(super) fn take_read(&mut self, ids: &[EventId], found: Vec<Option<Event>>) {
        let (read, unread) = ids.split_at(found.len());
        for id in unread.iter().rev().filter(|id| self.reading.remove(*id)) {
            self.waiting.push_front(*id);
        }
        for (id, event) in read.iter().zip(found) {
            match event {
                _ if !self.reading.remove(id) => {}
                Some(event) => self.make_ready(event, Errand::CatchUp),
                None => self.finish(*id, Errand::CatchUp, Fate::Unread),
            }
        }
    }

    fn finish(&mut self, id: EventId, errand: Errand, fate: Fate) {
        self.catch_up_events -= usize::from(self.busy.remove(&id) == Some(true));
        self.suspects.forget(&id);
        self.events.push_back(UploadEvent::Done { id, errand, fate });
    }

    fn settle(&mut self, sending: &Sending, fate: Fate, line: &mut Line) {
        line.note_gain();
        self.bytes -= sending.event.record_bytes();
        self.finish(sending.event.id(), sending.errand, fate);
    }

    pub(super) fn is_sending(&self, id: &EventId) -> bool {
        self.busy.contains_key(id)
    }

    pub(super) fn is_asking(&self) -> bool {
        !self.in_flight.is_empty()
    }

    pub(super) fn catch_up_events(&self) -> usize {
        self.catch_up_events
    }

    /// Gives the relay another chance.
    pub(super) fn renew(&mut self) {
        self.verdict = None;
        self.breakers = 0;
    }

    /// Drops the ids that are not read yet.
    pub(super) fn clear_waiting(&mut self) {
        for id in self.waiting.drain(..).chain(self.reading.drain()) {
            self.busy.remove(&id);
            self.catch_up_events -= 1;
        }
    }

    /// Drops all events without an outcome.
    pub(super) fn clear(&mut self) {
        self.clear_waiting();
        self.ready.clear();
        self.in_flight.clear();
        self.busy.clear();
        self.bytes = 0;
        self.catch_up_events = 0;
    }

    /// Reads and sends as much as there is room for.
    pub(super) fn pump(&mut self, line: &mut Line) {
        if let Some(fate) = self.verdict.clone() {
            for id in std::mem::take(&mut self.waiting) {
                self.finish(id, Errand::CatchUp, fate.clone());
            }
            for sending in std::mem::take(&mut self.ready) {
                self.settle(&sending, fate.clone(), line);
            }
            return;
        }
        self.send(line);
        self.read(line);
    }

    fn send(&mut self, line: &mut Line) {
        self.is_on_trial &= self.is_asking();
        while line.may_send()
            && !self.is_on_trial
            && self.in_flight.len() < self.in_flight_max
            && let Some(mut sending) = self.ready.pop_front()
        {
            let id = sending.event.id();
            let message = sending.event.message();
            if self.suspects.is_too_large(message.len(), line.known()) {
                self.settle(&sending, Fate::TooLarge { bytes: message.len(), prefix: None }, line);
                continue;
            }
            let goes_alone = self.suspects.must_go_alone(&id, message.len(), line.known());
            if goes_alone && self.is_asking() {
                return self.ready.push_front(sending);
            }
            self.is_on_trial = goes_alone;
            sending.sent_at = line.now();
            sending.bytes = message.len();
            line.send(message);
            self.in_flight.insert(id, sending);
            self.events.push_back(UploadEvent::Sent);
        }
    }

    /// Keeps about as many events ready as may be in flight.
    fn read(&mut self, line: &mut Line) {
        // The most that the parts under way may bring, but for the last event of each.
        let bytes_max = |ids: usize| ids.div_ceil(READ_IDS_MAX) * READ_BYTES_MAX;
        let held_max = self.limits.send_bytes_max.saturating_sub(READ_BYTES_MAX);
        while !self.waiting.is_empty()
            && self.bytes + bytes_max(self.reading.len()) <= held_max
            && self.ready.len() + self.reading.len() < self.in_flight_max
        {
            let count = READ_IDS_MAX.min(self.waiting.len());
            let ids: Vec<EventId> = self.waiting.drain(..count).collect();
            self.reading.extend(ids.iter().copied());
            line.push_effect(Effect::FetchLocal { ids, bytes_max: READ_BYTES_MAX });
        }
    }

    /// Takes an `OK`.
    pub(super) fn take_answer(
        &mut self,
        id: &EventId,
        accepted: bool,
        text: &str,
        line: &mut Line,
    ) {
        let prefix = if text.is_empty() { "" } else { prefix(text) };
        let fate = match (accepted, prefix) {
            (true, "duplicate") => Fate::Duplicate,
            (true, _) => Fate::Accepted,
            (false, _) if reports_newer_version(text) => Fate::Superseded,
            (false, _) => {
                line.trouble(format!("EVENT refused: {text}"));
                Fate::Refused(text.to_owned())
            }
        };
        let Some(sending) = self.in_flight.remove(id) else {
            if self.ephemerals.take_answer(id, &fate, line) {
                self.events.push_back(UploadEvent::EphemeralAnswered(fate));
            }
            return;
        };
        line.note_progress();
        self.breakers = 0;
        if prefix != "policy" {
            self.suspects.note_answered(sending.bytes);
        }
        if let Fate::Refused(text) = fate {
            return self.refuse(sending, Refused::new(Refusal::of_event(&text), text), line);
        }
        line.note_answer(Asker::Upload, sending.sent_at, sending.bytes);
        self.accepted += 1;
        self.in_flight_max = self.limits.send_events_max.min(self.in_flight_max + 1);
        self.settle(&sending, fate, line);
    }

    fn refuse(&mut self, mut sending: Sending, refused: Refused, line: &mut Line) {
        if refused.kind == Refusal::Failed && sending.failed_after != Some(self.accepted) {
            sending.failed_after = Some(self.accepted);
            sending.failures += 1;
            if sending.failures >= TRIES_MAX {
                return self.settle(&sending, Fate::Failed(refused.text), line);
            }
        }
        let was_free = line.may_send();
        let Ending::Refused(Refused { kind, text }) =
            line.judge(Asker::Upload, sending.sent_at, refused)
        else {
            if was_free {
                self.in_flight_max = (self.in_flight_max / 2).max(1);
            }
            return self.ready.push_back(sending);
        };
        let fate = match kind {
            Refusal::TooLarge => {
                Fate::TooLarge { bytes: sending.bytes, prefix: Some(prefix(&text)) }
            }
            // A relay that has accepted events refuses this one for what it is.
            Refusal::Auth if self.accepted == 0 || line.login().is_missing() => Fate::Barred(text),
            Refusal::RateLimited | Refusal::Failed => Fate::Failed(text),
            _ => {
                line.note_answer(Asker::Upload, sending.sent_at, 0);
                self.in_flight_max = self.limits.send_events_max.min(self.in_flight_max + 1);
                Fate::Refused(text)
            }
        };
        if matches!(fate, Fate::Barred(_) | Fate::Failed(_)) {
            self.verdict = Some(fate.clone());
        }
        self.settle(&sending, fate, line);
    }

    /// The events in flight that were sent until then, the largest last.
    fn take_in_flight(&mut self, until: Duration) -> Vec<Sending> {
        let taken = self.in_flight.extract_if(|_, sending| sending.sent_at <= until);
        let mut taken: Vec<Sending> = taken.map(|(_, sending)| sending).collect();
        taken.sort_by_key(|sending| (sending.bytes, sending.event.id()));
        taken
    }

    /// The relay has complained, and then left events without an answer.
    pub(super) fn take_dropped(&mut self, Complaint { refused, at }: &Complaint, line: &mut Line) {
        let mut dropped = self.take_in_flight(*at);
        if refused.kind == Refusal::TooLarge
            && let Some(largest) = dropped.pop_if(|it| self.suspects.convict_by_size(it.bytes))
        {
            self.settle(&largest, Fate::TooLarge { bytes: largest.bytes, prefix: None }, line);
        }
        let kind = match refused.kind {
            Refusal::RateLimited | Refusal::Crowded => Refusal::RateLimited,
            Refusal::Auth => Refusal::Auth,
            _ => Refusal::Failed,
        };
        for sending in dropped {
            self.refuse(sending, Refused::new(kind, &refused.text), line);
        }
    }

    /// Has the events in flight sent again on the next connection, unless one has ended this one.
    pub(super) fn disconnect(&mut self, reason: &str, line: &mut Line) {
        self.ephemerals.forget();
        if matches!(self.verdict, Some(Fate::Barred(_))) {
            self.verdict = None;
        }
        if self.is_asking() {
            self.in_flight_max = 1;
        } else {
            self.suspects.note_idle_loss();
        }
        for sending in self.take_in_flight(Duration::MAX) {
            let id = sending.event.id();
            if !self.is_on_trial {
                self.suspects.note_present(id);
                self.ready.push_front(sending);
                continue;
            }
            line.note_gain();
            match self.suspects.note_alone(id, sending.bytes, reason) {
                Guilt::Unproven => self.ready.push_front(sending),
                Guilt::TooLarge => self.settle(
                    &sending,
                    Fate::TooLarge { bytes: sending.bytes, prefix: None },
                    line,
                ),
                Guilt::Breaks => {
                    let fate = Fate::Failed(format!("the connection ends at this event: {reason}"));
                    self.breakers += 1;
                    if self.breakers >= BREAKERS_MAX {
                        self.verdict = Some(fate.clone());
                    }
                    self.settle(&sending, fate, line);
                }
            }
        }
    }
}

/// Whether others than the author may send an event: not logins (kind 22242), and not protected events
/// (NIP-70).
fn may_be_sent(event: &Event) -> bool {
    let view = event.view();
    let mut tags = view.tags();
    view.kind() != Kind::AUTH && !tags.any(|tag| tag.name() == Some(TagStr::Text(b"-")))
}
