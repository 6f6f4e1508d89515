//! Per-IP limits and `deleteeventsfrom` where many people share an IP address or a proxy.

use serde_json::{Value, json};
use tokio_tungstenite::tungstenite;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use zeolite_testkit::{Factory, RelayProcess, TestDir, WsClient, eventually, ids_of, now};

use crate::support::{TIME, test_dir};

const SHARED_IP: &str = "192.0.2.1";
const PROXY: &str = "clients.trusted_proxies = ['127.0.0.1']\n";
const ONION: &str =
    "relay.urls = ['ws://abcdefghijklmnopqrstuvwxyz234567abcdefghijklmnopqrstuvwx.onion']\n";

/// A daily quota that fits three [`large_event`] events.
const QUOTA: &str = "clients.stored_bytes_per_day = 350000\n";

fn serve(dir: &TestDir, settings: &[&str]) -> RelayProcess {
    dir.write("a.toml", settings.concat());
    dir.serve("db --config a.toml")
}

fn connect(relay: &RelayProcess, name: &'static str, value: &str) -> tungstenite::Result<WsClient> {
    let mut request = relay.url.as_str().into_client_request()?;
    request.headers_mut().insert(name, value.parse().expect("a header"));
    WsClient::upgrade(request, relay.raw())
}

/// Connects with `address` in `X-Forwarded-For`, as if through a local proxy.
pub(crate) fn client_from_ip(relay: &RelayProcess, address: &str) -> WsClient {
    connect(relay, "x-forwarded-for", address).expect("the relay accepts it")
}

fn large_event(author: usize, kind: u16, second: u64) -> Value {
    Factory::new(1).draft(author).kind(kind).at(TIME + second).padded_to(100_000).build()
}

fn small_event(author: usize, kind: u16, second: u64) -> Value {
    Factory::new(1).draft(author).kind(kind).at(TIME + second).build()
}

fn is_accepted(client: &mut WsClient, event: &Value) -> bool {
    client.try_publish(event).expect("an answer").0
}

pub(crate) fn has_problem(relay: &RelayProcess, condition: &str) -> bool {
    let series = format!("zeolite_problem{{condition=\"{condition}\"");
    let metrics = relay.metrics();
    metrics.lines().find(|line| line.starts_with(&series)).expect("a condition").ends_with(" 1")
}

#[test]
fn replacing_an_event_charges_quota_only_for_growth() {
    let dir = test_dir();
    let relay = serve(&dir, &[PROXY, QUOTA]);
    let mut client = client_from_ip(&relay, SHARED_IP);
    client.publish_all(&Vec::from_iter((0..20).map(|second| large_event(0, 3, second))));
    (0..10).for_each(|second| client.publish(&large_event(0, 30_023, second)));
    client.publish(&large_event(0, 1, 0));
    assert!(
        !is_accepted(&mut client, &large_event(0, 1, 1)),
        "one version of each event was charged"
    );
    client.publish(&large_event(0, 3, 20));
}

#[test]
fn smaller_or_outdated_versions_refund_no_quota() {
    let dir = test_dir();
    let relay = serve(&dir, &[PROXY, QUOTA]);
    let mut client = client_from_ip(&relay, SHARED_IP);
    for author in 0..3 {
        client.publish(&small_event(author, 3, 5));
        let versions = [large_event(author, 3, 0), large_event(author, 3, 6)];
        client.send_all(&versions.map(|version| json!(["EVENT", version])));
        assert_eq!([client.recv()[2].clone(), client.recv()[2].clone()], [false, true]);
        client.publish(&small_event(author, 3, 7));
    }
    assert!(!is_accepted(&mut client, &large_event(0, 1, 0)));
    assert!(!is_accepted(&mut client, &large_event(0, 3, 8)));
}

#[test]
fn replacements_are_charged_in_full_if_archive_is_enabled() {
    let dir = test_dir();
    let relay = serve(&dir, &[PROXY, QUOTA, "store.archive = true"]);
    let mut client = client_from_ip(&relay, SHARED_IP);
    client.publish_all(&[0, 1, 2].map(|second| large_event(0, 3, second)));
    assert!(!is_accepted(&mut client, &large_event(0, 3, 3)));
}

#[test]
fn quota_that_rejects_many_authors_is_a_problem_until_they_can_publish() {
    let dir = test_dir();
    let relay = serve(&dir, &[PROXY, QUOTA]);
    let mut client = client_from_ip(&relay, SHARED_IP);
    let accepted = (0..8).filter(|author| is_accepted(&mut client, &large_event(*author, 1, 0)));
    assert_eq!(accepted.count(), 3);
    eventually("it is reported", || has_problem(&relay, "quota_rejects_users"));
    eventually("it is named", || relay.log().contains("authors, most of them at 192.0.2.1"));
    let mut elsewhere = client_from_ip(&relay, "192.0.2.2");
    (3..8).for_each(|author| elsewhere.publish(&small_event(author, 1, 0)));
    eventually("nobody is rejected", || !has_problem(&relay, "quota_rejects_users"));
}

#[test]
fn frequent_per_ip_connection_rejections_are_reported() {
    let dir = test_dir();
    let relay = serve(&dir, &[PROXY, "clients.connections_max = 2"]);
    let _open = [(); 2].map(|()| client_from_ip(&relay, SHARED_IP));
    assert!((0..4).all(|_| connect(&relay, "x-forwarded-for", SHARED_IP).is_err()));
    eventually("it is reported", || has_problem(&relay, "quota_rejects_users"));
    eventually("it is named", || relay.log().contains("connections, most of them from 192.0.2.1"));
}

#[test]
fn per_ip_rates_apply_per_connection_if_client_ips_are_hidden() {
    let limits = "clients.connections_max = 2\nclients.events_per_s = 1\nclients.events_burst = 2";
    for route in [PROXY, ONION] {
        let dir = test_dir();
        let relay = serve(&dir, &[route, QUOTA, limits]);
        let mut clients: Vec<_> = (0..20).map(|_| relay.client()).collect();
        for (author, client) in clients.iter_mut().enumerate() {
            client.publish(&large_event(author, 1, 0));
        }
        dir.ok("reload --db db");
        for (author, client) in clients.iter_mut().enumerate() {
            client.publish(&large_event(author, 1, 1));
        }
        let burst: Vec<_> =
            (0..100).map(|second| json!(["EVENT", small_event(0, 7, second)])).collect();
        clients[0].send_all(&burst);
        assert!((0..100).any(|_| clients[0].recv()[2] == false), "{route}");
    }
}

#[test]
fn proxy_that_hides_client_ips_is_reported_but_local_tools_are_not() {
    let dir = test_dir();
    let relay = serve(&dir, &[PROXY, "clients.connections_max = 1"]);
    let is_named = || has_problem(&relay, "proxy_hides_clients");
    let crowd: Vec<_> = (0..20).map(|_| relay.client()).collect();
    eventually("many connections reveal the proxy", is_named);
    eventually("it is named", || relay.log().contains("the proxy 127.0.0.1 forwards no client IP"));
    let _tools = [(); 2].map(|()| relay.client());
    drop(crowd);
    eventually("two connections are not reported", || !is_named());
    let _marked = connect(&relay, "x-forwarded-proto", "https").expect("the relay accepts it");
    eventually("a forwarding header reveals the proxy", is_named);
    let _forwarded = client_from_ip(&relay, SHARED_IP);
    eventually("the proxy is fixed", || !is_named());
}

#[test]
fn deleteeventsfrom_spares_established_users_and_explains_its_dry_run() {
    let (editor, regular, member, archived, spammer) = (0, 1, 2, 3, 4);
    let key = |author| Factory::new(1).pubkey(author);
    let dir = test_dir();
    let rule = format!("[[retention]]\nauthors = ['{}']", key(archived));
    let relay = serve(&dir, &[PROXY, &rule]);
    dir.ok(&format!("admin --db db allowpubkey {}", key(member)));
    let old_note = small_event(regular, 1, 0);
    client_from_ip(&relay, "192.0.2.2").publish_all(&[small_event(editor, 0, 0), old_note.clone()]);
    let mut client = client_from_ip(&relay, SHARED_IP);
    client.publish(&small_event(editor, 0, 1));
    client.publish(&small_event(spammer, 0, 0));
    let spared = [
        small_event(editor, 0, 2),
        small_event(editor, 3, 2),
        small_event(regular, 10_002, 2),
        small_event(member, 1, 2),
        small_event(archived, 1, 2),
        Factory::new(1).draft(5).kind(5).tag(&["e", &"ab".repeat(32)]).build(),
    ];
    client.publish_all(&spared);
    client.publish_all(&[
        small_event(spammer, 1, 0),
        small_event(spammer, 1, 1),
        small_event(spammer, 0, 1),
    ]);

    let dry_run = dir.ok("admin --db db deleteeventsfrom 192.0.2.1 --dry-run").stdout;
    for line in [
        "3 events would be removed",
        "2  of kind 1",
        "1  of kind 0",
        &format!("3  by {}", key(spammer)),
        "3 events would be spared: profiles",
        "1 events would be spared: by members",
    ] {
        assert!(dry_run.contains(line), "{line}: {dry_run}");
    }
    dir.ok("admin --db db deleteeventsfrom 192.0.2.1");
    let stored = relay.client().query("all", &json!({}));
    assert_eq!(ids_of(&stored), ids_of(spared.iter().chain([&old_note])));
}

#[test]
fn deleteeventsfrom_requires_and_honours_time_range_if_client_ips_are_hidden() {
    let next_second = || {
        let start = now();
        eventually("the clock advances by two seconds", || now() > start + 1);
        start + 1
    };
    for route in [PROXY, ONION] {
        let dir = test_dir();
        let relay = serve(&dir, &[route]);
        let mut client = relay.client();
        let [before, spam, after] = [0, 1, 2].map(|author| small_event(author, 1, 0));
        client.publish(&before);
        let since = next_second();
        client.publish(&spam);
        let until = next_second();
        client.publish(&after);
        for (span, reason) in [
            ("", "30min"),
            ("30", "an age such as"),
            ("spam", "an age such as"),
            ("1h 2h", "earlier"),
        ] {
            let ran =
                dir.run(format!("admin --db db deleteeventsfrom 127.0.0.1 {span}").trim_end());
            assert!(ran.code == 1 && ran.stderr.contains(reason), "{ran:?}");
        }
        dir.ok(&format!("admin --db db deleteeventsfrom 127.0.0.1 {since} {until}"));
        assert_eq!(ids_of(&relay.client().query("all", &json!({}))), ids_of([&before, &after]));
        dir.ok("admin --db db deleteeventsfrom 127.0.0.1 1h");
        assert_eq!(relay.client().query("all", &json!({})).len(), 0);
    }
}
