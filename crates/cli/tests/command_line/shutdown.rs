//! Shutdown on signals, and surviving a closed log or a low file descriptor limit.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::Message;
use zeolite_testkit::{Factory, RelayProcess, WsClient, eventually};

use crate::support::{TIME, test_dir};

/// The relay enforces this itself: it stops waiting for clients after 4.5 seconds.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

#[test]
fn sigterm_under_load_loses_nothing_that_was_acknowledged() {
    let dir = test_dir();
    let mut relay = dir.serve("db");
    let mut factory = Factory::new(12);
    let notes = (0..1_000).map(|at| json!(["EVENT", factory.note(0, TIME + at, "x")]));
    let notes: Vec<_> = notes.collect();
    let mut publisher = relay.client();
    publisher.send_all(&notes);
    relay.signal("TERM");
    let start = Instant::now();
    let mut acknowledged = Vec::new();
    loop {
        match publisher.read().expect("a close frame comes last") {
            Message::Text(text) => {
                let ok: Value = serde_json::from_str(&text).expect("JSON");
                assert_eq!((&ok[0], &ok[2]), (&json!("OK"), &json!(true)));
                acknowledged.push(ok[1].clone());
            }
            Message::Close(close) => {
                assert_eq!(close.map(|close| close.code.into()), Some(1001_u16));
                break;
            }
            other => panic!("{other:?}"),
        }
    }
    drop(publisher);
    let status = relay.wait();
    assert!(
        status.success() && start.elapsed() < SHUTDOWN_TIMEOUT,
        "{status} {:?}",
        start.elapsed()
    );
    let relay = dir.serve("db");
    let mut reader = relay.client();
    for ids in acknowledged.chunks(400) {
        assert_eq!(reader.query("ids", &json!({"ids": ids})).len(), ids.len());
    }
}

/// A connection that opened now would be dropped without a close frame.
#[test]
fn handshake_that_completes_during_shutdown_is_not_accepted() {
    let dir = test_dir();
    let relay = dir.serve("db");
    let mut late = relay.raw();
    late.write_all(b"GET / HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\n").unwrap();
    // This client never answers the close frame, which keeps the relay running for a moment.
    let mut early = relay.client();
    relay.signal("TERM");
    assert!(matches!(early.read(), Ok(Message::Close(_))));
    let rest = "Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
                Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n";
    let mut response = Vec::new();
    // On a busy machine, the relay may have closed the socket already.
    _ = late.write_all(rest.as_bytes()).and_then(|()| late.read_to_end(&mut response));
    let response = String::from_utf8_lossy(&response);
    assert!(response.is_empty() || response.starts_with("HTTP/1.1 503"), "{response}");
}

/// If the relay waited for these clients, they would receive a timeout error instead of EOF.
#[test]
fn idle_control_socket_clients_block_neither_commands_nor_shutdown() {
    let dir = test_dir();
    let mut relay = dir.serve("db");
    let mut clients = [(); 2].map(|()| UnixStream::connect(dir.path("db/control.sock")).unwrap());
    clients[1].write_all(b"\0\0\0\0\0\0\0\x08\"Rel").unwrap();
    dir.ok("admin listbannedpubkeys --db db");
    relay.signal("TERM");
    assert!(relay.wait().success());
    for client in clients {
        assert_eq!(std::io::read_to_string(client).unwrap(), "");
    }
}

/// Also checks that the dropped log lines are counted in a metric.
#[test]
fn relay_survives_closed_log_and_sighup() {
    let dir = test_dir();
    let mut relay = dir.serve("db --set log=debug");
    relay.close_log();
    // Scrape before the reloads, which reopen the metrics port. Each connection logs a line.
    eventually("lost lines are counted", || {
        drop(relay.client());
        relay.metric("zeolite_log_lines_lost_total") > 0
    });
    let mut factory = Factory::new(10);
    for at in 0..3 {
        relay.client().publish(&factory.note(0, TIME + at, "x"));
        relay.signal("HUP");
    }
    relay.signal("TERM");
    assert!(relay.wait().success());
}

#[test]
fn second_signal_exits_without_waiting_for_clients() {
    let dir = test_dir();
    let mut relay = dir.serve("db");
    // A client that ignores the close frame delays a graceful shutdown for seconds.
    let _deaf = relay.raw_websocket();
    // Suspend the process, so that both signals are pending when it resumes.
    for name in ["STOP", "TERM", "INT", "CONT"] {
        relay.signal(name);
    }
    assert!(!relay.wait().success());
}

/// The relay still starts. Excess connections get a 503, and service resumes once they close.
#[test]
fn low_file_descriptor_limit_caps_connections() {
    let dir = test_dir();
    let mut serve = Command::new("sh");
    let program = dir.command("serve --listen 127.0.0.1:0 --db db");
    serve.args(["-c", "ulimit -n 100; exec \"$0\" \"$@\""]);
    serve.arg(program.get_program()).args(program.get_args()).current_dir(dir.path(""));
    let relay = RelayProcess::start(&mut serve);
    let mut sockets: Vec<_> = (0..150).map(|_| relay.raw()).collect();
    let mut answer = String::new();
    sockets[149].read_to_string(&mut answer).expect("an answer");
    assert!(answer.starts_with("HTTP/1.1 503"), "{answer}");
    drop(sockets);
    eventually("the relay recovers", || WsClient::try_connect(&relay.url).is_ok());
}
