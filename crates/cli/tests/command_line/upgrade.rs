//! `upgrade` hands connections over to a new process, or keeps the old process on failure.

use std::io::Write;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixDatagram;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};
use std::{fs, thread};

use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocket};
use zeolite_testkit::{
    Factory, PATIENCE, RelayEndpoint, RelayProcess, TestDir, WsClient, eventually, free_port,
    signal, uninterrupted,
};

use crate::support::{TIME, test_dir};

const RELAY_BINARY: &str = env!("CARGO_BIN_EXE_zeolite-relay");

/// Returns a setting that makes the new process fail after it takes over the sockets and store.
fn port_conflict_setting(taken: &TcpListener) -> String {
    format!("metrics.listen = '{}'", taken.local_addr().expect("it is bound"))
}

fn install(dir: &TestDir, program: &str) {
    symlink(program, dir.path("new")).expect("a link can be made");
    fs::rename(dir.path("new"), dir.path("installed")).expect("a link can be renamed");
}

fn serve_installed(dir: &TestDir) -> RelayProcess {
    install(dir, RELAY_BINARY);
    dir.write("a.toml", "");
    let program = dir.path("installed").display().to_string();
    RelayProcess::start(
        &mut dir.command_of(&program, "--listen 127.0.0.1:0 --db db --config a.toml"),
    )
}

fn writer_pid(dir: &TestDir) -> u32 {
    let lock = fs::read_to_string(dir.path("db/zeolite.lock")).expect("a store has a lock");
    lock.trim().parse().expect("it names a process")
}

/// The publisher pipelines its events, and no client retries or reconnects.
#[test]
fn no_publish_fails_at_1000_a_second_through_upgrade_reload_and_log_rotation() {
    let dir = test_dir();
    let relay = serve_installed(&dir);
    let (mut publisher, mut subscriber) = (relay.client(), relay.client());
    subscriber.query("all", &json!({"kinds": [1]}));
    let socket = publisher.socket.get_ref().try_clone().unwrap();
    let mut answers = WsClient { socket: WebSocket::from_raw_socket(socket, Role::Client, None) };
    let (is_over, answered) = (&AtomicBool::new(false), &AtomicUsize::new(0));
    let (sent, expected) = mpsc::channel();
    let log = |name| fs::read_to_string(dir.path(name)).unwrap_or_default();
    let operate = || {
        let let_events_pass = || {
            let goal = answered.load(Ordering::Relaxed) + 500;
            eventually("events are answered", || answered.load(Ordering::Relaxed) >= goal);
        };
        let_events_pass();
        dir.ok("upgrade --db db");
        assert_ne!(writer_pid(&dir), relay.pid());
        let_events_pass();
        dir.write("a.toml", "log_file = 'log'");
        relay.signal("HUP");
        eventually("it has reloaded", || log("log").contains("changed: log_file"));
        let_events_pass();
        fs::rename(dir.path("log"), dir.path("log.1")).unwrap();
        dir.ok("upgrade --db db");
        eventually("the log continues", || log("log").contains("upgraded"));
        let_events_pass();
    };
    let until_over = || (0..).take_while(|_| !is_over.load(Ordering::Relaxed));
    thread::scope(|scope| {
        scope.spawn(move || {
            let (mut factory, start) = (Factory::new(1), Instant::now());
            for at in until_over() {
                let note = factory.note(0, TIME + at, "x");
                thread::sleep(Duration::from_millis(at).saturating_sub(start.elapsed()));
                publisher.send(&json!(["EVENT", note]));
                sent.send(note).unwrap();
            }
        });
        scope.spawn(move || {
            for note in expected {
                answers.expect(json!(["OK", note["id"], true, ""]));
                subscriber.expect(json!(["EVENT", "all", note]));
                answered.fetch_add(1, Ordering::Relaxed);
            }
        });
        // A second publisher opens a new connection for each event.
        scope.spawn(|| {
            let mut factory = Factory::new(2);
            for at in until_over() {
                relay.client().publish(&factory.draft(0).at(TIME + at).kind(7).build());
            }
        });
        let operated = scope.spawn(operate).join();
        is_over.store(true, Ordering::Relaxed);
        operated.unwrap();
    });
    let stored = dir.ok(r#"scan {"kinds":[1]} --count --db db"#).stdout;
    assert_eq!(stored.trim().parse(), Ok(answered.load(Ordering::Relaxed)));
}

#[test]
fn upgrade_preserves_auth_negentropy_session_and_partial_frame() {
    let dir = test_dir();
    let relay = dir.serve("db");
    let (mut factory, mut client) = (Factory::new(1), relay.client());
    let challenge = client.challenge();
    client.login(&mut factory, 0, &challenge);
    client.query("private", &json!({"kinds": [4]}));
    client.send(&json!(["NEG-OPEN", "set", {"kinds": [1]}, "6100000200"]));
    let answer = client.recv();
    // Send part of a masked text frame before the upgrade, and the rest afterwards.
    let (frame, received) =
        (b"\x81\x90\0\0\0\0[\"COUNT\",\"n\",{}]", "zeolite_received_bytes_total");
    let before = relay.metric(received);
    client.socket.get_mut().write_all(&frame[..10]).unwrap();
    relay.await_metric(received, before + 10);

    dir.ok("upgrade --db db");
    client.socket.get_mut().write_all(&frame[10..]).unwrap();
    assert_eq!(client.recv()[2]["count"], 0);
    client.send(&json!(["NEG-MSG", "set", "6100000200"]));
    client.expect(answer);
    let message = factory.draft(0).kind(4).build();
    relay.client().publish(&message);
    client.expect(json!(["EVENT", "private", message]));
    client.login(&mut factory, 1, &challenge);
}

/// At handover, the client's socket is blocked mid-frame, its subscription is lagging or replaying,
/// and the relay holds messages from it that are still unprocessed.
#[test]
fn stalled_client_gets_each_event_and_response_once_across_upgrade() {
    let dir = test_dir();
    let relay = dir.serve("db");
    let (mut factory, mut slow) = (Factory::new(1), relay.client());
    slow.query("all", &json!({"kinds": [1]}));
    let notes = (0..200).map(|at| factory.draft(0).at(TIME + at).padded_to(100_000).build());
    let notes: Vec<_> = notes.collect();
    relay.client().publish_all(&notes);
    assert!(relay.metric("zeolite_live_total{outcome=\"lagged\"}") > 0);
    slow.send(&json!(["REQ", "stored", {"kinds": [1], "limit": 9}]));
    slow.send_all(&vec![json!(["COUNT", "n", {"kinds": [1]}]); 50]);
    let (mut live, mut counts, mut ends) = (Vec::<Value>::new(), 0, 0);
    for (command, goal) in [("upgrade", 80), ("reload", 200)] {
        dir.ok(&format!("{command} --db db"));
        while live.len() < goal || (goal == 200 && (counts < 50 || ends == 0)) {
            let mut message = slow.recv();
            match (message[0].as_str().unwrap(), message[1].as_str().unwrap()) {
                ("EVENT", "all") => live.push(message[2]["id"].take()),
                ("EVENT", "stored") => assert_eq!(ends, 0),
                ("EOSE", "stored") => ends += 1,
                ("COUNT", "n") => counts += 1,
                other => panic!("{other:?}"),
            }
        }
    }
    assert!(live.iter().eq(notes.iter().map(|note| &note["id"])));
    assert_eq!((counts, ends), (50, 1));
}

#[test]
fn old_process_continues_if_new_binary_fails_to_start() {
    let dir = test_dir();
    let relay = serve_installed(&dir);
    let (mut factory, mut subscriber) = (Factory::new(1), relay.client());
    subscriber.query("all", &json!({}));
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    for (program, config, reason) in [
        ("/missing", "", "cannot run"),
        ("/bin/sh", "", "ended without an answer"),
        (RELAY_BINARY, "unknown = 1", "did not start"),
        (RELAY_BINARY, "[[mirror]]\nurl = 'ws://127.0.0.1:1'\nauth_key_file = 'no.key'", "no.key"),
        (RELAY_BINARY, &port_conflict_setting(&taken), "metrics.listen"),
    ] {
        install(&dir, program);
        dir.write("a.toml", config);
        let ran = dir.run("upgrade --db db");
        assert!(ran.code == 1 && ran.stderr.contains(reason), "{ran:?}");
        assert_eq!(writer_pid(&dir), relay.pid());
        let note = factory.note(0, TIME, reason);
        relay.client().publish(&note);
        subscriber.expect(json!(["EVENT", "all", note]));
    }
}

#[test]
fn without_systemd_killing_original_process_stops_upgraded_relay() {
    for (signal, is_success) in [("TERM", true), ("KILL", false)] {
        let dir = test_dir();
        let mut relay = dir.serve("db");
        let mut client = relay.client();
        dir.ok("upgrade --db db");
        relay.signal(signal);
        assert_eq!(client.close_code(), 1001);
        drop(client);
        assert_eq!(relay.wait().success(), is_success);
    }
}

#[test]
fn upgrade_notifies_systemd_of_new_pid_and_old_process_exits() {
    let dir = test_dir();
    let systemd = UnixDatagram::bind(dir.path("notify")).unwrap();
    systemd.set_read_timeout(Some(PATIENCE)).unwrap();
    dir.write("a.toml", "");
    let mut command = dir.command("--listen 127.0.0.1:0 --db db --config a.toml");
    let mut relay = RelayProcess::start(command.env("NOTIFY_SOCKET", "notify"));
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    dir.write("a.toml", port_conflict_setting(&taken));
    assert_eq!(dir.run("upgrade --db db").code, 1);
    dir.write("a.toml", "");
    dir.ok("upgrade --db db");
    let (old, health) = (relay.wait(), relay.get("/health", ""));
    signal(writer_pid(&dir), "TERM");
    assert!(old.success() && health.starts_with("HTTP/1.1 200"), "{old} {health}");
    for expected in ["READY=1", &format!("MAINPID={}", writer_pid(&dir)), "STOPPING=1"] {
        let mut message = [0; 64];
        let length = uninterrupted(|| systemd.recv(&mut message)).unwrap();
        assert_eq!(&message[..length], expected.as_bytes());
    }
}

#[test]
fn metrics_listener_and_web_ui_survive_reload_and_upgrade() {
    let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let (dir, monitor) = (test_dir(), RelayEndpoint::new(address));
    let relay = serve_installed(&dir);
    let mut client = relay.client();
    client.publish(&Factory::new(1).note(0, TIME, "x"));
    client.query("a", &json!({}));
    let mirror = "[[mirror]]\nurl = 'ws://127.0.0.1:1'\nname = 'm'";
    for (command, name, mirror, events, connected) in [
        ("reload", "one", mirror, 1, Some("0")),
        ("reload", "two", "", 1, Some("NaN")),
        ("upgrade", "three", "", 0, None),
    ] {
        dir.write(
            "a.toml",
            format!("metrics.listen = '{address}'\nrelay.name = '{name}'\n{mirror}"),
        );
        dir.ok(&format!("{command} --db db"));
        assert!(relay.get("/", "").contains(&format!("<h1>{name}</h1>")));
        assert!(relay.get("/metrics", "").starts_with("HTTP/1.1 404"));
        assert_eq!(monitor.metric("zeolite_events_received_total"), events, "{name}");
        monitor.await_metric("zeolite_subscriptions", 1);
        let (metrics, series) =
            (monitor.get("/metrics", ""), "zeolite_mirror_connected{mirror=\"m\"} ");
        assert_eq!(metrics.lines().find_map(|line| line.strip_prefix(series)), connected);
    }
}

/// The first note uses too little quota to trigger a save, so the upgrade itself must save it.
#[test]
fn daily_quota_counts_what_was_stored_before_an_upgrade_and_a_reload() {
    let dir = test_dir();
    dir.write("a.toml", "clients.stored_bytes_per_day = '100 MB'");
    let relay = dir.serve("db --config a.toml");
    let mut client = relay.client();
    let note = |author| Factory::new(1).draft(author).at(TIME).padded_to(100_000).build();
    client.publish(&note(0));
    dir.ok("upgrade --db db");
    client.publish(&note(1));
    dir.write("a.toml", "clients.stored_bytes_per_day = '250 kB'");
    dir.ok("reload --db db");
    let (is_stored, text) = client.try_publish(&note(2)).unwrap();
    assert!(!is_stored && text.starts_with("rate-limited:"), "{text}");
    dir.ok("backup --db db copy");
    assert!(!dir.path("copy/addresses.json").exists());
}
