//! Why an event was rejected: `listrecentevents`, the log, the metrics and the time to wait.

use std::time::Duration;

use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use zeolite_testkit::{Factory, RelayProcess, WsClient, eventually, id_of, ids_of};

use crate::support::{TIME, test_dir};

fn client_from(relay: &RelayProcess, ip: &str) -> WsClient {
    let mut request = relay.url.as_str().into_client_request().expect("a URL");
    request.headers_mut().insert("x-forwarded-for", ip.parse().expect("a header"));
    WsClient::upgrade(request, relay.raw()).expect("the relay accepts it")
}

#[test]
fn rejections_are_found_by_id_key_or_ip_after_a_flood_and_a_reload() {
    let dir = test_dir();
    let relay = dir.serve("db --set clients.trusted_proxies=127.0.0.1 --set policy.kinds_denied=7");
    let mut factory = Factory::new(1);
    let note = factory.note(0, TIME, "stored");
    let mut rejected: Vec<_> = (0..8)
        .map(|nth| factory.draft(0).kind(7).at(TIME + nth).content("secret").build())
        .collect();
    let (mut forged, mut malformed) = (factory.note(0, TIME, "a"), factory.note(0, TIME, "b"));
    forged["sig"] = note["sig"].clone();
    malformed["content"] = format!(r#"secret "pubkey":"{}""#, factory.pubkey(1)).into();
    rejected.extend([forged, malformed]);
    let mut user = client_from(&relay, "203.0.113.7");
    user.publish(&note);
    let reasons: Vec<_> = rejected.iter().map(|it| user.try_publish(it).unwrap().1).collect();
    let spam = factory.draft(1).kind(7).build();
    for ip in ["198.51.100.1", "203.0.113.7"] {
        let mut spammer = client_from(&relay, ip);
        (0..300).for_each(|_| _ = spammer.try_publish(&spam).unwrap());
    }
    dir.ok("reload --db db");

    let list = |what: &str| dir.ok(&format!("admin --db db listrecentevents {what}"));
    let of_user = list(&factory.pubkey(0));
    assert_eq!(ids_of(&of_user.json_lines()), ids_of(rejected.iter().chain([&note])));
    assert!(!of_user.stdout.contains("secret"), "{of_user:?}");
    for (event, reason) in rejected.iter().zip(reasons) {
        let found = list(&id_of(event)).json();
        assert_eq!(
            json!([found["reason"], found["ip"], found["author"], found["kind"]]),
            json!([reason, "203.0.113.7", event["pubkey"], event["kind"]])
        );
    }
    assert_eq!(ids_of(&list("198.51.100.0/24").json_lines()), ids_of([&spam]));
    assert!(list(&factory.pubkey(2)).stderr.contains("none found"));
    assert!(dir.run("admin --db db listrecentevents who").stderr.contains("a public key"));
}

#[test]
fn mirrored_events_are_counted_by_kind_and_their_rejections_name_the_upstream() {
    let dir = test_dir();
    let upstream = dir.serve("upstream");
    let mut factory = Factory::new(1);
    let events = [1, 4321, 7].map(|kind| factory.draft(0).kind(kind).build());
    upstream.client().publish_all(&events);
    let mirror = format!("[[mirror]]\nurl = '{}/?token=hidden'", upstream.url);
    dir.write("a.toml", format!("policy.kinds_denied = [7]\n{mirror}"));
    let relay = dir.serve("db --config a.toml");
    let id = id_of(&events[2]);
    eventually("the rejection is logged", || relay.log().contains(&format!("id={id}")));
    let list = || dir.ok(&format!("admin --db db listrecentevents {id}"));
    eventually("the rejection is listed", || list().stdout.contains(&id));
    let found = &list().json_lines()[0];
    assert_eq!(found["reason"], "blocked: events of kind 7 are not accepted here");
    let source = found["upstream"].as_str().unwrap();
    assert!(source.contains(&upstream.addr.to_string()) && !source.contains("hidden"), "{source}");
    assert!(relay.log().contains(&format!("event refused upstream={source:?}")), "{}", relay.log());

    for (kind, count) in [("1", 1), ("other", 1), ("7", 0)] {
        relay.await_metric(&format!("zeolite_events_stored_total{{kind=\"{kind}\"}}"), count);
    }
    assert_eq!(relay.metric("zeolite_events_received_total"), 0);
}

fn wait_in(message: &Value) -> Duration {
    let last = message.as_array().and_then(|elements| elements.last()?.as_str()?.parse().ok());
    Duration::from_millis(last.unwrap_or_else(|| panic!("{message} names no time to wait")))
}

#[test]
fn client_that_waits_as_long_as_a_rate_limit_says_is_served() {
    let dir = test_dir();
    let limits = "events_per_s = 2\nevents_burst = 1\nqueries_per_s = 20\nqueries_burst = 20";
    dir.write("a.toml", format!("[clients]\n{limits}"));
    let relay = dir.serve("db --config a.toml");
    let event = json!(["EVENT", Factory::new(1).note(0, TIME, "x")]);
    let count = json!(["COUNT", "c", {}]);
    let mut client = relay.client();
    let mut ask = |message: &Value| {
        client.send(message);
        client.answer()
    };
    let is_limited = |answer: &Value| answer.to_string().contains("rate-limited:");
    for message in [&event, &count] {
        let rejection = (0..100).map(|_| ask(message)).find(is_limited).unwrap();
        assert!(wait_in(&rejection) <= Duration::from_millis(1_001), "{rejection}");
        std::thread::sleep(wait_in(&rejection));
        assert!(!is_limited(&ask(message)), "after {rejection}");
    }
    let never_affordable = ask(&json!(["COUNT", "c", {}, {"kinds": [1]}]));
    assert!(is_limited(&never_affordable) && never_affordable[3].is_null(), "{never_affordable}");
}

#[test]
fn daily_quota_names_no_time_to_wait() {
    let dir = test_dir();
    let relay = dir.serve("db --set clients.stored_bytes_per_day=100kB");
    let (mut client, mut factory) = (relay.client(), Factory::new(1));
    let mut answers = (0..100).map(|nth| {
        client.send(&json!(["EVENT", factory.note(0, TIME + nth, &"a b".repeat(10_000))]));
        client.answer()
    });
    let rejection = answers.find(|answer| answer[2] == false).unwrap();
    assert!(rejection[3].as_str().unwrap().starts_with("rate-limited:"), "{rejection}");
    assert!(rejection[4].is_null(), "{rejection}");
}
