//! Workloads for `zeolite-bench aging`, which measures a relay under long-running churn.

use std::io::{BufWriter, Write};
use std::net::SocketAddr;
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::json;
use tokio::time::timeout;
use zeolite_proto::Event;

use crate::corpus::{Author, Generator, SEED, Shape, UnsignedEvent};
use crate::drivers::{block_on, now};
use crate::members::publish;
use crate::message::Message;
use crate::socket::{Socket, Target};
use crate::world;

/// Each block has `network-v2` events and expiring notes, both written to the upstream, and events
/// that are published directly to the relay.
const CORPUS_EVENTS: usize = 850;
const EXPIRING_EVENTS: usize = 100;
const PUBLISHED_EVENTS: usize = 50;
/// Number of events in one block of [`Source::send`].
pub const BLOCK_EVENTS: usize = CORPUS_EVENTS + EXPIRING_EVENTS + PUBLISHED_EVENTS;

const NOTE_TTL_S: u64 = 60;
const LIVE_STREAMS: usize = 400;

/// Key seed for non-corpus events. They need their own authors, as some corpus authors vanish.
const EXTRA_KEY_SEED: u64 = SEED + 1;
const EXTRA_AUTHORS: usize = 200;

/// Activity ranks of the corpus authors that the measuring client follows.
const FOLLOWED_RANKS: Range<usize> = 100..300;
const REQUEST_DELAY: Duration = Duration::from_millis(10);

/// Generates blocks of events, including expiring and replaceable ones.
pub struct Source {
    corpus: Generator,
    authors: Vec<Author>,
    event_count: usize,
}

impl Source {
    /// Creates a source with enough events for `blocks` blocks.
    pub fn new(blocks: usize) -> Self {
        let corpus = Generator::new(Shape::Network, blocks * CORPUS_EVENTS, SEED);
        Self { corpus, authors: Author::many(EXTRA_KEY_SEED, EXTRA_AUTHORS), event_count: 0 }
    }

    /// Publishes part of each block to `relay`, and writes the rest to `upstream` with dummy
    /// signatures, as signing would dominate the run time. Returns the last event written.
    pub fn send(
        &mut self,
        blocks: usize,
        upstream: impl Write,
        relay: SocketAddr,
    ) -> anyhow::Result<Event> {
        let mut upstream = BufWriter::with_capacity(1 << 20, upstream);
        for _ in 0..blocks {
            for _ in 0..CORPUS_EVENTS {
                let (_, event) = self.corpus.next_unsigned().context("the corpus has ended")?;
                event.write_with_dummy_sig(&mut upstream)?;
            }
            for _ in 0..EXPIRING_EVENTS {
                self.expiring_note().1.write_with_dummy_sig(&mut upstream)?;
            }
            let published: Vec<_> =
                (0..PUBLISHED_EVENTS).map(|_| self.next_client_event()).collect();
            world::publish(relay, &published)?;
        }
        let (author, last) = self.new_event(1, "t", "last".to_owned());
        last.write_with_dummy_sig(&mut upstream)?;
        upstream.flush()?;
        Ok(last.sign(author))
    }

    fn next_client_event(&mut self) -> Event {
        let (author, event) = match self.event_count % 3 {
            0 => self.expiring_note(),
            1 => self.new_event(30_311, "d", (self.event_count % LIVE_STREAMS).to_string()),
            _ => self.new_event(1, "t", "nostr".to_owned()),
        };
        event.sign(author)
    }

    fn expiring_note(&mut self) -> (&Author, UnsignedEvent) {
        self.new_event(1, "expiration", (now().0 + NOTE_TTL_S).to_string())
    }

    fn new_event(&mut self, kind: u16, tag: &str, value: String) -> (&Author, UnsignedEvent) {
        self.event_count += 1;
        let author = &self.authors[self.event_count % EXTRA_AUTHORS];
        let content = format!("note {} of a long run", self.event_count);
        (
            author,
            UnsignedEvent::new(author, now().0, kind, &[vec![tag.to_owned(), value]], &content),
        )
    }
}

/// The next events of a corpus as NDJSON without valid signatures, for `import --no-verify`.
pub fn unsigned_lines(corpus: &mut Generator, events: usize) -> anyhow::Result<Vec<u8>> {
    let mut lines = Vec::new();
    for _ in 0..events {
        let (_, event) = corpus.next_unsigned().context("the corpus has ended")?;
        event.write_with_dummy_sig(&mut lines)?;
    }
    Ok(lines)
}

/// Latencies measured by [`run_client`].
#[derive(Default)]
pub struct ClientTimes {
    /// Time from publishing each note to its `OK`.
    pub ok: Vec<Duration>,
    /// Time from sending each query to its `EOSE`.
    pub queries: Vec<Duration>,
    /// The notes that the relay has acknowledged.
    pub notes: Vec<Event>,
}

/// Alternates between publishing a note and sending a query until `is_done` returns true.
pub fn run_client(relay: &Target, is_done: impl Fn() -> bool) -> anyhow::Result<ClientTimes> {
    let author = Author::new(EXTRA_KEY_SEED, EXTRA_AUTHORS);
    let followed: Vec<_> =
        FOLLOWED_RANKS.map(|number| Author::new(SEED, number).pubkey.to_string()).collect();
    block_on(async {
        let mut socket = Socket::connect(relay, 0).await?;
        let mut times = ClientTimes::default();
        for nth in 0.. {
            let note = UnsignedEvent::new(&author, now().0, 1, &[], &nth.to_string()).sign(&author);
            times.ok.push(publish(&mut socket, &note, "").await?);
            let person = &followed[nth / 5 % followed.len()];
            let filter = match nth % 5 {
                0 => json!({"kinds": [1, 6], "authors": followed, "limit": 50}),
                1 => json!({"kinds": [1, 7, 9735], "#p": [person], "limit": 20}),
                2 => json!({"kinds": [0, 10_002], "authors": [person]}),
                3 => json!({"kinds": [30_311], "limit": 500}),
                _ => json!({"ids": [note.id().to_string()]}),
            };
            let response = socket.fetch(&filter.to_string()).await?;
            ensure!(
                filter["ids"].is_null() || response.ids == [note.id()],
                "a new note is missing"
            );
            times.queries.push(response.latency);
            times.notes.push(note);
            if is_done() {
                break;
            }
            tokio::time::sleep(REQUEST_DELAY).await;
        }
        Ok(times)
    })
}

/// Publishes notes on one connection and receives them on another, until `is_done` returns true.
/// Returns each note's time until its `OK`, and until its delivery.
pub fn time_deliveries(
    relay: &Target,
    is_done: impl Fn() -> bool,
) -> anyhow::Result<Vec<(Duration, Duration)>> {
    let author = Author::new(EXTRA_KEY_SEED, EXTRA_AUTHORS);
    block_on(async {
        let mut publisher = Socket::connect(relay, 0).await?;
        let mut subscriber = Socket::connect(relay, 0).await?;
        let filter = json!({"authors": [author.pubkey.to_string()]});
        subscriber.subscribe(&filter.to_string(), |_, _| {}).await?;
        let mut times = Vec::new();
        while times.is_empty() || !is_done() {
            let content = times.len().to_string();
            let note = UnsignedEvent::new(&author, now().0, 1, &[], &content).sign(&author);
            let delivery = timeout(DELIVERY_TIMEOUT, await_delivery(&mut subscriber, &note));
            let start = Instant::now();
            let (ok, delivered) = tokio::join!(publish(&mut publisher, &note, ""), delivery);
            times.push((ok?, delivered.context("a note was not delivered")?? - start));
            tokio::time::sleep(REQUEST_DELAY).await;
        }
        Ok(times)
    })
}

/// How long a note may take to reach a subscriber before it counts as lost.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(300);

/// Returns the time at which the note arrived.
async fn await_delivery(subscriber: &mut Socket, note: &Event) -> anyhow::Result<Instant> {
    let mut arrival = None;
    loop {
        let on_message = |message: Message<'_>, at| {
            if matches!(message, Message::Event(_, id, _) if id == note.id()) {
                arrival = Some(at);
            }
        };
        subscriber.read(on_message).await?;
        if let Some(at) = arrival {
            return Ok(at);
        }
    }
}

/// A search term that appears in no other generated event.
const RARE_WORD: &str = "chabazite";

/// Publishes a note, calls `await_index`, and fails unless a search then finds the note.
pub fn publish_and_search(
    relay: &Target,
    await_index: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let author = Author::new(EXTRA_KEY_SEED, EXTRA_AUTHORS + 1);
    let note = UnsignedEvent::new(&author, now().0, 1, &[], RARE_WORD).sign(&author);
    block_on(async { publish(&mut Socket::connect(relay, 0).await?, &note, "").await })?;
    await_index()?;
    block_on(async {
        let mut socket = Socket::connect(relay, 0).await?;
        let response = socket.fetch(&json!({"search": RARE_WORD}).to_string()).await?;
        ensure!(response.ids.contains(&note.id()), "search does not find a new note");
        Ok(())
    })
}
