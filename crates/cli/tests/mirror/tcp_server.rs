//! Scriptable TCP servers on loopback, and helpers that connect the mirror's client to them.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{self, AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use zeolite_client::{Connection, Connector, Incoming, RelayAddress, RelayLimits};
use zeolite_testkit::PATIENCE;

/// A server that runs a handler for each connection. Dropping it closes all connections.
pub(crate) struct TcpServer {
    pub(crate) addr: SocketAddr,
    log: Log,
    _runtime: Runtime,
}

/// Entries recorded by a server's connection handlers, in order.
#[derive(Clone, Default)]
pub(crate) struct Log(Arc<Mutex<Vec<String>>>);

impl Log {
    /// Appends an entry and returns its index.
    pub(crate) fn record(&self, entry: impl Into<String>) -> usize {
        let mut entries = self.0.lock().expect("no thread failed");
        entries.push(entry.into());
        entries.len() - 1
    }
}

impl TcpServer {
    pub(crate) fn start<F>(serve: impl Fn(TcpStream, Log) -> F + Send + 'static) -> Self
    where
        F: Future<Output = io::Result<()>> + Send + 'static,
    {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime");
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a free port");
        let addr = listener.local_addr().expect("it is bound");
        let log = Log::default();
        let shared = log.clone();
        runtime.spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                _ = client.set_nodelay(true);
                tokio::spawn(serve(client, shared.clone()));
            }
        });
        Self { addr, log, _runtime: runtime }
    }

    pub(crate) fn url(&self) -> String {
        format!("ws://{}", self.addr)
    }

    pub(crate) fn log(&self) -> Vec<String> {
        self.log.0.lock().expect("no thread failed").clone()
    }
}

/// The head of an HTTP request.
pub(crate) struct RequestHead(pub(crate) String);

impl RequestHead {
    pub(crate) async fn read(client: &mut TcpStream) -> io::Result<Self> {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head.push(client.read_u8().await?.into());
        }
        Ok(Self(head))
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        let mut fields = self.0.lines().filter_map(|line| line.split_once(": "));
        fields.find(|(field, _)| field.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    }

    pub(crate) fn is_upgrade(&self) -> bool {
        self.header("upgrade").is_some()
    }

    /// Builds the 101 response. Each extra header in `headers` must end with CRLF.
    pub(crate) fn upgrade_response(&self, headers: &str) -> String {
        let key = self.header("sec-websocket-key").expect("an upgrade has a key");
        let accept = derive_accept_key(key.as_bytes());
        format!(
            "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
             Sec-WebSocket-Accept: {accept}\r\n{headers}\r\n"
        )
    }
}

/// Writes an HTTP response. `status` may be followed by header lines.
pub(crate) async fn respond(client: &mut TcpStream, status: &str, body: &str) -> io::Result<()> {
    let text = format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    client.write_all(text.as_bytes()).await
}

/// Sends `first` to the relay, then proxies between the client and the relay.
pub(crate) async fn forward(
    mut client: TcpStream,
    relay: SocketAddr,
    first: &str,
) -> io::Result<()> {
    let mut relay = TcpStream::connect(relay).await?;
    relay.write_all(first.as_bytes()).await?;
    io::copy_bidirectional(&mut client, &mut relay).await.map(drop)
}

pub(crate) fn block_on<T>(work: impl Future<Output = T>) -> T {
    let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async { tokio::time::timeout(PATIENCE, work).await.expect("it ends") })
}

pub(crate) fn connector(url: &str) -> Connector {
    let address = RelayAddress::parse(url).expect("a URL");
    Connector::new(address, None, PATIENCE).expect("it needs no certificates")
}

/// Tries to connect once. Returns the relay's limits, or the error message.
pub(crate) async fn connect(connection: &mut Connection) -> Result<RelayLimits, String> {
    connection.reconnect(Duration::ZERO);
    match connection.next(true).await.pop() {
        Some(Incoming::Connected { limits, .. }) => Ok(limits),
        Some(Incoming::Disconnected { reason }) => Err(reason),
        other => panic!("{other:?}"),
    }
}

/// Why a mirror's first attempt to connect fails.
#[track_caller]
pub(crate) fn connect_error(url: &str) -> String {
    block_on(connect(&mut Connection::new(connector(url), true))).expect_err("it cannot connect")
}
