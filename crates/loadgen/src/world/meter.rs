//! Counts what relays and a collector send each other.
//!
//! In front of a real relay the meter is a TCP forwarder that reads the WebSocket frames on their way
//! down. It removes the offer of compression, so counts do not depend on what a client chooses.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::{io, mem};

use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::runtime::{Builder, Runtime};
use zeolite_proto::EventId;
use zeolite_websocket::{Decoder, Message as Frame, Role};

use super::Port;
use crate::message::Message;

pub(super) const READ_BYTES: usize = 64 << 10;
pub(super) const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// Why zeolite's mirror has asked for an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The event came by a live subscription.
    Live,
    /// The event was on a page, was asked for by its id, or was part of a check.
    Stored,
}

/// One `EVENT` message from a relay.
#[derive(Clone, Copy, Debug)]
pub struct Delivery {
    pub id: EventId,
    /// The length of the event's JSON.
    pub bytes: u64,
    pub purpose: Purpose,
}

/// What has passed between one relay and its clients.
#[derive(Debug, Default)]
pub struct Traffic {
    /// TCP payload from the relay and to it. The simulator does not count these.
    pub down_bytes: u64,
    pub up_bytes: u64,
    pub deliveries: Vec<Delivery>,
}

type Counts = Arc<Mutex<BTreeMap<usize, Traffic>>>;

/// Dropping it ends its listeners and connections.
#[derive(Debug)]
pub struct Meter {
    runtime: Runtime,
    counts: Counts,
}

/// One relay's part of a meter.
#[derive(Clone)]
pub(super) struct Counter {
    relay: usize,
    counts: Counts,
}

impl Meter {
    pub fn new() -> io::Result<Self> {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        Ok(Self { runtime, counts: Counts::default() })
    }

    /// Listens on `port`, and forwards to the relay of this number at `target`.
    pub fn forward(&self, relay: usize, port: &Port, target: SocketAddr) -> io::Result<()> {
        self.serve(relay, port, move |client, counter| forward(client, target, counter))
    }

    /// The traffic since the last call, by the numbers of the relays.
    pub fn take(&self) -> BTreeMap<usize, Traffic> {
        mem::take(&mut lock(&self.counts))
    }

    /// Listens on `port`, and gives each connection to `converse`.
    pub(super) fn serve<F: Future<Output = io::Result<()>> + Send + 'static>(
        &self,
        relay: usize,
        port: &Port,
        converse: impl Fn(TcpStream, Counter) -> F + Send + 'static,
    ) -> io::Result<()> {
        let _context = self.runtime.enter();
        let listener = port.listen()?;
        let counter = Counter { relay, counts: Arc::clone(&self.counts) };
        self.runtime.spawn(async move {
            loop {
                let Ok((client, _)) = listener.accept().await else { continue };
                _ = client.set_nodelay(true);
                // A client that goes away is the usual end, so the result is not looked at.
                tokio::spawn(converse(client, counter.clone()));
            }
        });
        Ok(())
    }
}

fn lock(counts: &Counts) -> MutexGuard<'_, BTreeMap<usize, Traffic>> {
    counts.lock().expect("nothing panics with the lock")
}

impl Counter {
    fn update(&self, change: impl FnOnce(&mut Traffic)) {
        change(lock(&self.counts).entry(self.relay).or_default());
    }

    pub(super) fn note_event(&self, subscription: &str, id: EventId, bytes: usize) {
        // The mirror's live subscriptions end in `t` and a number.
        let is_live = subscription.trim_end_matches(|c: char| c.is_ascii_digit()).ends_with('t');
        let purpose = if is_live { Purpose::Live } else { Purpose::Stored };
        self.update(|traffic| {
            traffic.deliveries.push(Delivery { id, bytes: bytes as u64, purpose });
        });
    }
}

/// The head of an HTTP message, without an offer of compression.
pub(super) async fn read_head(from: &mut BufReader<impl AsyncRead + Unpin>) -> io::Result<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        let mut line = String::new();
        if from.read_line(&mut line).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if !line.to_ascii_lowercase().starts_with("sec-websocket-extensions:") {
            head += &line;
        }
    }
    Ok(head)
}

async fn forward(client: TcpStream, target: SocketAddr, counter: Counter) -> io::Result<()> {
    let relay = TcpStream::connect(target).await?;
    relay.set_nodelay(true)?;
    let (from_client, to_client) = client.into_split();
    let (from_relay, to_relay) = relay.into_split();
    tokio::try_join!(
        pass(from_client, to_relay, |bytes| {
            counter.update(|traffic| traffic.up_bytes += bytes.len() as u64);
        }),
        pass(from_relay, to_client, downstream_reader(&counter)),
    )?;
    Ok(())
}

/// Copies one direction, and shows `look` the HTTP head and then each read. Dropping `to` passes the end on.
async fn pass(
    from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    mut look: impl FnMut(&mut [u8]),
) -> io::Result<()> {
    let mut from = BufReader::new(from);
    let mut head = read_head(&mut from).await?.into_bytes();
    look(&mut head);
    to.write_all(&head).await?;
    let mut buffer = vec![0; READ_BYTES];
    while let length @ 1.. = from.read(&mut buffer).await? {
        // A relay's frames have no mask, so decoding leaves them as they are.
        look(&mut buffer[..length]);
        to.write_all(&buffer[..length]).await?;
    }
    Ok(())
}

fn downstream_reader(counter: &Counter) -> impl FnMut(&mut [u8]) {
    let mut decoder: Option<Decoder> = None;
    move |bytes| {
        counter.update(|traffic| traffic.down_bytes += bytes.len() as u64);
        if let Some(decoder) = &mut decoder {
            // The client gets the same bytes, and ends a connection with a broken frame.
            _ = decoder.decode(bytes, |frame| {
                if let Frame::Text(text) = frame
                    && let Message::Event(subscription, id, json) = Message::parse(text)
                {
                    counter.note_event(subscription, id, json.len());
                }
            });
        } else if bytes.starts_with(b"HTTP/1.1 101") {
            decoder = Some(Decoder::new(Role::Client, MESSAGE_BYTES_MAX));
        }
    }
}
