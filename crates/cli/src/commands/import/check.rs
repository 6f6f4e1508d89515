//! Parses, validates and verifies a chunk of events, with the same rules as for client events.

use std::sync::{Arc, OnceLock};

use anyhow::Context;
use zeolite_policy::{Moderation, Policy, Retention};
use zeolite_proto::{Event, EventParser, Outcome, Reason, Timestamp, UnhashedEvent, Verified};
use zeolite_session::Publisher;
use zeolite_store::{Duplicates, Store};

use super::Import;
use super::chunk::{Chunk, Item};
use super::scan::{ScanItem, Scanner};
use super::tally::{Location, Tally};
use zeolite_relay::cli::clock::now;
use zeolite_relay::cli::data_dir::{PolicyState, open_to_read};
use zeolite_relay::cli::retention::{ContactLists, Intake};
use zeolite_relay::cli::service::EventGate;
use zeolite_relay::cli::system::EventVerifier;
use zeolite_relay::cli::watermark_file;
use zeolite_relay::config::{Config, SignatureVerifier};

/// Smaller stores usually fit in the page cache, where preloading would only duplicate lookups.
const PRELOADED_STORE_BYTES_MIN: usize = 2 << 30;

/// A chunk's valid events, and a tally of the ones that were filtered out.
pub(super) struct CheckedChunk<E> {
    pub(super) tally: Tally,
    pub(super) events: Vec<(Location, E)>,
}

/// The checks that run before signature verification. Shared by all workers.
pub(super) struct Prechecks {
    config: Config,
    publisher: Publisher<'static>,
    retention: Retention,
    /// Empty if the events go to a relay, which applies its own bans.
    moderation: Arc<Moderation>,
    /// Set only with `--policy`.
    policy: Option<(Policy, Store)>,
    /// The destination, unless it is remote. A running relay's store is opened at the first rejection.
    store: OnceLock<Option<Store>>,
}

impl Prechecks {
    pub(super) fn new(import: &Import<'_>) -> Self {
        // Only its author may publish a protected event (NIP-70), unless the input is trusted.
        let is_trusted = import.args.protected || import.args.no_verify;
        let publisher = if is_trusted { Publisher::Trusted } else { Publisher::Carrier };
        let retention = import.config.rules().retention;
        let store = if import.args.to.is_some() { OnceLock::from(None) } else { OnceLock::new() };
        Self {
            config: import.config.clone(),
            publisher,
            retention,
            moderation: Arc::default(),
            policy: None,
            store,
        }
    }

    pub(super) fn set_store(&mut self, store: Store) {
        self.store = Some(store).into();
    }

    /// For a members-only store, which shows protected events to nobody outside its community.
    pub(super) fn accept_protected(&mut self) {
        self.publisher = Publisher::Trusted;
    }

    fn is_stored(&self, event: &Event) -> bool {
        let store = self.store.get_or_init(|| open_to_read(&self.config).ok());
        let snapshot = store.as_ref().and_then(|store| store.snapshot().ok());
        snapshot
            .is_some_and(|it| it.contains_each([event.view()].into_iter()).is_ok_and(|it| it[0]))
    }

    pub(super) fn load_bans(&mut self) -> anyhow::Result<()> {
        let state = PolicyState::open(self.config.rules(), &self.config.db)
            .context("cannot read the bans")?;
        self.moderation = Arc::clone(&state.current().moderation);
        Ok(())
    }

    /// Adds the policy that a relay with this configuration and store would apply.
    pub(super) fn load_policy(&mut self, store: Store) -> anyhow::Result<()> {
        let state = PolicyState::open(self.config.rules(), &self.config.db)?;
        if watermark_file::is_outdated(&store, &state.current().rules.retention)? {
            state.set_watermark(None);
        }
        ContactLists::load(&store, &state).context("cannot read the contact lists")?;
        self.set_store(store.clone());
        self.policy = Some((Policy::clone(&state.current()), store));
        Ok(())
    }

    fn for_chunk(&self) -> ChunkChecks<'_> {
        let gate = EventGate::new(&self.config, self.publisher);
        let gate = match &self.policy {
            Some((policy, store)) => gate.with_policy(policy, store),
            None => gate,
        };
        ChunkChecks { gate, prechecks: self, now: now() }
    }
}

/// [`Prechecks`] at the time when a chunk is parsed.
struct ChunkChecks<'a> {
    gate: EventGate<'a>,
    prechecks: &'a Prechecks,
    now: Timestamp,
}

/// Parses a chunk, and filters out ephemeral and expired events, and events that a relay would reject.
pub(super) fn parse(mut chunk: Chunk, gate: &Prechecks) -> CheckedChunk<Event> {
    if UnhashedEvent::prefers_batches() {
        parse_plain_lines(&mut chunk);
    }
    let mut scanner = Scanner::new(gate.config.limits.message_bytes_max);
    let gate = gate.for_chunk();
    let mut checked =
        CheckedChunk { tally: chunk.tally, events: Vec::with_capacity(chunk.items.len()) };
    for (location, item) in chunk.items {
        match item {
            Item::Event(event) => checked.check_event(event, location, &gate),
            Item::Line(range) => scanner.scan_line(&chunk.text[range], |found| match found {
                ScanItem::Event(event, _) => checked.check_event(event, location.clone(), &gate),
                ScanItem::Invalid(reason) => checked.tally.skip_invalid(&reason, location.clone()),
                ScanItem::Malformed(reason) | ScanItem::Other(reason) => {
                    checked.tally.reject(&reason, location.clone());
                }
                ScanItem::Line(_) => unreachable!("scan_line never emits a Line"),
            }),
        }
    }
    checked
}

/// Fast path: parses the lines that are plain event JSON in place, and hashes their ids as one
/// batch. Other lines are left for the scanner, which reports their errors.
fn parse_plain_lines(chunk: &mut Chunk) {
    let mut parser = EventParser::new();
    let mut items = Vec::new();
    let mut events = Vec::new();
    for (_, item) in &mut chunk.items {
        if let Item::Line(range) = item
            && let Ok(line) = simdutf8::basic::from_utf8(&chunk.text[range.clone()])
            && let Some(event) = UnhashedEvent::from_json(line, &mut parser)
        {
            items.push(item);
            events.push(event);
        }
    }
    for (item, checked) in items.into_iter().zip(UnhashedEvent::check_ids(events)) {
        if let Ok(event) = checked {
            *item = Item::Event(event);
        }
    }
}

impl CheckedChunk<Event> {
    fn check_event(&mut self, event: Event, mut location: Location, checks: &ChunkChecks<'_>) {
        let ChunkChecks { gate, prechecks, now } = checks;
        if event.view().kind().is_ephemeral() {
            return self.tally.add(Outcome::Ephemeral, location);
        }
        if event.view().is_expired(*now) {
            return self.tally.add(Outcome::Expired, location);
        }
        let mut checked = gate.check(event.view());
        if checked.is_ok() && prechecks.moderation.bans(event.view()) {
            checked = Err(Outcome::Blocked(Reason::blocked("banned here")));
        }
        match checked {
            Ok(()) => {
                location.intake = Intake::of(event.view(), &prechecks.retention, *now);
                self.events.push((location, event));
            }
            Err(_) if prechecks.is_stored(&event) => {
                location.intake = Intake::of(event.view(), &prechecks.retention, *now);
                self.tally.add(Outcome::Duplicate, location);
            }
            Err(outcome) => {
                if let Some((policy, _)) = &prechecks.policy {
                    location.intake = Intake::of_rejected(event.view(), &outcome, policy, *now);
                }
                self.tally.add(outcome, location);
            }
        }
    }
}

/// In a large store, pages in the stored events that `events` will replace or delete.
pub(super) fn preload(events: &[(Location, Verified<Event>)], store: &Store) {
    if store.file_bytes() >= PRELOADED_STORE_BYTES_MIN
        && let Ok(snapshot) = store.snapshot()
    {
        let _best_effort =
            events.iter().try_for_each(|(_, event)| snapshot.preload_for(event.view()));
    }
}

/// Filters out duplicates, which need no verification, and events with invalid signatures. With
/// `--no-verify`, `verifier` is `None` and every event passes.
pub(super) fn verify(
    CheckedChunk { mut tally, events }: CheckedChunk<Event>,
    verifier: Option<&EventVerifier>,
    setting: SignatureVerifier,
    store: &Store,
) -> CheckedChunk<Verified<Event>> {
    let Some(verifier) = verifier else {
        let trusted = |(location, event)| (location, Verified::trusted(event));
        return CheckedChunk { tally, events: events.into_iter().map(trusted).collect() };
    };
    let (locations, events): (Vec<_>, Vec<_>) = events.into_iter().unzip();
    let verified = store
        .verify_new(events, now(), Duplicates::Drop, |signed| verifier.verify(setting, signed));
    let mut events = Vec::with_capacity(locations.len());
    for (location, verified) in locations.into_iter().zip(verified) {
        match verified {
            Ok(event) => events.push((location, event)),
            Err(outcome) => tally.add(outcome, location),
        }
    }
    CheckedChunk { tally, events }
}
