//! Malicious upstreams: their messages are sanitised for display, their floods use bounded memory,
//! and clients are still served.

use std::io::Write;
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

use serde_json::{Value, json};
use tokio_tungstenite::tungstenite;
use zeolite_testkit::{Factory, await_progress, eventually, peak_memory_bytes};

use crate::fake_relay::{Behaviour, FakeRelay};
use crate::support::{BASE, Mirror, Relay, ids_at, notes, publish};

/// The web UI and the log show only an upstream's host and port, and its messages cannot inject log
/// lines, terminal escapes or HTML.
#[test]
fn secrets_and_control_characters_are_not_shown() {
    let evil = "blocked: no\n2026-12-17 INFO fake\u{1b}[31m\u{202e}<script>alert(1)</script>";
    let upstream = FakeRelay::start(Behaviour { neg_error: Some(evil), ..Behaviour::default() });
    let url = format!("{}/paid/SECRET?key=SECRET", upstream.url);
    let host = upstream.url.trim_start_matches("ws://");
    let relay = Relay::start(&format!("[[mirror]]\nurl = \"{url}\"\nmode = \"negentropy\"\n"));
    eventually("the refusal is in the log", || relay.log().contains("alert"));
    let (page, log, metrics) = (relay.get("/", ""), relay.log(), relay.metrics());
    assert!(page.contains(host) && metrics.contains(host), "{page}");
    assert!(!page.contains("alert(1)"), "an upstream could repeat its secret: {page}");
    let ran = Mirror::new().run(&url, "--once --mode negentropy");
    for shown in [&page, &log, &metrics, &ran.stderr, &ran.stdout] {
        assert!(!shown.contains("SECRET"), "{shown}");
        assert!(!shown.contains(['\u{1b}', '\u{202e}']), "{shown}");
        assert!(!shown.lines().any(|line| line.starts_with("2026-12-17 INFO fake")), "{shown}");
    }
}

/// Peak memory allowed for a relay that one upstream floods. The measured peak is 50 MB.
const MEMORY_BYTES_MAX: u64 = 100 << 20;

/// Generates the next WebSocket frames, given the subscription id.
type FrameGenerator = Box<dyn FnMut(&str) -> Vec<u8> + Send>;

/// The bytes that an upstream sends without end after the first request.
struct Flood {
    next: FrameGenerator,
    /// The number of bytes that the relay must survive.
    bytes: usize,
}

fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
    let mut frame = vec![first, 127];
    frame.extend_from_slice(&(payload.len() as u64).to_be_bytes());
    frame.extend_from_slice(payload);
    frame
}

fn text_frame(message: &Value) -> Vec<u8> {
    frame(0x81, message.to_string().as_bytes())
}

/// An upstream that floods every client after a request, and reads nothing meanwhile. Returns its URL and
/// the number of bytes that it sent.
fn start_flooding_upstream(flood: Flood) -> (String, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("ws://{}", listener.local_addr().expect("it is bound"));
    let sent = Arc::new(AtomicUsize::new(0));
    let (counted, flood) = (Arc::clone(&sent), Arc::new(Mutex::new(flood)));
    thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            let (counted, flood) = (Arc::clone(&counted), Arc::clone(&flood));
            thread::spawn(move || send_flood(stream, &flood, &counted));
        }
    });
    (url, sent)
}

fn send_flood(stream: TcpStream, flood: &Mutex<Flood>, sent: &AtomicUsize) {
    // NIP-11 requests fail the WebSocket handshake, and are dropped.
    let Ok(mut socket) = tungstenite::accept(stream) else { return };
    let Ok(asked) = socket.read() else { return };
    let asked: Value = serde_json::from_str(asked.to_text().expect("text")).expect("JSON");
    let sub = asked[1].as_str().expect("a mirror begins with a REQ");
    let mut flood = flood.lock().expect("no thread failed");
    while sent.load(Ordering::Relaxed) < flood.bytes {
        let bytes = (flood.next)(sub);
        if socket.get_mut().write_all(&bytes).is_err() {
            return;
        }
        sent.fetch_add(bytes.len(), Ordering::Relaxed);
    }
}

/// Asserts that a relay survives the flood within the memory limit, and still serves clients.
#[track_caller]
fn check_survives_flood(name: &str, flood: Flood) {
    let wanted = flood.bytes;
    let (url, sent) = start_flooding_upstream(flood);
    let relay = Relay::start(&format!("[[mirror]]\nurl = \"{url}\"\n"));
    await_progress(name, || wanted.saturating_sub(sent.load(Ordering::Relaxed)) as u64);
    let note = notes(71, BASE, 1);
    publish(&relay.url, &note);
    assert_eq!(ids_at(&relay.url).len(), 1, "{name}");
    if let Some(held) = peak_memory_bytes(relay.pid()) {
        assert!(held < MEMORY_BYTES_MAX, "{name}: {} MB", held >> 20);
    }
}

#[test]
fn floods_of_notices_cost_bounded_memory() {
    let long = "x".repeat(15 << 20);
    let notice = text_frame(&json!(["NOTICE", long]));
    check_survives_flood(
        "huge notices",
        Flood { next: Box::new(move |_| notice.clone()), bytes: 300 << 20 },
    );
    let notices = text_frame(&json!(["NOTICE", "no\n"])).repeat(1000);
    check_survives_flood(
        "many notices",
        Flood { next: Box::new(move |_| notices.clone()), bytes: 20 << 20 },
    );
}

#[test]
fn floods_of_frames_cost_bounded_memory() {
    let pings = [0x89, 1, b'x'].repeat(10_000);
    check_survives_flood(
        "pings",
        Flood { next: Box::new(move |_| pings.clone()), bytes: 30 << 20 },
    );
    let fragment = frame(0x00, &[b'x'; 1 << 16]);
    let mut is_begun = false;
    let fragments = move |_: &str| match std::mem::replace(&mut is_begun, true) {
        true => fragment.clone(),
        false => frame(0x01, b"x"),
    };
    check_survives_flood(
        "a message without end",
        Flood { next: Box::new(fragments), bytes: 16 << 20 },
    );
}

#[test]
fn floods_of_events_cost_bounded_memory() {
    for (name, is_asked) in [("forged events", true), ("events nobody asked for", false)] {
        let mut factory = Factory::unsigned(72);
        let mut at = 0;
        let events = move |sub: &str| {
            at += 1;
            let event = factory.note(0, BASE + at, &".".repeat(3000));
            text_frame(&json!(["EVENT", if is_asked { sub } else { "nobody" }, event]))
        };
        check_survives_flood(name, Flood { next: Box::new(events), bytes: 40 << 20 });
    }
}

#[test]
fn redirects_are_not_followed() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let target = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let (from, to) = (listener.local_addr().expect("bound"), target.local_addr().expect("bound"));
    target.set_nonblocking(true).expect("a flag can be set");
    thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            let head =
                format!("HTTP/1.1 301 Moved\r\nLocation: ws://{to}/\r\nContent-Length: 0\r\n\r\n");
            _ = std::io::Read::read(&mut stream, &mut [0; 4096]);
            _ = stream.write_all(head.as_bytes());
        }
    });
    let ran = Mirror::new().run(&format!("ws://{from}"), "--once --timeout 1");
    assert!(ran.stderr.contains("301"), "{ran:?}");
    assert!(target.accept().is_err(), "somebody came");
}
