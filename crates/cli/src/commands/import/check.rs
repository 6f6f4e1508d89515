//! Parses, checks and verifies a chunk of events, by the rules for events from clients.

use anyhow::Context;
use bip340_batch::Verifier;
use zeolite_policy::Policy;
use zeolite_proto::{Event, EventRef, Outcome, Reason, Timestamp, Verified};
use zeolite_session::{Publisher, SessionLimits, check_event};
use zeolite_store::Store;

use super::Import;
use super::chunk::{Chunk, Item};
use super::scan::{Found, Scanner};
use super::tally::{Place, Tally};
use zeolite_relay::config::Config;
use zeolite_relay::data_dir::policy::PolicyState;
use zeolite_relay::system::clock::now;
use zeolite_relay::upkeep::members::ContactLists;

/// A smaller store is usually cached, and preloading would only repeat the look-ups.
const PRELOADED_STORE_BYTES_MIN: usize = 2 << 30;

/// The events of a chunk that passed, and the outcomes of the others.
pub(super) struct Checked<E> {
    pub(super) tally: Tally,
    pub(super) events: Vec<(Place, E)>,
}

/// The rules that are checked before the signature.
pub(super) struct Gate {
    limits: SessionLimits,
    publisher: Publisher<'static>,
    /// With `--policy`.
    policy: Option<Policy>,
}

impl Gate {
    pub(super) fn new(import: &Import<'_>, policy: Option<Policy>) -> Self {
        // Protected events are for their authors only (NIP-70).
        let publisher = match import.args.protected || import.args.no_verify {
            true => Publisher::Trusted,
            false => Publisher::Carrier,
        };
        Self { limits: import.config.limits.clone(), publisher, policy }
    }

    fn judge(&self, event: EventRef<'_>, now: Timestamp) -> Result<(), Reason> {
        check_event(&self.limits, event, now, self.publisher)?;
        self.policy.as_ref().map_or(Ok(()), |policy| policy.judge(event, now))
    }
}

/// The policy that a relay with this configuration and store would apply.
pub(super) fn load_policy(config: &Config, store: &Store) -> anyhow::Result<Policy> {
    let state = PolicyState::open(config.rules(), &config.db)?;
    ContactLists::load(store, &state).context("read the contact lists")?;
    Ok(Policy::clone(&state.current()))
}

/// Parses a chunk, and takes out what a relay would refuse or never store.
pub(super) fn parse(chunk: Chunk, gate: &Gate) -> Checked<Event> {
    let mut scanner = Scanner::new(gate.limits.message_bytes_max);
    let now = now();
    let mut checked = Checked { tally: chunk.tally, events: Vec::with_capacity(chunk.items.len()) };
    for (place, item) in chunk.items {
        match item {
            Item::Event(event) => checked.judge(event, place, gate, now),
            Item::Line(range) => scanner.scan_line(&chunk.text[range], |found| match found {
                Found::Event(event, _) => checked.judge(event, place.clone(), gate, now),
                Found::Damaged(reason) | Found::Other(reason) => {
                    checked.tally.refuse(&reason, place.clone());
                }
                Found::Line(_) => unreachable!("a line has no second line"),
            }),
        }
    }
    checked
}

impl Checked<Event> {
    fn judge(&mut self, event: Event, place: Place, gate: &Gate, now: Timestamp) {
        if event.view().kind().is_ephemeral() {
            return self.tally.add(Outcome::Ephemeral, place);
        }
        match gate.judge(event.view(), now) {
            Ok(()) => self.events.push((place, event)),
            Err(reason) => self.tally.add(Outcome::refused(reason), place),
        }
    }
}

/// Brings the stored events that these replace or delete into memory, if the store is large.
pub(super) fn preload(events: &[(Place, Verified<Event>)], store: &Store) {
    if store.file_bytes() >= PRELOADED_STORE_BYTES_MIN
        && let Ok(snapshot) = store.snapshot()
    {
        let _the_admitter_reports_it =
            events.iter().try_for_each(|(_, event)| snapshot.preload_for(event.view()));
    }
}

/// Takes out duplicates, which need no verification, and events with a wrong signature. With
/// `--no-verify` there is no verifier, and every event is taken.
pub(super) fn verify(
    Checked { mut tally, events }: Checked<Event>,
    verifier: Option<&Verifier>,
    store: &Store,
) -> Checked<Verified<Event>> {
    let Some(verifier) = verifier else {
        let trusted = |(place, event)| (place, Verified::trusted(event));
        return Checked { tally, events: events.into_iter().map(trusted).collect() };
    };
    let (mut places, mut unverified) = (Vec::new(), Vec::new());
    let views = events.iter().map(|(_, event)| event.view());
    let stored = store.snapshot().and_then(|snapshot| snapshot.contains_each(views));
    // A store that cannot be read will say so when it admits.
    let mut stored = stored.unwrap_or_default().into_iter();
    for (place, event) in events {
        if stored.next() == Some(true) {
            tally.add(Outcome::Duplicate, place);
        } else {
            places.push(place);
            unverified.push(event);
        }
    }
    let mut events = Vec::with_capacity(places.len());
    let verified = Verified::check_all(unverified, |signed| verifier.verify_batch(signed));
    for (place, verified) in places.into_iter().zip(verified) {
        match verified {
            Ok(event) => events.push((place, event)),
            Err(_) => tally.add(Outcome::BAD_SIGNATURE, place),
        }
    }
    Checked { tally, events }
}
