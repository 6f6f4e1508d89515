//! `import --to` against relays that misbehave.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};

use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::Role;
use tokio_tungstenite::tungstenite::{Message, WebSocket};
use zeolite_testkit::{CommandOutput, Factory, TestDir, id_of, ids_of};

use crate::support::{TIME, test_dir};

type Socket = WebSocket<TcpStream>;

/// A mock relay that accepts WebSockets until dropped. Its NIP-11 document lists no limits.
struct MockRelay {
    address: SocketAddr,
    is_closed: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl MockRelay {
    fn start() -> (Self, mpsc::Receiver<Socket>) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        let is_closed = Arc::new(AtomicBool::new(false));
        let closed = Arc::clone(&is_closed);
        let (accepted, sockets) = mpsc::channel();
        let thread = thread::spawn(move || {
            let streams = listener.incoming().map_while(Result::ok);
            let streams = streams.take_while(|_| !closed.load(Ordering::SeqCst));
            for socket in streams.filter_map(handle_http) {
                _ = accepted.send(socket);
            }
        });
        (Self { address, is_closed, thread: Some(thread) }, sockets)
    }

    fn url(&self) -> String {
        format!("ws://{}", self.address)
    }
}

impl Drop for MockRelay {
    fn drop(&mut self) {
        self.is_closed.store(true, Ordering::SeqCst);
        let _wakes_the_thread = TcpStream::connect(self.address);
        _ = self.thread.take().map(JoinHandle::join);
    }
}

/// Completes a WebSocket handshake, or serves the NIP-11 document and returns `None`.
fn handle_http(mut stream: TcpStream) -> Option<Socket> {
    let lines = BufReader::new(&stream).lines().map_while(Result::ok);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    let mut headers = head.iter().filter_map(|line| line.split_once(": "));
    let Some((_, key)) = headers.find(|(name, _)| name.eq_ignore_ascii_case("sec-websocket-key"))
    else {
        _ = stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}");
        return None;
    };
    let accept = derive_accept_key(key.as_bytes());
    let answer = format!(
        "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\
         sec-websocket-accept: {accept}\r\n\r\n"
    );
    stream.write_all(answer.as_bytes()).expect("the import listens");
    Some(WebSocket::from_raw_socket(stream, Role::Server, None))
}

/// Serves one connection with each handler in turn, then stops listening.
fn fake_relay(connections: Vec<Box<dyn FnMut(Socket) + Send>>) -> (String, JoinHandle<()>) {
    let (listener, sockets) = MockRelay::start();
    let url = listener.url();
    let thread = thread::spawn(move || {
        for mut serve in connections {
            serve(sockets.recv().expect("the import connects"));
        }
        drop(listener);
    });
    (url, thread)
}

/// Returns the id of the next event, or `None` once the client disconnects.
fn read_event_id(socket: &mut Socket) -> Option<String> {
    loop {
        match socket.read().ok()? {
            Message::Text(text) => {
                let message: Value = serde_json::from_str(&text).expect("JSON");
                assert_eq!(message[0], "EVENT");
                return Some(message[1]["id"].as_str().expect("an id").to_owned());
            }
            Message::Close(_) => return None,
            _ => {}
        }
    }
}

fn send_ok(socket: &mut Socket, id: &str, accepted: bool, text: &str) {
    let message = json!(["OK", id, accepted, text]).to_string();
    socket.send(Message::text(message)).expect("the import listens");
}

fn dir_with_events(notes: u64) -> TestDir {
    let dir = test_dir();
    let mut factory = Factory::new(91);
    let notes: Vec<_> = (0..notes).map(|at| factory.note(0, TIME + at, "x")).collect();
    dir.write_lines("notes.ndjson", &notes);
    dir
}

/// The import reconnects and resends unacknowledged events, and retries rate-limited ones. Every
/// line is counted exactly once.
#[test]
fn lost_connections_and_rate_limits_lose_nothing() {
    let dir = dir_with_events(40);
    let break_after_ten = |mut socket: Socket| {
        for _ in 0..10 {
            let id = read_event_id(&mut socket).expect("an event");
            send_ok(&mut socket, &id, true, "");
        }
        // Wait for a pong before closing, to be sure that the client has received the `OK`s.
        socket.send(Message::Ping(vec![2].into())).expect("the import listens");
        while !socket.read().expect("a pong").is_pong() {}
    };
    let slow_at_first = |mut socket: Socket| {
        socket.send(Message::Ping(vec![1].into())).expect("the import listens");
        let mut answered = 0;
        while let Some(id) = read_event_id(&mut socket) {
            answered += 1;
            match answered {
                1..=3 => send_ok(&mut socket, &id, false, "rate-limited: slow down"),
                4 => send_ok(&mut socket, &id, false, "blocked: not here"),
                _ => send_ok(&mut socket, &id, true, "duplicate: seen"),
            }
        }
        assert_eq!(answered, 33);
    };
    let (url, relay) = fake_relay(vec![Box::new(break_after_ten), Box::new(slow_at_first)]);
    let ran = dir.run(&format!("import notes.ndjson --to {url}"));
    relay.join().expect("the relay saw what it expected");
    assert_eq!(ran.code, 3);
    ran.assert_counts(&[("read", 40), ("stored", 10), ("duplicate", 29), ("refused", 1)]);
    assert!(ran.stderr.contains("1 blocked: not here"), "{}", ran.stderr);
}

#[test]
fn import_fails_on_unreachable_relay() {
    let url = MockRelay::start().0.url();
    let ran = dir_with_events(5).run(&format!("import notes.ndjson --to {url}"));
    assert_eq!(ran.code, 1);
    assert!(ran.stderr.contains("cannot connect"), "{}", ran.stderr);
}

#[test]
fn transient_relay_error_is_retried() {
    let events = events_of_sizes([0; 40]);
    let (ran, seen) = import_into_mock(&events, |_, seen| match seen.messages {
        1 | 20 => MockResponse::Reject("error: could not save"),
        _ => MockResponse::Store,
    });
    assert_eq!((ran.code, seen.stored), (0, ids_of(&events)), "{ran:?}");
}

#[test]
fn lasting_relay_error_costs_only_its_own_lines() {
    let is_bad = |line: usize| (3..=20).contains(&line) || line == 40;
    let events = events_of_sizes((1..=40).map(|line| if is_bad(line) { 2_000 } else { 0 }));
    let (ran, seen) = import_into_mock(&events, |bytes, _| match bytes {
        2_000 => MockResponse::Reject("error: could not save"),
        _ => MockResponse::Store,
    });
    assert_eq!((ran.code, seen.stored.len()), (3, 21), "{ran:?}");
    assert!(ran.stderr.contains("19 error: could not save (line 3, line 4"), "{ran:?}");
}

#[test]
fn import_stops_if_the_relay_fails_for_every_event() {
    let events = events_of_sizes([0; 1_200]);
    let (ran, _) =
        import_into_mock(&events, |_, _| MockResponse::Reject("error: the disk is full"));
    assert!(ran.code == 1 && ran.stderr.contains("failed: error: the disk is full"), "{ran:?}");
}

/// How the mock relay responds to a message.
enum MockResponse {
    Store,
    Reject(&'static str),
    /// Sends this `NOTICE` instead of an `OK`.
    Notice(&'static str),
    Disconnect,
}

/// What the mock relay has received so far.
#[derive(Default)]
struct Received {
    connections: usize,
    messages: usize,
    stored: BTreeSet<String>,
}

/// Imports events into a mock relay. `react` picks a response, given each message's size.
fn import_into_mock(
    events: &[Value],
    mut react: impl FnMut(usize, &Received) -> MockResponse + Send + 'static,
) -> (CommandOutput, Received) {
    let (listener, sockets) = MockRelay::start();
    let relay = thread::spawn(move || {
        let mut seen = Received::default();
        for socket in sockets {
            serve(socket, &mut seen, &mut react);
        }
        seen
    });
    let dir = test_dir();
    dir.write_lines("events.ndjson", events);
    let ran = dir.run(&format!("import events.ndjson --to {}", listener.url()));
    drop(listener);
    (ran, relay.join().expect("the relay got only events"))
}

fn serve(
    mut socket: Socket,
    seen: &mut Received,
    react: &mut impl FnMut(usize, &Received) -> MockResponse,
) {
    seen.connections += 1;
    while let Ok(Message::Text(text)) = socket.read() {
        let id = id_of(&serde_json::from_str::<Value>(&text).expect("JSON")[1]);
        seen.messages += 1;
        let answer = match react(text.len(), seen) {
            MockResponse::Store if seen.stored.insert(id.clone()) => json!(["OK", id, true, ""]),
            MockResponse::Store => json!(["OK", id, true, "duplicate: seen"]),
            MockResponse::Reject(text) => json!(["OK", id, false, text]),
            MockResponse::Notice(text) => json!(["NOTICE", text]),
            MockResponse::Disconnect => return,
        };
        socket.send(Message::text(answer.to_string())).expect("the import listens");
    }
}

/// Generates events whose `EVENT` messages have these sizes. Zero means as small as possible.
fn events_of_sizes(sizes: impl IntoIterator<Item = usize>) -> Vec<Value> {
    let mut factory = Factory::new(92);
    let event = |(at, bytes): (usize, usize)| {
        let padding = "x".repeat(bytes.saturating_sub(500));
        let draft = factory.draft(0).at(TIME + at as u64).tag(&["long", &padding]);
        draft.padded_to(bytes.saturating_sub(r#"["EVENT",]"#.len())).build()
    };
    sizes.into_iter().enumerate().map(event).collect()
}

/// Asserts that exactly the events over `limit` were skipped and reported. Returns the other ids.
#[track_caller]
fn assert_skipped(ran: &CommandOutput, events: &[Value], limit: usize) -> BTreeSet<String> {
    let mut fitting = BTreeSet::new();
    for (at, event) in events.iter().enumerate() {
        let bytes = json!(["EVENT", event]).to_string().len();
        let named = format!("{} (line {}): its message has {bytes} bytes", id_of(event), at + 1);
        assert_eq!(ran.stderr.contains(&named), bytes > limit, "{named}: {}", ran.stderr);
        fitting.extend((bytes <= limit).then(|| id_of(event)));
    }
    let read = events.len() as u64;
    let stored = fitting.len() as u64;
    assert_eq!(ran.code, if stored == read { 0 } else { 3 }, "{ran:?}");
    ran.assert_counts(&[("read", read), ("stored", stored), ("refused", read - stored)]);
    fitting
}

#[test]
fn events_above_the_stated_limit_are_skipped_without_a_lost_connection() {
    let dir = test_dir();
    dir.write("a.toml", "[limits]\nmessage_bytes_max = 4096\ncontent_chars_max = 1000");
    let relay = dir.serve("db --config a.toml");
    let events = events_of_sizes([4097, 0, 4096, 150_000, 0]);
    dir.write_lines("events.ndjson", &events);
    let command = format!("import events.ndjson --to {}", relay.url);
    let ran = dir.run(&command);
    let fitting = assert_skipped(&ran, &events, 4096);
    assert!(!ran.stderr.contains("connecting again"), "{}", ran.stderr);
    assert_eq!(ids_of(&relay.client().query("all", &json!({}))), fitting);
    let strict = dir.run(&format!("{command} --strict"));
    dir.write("bad.ndjson", "{}");
    assert_eq!(strict.code, dir.run("import bad.ndjson --db other --strict").code);
}

#[test]
fn oversized_events_that_cause_disconnects_are_skipped_with_few_reconnects() {
    const LIMIT: usize = 128 << 10;
    let descending = (0..12).flat_map(|at| [0, 200_000 - at * 8_000]);
    for sizes in [
        vec![0, 0, 153_000, 0, LIMIT, 0],
        vec![153_000, 0],
        vec![0, 153_000],
        vec![153_000, 20_000, 30_000],
        descending.collect(),
    ] {
        let events = events_of_sizes(sizes.clone());
        let (ran, seen) = import_into_mock(&events, |bytes, _| {
            if bytes > LIMIT { MockResponse::Disconnect } else { MockResponse::Store }
        });
        assert_eq!(seen.stored, assert_skipped(&ran, &events, LIMIT));
        assert!(seen.connections <= 5, "{} connections for {sizes:?}", seen.connections);
    }
}

#[test]
fn events_that_get_notice_instead_of_ok_are_skipped_without_reconnecting() {
    const LIMIT: usize = 256 << 10;
    for notice in ["the message is too large", "that did not work"] {
        let events = events_of_sizes([300_000, 0, 200_000, 0, 400_000, 0]);
        let (ran, seen) = import_into_mock(&events, move |bytes, _| {
            if bytes > LIMIT { MockResponse::Notice(notice) } else { MockResponse::Store }
        });
        assert_eq!(seen.stored, assert_skipped(&ran, &events, LIMIT));
        assert_eq!(seen.connections, 1, "{notice}");
    }
}

#[test]
fn relay_restart_is_not_mistaken_for_oversized_event() {
    let twice_at_the_large_one = |bytes, seen: &Received| bytes > 100_000 && seen.connections <= 2;
    let at_everything_for_a_while =
        |bytes, seen: &Received| (bytes > 100_000 || seen.connections > 1) && seen.connections <= 4;
    let cases: [fn(usize, &Received) -> bool; 2] =
        [twice_at_the_large_one, at_everything_for_a_while];
    for is_restarting in cases {
        let events = events_of_sizes([0, 153_000, 160_000]);
        let (ran, seen) = import_into_mock(&events, move |bytes, seen| {
            if is_restarting(bytes, seen) { MockResponse::Disconnect } else { MockResponse::Store }
        });
        assert_eq!(seen.stored, assert_skipped(&ran, &events, usize::MAX));
    }
}

#[test]
fn relay_that_accepts_nothing_fails_import_without_counting_rejections() {
    let cases: [fn() -> MockResponse; 2] =
        [|| MockResponse::Disconnect, || MockResponse::Notice("no")];
    for reaction in cases {
        let (ran, _) =
            import_into_mock(&events_of_sizes([153_000, 20_000]), move |_, _| reaction());
        assert_eq!((ran.code, ran.count("refused")), (1, 0), "{ran:?}");
    }
}

#[test]
fn rejection_of_one_event_does_not_affect_others() {
    let cases: [fn() -> MockResponse; 2] = [
        || MockResponse::Reject("auth-required: this kind needs a login"),
        || {
            MockResponse::Notice(
                "invalid: Reaction event (kind 7) must have at least one e or a tag",
            )
        },
    ];
    for reaction in cases {
        let mut events = events_of_sizes([2_000, 0, 0]);
        events.push(events[1].clone());
        let (ran, _) = import_into_mock(&events, move |bytes, _| {
            if bytes == 2_000 { reaction() } else { MockResponse::Store }
        });
        assert_eq!(ran.code, 3, "{ran:?}");
        ran.assert_counts(&[("read", 4), ("stored", 2), ("duplicate", 1), ("refused", 1)]);
    }
}

#[test]
fn rate_limit_in_any_form_slows_down_on_the_same_connection() {
    let cases: [fn() -> MockResponse; 4] = [
        || MockResponse::Notice("rate limited"),
        || MockResponse::Reject("slow down, too fast"),
        || MockResponse::Reject("error: too many events, slow down"),
        || MockResponse::Reject("ERROR: rate-limited: not so fast"),
    ];
    for reaction in cases {
        let events = events_of_sizes((0..60).map(|at| if at == 30 { 153_000 } else { 0 }));
        let (ran, seen) = import_into_mock(&events, move |_, seen| {
            if seen.messages % 25 >= 23 { reaction() } else { MockResponse::Store }
        });
        assert_eq!(seen.stored, assert_skipped(&ran, &events, usize::MAX));
        assert_eq!(seen.connections, 1);
    }
}
