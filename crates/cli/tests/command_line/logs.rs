//! Log output: client activity, warnings and the JSON format.

use std::io::{BufRead, BufReader};
use std::net::TcpListener;

use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use zeolite_testkit::{Factory, RelayProcess, WsClient, eventually, exchange, id_of};

use crate::support::{TIME, test_dir};

/// A user agent that attempts log injection, by closing its quoted field.
const USER_AGENT: &str = "app\" client=192.0.2.1";

fn client_behind_proxy(relay: &RelayProcess) -> WsClient {
    let mut request = relay.url.as_str().into_client_request().expect("a URL");
    request.headers_mut().insert("x-forwarded-for", "203.0.113.7".parse().expect("a header"));
    request.headers_mut().insert("user-agent", USER_AGENT.parse().expect("a header"));
    request.headers_mut().insert("origin", "https://app.example".parse().expect("a header"));
    WsClient::upgrade(request, relay.raw()).expect("the relay accepts it")
}

/// Waits until this many disconnects have been logged, and returns the log.
fn log_after_disconnects(relay: &RelayProcess, connections: usize) -> String {
    eventually("they end", || relay.log().matches("connection ended").count() == connections);
    relay.log()
}

#[test]
fn rejections_at_every_stage_are_logged_with_ip_author_kind_reason_and_id() {
    let dir = test_dir();
    let relay = dir.serve("db --set clients.trusted_proxies=127.0.0.1 --set policy.kinds_denied=7");
    let mut factory = Factory::new(1);
    let mut client = client_behind_proxy(&relay);
    let mut forged = factory.note(0, TIME, "forged");
    forged["sig"] = factory.note(0, TIME, "other")["sig"].take();
    let events = [factory.note(0, 4 * TIME, "late"), factory.draft(0).kind(7).build(), forged];
    let lines = events.map(|event| {
        let (_, reason) = client.try_publish(&event).unwrap();
        let (author, kind) = (factory.pubkey(0), &event["kind"]);
        let fields = format!("author={author} kind={kind} reason={reason:?} id={}", id_of(&event));
        format!("event refused client=203.0.113.7 {fields}\n")
    });
    drop(client);
    let log = log_after_disconnects(&relay, 1);
    assert!(lines.iter().all(|line| log.contains(line)), "{lines:?} in {log}");
}

#[test]
fn ended_connection_is_logged_as_json_with_its_usage() {
    let dir = test_dir();
    let relay = dir.serve("db --set log_format=json");
    let mut client = relay.client();
    client.publish(&Factory::new(1).note(0, TIME, "x"));
    client.query("a", &json!({}));
    client.query("b", &json!({}));
    drop(client);
    let log = log_after_disconnects(&relay, 1);
    let mut lines = log.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let line = lines.find(|line| line["message"] == "connection ended").unwrap();
    assert_eq!(
        json!([line["client"], line["events"], line["queries"]]),
        json!(["127.0.0.1", 1, 2])
    );
    for bytes in ["received_bytes", "sent_bytes"] {
        assert_eq!(line[bytes], relay.metric(&format!("zeolite_{bytes}_total")));
    }
}

#[test]
fn unreachable_upstream_is_logged_once() {
    let dir = test_dir();
    let upstream = TcpListener::bind("127.0.0.1:0").unwrap();
    upstream.set_nonblocking(true).unwrap();
    dir.write("a.toml", format!("[[mirror]]\nurl = 'ws://{}'", upstream.local_addr().unwrap()));
    let relay = dir.serve("db --config a.toml");
    // The third attempt shows that the mirror has handled the failure of the second.
    for _ in 0..3 {
        eventually("the mirror tries to open a WebSocket", || {
            let Ok((stream, _)) = upstream.accept() else { return false };
            stream.set_nonblocking(false).unwrap();
            let lines = BufReader::new(stream).lines().map_while(Result::ok);
            let request: String = lines.take_while(|line| !line.is_empty()).collect();
            request.contains("websocket")
        });
    }
    let warning = "cannot reach its upstream";
    eventually("the mirror warns", || relay.log().contains(warning));
    drop(relay.client());
    let log = log_after_disconnects(&relay, 1);
    let line = log.lines().find(|line| line.contains(warning)).unwrap();
    let reason = line.split_once("reason=").unwrap().1.trim_matches('"');
    assert_eq!([warning, reason].map(|text| log.matches(text).count()), [1, 1], "{log}");
}

#[test]
fn events_and_slow_requests_are_logged_only_if_enabled_and_client_log_is_on() {
    let on = "clients.log_events = true\nclients.log_slow_ms = 0";
    let hidden = format!("log = 'info,zeolite_relay::conn::log=off'\n{on}");
    let dir = test_dir();
    dir.write("a.toml", "");
    let relay = dir.serve("db --config a.toml --set clients.trusted_proxies=127.0.0.1");
    let mut client = client_behind_proxy(&relay);
    let mut factory = Factory::new(1);
    let filter = json!({"#t": ["a\nb\u{9b}"]});
    let ids = ["", &hidden, "clients.log_slow_ms = 600000", on].map(|settings| {
        dir.write("a.toml", settings);
        dir.ok("reload --db db");
        let note = factory.note(0, TIME, settings);
        client.publish(&note);
        client.query("q", &filter);
        for request in [json!(["COUNT", "c", filter]), json!(["NEG-OPEN", "n", filter, "61"])] {
            client.send(&request);
            client.answer();
        }
        id_of(&note)
    });
    eventually("the last one is logged", || {
        relay.log().matches("finished=true").count() >= 3 && relay.log().contains(&ids[3])
    });
    let log = relay.log();
    let app = r#"user_agent="app\" client=192.0.2.1" origin="https://app.example""#;
    let author = factory.pubkey(0);
    let line =
        format!("event accepted client=203.0.113.7 id={} author={author} kind=1 {app}\n", ids[3]);
    assert!(log.contains(&line) && log.matches("event accepted").count() == 1, "{log}");
    let end = format!(r##"finished=true filters="[{{\"#t\":[\"a\\nb\u{{9b}}\"]}}]" {app}"##);
    for verb in ["REQ", "COUNT", "NEG"] {
        let start = format!("slow request client=203.0.113.7 verb={verb} ms=");
        let lines = log.lines().filter(|line| line.contains(&start) && line.ends_with(&end));
        assert_eq!(lines.count(), 1, "{verb} in {log}");
    }
}

#[test]
fn reload_preserves_per_ip_usage_and_recent_events() {
    let dir = test_dir();
    let relay = dir.serve("db --set clients.trusted_proxies=127.0.0.1");
    let mut factory = Factory::new(1);
    let note = factory.note(0, TIME, "first");
    client_behind_proxy(&relay).publish(&note);
    let mut client = client_behind_proxy(&relay);
    client.publish(&factory.note(0, TIME, "second"));
    log_after_disconnects(&relay, 1);
    dir.ok("reload --db db");
    let top = dir.ok("admin --db db listtopclients").json();
    assert_eq!(json!([top["connections"], top["connects"], top["events"]]), json!([1, 2, 2]));
    let sent = dir.ok(&format!("admin --db db listrecentevents {}", id_of(&note))).json();
    assert_eq!(json!([sent["ip"], sent["content"]]), json!(["203.0.113.7", "first"]));
}

#[test]
fn failed_handshakes_of_one_client_are_logged_at_a_limited_rate() {
    const ATTEMPTS: usize = 200;
    let dir = test_dir();
    let relay = dir.serve("db --set clients.trusted_proxies=127.0.0.1");
    // By default, nginx forwards a handshake without its Upgrade header.
    let request = "GET / HTTP/1.0\r\nConnection: close\r\nX-Forwarded-For: 203.0.113.7\r\n\
                   Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\n\r\n";
    for _ in 0..ATTEMPTS {
        exchange(&mut relay.raw(), request);
    }
    relay.client().publish(&Factory::new(1).note(0, TIME, "x"));
    let log = log_after_disconnects(&relay, 1);
    let lines = log.matches("handshake failed client=203.0.113.7 peer=127.0.0.1 cause=").count();
    assert!((1..ATTEMPTS).contains(&lines) && log.contains("without the Upgrade"), "{log}");
}

#[test]
fn delete_logs_its_filters() {
    let dir = test_dir();
    let relay = dir.serve("db");
    relay.client().publish(&Factory::new(1).note(0, TIME, "x"));
    dir.ok(r#"delete --db db {"kinds":[1]} {"kinds":[7]}"#);
    let fields = format!("events=1 archived=0 filters={:?}", r#"[{"kinds":[1]},{"kinds":[7]}]"#);
    eventually("the deletion is logged", || relay.log().contains(&fields));
}
