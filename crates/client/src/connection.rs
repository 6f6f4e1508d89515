//! The connection to a relay, with one task for reading and one for writing.
//!
//! A standalone mirror has a dedicated socket. Pooled mirrors are channels on a `shared` one.

mod buffer_limits;
mod reader;
mod router;
mod shared;
mod shared_socket;

use std::io::{self, ErrorKind};
use std::time::{Duration, UNIX_EPOCH};

use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use zeolite_proto::Timestamp;
use zeolite_websocket::{ClientCompression, FrameError, Inflater, Opcode, push_masked};

use self::buffer_limits::BufferLimits;
use self::reader::Reader;
use self::shared::Channel;
pub use self::shared::SharedConnections;
use crate::connector::{Connector, Socket};
use crate::incoming::Incoming;

/// Capacity of the queue from the reader to the worker: at most 4 x 1.25 MB of JSON. While it is
/// full the socket is not read, which applies TCP backpressure to the relay.
const QUEUED_BATCHES_MAX: usize = 4;

const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Error and notice strings from a relay are truncated to this length. Most have 20 to 100.
const RELAY_TEXT_CHARS_MAX: usize = 300;

/// The write buffer is flushed once it reaches this size.
const FLUSH_THRESHOLD_BYTES: usize = 256 << 10;

/// The WebSocket close code for a normal shutdown (RFC 6455, 7.4.1).
const NORMAL_CLOSURE: u16 = 1000;

/// A message for the writer task. Its queue is unbounded, because the state machine limits messages
/// in flight. Pongs bypass the queue, so that a flood of pings cannot grow it.
enum Outgoing {
    Text(String),
    Ping,
    Close,
}

#[derive(Debug, thiserror::Error)]
enum CloseReason {
    #[error("closed")]
    Closed,
    #[error("closed by the upstream: {0} {1}")]
    CloseFrame(u16, String),
    #[error("hung up")]
    HungUp,
    #[error("the connection broke: {0}")]
    Io(ErrorKind),
    #[error("it is silent")]
    ReadTimeout,
    #[error("it takes nothing")]
    WriteTimeout,
    #[error("it sends a long message too slowly")]
    MessageTooSlow,
    #[error(transparent)]
    Protocol(FrameError),
    #[error("the network link has little bandwidth; connecting again with compression")]
    LowBandwidth,
    #[error("a task of the connection failed")]
    Panicked,
}

impl From<io::Error> for CloseReason {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            // Many servers disconnect without sending a TLS `close_notify`.
            ErrorKind::UnexpectedEof => Self::HungUp,
            kind => Self::Io(kind),
        }
    }
}

/// A reconnectable WebSocket connection to one relay.
pub struct Connection {
    connector: Connector,
    transport: Transport,
}

enum Transport {
    Dedicated(DedicatedSocket),
    Shared(Channel),
}

impl Connection {
    /// Unless `asks_limits` is set, NIP-11 is skipped and [`Incoming::Connected`] has no limits.
    pub fn new(connector: Connector, asks_limits: bool) -> Self {
        Self {
            connector,
            transport: Transport::Dedicated(DedicatedSocket {
                asks_limits,
                ..DedicatedSocket::default()
            }),
        }
    }

    pub fn connector(&self) -> &Connector {
        &self.connector
    }

    /// Drops the connection, and reconnects once `after` and any `Retry-After` have elapsed.
    pub fn reconnect(&mut self, after: Duration) {
        match &mut self.transport {
            Transport::Dedicated(socket) => socket.reconnect(self.connector.clone(), after),
            Transport::Shared(channel) => channel.reconnect(after),
        }
    }

    /// Waits for incoming messages. Stays pending while connected if `wants_messages` is false.
    pub async fn next(&mut self, wants_messages: bool) -> Vec<Incoming> {
        match &mut self.transport {
            Transport::Dedicated(socket) => socket.next(wants_messages).await,
            Transport::Shared(channel) => channel.next(&self.connector, wants_messages).await,
        }
    }

    pub fn send(&self, text: String) {
        match &self.transport {
            Transport::Dedicated(socket) => socket.send(text),
            Transport::Shared(channel) => channel.send(text),
        }
    }

    /// Closes the connection gracefully, with a short timeout.
    pub async fn close(&mut self) {
        match &mut self.transport {
            Transport::Dedicated(socket) => socket.close().await,
            Transport::Shared(channel) => channel.close().await,
        }
    }
}

#[derive(Default)]
struct DedicatedSocket {
    /// Whether to fetch the relay's NIP-11 limits before connecting.
    asks_limits: bool,
    /// Incoming batches. Replaced on reconnect, which discards the old connection's messages.
    incoming: Option<mpsc::Receiver<Vec<Incoming>>>,
    outgoing: Option<mpsc::UnboundedSender<Outgoing>>,
    task: Option<AbortOnDropHandle<()>>,
    is_connected: bool,
}

impl DedicatedSocket {
    fn reconnect(&mut self, connector: Connector, after: Duration) {
        self.is_connected = false;
        let (incoming, receiver) = mpsc::channel(QUEUED_BATCHES_MAX);
        let (outgoing, to_write) = mpsc::unbounded_channel();
        let asks_limits = self.asks_limits;
        let pings = outgoing.clone();
        let task = async move {
            sleep(after).await;
            let reason = match connector.open(asks_limits).await {
                Ok((socket, limits)) => {
                    let connected = Incoming::Connected { wall: wall_clock(), limits };
                    if incoming.send(vec![connected]).await.is_err() {
                        return;
                    }
                    let close_reason =
                        serve(socket, BufferLimits::Standalone, incoming.clone(), to_write, pings)
                            .await;
                    if matches!(close_reason, CloseReason::LowBandwidth) {
                        connector.mark_low_bandwidth();
                    }
                    close_reason.to_string()
                }
                Err(error) => error.to_string(),
            };
            _ = incoming.send(vec![Incoming::Disconnected { reason }]).await;
        };
        self.incoming = Some(receiver);
        self.outgoing = Some(outgoing);
        self.task = Some(AbortOnDropHandle::new(tokio::spawn(task)));
    }

    async fn next(&mut self, wants_messages: bool) -> Vec<Incoming> {
        let Some(incoming) = &mut self.incoming else { return std::future::pending().await };
        if self.is_connected && !wants_messages {
            return std::future::pending().await;
        }
        let lost = || Incoming::Disconnected { reason: "the connection is lost".to_owned() };
        let batch = incoming.recv().await.unwrap_or_else(|| vec![lost()]);
        self.is_connected = !matches!(batch[..], [Incoming::Disconnected { .. }]);
        if !self.is_connected {
            self.incoming = None;
            self.outgoing = None;
        }
        batch
    }

    fn send(&self, text: String) {
        // A send error is ignored, because `next` will report the disconnect.
        _ = self.outgoing.as_ref().map(|outgoing| outgoing.send(Outgoing::Text(text)));
    }

    async fn close(&mut self) {
        // Dropping the receiver unblocks a reader that is waiting for queue space.
        self.incoming = None;
        if self.is_connected
            && let (Some(outgoing), Some(task)) = (self.outgoing.take(), self.task.take())
            && outgoing.send(Outgoing::Close).is_ok()
        {
            _ = timeout(CLOSE_TIMEOUT, task).await;
        }
    }
}

/// The current Unix time.
pub fn wall_clock() -> Timestamp {
    Timestamp(UNIX_EPOCH.elapsed().unwrap_or_default().as_secs())
}

/// Runs the reader and writer tasks until either stops.
async fn serve(
    socket: Socket,
    buffer_limits: BufferLimits,
    incoming: mpsc::Sender<Vec<Incoming>>,
    to_write: mpsc::UnboundedReceiver<Outgoing>,
    pings: mpsc::UnboundedSender<Outgoing>,
) -> CloseReason {
    // Two tasks, so that parsing and masking can use two cores.
    let (latest_ping, ping_receiver) = watch::channel(Vec::new());
    let writer = Writer {
        stream: socket.write,
        compressor: socket.compressor,
        buffer: Vec::new(),
        retained_capacity: buffer_limits.retained_write_capacity(),
    };
    let inflater = socket.has_compression.then(Inflater::default);
    let reader = Reader {
        stream: socket.read,
        inflater,
        meter: socket.meter,
        buffer_limits,
        incoming,
        pings,
        latest_ping,
    };
    let mut writing =
        AbortOnDropHandle::new(tokio::spawn(write_loop(writer, to_write, ping_receiver)));
    let mut reading = AbortOnDropHandle::new(tokio::spawn(reader.run()));
    let close_reason = tokio::select! {
        close_reason = &mut reading => return close_reason.unwrap_or(CloseReason::Panicked),
        close_reason = &mut writing => close_reason.unwrap_or(CloseReason::Panicked),
    };
    // A relay may reject an oversized message mid-write. Its close frame gives the better reason.
    if matches!(close_reason, CloseReason::Io(_))
        && let Ok(Ok(frame @ CloseReason::CloseFrame(..))) = timeout(CLOSE_TIMEOUT, reading).await
    {
        return frame;
    }
    close_reason
}

/// Makes a string from a relay safe for logs and the web UI, by truncating it and escaping control
/// characters.
fn sanitise(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len().min(RELAY_TEXT_CHARS_MAX));
    for character in text.chars().take(RELAY_TEXT_CHARS_MAX) {
        match character {
            '\'' | '"' | '\\' => escaped.push(character),
            _ => escaped.extend(character.escape_debug()),
        }
    }
    escaped
}

/// Buffers outgoing frames, so that one write sends many.
struct Writer {
    stream: Box<dyn AsyncWrite + Send + Unpin>,
    compressor: Option<ClientCompression>,
    buffer: Vec<u8>,
    /// The capacity to which the buffer shrinks after a flush.
    retained_capacity: usize,
}

impl Writer {
    fn push(&mut self, opcode: Opcode, payload: &[u8]) {
        push_masked(&mut self.buffer, opcode, payload);
    }

    fn push_text(&mut self, text: &str) {
        // strfry sends uncompressed while a compressed message is partly received. Requests arrive
        // while events flow, so compressing them would cost ten times the bytes that it saves.
        let is_request = text.starts_with(r#"["REQ""#);
        match &mut self.compressor {
            Some(compressor) if !is_request => {
                compressor.push_text(&mut self.buffer, text.as_bytes());
            }
            _ => self.push(Opcode::Text, text.as_bytes()),
        }
    }

    async fn flush(&mut self) -> Result<(), CloseReason> {
        let writing = async {
            self.stream.write_all(&self.buffer).await?;
            self.stream.flush().await
        };
        timeout(WRITE_TIMEOUT, writing).await.map_err(|_| CloseReason::WriteTimeout)??;
        self.buffer.clear();
        self.buffer.shrink_to(self.retained_capacity);
        Ok(())
    }
}

async fn write_loop(
    mut writer: Writer,
    mut to_write: mpsc::UnboundedReceiver<Outgoing>,
    mut latest_ping: watch::Receiver<Vec<u8>>,
) -> CloseReason {
    loop {
        let mut next = tokio::select! {
            outgoing = to_write.recv() => match outgoing {
                Some(outgoing) => Some(outgoing),
                None => return CloseReason::Closed,
            },
            // Only the most recent ping needs a pong (RFC 6455, 5.5.3).
            Ok(()) = latest_ping.changed() => {
                writer.push(Opcode::Pong, &latest_ping.borrow_and_update());
                None
            }
        };
        while let Some(outgoing) = next {
            match outgoing {
                Outgoing::Text(text) => writer.push_text(&text),
                Outgoing::Ping => writer.push(Opcode::Ping, &[]),
                Outgoing::Close => {
                    writer.push(Opcode::Close, &NORMAL_CLOSURE.to_be_bytes());
                    if writer.flush().await.is_ok() {
                        _ = writer.stream.shutdown().await;
                    }
                    return CloseReason::Closed;
                }
            }
            let is_full = writer.buffer.len() >= FLUSH_THRESHOLD_BYTES;
            next = if is_full { None } else { to_write.try_recv().ok() };
        }
        if let Err(close_reason) = writer.flush().await {
            return close_reason;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_compressed_and_requests_are_not() {
        for (verb, is_compressed) in [("EVENT", true), ("NEG-MSG", true), ("REQ", false)] {
            let compressor = ClientCompression::from_answer("permessage-deflate");
            let stream = Box::new(tokio::io::sink());
            let mut writer =
                Writer { stream, compressor, buffer: Vec::new(), retained_capacity: 0 };
            writer.push_text(&format!(r#"["{verb}","{}"]"#, "ab".repeat(500)));
            assert_eq!(writer.buffer.len() < 1000, is_compressed, "{verb}");
        }
    }

    /// A relay must not be able to forge log lines, or inject terminal or bidi control codes.
    #[test]
    fn relay_text_is_escaped_and_truncated() {
        for (text, expected) in [
            ("blocked: it's \"closed\" \\ now", "blocked: it's \"closed\" \\ now"),
            ("no\n2026 INFO \u{1b}[31mred\r\0", "no\\n2026 INFO \\u{1b}[31mred\\r\\0"),
            ("a\u{202e}b\u{2028}c\u{85}d", "a\\u{202e}b\\u{2028}c\\u{85}d"),
            ("größer als 日本", "größer als 日本"),
        ] {
            assert_eq!(sanitise(text), expected);
        }
        assert_eq!(sanitise(&"x".repeat(1 << 20)).len(), RELAY_TEXT_CHARS_MAX);
    }
}
