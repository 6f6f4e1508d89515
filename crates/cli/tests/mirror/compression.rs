//! The mirror uses `permessage-deflate` on slow links but not on fast ones, and decompresses in
//! bounded memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use flate2::{Compress, FlushCompress};
use serde_json::{Value, json};
use tokio::io::{self, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::sleep;
use zeolite_client::{Connection, Incoming};
use zeolite_proto::FromRelay;
use zeolite_testkit::ids_of;

use crate::support::{BASE, Mirror, Relay, ids_at, notes, publish};
use crate::tcp_server::{RequestHead, TcpServer, block_on, connect, connector, respond};

const TEXT: u8 = 0x81;
const COMPRESSED_TEXT: u8 = 0xc1;
const COMPRESSED_BINARY: u8 = 0xc2;

fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
    [&[first, 127][..], &(payload.len() as u64).to_be_bytes(), payload].concat()
}

fn notice(text: &str) -> Vec<u8> {
    json!(["NOTICE", text]).to_string().into_bytes()
}

/// An independent deflate encoder that keeps its window across messages (context takeover).
struct SlidingWindow(Compress);

impl SlidingWindow {
    fn new() -> Self {
        Self(Compress::new(flate2::Compression::default(), false))
    }

    fn frame(&mut self, first: u8, message: &[u8]) -> Vec<u8> {
        let mut payload = Vec::with_capacity(message.len() + 1000);
        self.0.compress_vec(message, &mut payload, FlushCompress::Sync).expect("there is room");
        frame(first, payload.strip_suffix(&[0, 0, 0xff, 0xff]).expect("a flush ends so"))
    }
}

/// Connects to a relay that accepts compression, sends `frames` and hangs up. Returns the batches of
/// notices that arrive, and why the connection ends.
fn receive(frames: Vec<u8>) -> (Vec<Vec<String>>, String) {
    let server = TcpServer::start(move |mut client, _| {
        let frames = frames.clone();
        async move {
            let head = RequestHead::read(&mut client).await?;
            let accepted =
                head.upgrade_response("Sec-WebSocket-Extensions: permessage-deflate\r\n");
            client.write_all(&[accepted.as_bytes(), &frames].concat()).await
        }
    });
    let mut connection = Connection::new(connector(&server.url()), false);
    block_on(async {
        connect(&mut connection).await.expect("it accepts");
        let mut batches = Vec::new();
        loop {
            let mut batch = Vec::new();
            for input in connection.next(true).await {
                match input {
                    Incoming::Received(FromRelay::Notice { text }) => batch.push(text.to_string()),
                    Incoming::Disconnected { reason } => return (batches, reason),
                    other => panic!("{other:?}"),
                }
            }
            batches.push(batch);
        }
    })
}

#[test]
fn messages_compressed_with_context_takeover_arrive_in_order() {
    let mut window = SlidingWindow::new();
    let mut frames = Vec::new();
    let mut expected = Vec::new();
    for nth in 0..3000 {
        let text = format!("nearly the same words as in the message before, {nth}");
        match nth % 7 {
            3 => frames.extend(frame(TEXT, &notice(&text))),
            5 => {
                frames.extend(window.frame(COMPRESSED_BINARY, &notice(&text)));
                continue;
            }
            _ => frames.extend(window.frame(COMPRESSED_TEXT, &notice(&text))),
        }
        expected.push(text);
    }
    assert_eq!(receive(frames).0.concat(), expected);
}

#[test]
fn message_that_inflates_beyond_the_limit_ends_the_connection() {
    let mut window = SlidingWindow::new();
    let small = window.frame(COMPRESSED_TEXT, &notice("before"));
    let bomb = window.frame(COMPRESSED_TEXT, &notice(&"x".repeat(17 << 20)));
    let (batches, reason) = receive([small, bomb].concat());
    assert_eq!(batches, [["before"]]);
    assert!(reason.contains("more than 16777216 bytes"), "{reason}");
}

#[test]
fn large_messages_of_one_read_are_inflated_one_at_a_time() {
    let bomb = SlidingWindow::new().frame(COMPRESSED_TEXT, &notice(&"x".repeat(1 << 20)));
    let (batches, _) = receive(bomb.repeat(20));
    assert_eq!(batches.iter().map(Vec::len).collect::<Vec<_>>(), [1; 20]);
}

#[test]
fn invalid_compressed_data_ends_the_connection() {
    let (_, reason) = receive(frame(COMPRESSED_TEXT, &[0xff; 9]));
    assert!(reason.contains("invalid compressed data"), "{reason}");
}

async fn copy_with_delay(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    bytes: &AtomicUsize,
) -> io::Result<()> {
    let mut buffer = vec![0; 1 << 20];
    loop {
        let read = from.read(&mut buffer).await?;
        if read == 0 {
            return to.shutdown().await;
        }
        bytes.fetch_add(read, Ordering::Relaxed);
        sleep(Duration::from_millis(10)).await;
        to.write_all(&buffer[..read]).await?;
    }
}

/// Mirrors 1,000 events over a link with a 20 ms round trip. Returns the bytes transferred in
/// direction `dir`.
fn bytes_on_slow_link(relay_config: &str, dir: &str) -> usize {
    let events: Vec<Value> = notes(92, BASE, 1000);
    let relay = Relay::start(relay_config);
    let mirror = Mirror::new();
    if dir == "down" {
        publish(&relay.url, &events);
    } else {
        let source = Relay::start("");
        publish(&source.url, &events);
        mirror.ok(&source.url, "--once");
    }
    let counts = Arc::new([AtomicUsize::new(0), AtomicUsize::new(0)]);
    let shared = Arc::clone(&counts);
    let addr = relay.addr;
    let line = TcpServer::start(move |client, _| {
        let counts = Arc::clone(&shared);
        async move {
            let (from_relay, to_relay) = TcpStream::connect(addr).await?.into_split();
            let (from_client, to_client) = client.into_split();
            let [down, up] = &*counts;
            tokio::try_join!(
                copy_with_delay(from_relay, to_client, down),
                copy_with_delay(from_client, to_relay, up)
            )?;
            Ok(())
        }
    });
    mirror.ok(&line.url(), &format!("--once --dir {dir}"));
    assert_eq!(mirror.ids(), ids_of(&events));
    assert_eq!(ids_at(&relay.url), ids_of(&events));
    counts[usize::from(dir == "up")].load(Ordering::Relaxed)
}

#[test]
fn high_latency_link_is_compressed_in_both_directions() {
    for dir in ["down", "up"] {
        let plain = bytes_on_slow_link("[server]\ncompression = false\n", dir);
        let compressed = bytes_on_slow_link("", dir);
        assert!(compressed < plain * 4 / 5, "{dir}: {compressed} of {plain} bytes");
    }
}

/// A low-latency relay that logs whether compression is offered, and then sends one long message at
/// less than 2 Mbit/s.
fn low_latency_low_bandwidth_relay() -> TcpServer {
    TcpServer::start(|mut client, log| async move {
        let mut head = RequestHead::read(&mut client).await?;
        while !head.is_upgrade() {
            respond(&mut client, "200 OK", "{}").await?;
            head = RequestHead::read(&mut client).await?;
        }
        log.record(head.header("sec-websocket-extensions").unwrap_or("no offer"));
        client.write_all(head.upgrade_response("").as_bytes()).await?;
        for piece in frame(TEXT, &[b' '; 15 << 20]).chunks(4000) {
            client.write_all(piece).await?;
            sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    })
}

#[test]
fn low_latency_link_is_compressed_only_if_its_bandwidth_is_low() {
    let server = low_latency_low_bandwidth_relay();
    let last_offer = || server.log().pop().expect("a connection was made");
    block_on(async {
        // Retry, because CPU load can inflate the measured latency and trigger compression.
        let mut connection = loop {
            let mut connection = Connection::new(connector(&server.url()), true);
            connect(&mut connection).await.expect("it accepts");
            if last_offer() == "no offer" {
                break connection;
            }
        };
        let inputs = connection.next(true).await;
        let [Incoming::Disconnected { reason }] = &inputs[..] else { panic!("{inputs:?}") };
        assert!(reason.contains("little bandwidth"), "{reason}");
        connect(&mut connection).await.expect("it accepts");
        assert!(last_offer().starts_with("permessage-deflate"));
    });
}
