//! Import into a store that this process owns: admission in input order, commits beside it.

use std::time::Instant;

use anyhow::{Context, ensure};
use bip340_batch::Verifier;
use indicatif::ProgressBar;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use zeolite_proto::{Event, Outcome, Verified};
use zeolite_store::{Admitter, Committer, PendingBatch};

use super::check::{Checked, Gate, load_policy, parse, preload, verify};
use super::tally::{Place, Tally};
use super::{Ended, Import, show};
use crate::commands::store::open_to_write;
use crate::commands::{disk, terminal};
use zeolite_relay::config::Config;
use zeolite_relay::system::clock::now;

/// Public keys whose curve points are cached: most authors come again and again.
const VERIFIER_KEYS_MAX: usize = 65_536;

/// Batches between admitter and committer; the admitter waits when it is full. A commit takes
/// all that wait, so a slow disk gets fewer syncs. Its memory grows with them.
const BATCHES_MAX: usize = 2;

/// Twice [`BATCHES_MAX`] and two more batches can be between admission and commit. They take less than
/// the store keeps free, so that a full store is noticed before a commit fails.
const CHUNKS_PER_RESERVE: usize = 2 * BATCHES_MAX + 4;

/// Without a terminal, progress is a line after each so many events, with their rate.
const LOGGED_EVENTS: u64 = 1_000_000;

/// A batch, and what to count once it is on disk.
type Commit = (PendingBatch, Tally);

/// Admits events until the input ends, the user interrupts or the store fails. All admitted events are
/// committed before this returns, unless the commit itself fails.
pub(super) async fn run(import: &Import<'_>) -> anyhow::Result<Ended> {
    let Import { args, config, bar, .. } = import;
    let instead = "stop it, or send through it with import --to ws://ADDRESS";
    let (store, mut admitter, committer) = open_to_write(config, instead)?;
    let verifier = (!args.no_verify).then(|| Verifier::new(VERIFIER_KEYS_MAX));
    let policy = args.policy.then(|| load_policy(config, &store)).transpose()?;
    let gate = Gate::new(import, policy);
    let chunk_bytes = store.reserve_bytes() / CHUNKS_PER_RESERVE;
    let check = move |chunk| {
        let checked = verify(parse(chunk, &gate), verifier.as_ref(), &store);
        preload(&checked.events, &store);
        checked
    };
    let mut results = import.read(chunk_bytes, check)?;

    let (commits, inbox) = channel(BATCHES_MAX);
    let bar = bar.clone();
    let committing = std::thread::Builder::new().name("committer".to_owned());
    let committing = committing.spawn(move || commit_all(committer, inbox, &bar))?;
    let mut admitted = Ok(());
    while admitted.is_ok()
        && let Some(checked) = results.next().await
    {
        admitted = admit(&mut admitter, checked, &commits, config).await;
    }
    if admitted.is_ok() {
        admitted = finish_removals(&mut admitter, &commits).await;
    }
    drop(commits);
    let (tally, committed) = committing.join().ok().context("the committer panicked")?;
    // A failed commit is the cause, a refused admission its consequence.
    Ok(Ended { tally, result: committed.and(admitted) })
}

async fn admit(
    admitter: &mut Admitter,
    checked: Checked<Verified<Event>>,
    commits: &Sender<Commit>,
    config: &Config,
) -> anyhow::Result<()> {
    let Checked { mut tally, events } = checked;
    let (places, events): (Vec<Place>, Vec<_>) = events.into_iter().unzip();
    let admitted = admitter.admit(events, now())?;
    let mut is_full = false;
    for (place, outcome) in places.into_iter().zip(admitted.outcomes) {
        match outcome {
            Some(Outcome::Full) => is_full = true,
            Some(outcome) => tally.add(outcome, place),
            // `finish_removals` stores it.
            None => tally.add(Outcome::Stored, place),
        }
    }
    commits.send((admitted.pending, tally)).await.context("the committer stopped")?;
    finish_removals(admitter, commits).await?;
    ensure!(!is_full, disk::why_store_is_full(config));
    Ok(())
}

/// Finishes the removals that deletions and requests to vanish in the input began.
async fn finish_removals(admitter: &mut Admitter, commits: &Sender<Commit>) -> anyhow::Result<()> {
    while admitter.has_unfinished_removals() {
        let commit = (admitter.expire(now(), 0)?.pending, Tally::default());
        commits.send(commit).await.context("the committer stopped")?;
    }
    Ok(())
}

/// Commits batches until the admitter hangs up, then writes out what waits in memory, so that
/// the next opening is quick.
fn commit_all(
    mut committer: Committer,
    mut inbox: Receiver<Commit>,
    bar: &ProgressBar,
) -> (Tally, anyhow::Result<()>) {
    let (mut total, mut waiting) = (Tally::default(), Vec::new());
    let mut logged = (0, Instant::now());
    while inbox.blocking_recv_many(&mut waiting, 1 + BATCHES_MAX) > 0 {
        let (batches, tallies): (Vec<_>, Vec<_>) = waiting.drain(..).unzip();
        let committed = committer.commit(batches);
        if let Err(error) = committed.context("a commit failed; nothing of it is stored") {
            return (total, Err(error));
        }
        tallies.into_iter().for_each(|tally| total.merge(tally));
        let events = total.total();
        show(events, bar);
        if bar.is_hidden() && events / LOGGED_EVENTS > logged.0 / LOGGED_EVENTS {
            let rate = (events - logged.0) as f64 / logged.1.elapsed().as_secs_f64();
            terminal::say(format_args!("{events:>12} so far, {rate:.0} events/s"));
            logged = (events, Instant::now());
        }
    }
    (total, committer.flush_all().context("the indexes could not be written out"))
}
