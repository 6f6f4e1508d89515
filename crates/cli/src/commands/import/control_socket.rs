//! Imports through the local relay's control socket, with the same rules as a direct import.

use anyhow::bail;
use zeolite_proto::{Event, Outcome};

use super::check::{CheckedChunk, Prechecks, parse};
use super::tally::Tally;
use super::{Import, ImportResult, show_progress};
use crate::commands::{disk, status};
use zeolite_relay::cli::control::{Audience, RunningRelay};
use zeolite_relay::cli::data_dir::open_to_read;
use zeolite_relay::cli::system::random_bytes;
use zeolite_relay::config::Config;

/// About 1,000 events per request. Other commands are blocked while the relay commits one.
const CHUNK_BYTES: usize = 2 << 20;

/// Sends events until the input ends, the user interrupts or the relay fails.
pub(super) async fn run(import: &Import<'_>, relay: &RunningRelay) -> anyhow::Result<ImportResult> {
    let Import { args, config, bar, .. } = import;
    if config.auth.members_only {
        status::check_restrictions(&relay.status()?, config)?;
    }
    let mut gate = Prechecks::new(import);
    if relay.status().is_ok_and(|status| status.access.read == Audience::Members) {
        gate.accept_protected();
    }
    if args.policy {
        gate.load_policy(open_to_read(config)?)?;
    }
    let mut results = import.spawn_reader(CHUNK_BYTES, move |chunk| parse(chunk, &gate))?;
    let run = u64::from_le_bytes(random_bytes());
    let (mut tally, mut result) = (Tally::default(), Ok(()));
    while result.is_ok()
        && let Some(checked) = results.next().await
    {
        result = send(relay, config, checked, args.no_verify, run, &mut tally);
        show_progress(tally.total(), bar);
    }
    Ok(ImportResult { tally, result })
}

fn send(
    relay: &RunningRelay,
    config: &Config,
    checked: CheckedChunk<Event>,
    is_trusted: bool,
    run: u64,
    tally: &mut Tally,
) -> anyhow::Result<()> {
    tally.merge(checked.tally);
    let (locations, events): (Vec<_>, Vec<_>) = checked.events.into_iter().unzip();
    // The relay broadcasts every event it admits, so it must always reject unsigned ones.
    let is_trusted = is_trusted && events.iter().all(Event::has_signature);
    for (location, outcome) in locations.into_iter().zip(relay.import(&events, is_trusted, run)?) {
        match outcome {
            Outcome::Full => bail!(disk::why_store_is_full(config)),
            Outcome::Failed if disk::is_full(&config.db) => bail!(disk::full_message(&config.db)),
            Outcome::Failed => bail!("the relay cannot write to the store; its log says why"),
            outcome => tally.add(outcome, location),
        }
    }
    Ok(())
}
