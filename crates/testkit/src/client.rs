//! HTTP and WebSocket test clients. They use tungstenite, so they share no code with the relay.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};

use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::{self, HandshakeError, Message, WebSocket};

use crate::{Factory, PATIENCE, await_progress, uninterrupted};

/// How many events [`WsClient::publish_all`] sends before reading their `OK`s.
const PUBLISH_BATCH_EVENTS: usize = 100;

/// A blocking relay client that panics on a missing or unexpected response. Use the methods that
/// return a `Result` if the relay may exit.
pub struct WsClient {
    pub socket: WebSocket<TcpStream>,
}

impl WsClient {
    #[track_caller]
    pub fn connect(url: &str) -> Self {
        Self::try_connect(url).expect("the relay listens")
    }

    pub fn try_connect(url: &str) -> tungstenite::Result<Self> {
        let address = url.trim_start_matches("ws://").trim_end_matches('/');
        Self::upgrade(url, TcpStream::connect(address)?)
    }

    /// Performs the WebSocket handshake on a connected socket.
    pub fn upgrade(
        request: impl IntoClientRequest,
        socket: TcpStream,
    ) -> tungstenite::Result<Self> {
        set_timeouts(&socket)?;
        // A handshake cannot resume after an interrupted read, so `peek` does the waiting.
        socket.set_nonblocking(true)?;
        let mut handshake = tungstenite::client(request, socket);
        loop {
            match handshake {
                Ok((socket, _)) => {
                    socket.get_ref().set_nonblocking(false)?;
                    return Ok(Self { socket });
                }
                Err(HandshakeError::Failure(error)) => return Err(error),
                Err(HandshakeError::Interrupted(pending)) => {
                    await_readable(pending.get_ref().get_ref())?;
                    handshake = pending.handshake();
                }
            }
        }
    }

    /// The next message of any type. Retries as [`uninterrupted`] does.
    pub fn read(&mut self) -> tungstenite::Result<Message> {
        loop {
            match self.socket.read() {
                Err(tungstenite::Error::Io(error)) if error.kind() == ErrorKind::Interrupted => {}
                result => return result,
            }
        }
    }

    #[track_caller]
    pub fn send(&mut self, message: &Value) {
        self.socket.send(Message::text(message.to_string())).expect("the relay reads");
    }

    /// Sends the messages with a single flush, so that the relay receives them together.
    #[track_caller]
    pub fn send_all(&mut self, messages: &[Value]) {
        for message in messages {
            self.socket.write(Message::text(message.to_string())).expect("the relay reads");
        }
        self.socket.flush().expect("the relay reads");
    }

    #[track_caller]
    pub fn recv_text(&mut self) -> String {
        self.try_recv_text().expect("the relay answers")
    }

    fn try_recv_text(&mut self) -> tungstenite::Result<String> {
        loop {
            if let Message::Text(text) = self.read()? {
                return Ok(text.to_string());
            }
        }
    }

    #[track_caller]
    pub fn recv(&mut self) -> Value {
        parse(&self.recv_text())
    }

    /// Returns the next message, skipping `AUTH` challenges, which can arrive at any time (NIP-42).
    #[track_caller]
    pub fn answer(&mut self) -> Value {
        loop {
            match self.recv() {
                message if message[0] == "AUTH" => {}
                message => return message,
            }
        }
    }

    #[track_caller]
    pub fn expect(&mut self, message: Value) {
        assert_eq!(self.recv(), message);
    }

    /// Publishes an event, which must be accepted.
    #[track_caller]
    pub fn publish(&mut self, event: &Value) {
        self.publish_all(std::slice::from_ref(event));
    }

    /// Publishes events, and asserts that each gets `OK true`, in order.
    #[track_caller]
    pub fn publish_all(&mut self, events: &[Value]) {
        for part in events.chunks(PUBLISH_BATCH_EVENTS) {
            self.send_all(&part.iter().map(|event| json!(["EVENT", event])).collect::<Vec<_>>());
            for event in part {
                assert_eq!(self.answer(), json!(["OK", event["id"], true, ""]));
            }
        }
    }

    /// Publishes an event. Returns whether it was accepted, and the message in its `OK`.
    pub fn try_publish(&mut self, event: &Value) -> tungstenite::Result<(bool, String)> {
        self.socket.send(Message::text(json!(["EVENT", event]).to_string()))?;
        loop {
            let answer = parse(&self.try_recv_text()?);
            if answer[0] == "OK" && answer[1] == event["id"] {
                let text = answer[3].as_str().expect("an OK has a text");
                return Ok((answer[2] == true, text.to_owned()));
            }
        }
    }

    /// Opens a subscription and returns the events received before `EOSE`.
    #[track_caller]
    pub fn query(&mut self, sub: &str, filter: &Value) -> Vec<Value> {
        self.send(&json!(["REQ", sub, filter]));
        self.until_eose(sub)
    }

    #[track_caller]
    pub fn until_eose(&mut self, sub: &str) -> Vec<Value> {
        let mut events = Vec::new();
        loop {
            let mut message = self.recv();
            assert_eq!(message[1], sub, "{message}");
            match message[0].as_str() {
                Some("EVENT") => events.push(message[2].take()),
                Some("EOSE") => return events,
                _ => panic!("unexpected {message}"),
            }
        }
    }

    /// Requests a private kind to trigger an `AUTH` challenge, and returns the challenge.
    #[track_caller]
    pub fn challenge(&mut self) -> String {
        self.send(&json!(["REQ", "private", {"kinds": [1, 1059], "ids": []}]));
        let challenge = self.recv();
        assert_eq!(challenge[0], "AUTH", "{challenge}");
        assert_eq!(self.recv()[1], "private");
        self.send(&json!(["CLOSE", "private"]));
        challenge[1].as_str().expect("a challenge is text").to_owned()
    }

    #[track_caller]
    pub fn login(&mut self, factory: &mut Factory, author: usize, challenge: &str) {
        let relay = self.socket.get_ref().peer_addr().expect("it is connected");
        let login = factory.login(author, &format!("ws://{relay}/"), challenge);
        self.send(&json!(["AUTH", login]));
        self.expect(json!(["OK", login["id"], true, ""]));
    }

    #[track_caller]
    pub fn close_code(&mut self) -> u16 {
        loop {
            match self.read() {
                Ok(Message::Close(Some(close))) => return close.code.into(),
                Ok(_) => {}
                Err(error) => panic!("no close frame: {error}"),
            }
        }
    }
}

/// Waits until a non-blocking socket has more of the handshake to read.
fn await_readable(socket: &TcpStream) -> std::io::Result<()> {
    socket.set_nonblocking(false)?;
    if let Err(error) = uninterrupted(|| socket.peek(&mut [0])) {
        assert_ne!(error.kind(), ErrorKind::WouldBlock, "no answer to the handshake");
        return Err(error);
    }
    socket.set_nonblocking(true)
}

/// Sets read and write timeouts, so that a test can't hang, and disables Nagle's algorithm.
fn set_timeouts(socket: &TcpStream) -> std::io::Result<()> {
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(PATIENCE))?;
    socket.set_write_timeout(Some(PATIENCE))
}

#[track_caller]
fn parse(text: &str) -> Value {
    serde_json::from_str(text).expect("a relay speaks JSON")
}

/// The address of a relay, which may be a child process or run inside the test process.
#[derive(Clone, Debug)]
pub struct RelayEndpoint {
    pub addr: SocketAddr,
    pub url: String,
}

impl RelayEndpoint {
    pub fn new(addr: SocketAddr) -> Self {
        Self { addr, url: format!("ws://{addr}") }
    }

    #[track_caller]
    pub fn client(&self) -> WsClient {
        WsClient::connect(&self.url)
    }

    /// Opens a TCP connection without sending anything.
    #[track_caller]
    pub fn raw(&self) -> TcpStream {
        let socket = TcpStream::connect(self.addr).expect("the relay listens");
        set_timeouts(&socket).expect("a socket has options");
        socket
    }

    /// A socket after the WebSocket handshake, for frames that no client would send.
    #[track_caller]
    pub fn raw_websocket(&self) -> TcpStream {
        let mut socket = self.raw();
        let head = exchange(
            &mut socket,
            "GET / HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
             Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n",
        );
        assert!(head.starts_with("HTTP/1.1 101"), "{head}");
        socket
    }

    /// Sends a raw HTTP request, which must have `Connection: close`, and returns the response.
    #[track_caller]
    pub fn http(&self, request: &str) -> String {
        let mut socket = self.raw();
        socket.write_all(request.as_bytes()).expect("the relay reads");
        std::io::read_to_string(socket).expect("the relay answers")
    }

    /// Sends a GET request and returns the raw response. Each line of `headers` must end in CRLF.
    #[track_caller]
    pub fn get(&self, path: &str, headers: &str) -> String {
        self.http(&format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{headers}\r\n"))
    }

    /// The relay's information document (NIP-11).
    #[track_caller]
    pub fn document(&self) -> Value {
        let answer = self.get("/", "Accept: application/nostr+json\r\n");
        let (_, body) = answer.split_once("\r\n\r\n").expect("an answer of HTTP");
        serde_json::from_str(body).expect("the document is JSON")
    }

    /// The address that serves the metrics. A relay's 404 names it; a mirror serves them itself.
    #[track_caller]
    pub fn monitor(&self) -> Self {
        let response = self.get("/metrics", "");
        if response.starts_with("HTTP/1.1 200") {
            return self.clone();
        }
        let url = response.split_once("http://").and_then(|(_, url)| url.split_once('/'));
        let addr = url.and_then(|(addr, _)| addr.parse().ok());
        Self::new(addr.unwrap_or_else(|| panic!("no metrics address in: {response}")))
    }

    /// The raw response to `/metrics`, from the address that serves it.
    #[track_caller]
    pub fn metrics(&self) -> String {
        self.monitor().get("/metrics", "")
    }

    /// The value of a series of `/metrics`, which must exist.
    #[track_caller]
    pub fn metric(&self, series: &str) -> u64 {
        self.find_metric(series).unwrap_or_else(|| panic!("there is no {series}"))
    }

    pub fn find_metric(&self, series: &str) -> Option<u64> {
        let page = self.metrics();
        let mut values =
            page.lines().filter_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
        values.next().map(|value| value.parse::<f64>().expect("a series has a number") as u64)
    }

    #[track_caller]
    pub fn await_metric(&self, series: &str, value: u64) {
        let distance = || self.find_metric(series).map_or(u64::MAX, |found| found.abs_diff(value));
        await_progress(&format!("{series} is {value}"), distance);
    }
}

/// Sends an HTTP request, and returns the response's status line and headers.
#[track_caller]
pub fn exchange(socket: &mut TcpStream, request: impl AsRef<[u8]>) -> String {
    socket.write_all(request.as_ref()).expect("the relay reads");
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        socket.read_exact(&mut byte).expect("the relay answers");
        head.push(byte[0]);
    }
    String::from_utf8(head).expect("a head is text")
}
