//! Scripted app sessions: the requests that an app sends on one connection, without think time.
//!
//! The web apps were recorded in a browser, for a user who follows 500 people. Each script matches
//! its recording in the number of requests, filters, kinds and pubkeys, and in the share of empty
//! responses. Where only the number of kinds is known, they are guessed from the filter's purpose.
//! Searches are omitted, because many relays don't support them.

mod amethyst;
mod flotilla;
mod jumble;
mod nostrudel;

use rand_chacha::ChaCha8Rng;
use serde_json::Value;
use zeolite_proto::{EventId, PubKey};

use super::filters::with_field;
use super::population::{FOLLOWS_MAX, Population, rng_for_case};
use super::request::{Mode, PlannedFilter, Request};
use crate::drivers::result_diff::Match;

const DAY_S: u64 = 86_400;

pub(super) struct SessionScript {
    pub(super) name: &'static str,
    /// Number of sessions to measure. Cheaper scripts run more often.
    pub(super) count: usize,
    build: fn(&mut AppSession<'_>),
}

pub(super) const SESSION_SCRIPTS: [SessionScript; 7] = [
    SessionScript { name: "jumble-login", count: 4, build: jumble::login },
    SessionScript { name: "jumble-minute", count: 16, build: jumble::browse },
    SessionScript { name: "nostrudel-login", count: 5, build: nostrudel::login },
    SessionScript { name: "nostrudel-minute", count: 5, build: nostrudel::browse },
    SessionScript { name: "flotilla-login", count: 2, build: flotilla::login },
    SessionScript { name: "flotilla-space", count: 100, build: flotilla::open_space },
    SessionScript { name: "amethyst", count: 8, build: amethyst::open_and_scroll },
];

impl SessionScript {
    /// Generates one session's requests. Each `number` selects different authors and notes.
    pub(super) fn generate(&self, population: &Population<'_>, number: usize) -> Vec<Request> {
        let mut rng = rng_for_case(self.name);
        rng.set_stream(number as u64);
        let user = population.user(&mut rng);
        let mut app = AppSession { population, rng, user, in_flight_max: 1, requests: Vec::new() };
        (self.build)(&mut app);
        app.requests
    }
}

/// Builds a session: samples authors and notes for a script, and collects the script's requests.
struct AppSession<'a> {
    population: &'a Population<'a>,
    rng: ChaCha8Rng,
    user: PubKey,
    /// Concurrency limit for subsequently added requests.
    in_flight_max: usize,
    requests: Vec<Request>,
}

impl AppSession<'_> {
    fn fetch(&mut self, filters: &[Value]) {
        self.push(filters, Mode::Fetch);
    }

    fn subscribe(&mut self, id: &str, filters: &[Value]) {
        self.push(filters, Mode::Subscribe(id.to_owned()));
    }

    fn reconcile(&mut self, filter: Value) {
        self.push(&[filter], Mode::Reconcile);
    }

    fn push(&mut self, filters: &[Value], mode: Mode) {
        self.requests.push(Request::new(self.population.index, filters, mode, self.in_flight_max));
    }

    fn matching(&self, filter: &Value) -> Vec<Match> {
        PlannedFilter::new(self.population.index, filter).matching
    }

    /// Returns the filter for the next page, with `until` just before this filter's oldest result.
    fn page_after(&self, filter: &Value) -> Value {
        match self.matching(filter).last() {
            Some(oldest) => with_field(filter.clone(), "until", oldest.time.saturating_sub(1)),
            None => filter.clone(),
        }
    }

    fn follows(&mut self) -> Vec<PubKey> {
        self.sample_authors(FOLLOWS_MAX)
    }

    fn sample_authors(&mut self, count: usize) -> Vec<PubKey> {
        self.population.sample_authors(count, &mut self.rng)
    }

    fn authors_with_metadata(&mut self, count: usize) -> Vec<PubKey> {
        self.population.with_metadata.sample(count, &mut self.rng)
    }

    fn authors_without_metadata(&mut self, count: usize) -> Vec<PubKey> {
        self.population.without_metadata.sample(count, &mut self.rng)
    }

    fn notes(&mut self, count: usize) -> Vec<EventId> {
        self.population.notes(count, &mut self.rng)
    }

    fn unreferenced_note(&mut self) -> EventId {
        self.population.unreferenced_note(&mut self.rng)
    }
}
