//! Event generators, settings and simulator helpers shared by the tests.

use std::collections::HashSet;
use std::time::Duration;

use zeolite_mirror::{Cause, Counts, End, Settings};
use zeolite_proto::{Event, EventId, Filter, PubKey};
use zeolite_testkit::{Factory, TestRng};

use crate::simulator::{START_TIME, Simulator};
use crate::store::parse;
use crate::upstream_behaviour::Behaviour;

pub(crate) const HOUR: Duration = Duration::from_secs(3600);

/// Generates events that cycle through `kinds`, `step` seconds apart, newest first.
pub(crate) fn history(count: u64, step: u64, kinds: &[u16]) -> Vec<Event> {
    let mut factory = Factory::unsigned(11);
    let event = |at: u64| {
        let draft = factory.draft(at as usize % 3).kind(kinds[at as usize % kinds.len()]);
        parse(&draft.at(START_TIME - 100 - step * at).content(&at.to_string()).build())
    };
    (0..count).map(event).collect()
}

/// A note of about this size.
pub(crate) fn note(created_at: u64, bytes: usize) -> Event {
    parse(&Factory::unsigned(12).note(0, created_at, &".".repeat(bytes)))
}

/// Returns one note from each of `authors` pubkeys, and a filter for those authors.
pub(crate) fn notes_by_authors(authors: usize) -> (Vec<Event>, Filter) {
    let mut factory = Factory::unsigned(13);
    let note = |at: usize| parse(&factory.note(at, START_TIME - 100 - at as u64, ""));
    let events: Vec<Event> = (0..authors).map(note).collect();
    let keys: Vec<PubKey> = events.iter().map(Event::pubkey).collect();
    (events, Filter::new().authors(keys))
}

pub(crate) fn ids<'e>(events: impl IntoIterator<Item = &'e Event>) -> HashSet<EventId> {
    events.into_iter().map(Event::id).collect()
}

pub(crate) fn once() -> Settings {
    Settings { once: true, ..Settings::default() }
}

/// Sets up, but doesn't run, a mirror of an upstream that holds `events`.
pub(crate) fn mirror<'r>(
    settings: Settings,
    behaviour: Behaviour,
    events: &[Event],
    rng: &'r mut TestRng,
) -> Simulator<'r> {
    let mut simulator = Simulator::new(settings, behaviour, rng);
    events.iter().for_each(|event| _ = simulator.upstream.store.publish(event));
    simulator
}

impl Simulator<'_> {
    #[track_caller]
    pub(crate) fn end(&mut self) -> End {
        self.run(self.now() + HOUR * 10);
        let summary = self.summary.as_ref();
        summary.unwrap_or_else(|| panic!("no end: {:#?}", self.machine.progress())).end.clone()
    }

    pub(crate) fn counts(&self) -> &Counts {
        &self.machine.progress().counts
    }

    pub(crate) fn stored(&self) -> usize {
        self.local.store.query(&Filter::default()).len()
    }

    /// The names of the causes that fail the mirror.
    pub(crate) fn failures(&self) -> Vec<&'static str> {
        let failures = self.machine.progress().findings.iter().filter(|it| it.is_failure);
        failures.map(|finding| finding.cause.name()).collect()
    }

    /// The text of the finding with this cause.
    pub(crate) fn finding(&self, cause: Cause) -> Option<&str> {
        let findings = &self.machine.progress().findings;
        findings.iter().find(|finding| finding.cause == cause).map(|finding| &*finding.what)
    }
}
