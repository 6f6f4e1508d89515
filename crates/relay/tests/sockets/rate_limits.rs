//! Per-IP rate limits and connection limits, tested from several loopback addresses.
//!
//! The token buckets refill at one token per second, so a test may spend the burst size plus one
//! token for each second that it runs.

use std::collections::BTreeSet;
use std::net::{IpAddr, TcpStream};
use std::time::Instant;

use serde_json::{Value, json};
use tokio::net::TcpSocket;
use tokio_tungstenite::tungstenite;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::http::HeaderName;
use zeolite_relay::config::{ClientsConfig, Config};
use zeolite_testkit::{Factory, PATIENCE, WsClient, eventually, skips_without_loopback_range};

use crate::support::{TIME, TestRelay, relay};

impl TestRelay {
    /// Opens a TCP connection from `source`, an IP address in 127.0.0.0/8.
    pub(crate) fn socket_at(&self, source: &str) -> TcpStream {
        let source: IpAddr = source.parse().unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build().unwrap();
        let socket = runtime.block_on(async {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind((source, 0).into()).unwrap();
            socket.connect(self.addr).await.unwrap().into_std().unwrap()
        });
        socket.set_nonblocking(false).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        socket
    }

    /// Connects from the IP address `source`. Fails if the relay rejects the handshake.
    pub(crate) fn client_at(&self, source: &str) -> tungstenite::Result<WsClient> {
        WsClient::upgrade(&self.url, self.socket_at(source))
    }

    /// Like `client_at`, but adds an HTTP header to the handshake.
    pub(crate) fn client_with(
        &self,
        source: &str,
        (name, value): (&'static str, &str),
    ) -> tungstenite::Result<WsClient> {
        let mut request = (&self.url).into_client_request()?;
        request.headers_mut().insert(HeaderName::from_static(name), value.parse().unwrap());
        WsClient::upgrade(request, self.socket_at(source))
    }
}

fn with_client_limits(change: impl FnOnce(&mut ClientsConfig)) -> impl FnOnce(&mut Config) {
    |config| change(&mut config.clients)
}

/// Asserts that `burst` requests passed, plus at most what has refilled at `price` tokens each.
#[track_caller]
fn assert_burst_passed(passed: u64, burst: u64, price: u64, since: Instant) {
    let at_most = burst + since.elapsed().as_secs() / price + 1;
    assert!((burst..=at_most).contains(&passed), "{passed} passed, not {burst}");
}

/// Publishes `notes` notes and returns how many were accepted. The rest must be rate-limited.
fn publish(client: &mut WsClient, factory: &mut Factory, notes: u64) -> u64 {
    let notes: Vec<_> = (0..notes).map(|at| factory.note(0, TIME + at, "x")).collect();
    client.send_all(&notes.iter().map(|note| json!(["EVENT", note])).collect::<Vec<_>>());
    // `OK`s may arrive out of order, because a rejection doesn't wait for a commit.
    let mut waiting: BTreeSet<_> = notes.iter().map(|note| note["id"].to_string()).collect();
    let mut accepted = 0;
    while !waiting.is_empty() {
        let response = client.recv();
        assert!(response[0] == "OK" && waiting.remove(&response[1].to_string()), "{response}");
        accepted += u64::from(response[2] == true);
        let text = response[3].as_str().unwrap();
        assert!(response[2] == true || text.starts_with("rate-limited: "), "{response}");
    }
    accepted
}

#[test]
fn connections_from_one_ip_share_the_event_rate_limit() {
    if skips_without_loopback_range() {
        return;
    }
    let relay = relay(with_client_limits(|clients| {
        clients.events_per_s = Some(1);
        clients.events_burst = 10;
    }));
    let start = Instant::now();
    let mut factory = Factory::new(1);
    let connect = |address: &str| relay.client_at(address).unwrap();
    let (mut one, mut two) = (connect("127.0.0.2"), connect("127.0.0.2"));
    let mut accepted = publish(&mut one, &mut factory, 6) + publish(&mut two, &mut factory, 54);
    assert_burst_passed(accepted, 10, 1, start);
    drop((one, two));
    // Reconnecting does not refill the token bucket.
    accepted += publish(&mut connect("127.0.0.2"), &mut factory, 30);
    assert_burst_passed(accepted, 10, 1, start);
    let refused = 90 - accepted;
    assert_eq!(relay.metric(r#"zeolite_over_budget_total{what="events"}"#), refused);
    assert_eq!(relay.metric(r#"zeolite_events_total{verdict="rejected"}"#), refused);
    assert_eq!(relay.metric("zeolite_events_received_total"), 90);
    assert_eq!(publish(&mut connect("127.0.0.3"), &mut Factory::new(2), 10), 10);
}

/// A rate-limited event is rejected before parsing, so its `OK` echoes the unvalidated id.
#[test]
fn malformed_events_count_towards_the_rate_limit() {
    if skips_without_loopback_range() {
        return;
    }
    let relay = relay(with_client_limits(|clients| {
        clients.events_per_s = Some(1);
        clients.events_burst = 5;
    }));
    let start = Instant::now();
    let mut client = relay.client_at("127.0.0.2").unwrap();
    let messages: Vec<_> = (0..50).map(|at| json!(["EVENT", {"id": format!("x{at}")}])).collect();
    client.send_all(&messages);
    let mut parsed = 0;
    for at in 0..50 {
        let response = client.recv();
        assert_eq!(response[1], format!("x{at}"), "{response}");
        let text = response[3].as_str().unwrap();
        parsed += u64::from(text.starts_with("invalid: "));
        assert!(text.starts_with("invalid: ") || text.starts_with("rate-limited: "), "{text}");
    }
    assert_burst_passed(parsed, 5, 1, start);
}

#[test]
fn rate_limit_cost_depends_on_the_query_type() {
    if skips_without_loopback_range() {
        return;
    }
    const BURST: u64 = 40;
    let relay = relay(with_client_limits(|clients| {
        clients.queries_per_s = Some(1);
        clients.queries_burst = BURST;
    }));
    let id = "ab".repeat(32);
    let rows: [(u64, Value); 8] = [
        (1, json!(["REQ", "", {"ids": [id]}])),
        (1, json!(["REQ", "", {"authors": [id], "kinds": [1]}])),
        (1, json!(["REQ", "", {"limit": 0}])),
        (2, json!(["REQ", "", {"#t": ["x"]}])),
        (5, json!(["REQ", "", {"kinds": [1]}])),
        (4, json!(["COUNT", "", {"ids": [id]}])),
        (20, json!(["COUNT", "", {}])),
        (21, json!(["NEG-OPEN", "", {}, "6100000200"])),
    ];
    for (row, (price, mut message)) in rows.into_iter().enumerate() {
        let start = Instant::now();
        let mut client = relay.client_at(&format!("127.0.1.{}", row + 1)).unwrap();
        let messages = (0..60).map(|at| {
            message[1] = at.to_string().into();
            message.clone()
        });
        client.send_all(&messages.collect::<Vec<_>>());
        let mut passed = 0;
        for _ in 0..60 {
            let response = client.recv();
            match response[0].as_str().unwrap() {
                "EOSE" | "COUNT" | "NEG-MSG" => passed += 1,
                _ => assert!(
                    response[2].as_str().unwrap().starts_with("rate-limited: "),
                    "{response}"
                ),
            }
        }
        assert_burst_passed(passed, BURST / price, price, start);
    }
    relay.await_metric("zeolite_subscriptions", 0);
}

#[test]
fn relay_pauses_reading_from_a_rate_limited_client() {
    if skips_without_loopback_range() {
        return;
    }
    let relay = relay(with_client_limits(|clients| {
        clients.queries_per_s = Some(1);
        clients.queries_burst = 1;
    }));
    let start = Instant::now();
    let mut client = relay.client_at("127.0.0.2").unwrap();
    for round in 0..4 {
        // A `COUNT` costs more than the burst size, so it is always rejected.
        client.send(&json!(["COUNT", "c", {}]));
        assert_eq!(client.recv()[0], "CLOSED", "{round}");
        // Still gets a `NOTICE`, but only once the relay resumes reading.
        client.send(&json!(["NONSENSE"]));
        assert_eq!(client.recv()[0], "NOTICE", "{round}");
    }
    assert!(start.elapsed().as_millis() >= 4 * 250, "{:?}", start.elapsed());
}

#[test]
fn inbound_bytes_are_throttled_per_ip() {
    if skips_without_loopback_range() {
        return;
    }
    const PER_S: u64 = 400_000;
    let relay = relay(with_client_limits(|clients| {
        clients.bytes_per_s = Some(PER_S);
        clients.bytes_burst = 100_000;
    }));
    let start = Instant::now();
    let mut greedy = [(); 2].map(|()| relay.client_at("127.0.0.2").unwrap());
    let long = |at: usize| json!(["REQ", at.to_string(), {"#t": ["x".repeat(10_000)]}]);
    for client in &mut greedy {
        client.send_all(&(0..15).map(long).collect::<Vec<_>>());
    }
    let mut other = relay.client_at("127.0.0.3").unwrap();
    assert!(other.query("q", &json!({})).is_empty(), "another address does not wait");
    for client in &mut greedy {
        (0..15).for_each(|_| assert_eq!(client.recv()[0], "EOSE"));
    }
    let owed_s = (300_000 - 100_000) as f64 / PER_S as f64;
    assert!(start.elapsed().as_secs_f64() >= owed_s, "{:?}", start.elapsed());
    assert!(relay.metric(r#"zeolite_over_budget_total{what="bytes"}"#) > 0);
}

#[test]
fn connections_are_limited_per_ip() {
    if skips_without_loopback_range() {
        return;
    }
    let relay = relay(with_client_limits(|clients| clients.connections_max = Some(2)));
    let first = relay.client_at("127.0.0.2").unwrap();
    let _second = relay.client_at("127.0.0.2").unwrap();
    // The third connection gets a 503 before it has sent a request.
    let mut response = String::new();
    let mut third = relay.socket_at("127.0.0.2");
    std::io::Read::read_to_string(&mut third, &mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 503"), "{response}");
    assert_eq!(relay.metric("zeolite_connections_refused_total"), 1);
    let _other = relay.client_at("127.0.0.3").unwrap();
    drop(first);
    eventually("room again", || relay.client_at("127.0.0.2").is_ok());
}

/// The limit applies to the client IP that the proxy reports in `clients.address_header`.
#[test]
fn connection_limit_uses_the_forwarded_ip_behind_a_proxy() {
    if skips_without_loopback_range() {
        return;
    }
    let relay = relay(with_client_limits(|clients| {
        clients.trusted_proxies = vec!["127.0.0.9".parse().unwrap()];
        clients.address_header = "x-real-ip".parse().unwrap();
        clients.connections_max = Some(1);
    }));
    let connect = |header, address: &str| relay.client_with("127.0.0.9", (header, address));
    let connect_as = |address| connect("x-real-ip", address);
    #[track_caller]
    fn assert_rejected(result: tungstenite::Result<WsClient>) {
        let Err(tungstenite::Error::Http(response)) = result else { panic!("it was let in") };
        assert_eq!(response.status().as_u16(), 429);
    }
    let first = connect_as("198.51.100.1").unwrap();
    assert_rejected(connect_as("198.51.100.1"));
    let _second = connect_as("198.51.100.2").unwrap();
    let _third = connect_as("2001:db8::1").unwrap();
    assert_rejected(connect_as("2001:db8::2"));
    drop(first);
    eventually("room again", || connect_as("198.51.100.1").is_ok());
    // `X-Forwarded-For` is not the configured header, so it is ignored: clients could spoof it.
    let _hidden = [(); 2].map(|()| connect("x-forwarded-for", "198.51.100.2").unwrap());
}

/// Returns the name and labels of every `zeolite_` series in `/metrics`.
fn metric_series(relay: &TestRelay) -> BTreeSet<String> {
    let page = relay.metrics();
    let lines = page.lines().filter(|line| line.starts_with("zeolite_"));
    lines.map(|line| line.rsplit_once(' ').unwrap().0.to_owned()).collect()
}

/// Metric cardinality must not depend on IP addresses, subscription ids, kinds or message types.
#[test]
fn client_input_creates_no_new_metric_series() {
    if skips_without_loopback_range() {
        return;
    }
    let relay = relay(with_client_limits(|clients| {
        clients.events_per_s = Some(1);
        clients.events_burst = 1;
        clients.queries_per_s = Some(1);
        clients.queries_burst = 6;
    }));
    let before = metric_series(&relay);
    let mut factory = Factory::new(1);
    for number in 0..100_u16 {
        let mut client = relay.client_at(&format!("127.1.0.{}", number + 1)).unwrap();
        let kind = 2_000 + number;
        let event = factory.draft(0).at(TIME).kind(kind).build();
        let (sub, verb) = (format!("sub {number}"), format!("VERB-{number}"));
        client.send_all(&[
            json!(["EVENT", event]),
            json!(["EVENT", event]),
            json!(["REQ", sub, {"kinds": [kind]}]),
            json!(["COUNT", sub, {"kinds": [kind]}]),
            json!([verb, sub]),
        ]);
        let mut responses: Vec<_> = (0..6).map(|_| client.recv()[0].to_string()).collect();
        responses.sort();
        let expected = ["CLOSED", "EOSE", "EVENT", "NOTICE", "OK", "OK"];
        assert_eq!(responses, expected.map(|verb| format!("\"{verb}\"")), "{number}");
    }
    assert_eq!(metric_series(&relay), before);
}
