//! The connection to a relay, with one task for reading and one for writing.
//!
//! A lone mirror has a socket of its own. The mirrors of a pool are members of a `shared` one.

mod allowance;
mod link;
mod reader;
mod router;
mod shared;

use std::io::{self, ErrorKind};
use std::time::{Duration, UNIX_EPOCH};

use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use zeolite_proto::Timestamp;
use zeolite_websocket::{ClientCompression, FrameError, Inflater, Opcode, push_masked};

use self::allowance::Allowance;
use self::reader::Reader;
use self::shared::Member;
pub use self::shared::SharedConnections;
use crate::connector::{Connector, Socket};
use crate::incoming::Incoming;

/// Batches between reader and worker, 4 x 1.25 MB of JSON at most. When it is full the socket
/// is not read, so that TCP slows the relay down.
const BATCHES_MAX: usize = 4;

/// How long the relay may read nothing of what is written.
const WRITE_STALL_MAX: Duration = Duration::from_secs(60);

/// How long the closing handshake may take.
const CLOSE_MAX: Duration = Duration::from_millis(500);

/// Characters of a relay's texts that are kept. Usual ones have 20 to 100.
const TEXT_CHARS_MAX: usize = 300;

/// Bytes of frames that are written at once.
const WRITE_BYTES: usize = 256 << 10;

/// The close code of an end that nothing is wrong with (RFC 6455, 7.4.1).
const NORMAL_CLOSURE: u16 = 1000;

/// A message to write. The channel has no bound: the machine limits the messages it sends without an
/// answer. Pongs go another way, since the relay decides how many pings it sends.
enum Outgoing {
    Text(String),
    Ping,
    Close,
}

/// Why a connection has ended.
#[derive(Debug, thiserror::Error)]
enum Ending {
    #[error("closed")]
    Closed,
    #[error("closed by the upstream: {0} {1}")]
    CloseFrame(u16, String),
    #[error("hung up")]
    HungUp,
    #[error("the connection broke: {0}")]
    Broken(ErrorKind),
    #[error("it is silent")]
    Silent,
    #[error("it takes nothing")]
    Stalled,
    #[error("it sends a long message too slowly")]
    Dripping,
    #[error(transparent)]
    Protocol(FrameError),
    #[error("the network link has little bandwidth; connecting again with compression")]
    LowBandwidth,
    #[error("a task of the connection failed")]
    Panicked,
}

impl From<io::Error> for Ending {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            // Many servers end TLS without its closing message.
            ErrorKind::UnexpectedEof => Self::HungUp,
            kind => Self::Broken(kind),
        }
    }
}

/// At most one connection, or the attempt to make one.
pub struct Connection {
    connector: Connector,
    way: Way,
}

enum Way {
    Own(OwnSocket),
    Shared(Member),
}

impl Connection {
    /// Without `asks_limits`, [`Incoming::Connected`] will have none.
    pub fn new(connector: Connector, asks_limits: bool) -> Self {
        Self { connector, way: Way::Own(OwnSocket { asks_limits, ..OwnSocket::default() }) }
    }

    pub fn connector(&self) -> &Connector {
        &self.connector
    }

    /// Closes the connection and makes another one after a while: no sooner than `after`, nor than a
    /// `Retry-After` of the relay allows.
    pub fn reconnect(&mut self, after: Duration) {
        match &mut self.way {
            Way::Own(socket) => socket.reconnect(self.connector.clone(), after),
            Way::Shared(member) => member.reconnect(after),
        }
    }

    /// The next inputs. Pending while messages are not wanted and the connection is up.
    pub async fn next(&mut self, wants_messages: bool) -> Vec<Incoming> {
        match &mut self.way {
            Way::Own(socket) => socket.next(wants_messages).await,
            Way::Shared(member) => member.next(&self.connector, wants_messages).await,
        }
    }

    pub fn send(&self, text: String) {
        match &self.way {
            Way::Own(socket) => socket.send(text),
            Way::Shared(member) => member.send(text),
        }
    }

    /// Closes the connection in order, if the relay allows it in time.
    pub async fn close(&mut self) {
        match &mut self.way {
            Way::Own(socket) => socket.close().await,
            Way::Shared(member) => member.close().await,
        }
    }
}

#[derive(Default)]
struct OwnSocket {
    /// Whether the relay is asked for its limits (NIP-11).
    asks_limits: bool,
    /// Inputs from the connection. Dropped with it, so that none of an earlier connection is handled.
    events: Option<mpsc::Receiver<Vec<Incoming>>>,
    outgoing: Option<mpsc::UnboundedSender<Outgoing>>,
    task: Option<AbortOnDropHandle<()>>,
    is_up: bool,
}

impl OwnSocket {
    fn reconnect(&mut self, connector: Connector, after: Duration) {
        self.is_up = false;
        let (events, happening) = mpsc::channel(BATCHES_MAX);
        let (outgoing, to_write) = mpsc::unbounded_channel();
        let asks_limits = self.asks_limits;
        let pings = outgoing.clone();
        let task = async move {
            sleep(after).await;
            let reason = match connector.open(asks_limits).await {
                Ok((socket, limits)) => {
                    let connected = vec![Incoming::Connected { wall: wall(), limits }];
                    if events.send(connected).await.is_err() {
                        return;
                    }
                    let ending =
                        serve(socket, Allowance::Lone, events.clone(), to_write, pings).await;
                    if matches!(ending, Ending::LowBandwidth) {
                        connector.note_low_bandwidth();
                    }
                    ending.to_string()
                }
                Err(error) => error.to_string(),
            };
            _ = events.send(vec![Incoming::Disconnected { reason }]).await;
        };
        self.events = Some(happening);
        self.outgoing = Some(outgoing);
        self.task = Some(AbortOnDropHandle::new(tokio::spawn(task)));
    }

    async fn next(&mut self, wants_messages: bool) -> Vec<Incoming> {
        let Some(events) = &mut self.events else { return std::future::pending().await };
        if self.is_up && !wants_messages {
            return std::future::pending().await;
        }
        let lost = || vec![Incoming::Disconnected { reason: "the connection is lost".to_owned() }];
        let inputs = events.recv().await.unwrap_or_else(lost);
        self.is_up = !matches!(inputs[..], [Incoming::Disconnected { .. }]);
        if !self.is_up {
            self.events = None;
            self.outgoing = None;
        }
        inputs
    }

    fn send(&self, text: String) {
        // If the connection has just ended, the next input says so.
        _ = self.outgoing.as_ref().map(|outgoing| outgoing.send(Outgoing::Text(text)));
    }

    async fn close(&mut self) {
        // A reader that waits for room continues.
        self.events = None;
        if self.is_up
            && let (Some(outgoing), Some(task)) = (self.outgoing.take(), self.task.take())
            && outgoing.send(Outgoing::Close).is_ok()
        {
            _ = timeout(CLOSE_MAX, task).await;
        }
    }
}

/// The time of day.
fn wall() -> Timestamp {
    Timestamp(UNIX_EPOCH.elapsed().unwrap_or_default().as_secs())
}

/// Reads and writes until either ends.
async fn serve(
    socket: Socket,
    allowance: Allowance,
    events: mpsc::Sender<Vec<Incoming>>,
    to_write: mpsc::UnboundedReceiver<Outgoing>,
    pings: mpsc::UnboundedSender<Outgoing>,
) -> Ending {
    // Two tasks, so that parsing and masking can use two cores.
    let (pinged, to_answer) = watch::channel(Vec::new());
    let writer = Writer {
        stream: socket.write,
        compressor: socket.compressor,
        buffer: Vec::new(),
        bytes_kept: allowance.write_bytes_kept(),
    };
    let inflater = socket.has_compression.then(Inflater::default);
    let reader = Reader {
        stream: socket.read,
        inflater,
        meter: socket.meter,
        allowance,
        events,
        pings,
        pinged,
    };
    let mut writing = AbortOnDropHandle::new(tokio::spawn(write(writer, to_write, to_answer)));
    let mut reading = AbortOnDropHandle::new(tokio::spawn(reader.run()));
    let ending = tokio::select! {
        ending = &mut reading => return ending.unwrap_or(Ending::Panicked),
        ending = &mut writing => ending.unwrap_or(Ending::Panicked),
    };
    // A relay that refuses a long message says why and hangs up while it is still being written.
    if matches!(ending, Ending::Broken(_))
        && let Ok(Ok(frame @ Ending::CloseFrame(..))) = timeout(CLOSE_MAX, reading).await
    {
        return frame;
    }
    ending
}

/// A relay's text as it is shown in logs and on pages: one line of bounded length, with escapes for
/// special characters.
fn plain(text: &str) -> String {
    let mut plain = String::with_capacity(text.len().min(TEXT_CHARS_MAX));
    for character in text.chars().take(TEXT_CHARS_MAX) {
        match character {
            '\'' | '"' | '\\' => plain.push(character),
            _ => plain.extend(character.escape_debug()),
        }
    }
    plain
}

/// Pushing costs no system call. Flushing writes everything that was pushed at once.
struct Writer {
    stream: Box<dyn AsyncWrite + Send + Unpin>,
    compressor: Option<ClientCompression>,
    buffer: Vec<u8>,
    /// A larger buffer is given back once it is written.
    bytes_kept: usize,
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

    async fn flush(&mut self) -> Result<(), Ending> {
        let writing = async {
            self.stream.write_all(&self.buffer).await?;
            self.stream.flush().await
        };
        timeout(WRITE_STALL_MAX, writing).await.map_err(|_| Ending::Stalled)??;
        self.buffer.clear();
        self.buffer.shrink_to(self.bytes_kept);
        Ok(())
    }
}

async fn write(
    mut writer: Writer,
    mut to_write: mpsc::UnboundedReceiver<Outgoing>,
    mut pinged: watch::Receiver<Vec<u8>>,
) -> Ending {
    loop {
        let mut next = tokio::select! {
            outgoing = to_write.recv() => match outgoing {
                Some(outgoing) => Some(outgoing),
                None => return Ending::Closed,
            },
            // An answer to the latest ping answers those before it (RFC 6455, 5.5.3).
            Ok(()) = pinged.changed() => {
                writer.push(Opcode::Pong, &pinged.borrow_and_update());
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
                    return Ending::Closed;
                }
            }
            let is_full = writer.buffer.len() >= WRITE_BYTES;
            next = if is_full { None } else { to_write.try_recv().ok() };
        }
        if let Err(ending) = writer.flush().await {
            return ending;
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
            let mut writer = Writer { stream, compressor, buffer: Vec::new(), bytes_kept: 0 };
            writer.push_text(&format!(r#"["{verb}","{}"]"#, "ab".repeat(500)));
            assert_eq!(writer.buffer.len() < 1000, is_compressed, "{verb}");
        }
    }

    /// A relay's text cannot begin a line of a log, colour a terminal or reverse the writing direction,
    /// and its length is bounded.
    #[test]
    fn texts_of_relays_are_shown_on_one_plain_line() {
        for (text, expected) in [
            ("blocked: it's \"closed\" \\ now", "blocked: it's \"closed\" \\ now"),
            ("no\n2026 INFO \u{1b}[31mred\r\0", "no\\n2026 INFO \\u{1b}[31mred\\r\\0"),
            ("a\u{202e}b\u{2028}c\u{85}d", "a\\u{202e}b\\u{2028}c\\u{85}d"),
            ("größer als 日本", "größer als 日本"),
        ] {
            assert_eq!(plain(text), expected);
        }
        assert_eq!(plain(&"x".repeat(1 << 20)).len(), TEXT_CHARS_MAX);
    }
}
