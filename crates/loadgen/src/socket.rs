//! A low-overhead WebSocket client, with batched writes and one read buffer shared by all sockets.

mod auth;
mod deflater;

use std::cell::RefCell;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Poll, ready};
use std::time::{Duration, Instant};
use std::{fmt, io};

use anyhow::{Context, bail, ensure};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, ReadBuf};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;
use zeolite_proto::{Event, EventId};
use zeolite_websocket::{Decoder, Inflater, Message as Frame, Opcode, Role, push_masked};

use self::deflater::Deflater;
use crate::message::Message;

/// Long enough for SYN retransmissions after 1, 2, 4 and 8 seconds if the listen backlog is full.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// Maximum size of a received message. Relays normally send at most 1 MiB.
const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// Size of the read buffer, chosen to fit in the L2 cache.
const READ_BYTES: usize = 256 << 10;

thread_local! {
    /// Read buffer shared by this thread's sockets, to save memory with 15,000 idle connections.
    static READ_BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES]);
}

/// The relay under test, and how to connect to it.
#[derive(Clone, Debug)]
pub struct Target {
    pub url: String,
    /// The relay's PID if it runs locally, used only to read its resource usage from `/proc`.
    pub pid: Option<u32>,
    /// Idle timeout: a case is aborted if the relay makes no progress for this long.
    pub silence: Duration,
    compression: bool,
    is_browser: bool,
    host: String,
    path: String,
    address: SocketAddr,
}

impl Target {
    /// Resolves a `ws://HOST:PORT` URL, without connecting. `silence` is the idle timeout.
    pub fn new(url: &str, pid: Option<u32>, silence: Duration) -> anyhow::Result<Self> {
        // `wss://` is unsupported, as the results would mostly measure the TLS library.
        let rest = url.strip_prefix("ws://").context("expected a URL such as ws://HOST:PORT")?;
        let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
        let mut addresses = host.to_socket_addrs().with_context(|| host.to_owned())?;
        let address = addresses.next().context("the host has no address")?;
        let (url, host, path) = (url.to_owned(), host.to_owned(), path.to_owned());
        Ok(Self { url, pid, silence, compression: false, is_browser: false, host, path, address })
    }

    /// Sets whether connections offer `permessage-deflate`.
    pub fn with_compression(self, compression: bool) -> Self {
        Self { compression, ..self }
    }

    /// Imitates a browser: with compression on, sends its offer and compresses in [`Socket::send`].
    pub(crate) fn in_browser_mode(&self) -> Self {
        Self { is_browser: true, ..self.clone() }
    }

    /// Returns the result row's name: `case`, followed by `deflate` if compression is offered.
    pub(crate) fn case_name(&self, case: &str) -> String {
        if self.compression { format!("{case} deflate") } else { case.to_owned() }
    }

    /// Fetches an unlabelled Prometheus metric of a relay on this machine, if available.
    pub(crate) async fn metric(&self, name: &str) -> Option<f64> {
        let mut text = get_metrics(self.address).await?;
        if let Some(address) = metrics_address(&text).filter(|_| self.address.ip().is_loopback()) {
            text = get_metrics(address).await?;
        }
        text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
    }

    pub(crate) fn without_pid(&self) -> Self {
        Self { pid: None, ..self.clone() }
    }
}

async fn get_metrics(address: SocketAddr) -> Option<String> {
    let mut stream = TcpStream::connect(address).await.ok()?;
    let request = format!("GET /metrics HTTP/1.0\r\nHost: {address}\r\n\r\n");
    stream.write_all(request.as_bytes()).await.ok()?;
    let mut text = String::new();
    timeout(CONNECT_TIMEOUT, stream.read_to_string(&mut text)).await.ok()?.ok()?;
    Some(text)
}

/// The loopback address of zeolite's metrics, from its response to `/metrics` on the clients' port.
pub fn metrics_address(response: &str) -> Option<SocketAddr> {
    let (_, url) = response.split_once("metrics are served at http://")?;
    let address: SocketAddr = url.split_once('/')?.0.parse().ok()?;
    address.ip().is_loopback().then_some(address)
}

/// The relay's response to one `REQ`, up to its `EOSE`.
#[derive(Debug, Default)]
pub(crate) struct QueryResponse {
    /// Event ids, in the order received.
    pub(crate) ids: Vec<EventId>,
    /// Time from sending the request to receiving the first event.
    pub(crate) first_event_latency: Option<Duration>,
    /// Time from sending the request to receiving `EOSE`.
    pub(crate) latency: Duration,
    /// Bytes received on the wire, including WebSocket framing and after any compression.
    pub(crate) bytes: usize,
}

#[derive(Debug)]
pub(crate) struct CountResponse {
    pub(crate) events: u64,
    /// Time from sending the request to receiving the count.
    pub(crate) latency: Duration,
}

/// The error for a request that the relay rejected with `CLOSED` or `NEG-ERR`.
#[derive(Debug)]
pub(crate) struct RequestRejected {
    pub(crate) request: String,
    pub(crate) reason: String,
    /// Event ids received before the rejection.
    pub(crate) ids: Vec<EventId>,
}

impl fmt::Display for RequestRejected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the relay refused {:.80}: {}", self.request, self.reason)
    }
}

pub(crate) struct Socket {
    read: OwnedReadHalf,
    sender: Sender,
    decoder: Decoder,
    inflater: Option<Inflater>,
    deflater: Option<Deflater>,
    silence: Duration,
    requests: u64,
    /// A NIP-42 challenge that has been received but not yet used.
    challenge: Option<String>,
    /// Whether compression was offered and the relay did not agree.
    pub(crate) was_compression_declined: bool,
}

impl Socket {
    /// Connects to the relay. On loopback, `source` selects one of many source IPs, because each
    /// has only about 28,000 ephemeral ports.
    pub(crate) async fn connect(target: &Target, source: usize) -> anyhow::Result<Self> {
        let connecting = timeout(CONNECT_TIMEOUT, Self::open(target, source));
        connecting.await.context("the relay did not accept the connection in time")?
    }

    async fn open(target: &Target, source: usize) -> anyhow::Result<Self> {
        let socket = match target.address.ip() {
            IpAddr::V4(ip) => {
                let socket = TcpSocket::new_v4()?;
                if ip.is_loopback() && source > 0 {
                    socket.bind((source_address(std::process::id(), source), 0).into())?;
                }
                socket
            }
            IpAddr::V6(_) => TcpSocket::new_v6()?,
        };
        let mut stream = socket.connect(target.address).await?;
        stream.set_nodelay(true)?;
        let offer = if !target.compression {
            ""
        } else if target.is_browser {
            "Sec-WebSocket-Extensions: permessage-deflate; client_max_window_bits\r\n"
        } else {
            "Sec-WebSocket-Extensions: permessage-deflate\r\n"
        };
        let request = format!(
            "GET /{} HTTP/1.1\r\nHost: {}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n{offer}\
             Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\r\n",
            target.path, target.host
        );
        stream.write_all(request.as_bytes()).await?;
        let mut response = Vec::with_capacity(512);
        let end = loop {
            if let Some(end) = response.windows(4).position(|bytes| bytes == b"\r\n\r\n") {
                break end + 4;
            }
            ensure!(stream.read_buf(&mut response).await? > 0, "the relay hung up");
        };
        let mut decoder =
            Decoder::new(Role::Client, MESSAGE_BYTES_MAX).with_compression(target.compression);
        let mut inflater = target.compression.then(Inflater::default);
        let mut challenge = None;
        decode(&mut decoder, &mut inflater, &mut response[end..], |frame| {
            if let Frame::Text(text) = frame
                && let Message::Auth(text) = Message::parse(text)
            {
                challenge = Some(text);
            }
        })?;
        let head = String::from_utf8_lossy(&response[..end]);
        let line = head.lines().next().unwrap_or_default();
        ensure!(line.starts_with("HTTP/1.1 101"), "the upgrade was refused: {line:?}");
        let (read, write) = stream.into_split();
        Ok(Self {
            read,
            sender: Sender(Arc::new((write, Mutex::default()))),
            decoder,
            inflater,
            deflater: if target.is_browser { Deflater::from_handshake(&head)? } else { None },
            silence: target.silence,
            requests: 0,
            challenge,
            was_compression_declined: target.compression && !head.contains("permessage-deflate"),
        })
    }

    /// The connection's write half, which can be cloned for other threads.
    pub(crate) fn sender(&self) -> &Sender {
        &self.sender
    }

    /// Sends a message, compressed if negotiated in browser mode. Returns the frame size in bytes.
    pub(crate) async fn send(&mut self, text: &str) -> anyhow::Result<usize> {
        let mut frame = Vec::new();
        match &mut self.deflater {
            Some(deflater) => {
                push_masked(&mut frame, Opcode::CompressedText, &deflater.compress(text)?);
            }
            None => push_masked(&mut frame, Opcode::Text, text.as_bytes()),
        }
        self.sender.send_buffer().extend_from_slice(&frame);
        self.sender.flush().await?;
        Ok(frame.len())
    }

    /// Reads from the socket once, and calls `on` with each complete message and its arrival time.
    /// Responds to pings. Returns the number of bytes read.
    pub(crate) async fn read(
        &mut self,
        mut on: impl FnMut(Message<'_>, Instant),
    ) -> anyhow::Result<usize> {
        let Self { read, sender, decoder, inflater, .. } = self;
        std::future::poll_fn(|context| {
            READ_BUFFER.with_borrow_mut(|buffer| {
                let mut buffer = ReadBuf::new(buffer);
                ready!(Pin::new(&mut *read).poll_read(context, &mut buffer))?;
                let (now, bytes) = (Instant::now(), buffer.filled_mut());
                let length = bytes.len();
                let mut end = if length > 0 { Ok(length) } else { Err("the relay hung up".into()) };
                decode(decoder, inflater, bytes, |frame| match frame {
                    Frame::Text(text) => on(Message::parse(text), now),
                    Frame::Ping(payload) => {
                        push_masked(&mut sender.send_buffer(), Opcode::Pong, payload);
                        if let Err(error) = sender.try_flush() {
                            end = Err(error.to_string());
                        }
                    }
                    Frame::Close(code, _) => {
                        end = Err(format!("the relay closed with code {code}"))
                    }
                    Frame::Binary(_) | Frame::Compressed { .. } | Frame::Pong => {}
                })?;
                Poll::Ready(end.map_err(anyhow::Error::msg))
            })
        })
        .await
    }

    /// Sends a message and reads until `on` returns true. Discards further messages in the last
    /// read, such as live events after `EOSE`. Returns the number of bytes read.
    pub(crate) async fn request(
        &mut self,
        text: &str,
        mut on: impl FnMut(Message<'_>, Duration) -> bool,
    ) -> anyhow::Result<usize> {
        let (begin, silence, mut bytes) = (Instant::now(), self.silence, 0);
        self.sender.send(text).await?;
        let (mut is_done, mut notice) = (false, None);
        while !is_done {
            let reading = self.read(|message, now| match message {
                Message::Notice(text) => notice = Some(text),
                message => is_done = is_done || on(message, now - begin),
            });
            let Ok(read) = timeout(silence, reading).await else {
                // Include any `NOTICE`, since some relays reject a request with nothing else.
                let notice = notice.map_or(String::new(), |notice| format!(" but {notice:?}"));
                bail!("no answer to {text:.80}{notice}");
            };
            bytes += read?;
            // strfry 1.0 responds to `COUNT` with this notice.
            if let Some(notice) = notice.take_if(|text| text.ends_with("unknown cmd")) {
                bail!("unsupported: the relay says {notice:?}");
            }
        }
        Ok(bytes)
    }

    /// Sends a `REQ` and calls `on_event` for each event until `EOSE`. The subscription stays open.
    pub(crate) async fn subscribe(
        &mut self,
        filter: &str,
        mut on_event: impl FnMut(EventId, &str),
    ) -> anyhow::Result<QueryResponse> {
        self.requests += 1;
        let id = self.requests.to_string();
        let (mut response, mut rejection) = (QueryResponse::default(), None);
        let text = format!(r#"["REQ","{id}",{filter}]"#);
        let pending_response = self.request(&text, |message, elapsed| match message {
            Message::Event(sub, event, json) if sub == id => {
                response.first_event_latency.get_or_insert(elapsed);
                response.ids.push(event);
                on_event(event, json);
                false
            }
            Message::Eose(sub) if sub == id => {
                response.latency = elapsed;
                true
            }
            Message::Closed(sub, reason) if sub == id => {
                rejection = Some(reason);
                true
            }
            _ => false,
        });
        response.bytes = pending_response.await?;
        match rejection {
            Some(reason) => {
                bail!(RequestRejected { request: filter.to_owned(), reason, ids: response.ids })
            }
            None => Ok(response),
        }
    }

    /// Sends a `REQ`, collects the stored events, and closes the subscription.
    pub(crate) async fn fetch(&mut self, filter: &str) -> anyhow::Result<QueryResponse> {
        let response = self.subscribe(filter, |_, _| {}).await?;
        self.close().await?;
        Ok(response)
    }

    /// Sends a `COUNT` request (NIP-45) and waits for the result.
    pub(crate) async fn count(&mut self, filter: &str) -> anyhow::Result<CountResponse> {
        let text = format!(r#"["COUNT","count",{filter}]"#);
        let mut outcome = Err(String::new());
        let counting = self.request(&text, |message, elapsed| {
            outcome = match message {
                Message::Count("count", events) => Ok((events, elapsed)),
                Message::Closed("count", reason) => Err(reason),
                _ => return false,
            };
            true
        });
        counting.await?;
        match outcome {
            Ok((events, latency)) => Ok(CountResponse { events, latency }),
            Err(reason) => bail!(RequestRejected { request: text, reason, ids: Vec::new() }),
        }
    }

    /// Closes the newest subscription.
    pub(crate) async fn close(&mut self) -> io::Result<()> {
        self.sender.send(&format!(r#"["CLOSE","{}"]"#, self.requests)).await
    }
}

/// Decodes the WebSocket messages in `bytes`, inflating them if needed, and passes them to `each`.
fn decode(
    decoder: &mut Decoder,
    inflater: &mut Option<Inflater>,
    bytes: &mut [u8],
    mut each: impl FnMut(Frame<'_>),
) -> anyhow::Result<()> {
    let mut inflated = Ok(());
    decoder.decode(bytes, |frame| match (frame, &mut *inflater) {
        (Frame::Compressed { payload, .. }, Some(inflater)) => {
            let text = inflater.inflate(payload, MESSAGE_BYTES_MAX);
            inflated = inflated.and(text.map(|text| each(Frame::Text(&text))));
        }
        _ => each(frame),
    })?;
    Ok(inflated?)
}

/// A connection's write half. Threads can share it, as whole frames are queued under one lock.
#[derive(Clone)]
pub(crate) struct Sender(Arc<(OwnedWriteHalf, Mutex<Vec<u8>>)>);

impl Sender {
    fn send_buffer(&self) -> MutexGuard<'_, Vec<u8>> {
        self.0.1.lock().expect("the lock is not poisoned")
    }

    /// Appends an `EVENT` message to the send buffer, without flushing.
    pub(crate) fn queue(&self, event: &Event) {
        push_masked(&mut self.send_buffer(), Opcode::Text, event.message().as_bytes());
    }

    /// Writes as much as possible without blocking. Returns true if the send buffer is empty.
    pub(crate) fn try_flush(&self) -> io::Result<bool> {
        let mut send_buffer = self.send_buffer();
        while !send_buffer.is_empty() {
            match self.0.0.try_write(&send_buffer) {
                Ok(written) => drop(send_buffer.drain(..written)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    pub(crate) async fn flush(&self) -> io::Result<()> {
        while !self.try_flush()? {
            self.0.0.writable().await?;
        }
        Ok(())
    }

    pub(crate) async fn send(&self, text: &str) -> io::Result<()> {
        push_masked(&mut self.send_buffer(), Opcode::Text, text.as_bytes());
        self.flush().await
    }
}

/// Picks a source IP from a per-process range, 127.N.0.0/16. Ports stay in TIME-WAIT for a minute,
/// so consecutive runs would exhaust them if they shared an IP.
fn source_address(pid: u32, source: usize) -> Ipv4Addr {
    let first = Ipv4Addr::new(127, (1 + pid % 251) as u8, 0, 1);
    Ipv4Addr::from(u32::from(first) + source as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_pids_get_distinct_source_ips() {
        let mut seen = std::collections::HashSet::new();
        for pid in 4_000..4_200 {
            for source in [1, 2, 10, 2_000] {
                let address = source_address(pid, source);
                assert!(address.is_loopback() && seen.insert(address), "{address}");
            }
        }
    }
}
