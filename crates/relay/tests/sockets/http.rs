//! HTTP routes, the WebSocket handshake, health checks and metrics.

use std::io::{Read, Write};

use serde_json::{Value, json};
use zeolite_testkit::{Factory, WsClient, eventually, exchange, now};

use crate::support::{TIME, relay};

#[track_caller]
fn assert_response(response: &str, status: &str, parts: &[&str]) {
    assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{response}");
    for part in parts {
        assert!(response.contains(part), "no {part:?} in {response}");
    }
}

/// One port serves Nostr clients, browsers and monitoring.
#[test]
fn each_route_returns_the_expected_status_and_content() {
    let relay = relay(|config| config.relay.name = Some("Test <relay>".to_owned()));
    let cors = [
        "access-control-allow-origin: *",
        "access-control-allow-headers: *",
        "access-control-allow-methods: GET, HEAD, OPTIONS",
    ];
    let accept =
        "Accept: text/html;q=0.1, application/nostr+json\r\nOrigin: https://else.where\r\n";
    let document = relay.get("/", accept);
    assert_response(&document, "200", &cors);
    assert_response(&document, "200", &["content-type: application/nostr+json"]);
    let (_, body) = document.split_once("\r\n\r\n").unwrap();
    let body: Value = serde_json::from_str(body).unwrap();
    assert_eq!(body["name"], "Test <relay>");
    assert_eq!(body["limitation"]["max_message_length"], 512 * 1024);
    let preflight = "OPTIONS / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";
    assert_response(&relay.http(preflight), "204", &cors);
    assert_response(
        &relay.get("/", "Accept: text/html\r\n"),
        "200",
        &["<h1>Test &#60;relay&#62;</h1>"],
    );
    assert_response(&relay.get("/health", ""), "200", &["ok"]);
    assert_response(&relay.metrics(), "200", &["zeolite_events_received_total 0"]);
    assert_response(&relay.get("/metrics", ""), "404", &["metrics are served at"]);
    assert_response(&relay.get("/elsewhere", ""), "404", &[]);
    let post = "POST / HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";
    assert_response(&relay.http(post), "405", &[]);
}

#[test]
fn health_is_503_if_the_store_is_full() {
    // The map is smaller than the space reserved for deletions, so the store starts out full.
    let relay = relay(|config| config.store.map_bytes = 2 << 20);
    assert_response(&relay.get("/health", ""), "503", &["the store is full"]);
    for series in ["zeolite_healthy", "zeolite_store_writable", "zeolite_store_room_bytes"] {
        assert_eq!(relay.metric(series), 0, "{series}");
    }
}

/// A third of this store is reserved space, so file size alone wouldn't show that it is filling up.
#[test]
fn free_space_metric_drops_below_10_percent_before_events_are_rejected() {
    const CAPACITY: usize = 6 << 20;
    let relay = relay(|config| config.store.map_bytes = CAPACITY);
    let mut factory = Factory::new(1);
    let mut client = relay.client();
    let mut notes = (TIME..).map(|at| factory.note(0, at, &". ".repeat(25_000)));
    while relay.metric("zeolite_store_room_bytes") >= CAPACITY as u64 / 10 {
        client.publish(&notes.next().unwrap());
    }
    assert_eq!(relay.metric("zeolite_healthy"), 1);
    let accepted = notes.take_while(|note| client.try_publish(note).unwrap().0).count();
    assert!((8..=14).contains(&accepted), "a tenth has held {accepted} notes of 50 kB");
    assert_eq!(relay.metric("zeolite_store_room_bytes"), 0);
}

/// See RFC 6455, section 4.2.
#[test]
fn websocket_upgrade_needs_a_known_path_a_key_and_version_13() {
    let relay = relay(|_| {});
    let upgrade = "Connection: keep-alive, Upgrade\r\nUpgrade: websocket\r\n";
    let key = "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n";
    let version = "Sec-WebSocket-Version: 13\r\n";
    let handshake = |path: &str, headers: &[&str]| {
        let headers = headers.concat();
        let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\n{headers}\r\n");
        exchange(&mut relay.raw(), &request)
    };
    let deflate = "Sec-WebSocket-Extensions: permessage-deflate\r\n";
    let accepted = handshake("/", &[upgrade, key, version, deflate]);
    let agreed = "sec-websocket-extensions: permessage-deflate; client_no_context_takeover";
    assert_response(&accepted, "101", &[agreed]);
    assert_response(&handshake("/other", &[upgrade, key, version]), "404", &[]);
    assert_response(&handshake("/", &[upgrade, version]), "400", &[]);
    let old = handshake("/", &[upgrade, key, "Sec-WebSocket-Version: 8\r\n"]);
    assert_response(&old, "426", &["sec-websocket-version: 13"]);
}

#[test]
fn sockets_without_a_whole_request_are_dropped() {
    let relay = relay(|config| config.server.handshake_s_max = 1);
    let (mut silent, mut slow) = (relay.raw(), relay.raw());
    slow.write_all(b"GET / HT").unwrap();
    let mut rest = Vec::new();
    silent.read_to_end(&mut rest).unwrap();
    slow.read_to_end(&mut rest).unwrap();
    // The handshake timeout doesn't apply to an established WebSocket.
    let mut client = relay.client();
    assert!(client.query("a", &json!({})).is_empty());
}

#[test]
fn connections_beyond_the_cap_get_503() {
    let relay = relay(|config| config.server.connections_max = 2);
    let first = relay.client();
    let _second = relay.client();
    let mut response = String::new();
    relay.raw().read_to_string(&mut response).unwrap();
    assert_response(&response, "503", &[]);
    drop(first);
    eventually("room again", || WsClient::try_connect(&relay.url).is_ok());
}

#[test]
fn metrics_count_events_by_outcome() {
    let relay = relay(|_| {});
    let (mut client, mut factory) = (relay.client(), Factory::new(9));
    let note = factory.note(0, TIME, "x");
    let mut forged = factory.note(0, TIME, "y");
    forged["sig"] = "0".repeat(128).into();
    let mut unhashed = note.clone();
    unhashed["content"] = "z".into();
    let [older, newer] = [TIME - 1, TIME].map(|at| factory.draft(0).kind(0).at(at).build());
    let protected = factory.draft(0).at(TIME).tag(&["-"]).build();
    for event in [&note, &newer, &note, &older, &forged, &unhashed, &protected] {
        client.try_publish(event).unwrap();
    }
    assert_eq!(relay.metric("zeolite_events_received_total"), 7);
    for (verdict, count) in
        [("stored", 2), ("duplicate", 1), ("superseded", 1), ("invalid", 2), ("rejected", 1)]
    {
        let series = format!("zeolite_events_total{{verdict=\"{verdict}\"}}");
        assert_eq!(relay.metric(&series), count, "{verdict}");
    }
    client.publish(&factory.draft(0).kind(20_000).at(now()).build());
    client.query("a", &json!({}));
    for (series, count) in [
        ("connections", 1),
        ("commit_seconds_count", 2),
        (r#"events_accepted_total{class="regular"}"#, 1),
        (r#"events_accepted_total{class="replaceable"}"#, 1),
        (r#"events_accepted_total{class="ephemeral"}"#, 1),
        (r#"events_refused_total{reason="invalid"}"#, 2),
        (r#"events_refused_total{reason="duplicate"}"#, 1),
        (r#"events_refused_total{reason="auth_required"}"#, 1),
        (r#"publish_seconds_bucket{le="+Inf"}"#, 6),
        (r#"delivery_seconds_bucket{le="+Inf"}"#, 3),
        (r#"query_seconds_bucket{le="+Inf"}"#, 1),
    ] {
        relay.await_metric(&format!("zeolite_{series}"), count);
    }
}

#[test]
fn process_and_store_metrics_have_plausible_values() {
    let relay = relay(|_| {});
    let version = concat!("zeolite_build_info{version=\"", env!("CARGO_PKG_VERSION"), "\"} 1");
    assert_response(&relay.metrics(), "200", &[version, "TYPE process_cpu_seconds_total counter"]);
    for (series, range) in [
        ("process_start_time_seconds", TIME..=now()),
        ("process_open_fds", 5..=relay.metric("process_max_fds")),
        ("zeolite_memory_private_bytes", 1 << 20..=1 << 36),
        ("zeolite_store_file_bytes", 4096..=1 << 20),
        ("zeolite_store_capacity_bytes", 1 << 20..=1 << 30),
        ("zeolite_store_writable", 1..=1),
    ] {
        assert!(range.contains(&relay.metric(series)), "{series}");
    }
}
