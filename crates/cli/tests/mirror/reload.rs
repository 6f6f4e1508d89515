//! How a relay's mirrors behave across reloads, upgrades and shutdowns.

use std::fs::{self, Permissions};
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};
use zeolite_testkit::{
    Factory, RelayProcess, TestDir, eventually, id_of, ids_of, now, skips_without_loopback_range,
};

use crate::fake_relay::{Behaviour, FakeRelay};
use crate::support::{BASE, Ids, Relay, ids_at, notes, publish};

const UNLIMITED: &str = "query.default_limit = 'unlimited'\nquery.max_limit = 'unlimited'\n";

/// A relay whose configuration the test changes.
struct ReloadableRelay {
    process: RelayProcess,
    dir: TestDir,
}

impl ReloadableRelay {
    fn start(config: &str) -> Self {
        let dir = TestDir::new(env!("CARGO_BIN_EXE_zeolite-relay"));
        dir.write("a.toml", format!("{UNLIMITED}{config}"));
        let process = dir.serve("db --config a.toml");
        Self { process, dir }
    }

    /// Serves metrics on `taken`'s port at another IP address, and returns that setting too. A
    /// reload to `taken`'s address then fails late, when the relay is already paused.
    fn start_with_metrics_on_port_of(taken: &TcpListener, config: &str) -> (Self, String) {
        let port = taken.local_addr().expect("it is bound").port();
        let address = SocketAddr::from(([127, 0, 0, 97], port));
        let setting = format!("metrics.listen = '{address}'\n");
        let relay = Self::start(&format!("{setting}{config}"));
        (relay, setting)
    }

    fn configure(&self, config: &str) {
        self.dir.write("a.toml", format!("{UNLIMITED}{config}"));
    }

    fn reload(&self, config: &str) {
        self.configure(config);
        self.dir.ok("reload --db db");
    }

    fn await_live(&self, name: &str) {
        self.process.await_metric(&format!("zeolite_mirror_live{{mirror=\"{name}\"}}"), 1);
    }

    fn connections(&self, name: &str) -> u64 {
        self.process.metric(&format!("zeolite_mirror_connections_total{{mirror=\"{name}\"}}"))
    }

    /// Publishes a new note, and waits until it has been uploaded to all `upstreams`.
    fn check_upload(&self, seed: u64, upstreams: &[&FakeRelay]) {
        let note = Factory::new(seed).note(0, now(), "x");
        self.process.client().publish(&note);
        for upstream in upstreams {
            eventually("the note is up", || upstream.ids().contains(&id_of(&note)));
        }
    }
}

fn table(name: &str, url: &str, more: &str) -> String {
    format!("[[mirror]]\nname = '{name}'\nurl = '{url}'\ndir = 'both'\n{more}\n")
}

fn fake_relay() -> FakeRelay {
    FakeRelay::start(Behaviour::default())
}

/// Publishes notes and ephemeral events in turn until `is_over`, and returns their ids.
fn publish_until(url: &str, seed: u64, is_over: &AtomicBool) -> Ids {
    let mut client = zeolite_testkit::WsClient::connect(url);
    let mut factory = Factory::new(seed);
    let mut ids = Ids::new();
    while !is_over.load(Ordering::Relaxed) {
        let content = ids.len().to_string();
        let events =
            [1, 20_001].map(|kind| factory.draft(0).kind(kind).at(now()).content(&content).build());
        client.publish_all(&events);
        ids.extend(ids_of(&events));
        thread::sleep(Duration::from_millis(2));
    }
    ids
}

#[test]
fn unchanged_mirror_loses_no_event_in_either_direction_through_reloads() {
    let upstream = Relay::start("");
    let mirror = table("m", &upstream.url, "");
    let relay = ReloadableRelay::start(&mirror);
    relay.await_live("m");
    let urls = [&upstream.url, &relay.process.url];
    let mut subscribers = [upstream.client(), relay.process.client()];
    for subscriber in &mut subscribers {
        subscriber.query("live", &json!({"limit": 0}));
    }
    let is_over = &AtomicBool::new(false);
    let published: Ids = thread::scope(|scope| {
        let publishers =
            [0, 1].map(|at| scope.spawn(move || publish_until(urls[at], at as u64, is_over)));
        let reloads = (0..8).map(|nth| {
            relay.configure(&format!("relay.name = 'n{nth}'\n{mirror}"));
            relay.dir.run("reload --db db").code
        });
        let codes: Vec<_> = reloads.collect();
        is_over.store(true, Ordering::Relaxed);
        assert_eq!(codes, [0; 8]);
        publishers.into_iter().flat_map(|thread| thread.join().expect("all are taken")).collect()
    });
    for subscriber in &mut subscribers {
        let heard: Ids = published.iter().map(|_| id_of(&subscriber.recv()[2])).collect();
        assert_eq!(heard, published);
    }
    let stored = "zeolite_mirror_events_total{mirror=\"m\",outcome=\"stored\"}";
    let theirs = json!({"authors": [Factory::new(0).pubkey(0)]});
    relay.process.await_metric(stored, upstream.client().query("q", &theirs).len() as u64);
    assert_eq!(relay.connections("m"), 1);
    assert_eq!(relay.process.metric(&stored.replace("stored", "failed")), 0);
}

#[test]
fn catch_up_continues_through_reloads() {
    let upstream = Relay::start("");
    let events = notes(71, BASE, 4000);
    publish(&upstream.url, &events);
    // A small ingest queue ensures that batches are blocked on it when a reload begins.
    let config = format!("server.ingest_events_max = 64\n{}", table("m", &upstream.url, ""));
    let relay = ReloadableRelay::start(&config);
    eventually("the mirror is live", || {
        relay.reload(&config);
        relay.process.metric("zeolite_mirror_live{mirror=\"m\"}") == 1
    });
    assert_eq!(ids_at(&relay.process.url), ids_of(&events));
    assert_eq!(relay.connections("m"), 1);
    let failed = "zeolite_mirror_events_total{mirror=\"m\",outcome=\"failed\"}";
    assert_eq!(relay.process.metric(failed), 0);
}

#[test]
fn new_rules_apply_to_a_mirror_that_stays_connected() {
    let upstream = Relay::start("");
    let mirror = table("m", &upstream.url, "");
    let relay = ReloadableRelay::start(&mirror);
    relay.await_live("m");
    relay.reload(&format!("policy.kinds_denied = [7]\nlimits.content_chars_max = 3\n{mirror}"));
    let mut factory = Factory::new(72);
    let events: Vec<Value> = [(7, "+"), (1, "long"), (1, "ok")]
        .map(|(kind, content)| factory.draft(0).kind(kind).content(content).build())
        .into();
    publish(&upstream.url, &events);
    eventually("the last is here", || ids_at(&relay.process.url).contains(&id_of(&events[2])));
    assert_eq!(ids_at(&relay.process.url).len(), 1);
    assert_eq!(relay.connections("m"), 1);
}

#[test]
fn reload_affects_only_changed_added_and_removed_mirrors() {
    let [kept, changed, added] = [(); 3].map(|()| fake_relay());
    let removed = Relay::start("");
    let kept_table = table("kept", &kept.url, "since = '30d'");
    let before =
        [&kept_table, &table("changed", &changed.url, ""), &table("removed", &removed.url, "")];
    let relay = ReloadableRelay::start(&before.map(String::as_str).concat());
    for name in ["kept", "changed", "removed"] {
        relay.await_live(name);
    }
    let comparisons = kept.message_count("NEG-OPEN");
    let loaded = now();
    eventually("the age stands for another time", || now() > loaded);

    let changed_table = table("changed", &changed.url, "timeout_s = 31");
    relay.reload(&[table("added", &added.url, ""), changed_table, kept_table].concat());
    removed.await_metric("zeolite_connections", 0);
    relay.process.await_metric("zeolite_mirror_connections_total{mirror=\"changed\"}", 2);
    relay.check_upload(73, &[&kept, &changed, &added]);
    for name in ["kept", "changed", "added"] {
        relay.await_live(name);
    }
    assert_eq!((relay.connections("kept"), kept.message_count("NEG-OPEN")), (1, comparisons));
    assert_eq!(ids_at(&removed.url), Ids::new());
    let metrics = relay.process.metrics();
    assert!(metrics.contains("zeolite_mirror_live{mirror=\"removed\"} NaN"), "{metrics}");
}

#[test]
fn unnamed_mirrors_of_one_host_stay_connected_when_reordered() {
    let upstream = fake_relay();
    let host = upstream.url.trim_start_matches("ws://");
    let tables = [("", 1), ("/secret", 1), ("", 7)].map(|(path, kind)| {
        let url = &upstream.url;
        format!(
            "[[mirror]]\nurl = '{url}{path}'\ndir = 'both'\nfilter = '{{\"kinds\":[{kind}]}}'\n"
        )
    });
    let relay = ReloadableRelay::start(&tables.concat());
    let live_names = || {
        let metrics = relay.process.metrics();
        let names = metrics.lines().filter_map(|line| {
            line.strip_prefix("zeolite_mirror_live{mirror=\"")?.strip_suffix("\"} 1")
        });
        names.map(str::to_owned).collect::<Ids>()
    };
    eventually("three mirrors are live", || live_names().len() == 3);
    let names = live_names();
    assert!(names.contains(host), "{names:?}");
    assert!(names.iter().all(|name| name.starts_with(host) && !name.contains("secret")));
    let comparisons = upstream.message_count("NEG-OPEN");

    relay.reload(&[1, 0, 2].map(|at| tables[at].as_str()).concat());
    eventually("three mirrors are live", || live_names().len() == 3);
    assert_eq!(live_names().intersection(&names).count(), 2, "the host's and the third");
    relay.check_upload(74, &[&upstream]);
    assert_eq!((relay.connections(host), upstream.message_count("NEG-OPEN")), (1, comparisons));
}

#[test]
fn mirror_restarts_only_if_its_key_file_has_another_key() {
    let upstream = fake_relay();
    let relay = ReloadableRelay::start("");
    let mirror = table("m", &upstream.url, "auth_key_file = 'key'");
    for (seed, digits, connections) in [(1, "11", 1), (2, "11", 1), (3, "22", 2)] {
        relay.dir.write("key", digits.repeat(32));
        fs::set_permissions(relay.dir.path("key"), Permissions::from_mode(0o600)).unwrap();
        relay.reload(&mirror);
        relay.check_upload(seed, &[&upstream]);
        assert_eq!(relay.connections("m"), connections);
    }
}

#[test]
fn failed_reload_leaves_mirrors_connected() {
    if skips_without_loopback_range() {
        return;
    }
    let upstream = fake_relay();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let (relay, _) =
        ReloadableRelay::start_with_metrics_on_port_of(&taken, &table("m", &upstream.url, ""));
    relay.await_live("m");
    // The bind error occurs while the relay is paused; the other errors occur earlier.
    let address = format!("metrics.listen = '{}'\n", taken.local_addr().unwrap());
    for (seed, config, reason) in [
        (1, address + &table("m", &upstream.url, "timeout_s = 31"), "metrics.listen"),
        (2, table("m", &upstream.url, "auth_key_file = 'missing'"), "missing"),
        (3, table("m", &upstream.url, "up_plugin = './missing'"), "no file ./missing"),
    ] {
        relay.configure(&config);
        let ran = relay.dir.run("reload --db db");
        assert!(ran.code == 1 && ran.stderr.contains(reason), "{ran:?}");
        relay.check_upload(seed, &[&upstream]);
        assert_eq!(relay.connections("m"), 1);
    }
}

#[test]
fn mirrors_restart_gracefully_when_the_store_is_reopened() {
    if skips_without_loopback_range() {
        return;
    }
    let upstream = fake_relay();
    let mirror = table("m", &upstream.url, "");
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let (mut relay, metrics) = ReloadableRelay::start_with_metrics_on_port_of(&taken, &mirror);
    let failing = format!("metrics.listen = '{}'", taken.local_addr().unwrap());
    let ends = |relay: &ReloadableRelay| relay.process.log().matches("finished").count();
    for (nth, command, settings, code) in [
        (1, "reload", metrics + "store.map_bytes = '2 GiB'", 0),
        (2, "reload", format!("store.map_bytes = '3 GiB'\n{failing}"), 1),
        (3, "upgrade", failing.clone(), 1),
        (4, "upgrade", String::new(), 0),
    ] {
        relay.await_live("m");
        relay.configure(&format!("{settings}\n{mirror}"));
        let ran = relay.dir.run(&format!("{command} --db db"));
        assert_eq!(ran.code, code, "{ran:?}");
        eventually("the mirror has ended in order", || ends(&relay) == nth);
        relay.check_upload(nth as u64, &[&upstream]);
    }
    relay.process.signal("TERM");
    assert!(relay.process.wait().success());
    eventually("the mirror has ended in order", || ends(&relay) == 5);
}
