//! Load drivers, one per scenario. Each measures a relay over real sockets and checks the results.
//!
//! Failures are reported as result rows with a failed check or an error. Every driver times out if
//! the relay stops responding.

pub(crate) mod apps;
pub(crate) mod bulk;
pub(crate) mod crash;
pub(crate) mod ingest;
pub(crate) mod live;
pub(crate) mod messenger;
mod publish;
pub(crate) mod query;
mod query_series;
mod result_diff;
pub(crate) mod search;
pub(crate) mod sync;
mod weighted_sampling;

use std::future::Future;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use clap::ValueEnum;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::json;
use tokio::task::LocalSet;
use tokio::time::{Instant, sleep};
use zeolite_proto::{Event, EventId, Kind, Timestamp};

use crate::corpus::{
    Author, EffectiveBuilder, EffectiveSet, Fate, Stored, UnsignedEvent, parallel_map,
};
use crate::socket::Socket;

/// Key seed for the authors of newly generated notes. No corpus uses it.
const NOTES_SEED: u64 = 0x6c6f_6164;

const FILLER_TEXT: &str =
    "the quick brown fox jumps over the lazy dog and goes home to write about it. ";

/// Maximum number of ids per `REQ` when checking for missing events.
const IDS_MAX: usize = 100;

/// A corpus loaded into memory, with the subset of its events that a relay should store.
struct Corpus {
    events: Vec<Event>,
    set: EffectiveSet,
}

impl Corpus {
    /// Loads up to `events_max` events from the start of a corpus file.
    fn read(path: &Path, events_max: usize) -> anyhow::Result<Self> {
        let events: Vec<_> = Stored::open(path)?.take(events_max).collect::<Result<_, _>>()?;
        let mut builder = EffectiveBuilder::new(now());
        events.iter().for_each(|event| builder.add(event.view()));
        let mut set = builder.finish();
        for event in events.iter().map(|event| event.view()) {
            if is_private(event.kind()) && set.fates[&event.id()] == Fate::Held {
                set.fates.insert(event.id(), Fate::MayBeMissing);
            }
        }
        // Events are serialised lazily, so do that here, outside the measured phase.
        parallel_map(&events, |event| event.json().len());
        Ok(Self { events, set })
    }

    fn fate(&self, event: &Event) -> Fate {
        self.set.fates[&event.view().id()]
    }
}

/// The name that a case has on the command line.
fn case_name(case: &impl ValueEnum) -> String {
    case.to_possible_value().expect("no case is hidden").get_name().to_owned()
}

/// Whether a relay may restrict events of this kind to their sender and recipient.
fn is_private(kind: Kind) -> bool {
    matches!(kind, Kind::DIRECT_MESSAGE | Kind::GIFT_WRAP)
}

/// Queries the relay for `ids`, and returns the ones that it does not serve.
async fn find_missing(socket: &mut Socket, ids: &[EventId]) -> anyhow::Result<Vec<EventId>> {
    let mut missing = Vec::new();
    for ids in ids.chunks(IDS_MAX) {
        let hex: Vec<_> = ids.iter().map(EventId::to_string).collect();
        let found = socket.fetch(&json!({"ids": hex, "limit": ids.len()}).to_string()).await?.ids;
        missing.extend(ids.iter().filter(|id| !found.contains(id)));
    }
    Ok(missing)
}

/// Runs a future on a single-threaded runtime, leaving the other cores to the relay.
pub(crate) fn block_on<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    LocalSet::new().block_on(&runtime, work)
}

/// Waits until `count` reaches `wanted`, or stops changing for the duration of `silence`.
async fn wait_for_count(wanted: u64, silence: Duration, count: impl Fn() -> u64) {
    let (mut last, mut moved) = (count(), Instant::now());
    while last < wanted && moved.elapsed() < silence {
        sleep(Duration::from_millis(5)).await;
        let found = count();
        if found != last {
            (last, moved) = (found, Instant::now());
        }
    }
}

pub(crate) fn now() -> Timestamp {
    Timestamp(UNIX_EPOCH.elapsed().unwrap_or_default().as_secs())
}

fn note_authors(count: usize) -> Vec<Author> {
    Author::many(NOTES_SEED, count)
}

/// Generates unique text notes, signed and serialised in advance to keep that cost unmeasured.
fn generate_notes(authors: &[Author], count: usize, content_bytes: usize) -> Vec<Event> {
    let (time, run) = (now().0, rand::random::<u64>());
    let filler = FILLER_TEXT.repeat(content_bytes / FILLER_TEXT.len() + 1);
    let indexes: Vec<usize> = (0..count).collect();
    parallel_map(&indexes, |index| {
        let author = &authors[author_of(*index, authors.len())];
        let content = format!("{run} {index} {}", &filler[..content_bytes]);
        let event = UnsignedEvent::new(author, time, 1, &[], &content).sign(author);
        event.json();
        event
    })
}

/// Maps a note's index to its author. The prime stride scatters notes across all authors.
fn author_of(index: usize, authors: usize) -> usize {
    index * 7_919 % authors
}

/// Generates random hex pubkeys that have no events, deterministically from `seed`.
fn random_pubkeys(count: usize, seed: u64) -> Vec<String> {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    (0..count).map(|_| faster_hex::hex_string(&rng.random::<[u8; 32]>())).collect()
}
