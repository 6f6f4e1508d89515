//! Common problems in a new deployment: the reverse proxy, the public URL and the owner's upload.

use serde_json::{Value, json};
use zeolite_testkit::{Factory, RelayProcess, TestDir, WsClient, eventually, exchange, id_of};

use crate::support::{TIME, test_dir};

const URL: &str = "wss://relay.example";
const UPGRADE_HEADERS: &str = "Upgrade: websocket\r\nConnection: upgrade\r\n";
const FORWARDED_HEADER: &str = "X-Forwarded-For: 203.0.113.7\r\n";

#[track_caller]
fn await_problems(dir: &TestDir, expected: &[&str]) {
    eventually(&format!("the problems are {expected:?}"), || {
        let status = dir.run("status --db db --json").json();
        let problems = status["problems"].as_array().expect("a list").iter();
        let conditions = problems.filter_map(|problem| problem["condition"].as_str());
        conditions.filter(|it| *it != "rate_limits_missing").eq(expected.iter().copied())
    });
}

fn handshake(relay: &RelayProcess, headers: &str) {
    handshake_at(relay, "/ HTTP/1.1", headers);
}

/// Sends a proxied WebSocket handshake. `client` is the last octet of the forwarded IP address.
fn proxied_handshake(relay: &RelayProcess, target: &str, client: u8) -> String {
    handshake_at(
        relay,
        target,
        &format!("{UPGRADE_HEADERS}X-Forwarded-For: 203.0.113.{client}\r\n"),
    )
}

fn serve_behind_proxy(dir: &TestDir) -> RelayProcess {
    dir.serve(&format!(
        "db --set relay.urls={URL} --set clients.trusted_proxies=127.0.0.1 --set auth.hold_ms_max=0"
    ))
}

fn handshake_at(relay: &RelayProcess, target: &str, headers: &str) -> String {
    let key = "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13";
    exchange(&mut relay.raw(), format!("GET {target}\r\nHost: x\r\n{headers}{key}\r\n\r\n"))
}

/// Authenticates with each key on one connection.
fn authenticate(relay: &RelayProcess, keys: &[usize], url: &str) {
    let mut client = relay.client();
    let challenge = client.challenge();
    for key in keys {
        client.send(&json!(["AUTH", Factory::new(1).login(*key, url, &challenge)]));
        assert_eq!(client.recv()[2], url == URL);
    }
}

/// Starts a relay configured by `init personal`, with key 0 as its owner.
fn serve_personal(dir: &TestDir, flags: &str) -> RelayProcess {
    let owner = Factory::new(1).pubkey(0);
    dir.ok(&format!("init personal --domain {URL} --owner {owner} --from ws://127.0.0.1:1"));
    dir.serve(&format!("db --config relay.toml {flags}"))
}

#[test]
fn missing_upgrade_headers_and_wrong_auth_urls_are_reported_unless_from_one_client() {
    let dir = test_dir();
    let relay = serve_behind_proxy(&dir);
    let wrong_url = "wss://other.example/\nforged line";
    for _ in 0..4 {
        authenticate(&relay, &[1, 2, 3], wrong_url);
    }
    (0..3).for_each(|_| handshake(&relay, "Connection: close\r\n"));
    await_problems(&dir, &["proxy_drops_upgrade"]);

    (2..4).for_each(|key| authenticate(&relay, &[key], wrong_url));
    (0..4).for_each(|_| handshake(&relay, FORWARDED_HEADER));
    await_problems(&dir, &["authentication_fails"]);
    let status = dir.run("status --db db").stdout;
    assert!(status.contains("degraded") && status.contains(&format!("{wrong_url:?}")), "{status}");

    authenticate(&relay, &[1], URL);
    await_problems(&dir, &[]);
}

#[test]
fn one_client_without_upgrade_headers_is_not_reported_even_before_the_first_success() {
    let dir = test_dir();
    let relay = serve_behind_proxy(&dir);
    (0..20).for_each(|_| handshake(&relay, FORWARDED_HEADER));
    // This problem is evaluated after the proxy's, so it shows that the handshakes were judged.
    for client in 1..=3 {
        proxied_handshake(&relay, "/inbox HTTP/1.1", client);
    }
    await_problems(&dir, &["path_not_listed"]);

    (1..=2).for_each(|client| handshake(&relay, &format!("X-Forwarded-For: 192.0.2.{client}\r\n")));
    await_problems(&dir, &["proxy_drops_upgrade", "path_not_listed"]);
}

#[test]
fn proxy_that_speaks_http_1_0_is_reported_until_a_client_connects() {
    let dir = test_dir();
    let relay = serve_behind_proxy(&dir);
    for _ in 0..3 {
        let response = proxied_handshake(&relay, "/ HTTP/1.0", 1);
        assert!(response.contains(" 400 "), "{response}");
    }
    await_problems(&dir, &["proxy_drops_upgrade"]);
    assert!(dir.run("status --db db").stdout.contains("over HTTP/1.0"));
    let _client = relay.client();
    await_problems(&dir, &[]);
}

#[test]
fn unlisted_path_is_reported_for_apps_but_not_for_scanners_or_one_stray_client() {
    let dir = test_dir();
    let relay = serve_behind_proxy(&dir);
    for (path, clients, attempts) in
        [("/ws", 9, 1), ("/old-relay", 1, 20), ("/inbox", 3, 1), ("/v1", 3, 3)]
    {
        for client in (1..=clients).cycle().take(usize::from(clients) * attempts) {
            proxied_handshake(&relay, &format!("{path} HTTP/1.1"), client);
        }
    }
    relay.client().query("served", &json!({"kinds": [1]}));
    await_problems(&dir, &["path_not_listed"; 2]);
    let status = dir.run("status --db db").stdout;
    for part in ["\"/inbox\"", "\"/v1\"", "/private"] {
        assert!(status.contains(part), "{status}");
    }
}

#[test]
fn authentication_that_fails_for_a_wrong_clock_is_reported_with_its_reason() {
    let dir = test_dir();
    let relay = serve_behind_proxy(&dir);
    for key in 1..=3 {
        let mut client = relay.client();
        let tags = json!([["relay", URL], ["challenge", client.challenge()]]);
        let event = Factory::new(1).draft(key).kind(22_242).at(TIME).tags(tags).build();
        client.send(&json!(["AUTH", event]));
        assert_eq!(client.recv()[2], false);
    }
    await_problems(&dir, &["authentication_fails"]);
    assert!(dir.run("status --db db").stdout.contains("10 minutes off"));
}

#[test]
fn proxy_in_front_of_a_relay_without_settings_is_reported() {
    let dir = test_dir();
    let relay = dir.serve("db");
    (0..3).for_each(|_| handshake(&relay, &format!("{UPGRADE_HEADERS}{FORWARDED_HEADER}")));
    await_problems(&dir, &["public_url_missing", "proxy_hides_clients"]);
}

#[test]
fn auth_failures_are_reported_even_if_only_the_owner_is_affected() {
    let dir = test_dir();
    let relay = serve_personal(&dir, "--set auth.hold_ms_max=0");
    (0..3).for_each(|_| authenticate(&relay, &[0], "wss://www.relay.example"));
    await_problems(&dir, &["authentication_fails"]);
}

#[test]
fn empty_web_of_trust_is_a_problem_until_a_contact_list_arrives() {
    let dir = test_dir();
    let mut factory = Factory::new(1);
    let [root, friend] = [0, 1].map(|key| factory.pubkey(key));
    let relay =
        dir.serve(&format!("db --set policy.authors_only=true --set policy.follows_of={root}"));
    await_problems(&dir, &["web_of_trust_incomplete"]);
    relay.client().publish(&factory.draft(0).kind(3).tag(&["p", &friend]).build());
    await_problems(&dir, &[]);
}

#[test]
fn rate_limit_exempts_owner_but_not_forged_events_or_mentions() {
    let dir = test_dir();
    let relay = serve_personal(&dir, "--set clients.events_burst=5 --set clients.events_per_s=1");
    let mut factory = Factory::new(1);
    let notes: Vec<_> = (0..60).map(|at| factory.note(0, TIME + at, "x")).collect();
    relay.client().publish_all(&notes);

    let is_limited = |mut client: WsClient, event: &Value| {
        (0..60).any(|_| client.try_publish(event).unwrap().1.starts_with("rate-limited:"))
    };
    let mut forged = factory.note(0, TIME, "forged");
    forged["sig"] = notes[0]["sig"].clone();
    assert!(is_limited(relay.client(), &forged));
    let owner = factory.pubkey(0);
    assert!(is_limited(relay.client(), &factory.draft(1).tag(&["p", &owner]).build()));
}

#[test]
fn accepting_mentions_with_a_quota_of_zero_causes_a_warning() {
    let dir = test_dir();
    let log = serve_personal(&dir, "--set policy.accept_mentions=true").log();
    assert!(log.contains("no effect while policy.stranger_events_bytes_max is 0"), "{log}");
}

#[test]
fn web_ui_shows_100_year_retention_as_unlimited() {
    let dir = test_dir();
    dir.write("lists.toml", "[[retention]]\nkinds = [0, 3]\nage_s_max = '100y'");
    let page = dir.serve("db --config lists.toml").get("/", "");
    assert!(page.contains("<dd>No time limit.</dd>") && !page.contains("36,500 days"));
}

#[test]
fn neg_open_accepts_an_array_of_one_filter() {
    let dir = test_dir();
    let relay = dir.serve("db");
    let mut client = relay.client();
    let events = [1, 7].map(|kind| Factory::new(1).draft(0).kind(kind).build());
    client.publish_all(&events);
    client.send(&json!(["NEG-OPEN", "n", [{"kinds": [7]}], "6100000200"]));
    client.expect(json!(["NEG-MSG", "n", format!("6100000201{}", id_of(&events[1]))]));
}

#[test]
fn metric_counts_the_stored_events() {
    let dir = test_dir();
    let relay = dir.serve("db");
    let events = [1, 7, 7].map(|kind| Factory::new(1).draft(0).kind(kind).build());
    dir.write_lines("events", &events);
    dir.ok("import events --db db");
    assert_eq!(relay.metric("zeolite_stored_events"), 2);
    dir.ok(r#"delete {"kinds":[7]} --db db"#);
    relay.await_metric("zeolite_stored_events", 1);
}

#[test]
fn init_command_in_compose_guide_sets_rate_size_and_retention_limits() {
    let mut guide = include_str!("../../../../docs/install.md").lines();
    let line = guide.find_map(|line| line.strip_prefix("docker compose run --rm relay ")).unwrap();
    let dir = test_dir();
    dir.ok(&line.replace("npub1..", &Factory::new(1).pubkey(0)));
    let config: Value = toml::from_str(&dir.ok("config --config relay.toml").stdout).unwrap();
    for setting in ["/clients/events_per_s", "/store/events_bytes_max", "/retention/1/kinds"] {
        assert!(config.pointer(setting).is_some(), "{setting} in {config}");
    }
}
