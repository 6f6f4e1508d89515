//! The log: lines about clients, warnings, JSON and files.

use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use zeolite_testkit::{Factory, RelayProcess, WsClient, eventually};

use crate::support::{TIME, test_dir};

fn client_behind_proxy(relay: &RelayProcess) -> WsClient {
    let mut request = relay.url.as_str().into_client_request().expect("a URL");
    request.headers_mut().insert("x-forwarded-for", "203.0.113.7".parse().expect("a header"));
    WsClient::upgrade(request, relay.raw()).expect("the relay accepts it")
}

/// The log once this many connections have ended.
fn log_after(relay: &RelayProcess, connections: usize) -> String {
    eventually("they end", || relay.log().matches("connection ended").count() == connections);
    relay.log()
}

#[test]
fn refusals_of_every_stage_are_logged_with_address_author_kind_and_reason() {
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
        format!("event refused client=203.0.113.7 author={author} kind={kind} reason={reason:?}\n")
    });
    drop(client);
    let log = log_after(&relay, 1);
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
    let log = log_after(&relay, 1);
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
fn each_mistake_in_the_configuration_is_warned_of_once() {
    let warnings = [
        "relay.urls is not set",
        "not in clients.trusted_proxies",
        "sent no client address",
        r#"url="wss://a.example/\nforged line""#,
    ];
    for (flags, expected) in [
        ("", [1, 1, 0, 1]),
        ("--set clients.trusted_proxies=127.0.0.1 --set relay.urls=wss://b.example", [0, 0, 1, 1]),
    ] {
        let dir = test_dir();
        dir.write("a.toml", "[[mirror]]\nurl = 'ws://127.0.0.1:1'");
        let relay = dir.serve(&format!("db --config a.toml {flags}"));
        for _ in 0..2 {
            drop(client_behind_proxy(&relay));
            let mut client = relay.client();
            let login =
                Factory::new(1).login(0, "wss://a.example/\nforged line", &client.challenge());
            client.send(&json!(["AUTH", login]));
            assert_eq!(client.recv()[2], false);
        }
        eventually("the mirror warns", || relay.log().contains("cannot reach its upstream"));
        let log = log_after(&relay, 4);
        assert_eq!(warnings.map(|text| log.matches(text).count()), expected, "{log}");
        assert_eq!(log.matches("Connection refused").count(), 1, "{log}");
    }
}
