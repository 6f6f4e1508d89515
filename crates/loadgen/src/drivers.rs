//! The drivers: each measures over real sockets and checks everything that it receives.
//!
//! Every failure becomes a row with a failed check or an error. No driver waits for ever: silence
//! ends it.

pub(crate) mod apps;
pub(crate) mod bulk;
pub(crate) mod crash;
pub(crate) mod day;
mod expected;
pub(crate) mod ingest;
pub(crate) mod live;
pub(crate) mod messenger;
mod popularity;
mod publish;
pub(crate) mod query;
pub(crate) mod search;
mod series;
pub(crate) mod sync;
pub(crate) mod visits;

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

use crate::corpus::{Author, EffectiveBuilder, EffectiveSet, Fate, Stored, Unsigned, on_all_cores};
use crate::socket::Socket;

/// The seed of the authors of fresh notes; no corpus uses it.
const NOTES_SEED: u64 = 0x6c6f_6164;

/// Words of a note.
const WORDS: &str = "the quick brown fox jumps over the lazy dog and goes home to write about it. ";

/// Ids in one REQ of [`missing`].
const IDS_MAX: usize = 100;

/// A corpus in memory, and what becomes of its events in a relay that has taken them.
struct Corpus {
    events: Vec<Event>,
    set: EffectiveSet,
}

impl Corpus {
    /// Reads the first events of a file.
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
        // The JSON of an event is made when it is first wanted: before anything is measured.
        on_all_cores(&events, |event| event.json().len());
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

/// Relays may keep these for those whom they concern.
fn is_private(kind: Kind) -> bool {
    matches!(kind, Kind::DIRECT_MESSAGE | Kind::GIFT_WRAP)
}

/// Which of these events the relay does not give.
async fn missing(socket: &mut Socket, ids: &[EventId]) -> anyhow::Result<Vec<EventId>> {
    let mut missing = Vec::new();
    for ids in ids.chunks(IDS_MAX) {
        let hex: Vec<_> = ids.iter().map(EventId::to_string).collect();
        let found = socket.ask(&json!({"ids": hex, "limit": ids.len()}).to_string()).await?.ids;
        missing.extend(ids.iter().filter(|id| !found.contains(id)));
    }
    Ok(missing)
}

/// Runs a scenario on this thread: the second core is the relay's.
pub(crate) fn block_on<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    LocalSet::new().block_on(&runtime, work)
}

/// Waits until `count` reaches `wanted`, or does not move for `silence`.
async fn wait_for(wanted: u64, silence: Duration, count: impl Fn() -> u64) {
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

/// Text notes that no relay has seen, signed before anything is measured.
fn notes(authors: &[Author], count: usize, content_bytes: usize) -> Vec<Event> {
    let (time, run) = (now().0, rand::random::<u64>());
    let filler = WORDS.repeat(content_bytes / WORDS.len() + 1);
    let places: Vec<usize> = (0..count).collect();
    on_all_cores(&places, |place| {
        let author = &authors[author_of(*place, authors.len())];
        let content = format!("{run} {place} {}", &filler[..content_bytes]);
        let event = Unsigned::new(author, time, 1, &[], &content).sign(author);
        event.json();
        event
    })
}

/// Whose the note at a place is: a prime step visits all authors in no local order.
fn author_of(place: usize, authors: usize) -> usize {
    place * 7_919 % authors
}

/// Public keys without events, as a JSON array; the same for the same seed.
fn unknown_authors(count: usize, seed: u64) -> Vec<String> {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    (0..count).map(|_| faster_hex::hex_string(&rng.random::<[u8; 32]>())).collect()
}
