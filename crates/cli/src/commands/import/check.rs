//! Parses, checks and verifies a chunk of events, by the rules for events from clients.

use anyhow::Context;
use bip340_batch::Verifier;
use serde_json::value::RawValue;
use zeolite_policy::Policy;
use zeolite_proto::{Event, EventParser, EventRef, Outcome, Reason, Timestamp, Verified};
use zeolite_session::{Publisher, SessionLimits, check_event};
use zeolite_store::Store;

use super::Import;
use super::lines::Chunk;
use super::tally::{Place, Tally};
use zeolite_relay::config::Config;
use zeolite_relay::data_dir::policy::PolicyState;
use zeolite_relay::jobs::members::ContactLists;
use zeolite_relay::system::clock::now;

/// Bytes of a message beside its event: `["EVENT","` and a subscription id of 64 characters.
const MESSAGE_HEAD_BYTES_MAX: usize = 300;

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

/// How much of a line is read: one byte more than allowed shows that it is too long.
pub(super) fn line_bytes_max(limits: &SessionLimits) -> usize {
    limits.message_bytes_max + MESSAGE_HEAD_BYTES_MAX + 1
}

/// Parses a chunk, and takes out what a relay would refuse or never store.
pub(super) fn parse(chunk: &Chunk, gate: &Gate) -> Checked<Event> {
    let (mut parser, now) = (EventParser::new(), now());
    let (mut tally, mut events) = (Tally::default(), Vec::new());
    for (place, line) in chunk.lines() {
        match parse_line(line, &mut parser, gate, now) {
            Ok(event) => events.extend(event.map(|event| (place, event))),
            Err(outcome) => tally.add(outcome, place),
        }
    }
    tally.unread.extend(chunk.unread.clone());
    Checked { tally, events }
}

/// `None` for a message that has no event.
fn parse_line(
    line: &[u8],
    parser: &mut EventParser,
    gate: &Gate,
    now: Timestamp,
) -> Result<Option<Event>, Outcome> {
    let invalid = |text: String| Outcome::Invalid(Reason::invalid(text));
    let mut text = line;
    if line.starts_with(b"[") && line.len() < line_bytes_max(&gate.limits) {
        let elements: Vec<&RawValue> =
            serde_json::from_slice(line).map_err(|_| invalid("the event is cut off".into()))?;
        let mut elements = elements.iter().map(|element| element.get());
        let Some(event) = elements.find(|text| text.starts_with('{')) else { return Ok(None) };
        text = event.as_bytes();
    }
    let bytes_max = gate.limits.message_bytes_max;
    if text.len() > bytes_max {
        return Err(invalid(format!("event is longer than {bytes_max} bytes")));
    }
    let text = simdutf8::basic::from_utf8(text).map_err(|_| invalid("line is not UTF-8".into()))?;
    let event = parser.parse(text).map_err(|error| Outcome::refused(error.into()))?;
    if event.view().kind().is_ephemeral() {
        return Err(Outcome::Ephemeral);
    }
    gate.judge(event.view(), now).map_err(Outcome::refused)?;
    Ok(Some(event))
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
