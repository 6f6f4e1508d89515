//! `import --to`: publishes events to a relay over one WebSocket connection.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use anyhow::{bail, ensure};
use indicatif::ProgressBar;
use zeolite_client::{
    Connector, Published, Publisher, RelayAddress, UploadOutcome, reports_deletion,
};
use zeolite_proto::{Event, EventId, Kind, Outcome};
use zeolite_relay::cli::data_dir::private_kinds_in_force;

use super::check::{CheckedChunk, Prechecks, parse};
use super::tally::{Location, Tally};
use super::{ChunkResults, Import, ImportResult, input_names, show_progress};
use crate::commands::terminal;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// Maximum number of `NOTICE` messages to print.
const NOTICES_MAX: usize = 3;

/// After this many consecutive errors, the relay has failed as a whole, rather than for some events.
const FAILURES_IN_A_ROW_MAX: u32 = 1_000;

/// Sends events until the input ends, the user interrupts or the relay fails. Waits for outstanding
/// `OK` responses.
pub(super) async fn run(import: &Import<'_>, url: &str) -> anyhow::Result<ImportResult> {
    let auth = &import.config.auth;
    ensure!(
        import.args.private || !(auth.members_only || auth.required),
        "with this configuration, only members or authenticated clients may read events, so nothing \
         was sent. If the destination is your own relay, or the events are public, add --private"
    );
    let ca = import.args.ca.as_deref();
    let connector = Connector::new(RelayAddress::parse(url)?, ca, CONNECT_TIMEOUT)?;
    let gate = Prechecks::new(import);
    let mut results = import.spawn_reader(usize::MAX, move |chunk| parse(chunk, &gate))?;
    let mut sender = EventSender {
        held_kinds: if import.args.private {
            BTreeSet::new()
        } else {
            private_kinds_in_force(import.config)
        },
        publisher: Publisher::new(connector),
        names: input_names(import.args),
        locations: HashMap::new(),
        tally: Tally::default(),
        notices: 0,
        failures_in_a_row: 0,
    };
    let result = sender.run(&mut results, &import.bar).await;
    Ok(ImportResult { tally: sender.tally, result })
}

/// Publishes events, and tallies the outcome for each input line.
struct EventSender {
    publisher: Publisher,
    /// The kinds that are not sent, because the relay may serve them to anyone.
    held_kinds: BTreeSet<Kind>,
    names: Vec<String>,
    /// Input locations of the in-flight events. An event that appears repeatedly is sent once.
    locations: HashMap<EventId, Vec<Location>>,
    tally: Tally,
    notices: usize,
    failures_in_a_row: u32,
}

impl EventSender {
    async fn run(
        &mut self,
        results: &mut ChunkResults<CheckedChunk<Event>>,
        bar: &ProgressBar,
    ) -> anyhow::Result<()> {
        let mut is_eof = false;
        while !is_eof || !self.publisher.is_done() {
            let wants_more = !is_eof && self.publisher.has_room();
            tokio::select! {
                updates = self.publisher.next() => self.handle_updates(updates?)?,
                checked = results.next(), if wants_more => match checked {
                    Some(checked) => self.push(checked),
                    None => is_eof = true,
                },
            }
            show_progress(self.tally.total(), bar);
        }
        self.publisher.close().await;
        Ok(())
    }

    fn push(&mut self, CheckedChunk { tally, events }: CheckedChunk<Event>) {
        self.tally.merge(tally);
        for (location, event) in events {
            if !event.has_signature() {
                self.tally
                    .reject(&"unsigned: it may be a decrypted message, and was not sent", location);
                continue;
            }
            if self.held_kinds.contains(&event.kind()) {
                self.tally
                    .reject(&format_args!("held back: kind {} is private", event.kind()), location);
                continue;
            }
            let locations = self.locations.entry(event.id()).or_default();
            locations.push(location);
            if locations.len() == 1 {
                self.publisher.push(event);
            }
        }
    }

    /// Tallies all the updates, then fails if the relay no longer accepts any event.
    fn handle_updates(&mut self, updates: Vec<Published>) -> anyhow::Result<()> {
        let mut failure = None;
        for published in updates {
            match published {
                Published::Done { outcome: UploadOutcome::Failed(why), .. }
                    if self.has_relay_failed() =>
                {
                    failure = Some(why)
                }
                Published::Done { id, mut outcome } => {
                    let has_failed = matches!(outcome, UploadOutcome::Failed(_));
                    self.failures_in_a_row =
                        if has_failed { self.failures_in_a_row + 1 } else { 0 };
                    for location in self.locations.remove(&id).unwrap_or_default() {
                        self.count(id, &outcome, location);
                        if outcome == UploadOutcome::Accepted {
                            outcome = UploadOutcome::Duplicate;
                        }
                    }
                }
                Published::Notice(text) => {
                    self.notices += 1;
                    if self.notices <= NOTICES_MAX {
                        terminal::say(format_args!("notice from the relay: {text}"));
                    }
                }
                Published::Reconnecting(reason) => {
                    terminal::say(format_args!("connection lost: {reason}; connecting again"));
                }
            }
        }
        match failure {
            Some(why) => bail!("the relay failed: {why}"),
            None => Ok(()),
        }
    }

    fn has_relay_failed(&self) -> bool {
        self.publisher.has_given_up() || self.failures_in_a_row >= FAILURES_IN_A_ROW_MAX
    }

    fn count(&mut self, id: EventId, outcome: &UploadOutcome, location: Location) {
        match outcome {
            UploadOutcome::Accepted => self.tally.add(Outcome::Stored, location),
            UploadOutcome::Duplicate => self.tally.add(Outcome::Duplicate, location),
            UploadOutcome::Superseded => self.tally.add(Outcome::Superseded, location),
            UploadOutcome::Refused(text) if reports_deletion(text) => {
                self.tally.add(Outcome::Deleted, location);
            }
            UploadOutcome::Refused(text) if text == "invalid: the event has expired" => {
                self.tally.add(Outcome::Expired, location);
            }
            UploadOutcome::Refused(text)
            | UploadOutcome::Barred(text)
            | UploadOutcome::Failed(text)
            | UploadOutcome::TooLarge { text: Some(text), .. } => self.tally.reject(text, location),
            UploadOutcome::TooLarge { bytes, text: None } => {
                if let Some(bound) = self.publisher.size_bound(*bytes) {
                    let line = location.name(&self.names);
                    terminal::say(format_args!(
                        "skipped event {id} ({line}): its message has {bytes} bytes, and {bound}"
                    ));
                }
                self.tally.reject(&"too large for the relay", location);
            }
            UploadOutcome::Protected => {
                self.tally.reject(&"protected: only its author may publish it", location)
            }
            UploadOutcome::Unread => unreachable!("the publisher only receives complete events"),
        }
    }
}
