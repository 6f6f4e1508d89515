//! The connection to a relay, with one task for reading and one for writing.

use std::time::{Duration, UNIX_EPOCH};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use zeolite_proto::{EventParser, FromRelay, Timestamp};
use zeolite_websocket::{Decoder, Message, Opcode, Role, push_masked};

use super::connector::{Connector, Socket};
use crate::machine::{Input, RelayLimits};

/// Batches between reader and worker, each of one read: 4 x 256 kB of JSON. When it is full the socket
/// is not read, so that TCP slows the relay down.
const BATCHES_MAX: usize = 4;

/// A relay that is silent for so long is pinged, and given up after the same time again.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// How long the relay may read nothing of what is written.
const WRITE_STALL_MAX: Duration = Duration::from_secs(60);

/// How long the closing handshake may take.
const CLOSE_MAX: Duration = Duration::from_millis(500);

/// Characters of a relay's texts that are kept. Usual ones have 20 to 100.
const TEXT_CHARS_MAX: usize = 300;

/// Bytes read at once at most: 300 events of 800 bytes, in one system call and one batch.
const READ_BYTES: usize = 256 << 10;

/// The same, until a read finds more.
const FIRST_READ_BYTES: usize = 8 << 10;

/// The longest message taken from a relay. Reconciliation messages of known relays take 1 MB; an event
/// above our own limit is refused by itself and must not end the connection.
const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// Bytes of frames that are written at once.
const WRITE_BYTES: usize = 256 << 10;

/// A larger buffer is given back once it is written.
const WRITE_BYTES_KEPT: usize = 1 << 20;

/// The close code of an end that nothing is wrong with (RFC 6455, 7.4.1).
const NORMAL_CLOSURE: u16 = 1000;

/// A message to write. The channel has no bound: the machine limits the messages it sends without an
/// answer. Pongs go another way, since the relay decides how many pings it sends.
enum Outgoing {
    Text(String),
    Ping,
    Close,
}

/// At most one connection, or the attempt to make one.
pub struct Connection {
    pub(super) connector: Connector,
    /// Whether the relay is asked for its limits (NIP-11).
    asks_limits: bool,
    /// Inputs from the connection. Dropped with it, so that none of an earlier connection is handled.
    events: Option<mpsc::Receiver<Vec<Input>>>,
    outgoing: Option<mpsc::UnboundedSender<Outgoing>>,
    task: Option<AbortOnDropHandle<()>>,
    is_up: bool,
}

impl Connection {
    /// Without `asks_limits`, [`Input::Connected`] will have none.
    pub fn new(connector: Connector, asks_limits: bool) -> Self {
        let is_up = false;
        Self { connector, asks_limits, events: None, outgoing: None, task: None, is_up }
    }

    /// Closes the connection and makes another one after a while.
    pub fn reconnect(&mut self, after: Duration) {
        self.is_up = false;
        let (events, happening) = mpsc::channel(BATCHES_MAX);
        let (outgoing, to_write) = mpsc::unbounded_channel();
        let (connector, asks_limits) = (self.connector.clone(), self.asks_limits);
        let pings = outgoing.clone();
        let task = async move {
            sleep(after).await;
            // A relay without an information document is fine.
            let limits = async {
                if asks_limits { connector.limits().await } else { RelayLimits::default() }
            };
            let (opened, limits) = tokio::join!(connector.open(), limits);
            let reason = match opened {
                Ok(socket) => {
                    let wall = Timestamp(UNIX_EPOCH.elapsed().unwrap_or_default().as_secs());
                    let connected = vec![Input::Connected { wall, limits }];
                    if events.send(connected).await.is_err() {
                        return;
                    }
                    serve(socket, events.clone(), to_write, pings).await
                }
                Err(error) => plain(&error.to_string()),
            };
            _ = events.send(vec![Input::Disconnected { reason }]).await;
        };
        self.events = Some(happening);
        self.outgoing = Some(outgoing);
        self.task = Some(AbortOnDropHandle::new(tokio::spawn(task)));
    }

    /// The next inputs. Pending while messages are not wanted and the connection is up.
    pub async fn next(&mut self, wants_messages: bool) -> Vec<Input> {
        let Some(events) = &mut self.events else { return std::future::pending().await };
        if self.is_up && !wants_messages {
            return std::future::pending().await;
        }
        let lost = || vec![Input::Disconnected { reason: "the connection is lost".to_owned() }];
        let inputs = events.recv().await.unwrap_or_else(lost);
        self.is_up = !matches!(inputs[..], [Input::Disconnected { .. }]);
        if !self.is_up {
            self.events = None;
            self.outgoing = None;
        }
        inputs
    }

    pub fn send(&self, text: String) {
        // If the connection has just ended, the next input says so.
        _ = self.outgoing.as_ref().map(|outgoing| outgoing.send(Outgoing::Text(text)));
    }

    /// Closes the connection in order, if the relay allows it in time.
    pub async fn close(&mut self) {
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

/// Reads and writes until either ends. Returns the reason.
async fn serve(
    socket: Socket,
    events: mpsc::Sender<Vec<Input>>,
    to_write: mpsc::UnboundedReceiver<Outgoing>,
    pings: mpsc::UnboundedSender<Outgoing>,
) -> String {
    // Two tasks, so that parsing and masking can use two cores.
    let (pinged, to_answer) = watch::channel(Vec::new());
    let writer = Writer { stream: socket.write, buffer: Vec::new() };
    let mut writing = AbortOnDropHandle::new(tokio::spawn(write(writer, to_write, to_answer)));
    let mut reading =
        AbortOnDropHandle::new(tokio::spawn(read(socket.read, events, pings, pinged)));
    let reason = tokio::select! {
        reason = &mut reading => reason,
        reason = &mut writing => reason,
    };
    reason.unwrap_or_else(|_| "a task of the connection failed".to_owned())
}

async fn read(
    mut stream: Box<dyn AsyncRead + Send + Unpin>,
    events: mpsc::Sender<Vec<Input>>,
    pings: mpsc::UnboundedSender<Outgoing>,
    pinged: watch::Sender<Vec<u8>>,
) -> String {
    let mut decoder = Decoder::new(Role::Client, MESSAGE_BYTES_MAX);
    let mut buffer = vec![0; FIRST_READ_BYTES];
    let mut parser = EventParser::new();
    let mut is_pinged = false;
    loop {
        let read = match timeout(SILENCE_MAX, stream.read(&mut buffer)).await {
            Ok(Ok(0)) => return "hung up".to_owned(),
            Ok(Ok(read)) => read,
            Ok(Err(error)) => return format!("the connection broke: {error}"),
            Err(_) if is_pinged => return "it is silent".to_owned(),
            Err(_) => {
                is_pinged = true;
                _ = pings.send(Outgoing::Ping);
                continue;
            }
        };
        is_pinged = false;
        let (mut batch, mut closed) = (Vec::new(), None);
        let decoded = decoder.decode(&mut buffer[..read], |message| match message {
            Message::Text(text) => batch.push(parse(text, &mut parser)),
            Message::Ping(payload) => _ = pinged.send_replace(payload.to_vec()),
            Message::Close(code, reason) => {
                let reason = plain(&String::from_utf8_lossy(reason));
                closed = Some(format!("closed by the upstream: {code} {reason}"));
            }
            Message::Binary(_) | Message::Compressed { .. } | Message::Pong => {}
        });
        if !batch.is_empty() && events.send(batch).await.is_err() {
            return "nobody reads any more".to_owned();
        }
        if let Some(reason) = closed.or(decoded.err().map(|error| error.to_string())) {
            return reason;
        }
        if read == buffer.len() {
            buffer.resize(READ_BYTES, 0);
        }
    }
}

fn parse(text: &[u8], parser: &mut EventParser) -> Input {
    let parsed = match simdutf8::basic::from_utf8(text) {
        Ok(text) => FromRelay::parse(text, parser),
        Err(_) => Err("a message is not UTF-8".to_owned()),
    };
    match parsed {
        Ok(mut message) => {
            if let FromRelay::Ok { text, .. }
            | FromRelay::Closed { text, .. }
            | FromRelay::Notice { text }
            | FromRelay::NegErr { text, .. } = &mut message
                && !text.is_empty()
            {
                *text = plain(text).into();
            }
            Input::Received(message)
        }
        Err(error) => Input::Unreadable(plain(&error)),
    }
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
    buffer: Vec<u8>,
}

impl Writer {
    fn push(&mut self, opcode: Opcode, payload: &[u8]) {
        push_masked(&mut self.buffer, opcode, payload);
    }

    async fn flush(&mut self) -> Result<(), String> {
        let writing = async {
            self.stream.write_all(&self.buffer).await?;
            self.stream.flush().await
        };
        let written = timeout(WRITE_STALL_MAX, writing).await;
        written
            .map_err(|_| "it takes nothing".to_owned())?
            .map_err(|error| format!("the connection broke: {error}"))?;
        self.buffer.clear();
        self.buffer.shrink_to(WRITE_BYTES_KEPT);
        Ok(())
    }
}

async fn write(
    mut writer: Writer,
    mut to_write: mpsc::UnboundedReceiver<Outgoing>,
    mut pinged: watch::Receiver<Vec<u8>>,
) -> String {
    loop {
        let mut next = tokio::select! {
            outgoing = to_write.recv() => match outgoing {
                Some(outgoing) => Some(outgoing),
                None => return "closed".to_owned(),
            },
            // An answer to the latest ping answers those before it (RFC 6455, 5.5.3).
            Ok(()) = pinged.changed() => {
                writer.push(Opcode::Pong, &pinged.borrow_and_update());
                None
            }
        };
        while let Some(outgoing) = next {
            match outgoing {
                Outgoing::Text(text) => writer.push(Opcode::Text, text.as_bytes()),
                Outgoing::Ping => writer.push(Opcode::Ping, &[]),
                Outgoing::Close => {
                    writer.push(Opcode::Close, &NORMAL_CLOSURE.to_be_bytes());
                    if writer.flush().await.is_ok() {
                        _ = writer.stream.shutdown().await;
                    }
                    return "closed".to_owned();
                }
            }
            let is_full = writer.buffer.len() >= WRITE_BYTES;
            next = if is_full { None } else { to_write.try_recv().ok() };
        }
        if let Err(reason) = writer.flush().await {
            return reason;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
