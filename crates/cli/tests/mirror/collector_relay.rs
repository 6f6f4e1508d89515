//! A relay whose configuration has a collector.

use std::collections::BTreeSet;
use std::net::TcpListener;

use serde_json::{Value, json};
use zeolite_testkit::{Factory, RelayProcess, TestDir, eventually, free_port, id_of, ids_of, now};

use crate::fake_relay::{Behaviour, FakeRelay};
use crate::support::{BASE, Relay, ids_at, publish};

const LIVE_METRIC: &str = "zeolite_mirror_live{mirror=\"people\"}";
const CONNECTIONS_METRIC: &str = "zeolite_mirror_connections_total{mirror=\"people\"}";

/// A write policy plugin that logs its requests and rejects spam.
const PLUGIN_SCRIPT: &str = r#"while read -r line; do
    printf '%s\n' "$line" >> asked.ndjson
    id=${line#*'"id":"'}
    case $line in *spam*) action=reject ;; *) action=accept ;; esac
    printf '{"id":"%s","action":"%s"}\n' "${id%%'"'*}" "$action"
done"#;

struct CollectorRelay {
    relay: RelayProcess,
    dir: TestDir,
}

impl CollectorRelay {
    fn start(config: &str) -> Self {
        let dir = TestDir::new(env!("CARGO_BIN_EXE_zeolite-relay"));
        dir.write("policy.sh", PLUGIN_SCRIPT);
        dir.write("a.toml", config);
        Self { relay: dir.serve("db --config a.toml"), dir }
    }

    fn reload(&self, config: &str) {
        self.dir.write("a.toml", config);
        self.dir.ok("reload --db db");
    }

    /// The upstreams of the first mirror, as `status --json` has them.
    fn upstreams(&self) -> Vec<Value> {
        let status = self.dir.ok("status --db db --json").json();
        status["relay"]["mirrors"][0]["upstreams"].as_array().expect("a list").clone()
    }

    #[track_caller]
    fn await_state(&self, url: &str, state: &str) {
        eventually(&format!("{url} is {state}"), || {
            self.upstreams().iter().any(|it| it["url"] == url && it["state"] == state)
        });
    }

    #[track_caller]
    fn await_event(&self, event: &Value) {
        eventually(&format!("{event} is here"), || ids_at(&self.relay.url).contains(&id_of(event)));
    }
}

/// A `[[mirror]]` table that collects the factory's first `people` authors.
fn table(factory: &mut Factory, people: usize, indexer: &str) -> String {
    let people: Vec<_> = (0..people).map(|author| factory.pubkey(author)).collect();
    format!("[[mirror]]\nurls = ['{indexer}']\npeople = {people:?}\nallow_private = true\n")
}

fn relay_list(factory: &mut Factory, author: usize, created_at: u64, urls: &[&str]) -> Value {
    let tags: Vec<_> = urls.iter().map(|url| json!(["r", url])).collect();
    factory.draft(author).kind(10_002).at(created_at).tags(tags.into()).build()
}

fn fake_relay(events: &[Value]) -> FakeRelay {
    let relay = FakeRelay::start(Behaviour::default());
    relay.add_events(events);
    relay
}

#[test]
fn events_of_the_people_are_stored_and_reach_live_subscribers() {
    let mut factory = Factory::new(1);
    let home = Relay::start("");
    let old = factory.note(0, BASE, "old");
    publish(&home.url, &[old.clone(), factory.note(1, BASE, "a stranger's")]);
    let list = relay_list(&mut factory, 0, BASE, &[&home.url]);
    let indexer = fake_relay(std::slice::from_ref(&list));
    let collecting = CollectorRelay::start(&table(&mut factory, 1, &indexer.url));
    collecting.await_state(&home.url, "live");

    let mut subscriber = collecting.relay.client();
    assert_eq!(ids_of(&subscriber.query("all", &json!({}))), ids_of([&old, &list]));
    let new = factory.note(0, now(), "new");
    publish(&home.url, &[factory.note(1, now(), "a stranger's"), new.clone()]);
    subscriber.expect(json!(["EVENT", "all", new]));
}

#[test]
fn locally_published_relay_list_changes_the_upstreams() {
    let mut factory = Factory::new(2);
    let notes = [factory.note(0, BASE, "first"), factory.note(0, BASE, "second")];
    let first = fake_relay(&notes[..1]);
    let second = fake_relay(&notes[1..]);
    let indexer = fake_relay(&[relay_list(&mut factory, 0, BASE, &[&first.url])]);
    let collecting = CollectorRelay::start(&table(&mut factory, 1, &indexer.url));
    collecting.await_event(&notes[0]);

    publish(&collecting.relay.url, &[relay_list(&mut factory, 0, BASE + 1, &[&second.url])]);
    collecting.await_event(&notes[1]);
    eventually("the first relay has left the plan", || {
        collecting.upstreams().iter().all(|upstream| upstream["url"] != *first.url)
    });
}

#[test]
fn discovered_relay_is_untrusted_and_identified_to_the_policy_plugin() {
    let mut factory = Factory::new(3);
    let good = factory.note(0, BASE, "good");
    let spam = factory.note(0, BASE, "spam");
    let reaction = factory.draft(0).kind(7).at(BASE).build();
    let mut forged = factory.note(0, BASE, "forged");
    forged["sig"] = good["sig"].clone();
    let home = fake_relay(&[good.clone(), spam, reaction, forged]);
    let list = relay_list(&mut factory, 0, BASE, &[&home.url]);
    let indexer = fake_relay(std::slice::from_ref(&list));
    let policy =
        "[policy]\nkinds_denied = [7]\nplugin = 'sh policy.sh'\nplugin_answer_ms_max = 60000";
    let table = table(&mut factory, 1, &indexer.url);
    let collecting = CollectorRelay::start(&format!("{policy}\n{table}trust = true"));

    let counted = |outcome: &str| {
        let series =
            format!("zeolite_mirror_events_total{{mirror=\"people\",outcome=\"{outcome}\"}}");
        collecting.relay.metric(&series)
    };
    eventually("all are judged", || {
        counted("stored") == 2 && counted("blocked") >= 2 && counted("invalid") >= 1
    });
    assert_eq!(ids_at(&collecting.relay.url), ids_of([&good, &list]));
    let asked = std::fs::read_to_string(collecting.dir.path("asked.ndjson")).expect("it was asked");
    for line in asked.lines() {
        let request: Value = serde_json::from_str(line).expect("a request is JSON");
        let source = if request["event"] == list { &indexer.url } else { &home.url };
        assert_eq!(request["sourceInfo"], **source, "{request}");
    }
}

#[test]
fn reload_keeps_an_unchanged_collector_connected_and_stops_a_removed_one() {
    let mut factory = Factory::new(4);
    let home = Relay::start("");
    let indexer = fake_relay(&[relay_list(&mut factory, 0, BASE, &[&home.url])]);
    let table = table(&mut factory, 1, &indexer.url);
    let collecting = CollectorRelay::start(&table);
    collecting.await_state(&home.url, "live");
    collecting.relay.await_metric(LIVE_METRIC, 1);
    let connections = collecting.relay.metric(CONNECTIONS_METRIC);

    collecting.reload(&format!("relay.name = 'new'\nupstreams.sockets_max = 100\n{table}"));
    let note = factory.note(0, now(), "after the reload");
    publish(&home.url, std::slice::from_ref(&note));
    collecting.await_event(&note);
    collecting
        .relay
        .await_metric("zeolite_mirror_events_total{mirror=\"people\",outcome=\"stored\"}", 2);
    assert_eq!(collecting.relay.metric(CONNECTIONS_METRIC), connections);

    collecting.reload("");
    home.await_metric("zeolite_connections", 0);
    assert!(!collecting.relay.log().contains("did not end in time"), "{}", collecting.relay.log());
    let metrics = collecting.relay.metrics();
    assert!(metrics.contains("zeolite_mirror_people{mirror=\"people\"} NaN"), "{metrics}");
}

#[test]
fn history_of_new_follows_is_stored_despite_racing_the_allowlist_update() {
    let mut factory = Factory::new(7);
    let home = Relay::start("");
    let mut events = Vec::new();
    for author in 0..=30 {
        events.push(factory.note(author, BASE, "history"));
        events.push(relay_list(&mut factory, author, BASE, &[&home.url]));
    }
    publish(&home.url, &events);
    let policy = format!("[policy]\nauthors_only = true\nfollows_of = ['{}']\n", factory.pubkey(0));
    let table = table(&mut factory, 1, &home.url);
    let collecting = CollectorRelay::start(&format!("{policy}{table}follows = true"));
    collecting.relay.await_metric(LIVE_METRIC, 1);
    let mut follows = Vec::new();
    for author in 1..=30 {
        follows.push(json!(["p", factory.pubkey(author)]));
        let list = factory.draft(0).kind(3).at(BASE + author as u64).tags(json!(follows)).build();
        publish(&collecting.relay.url, &[list]);
        std::thread::sleep(std::time::Duration::from_millis(70));
    }
    eventually("all are here", || ids_at(&collecting.relay.url).is_superset(&ids_of(&events)));
    let blocked = "zeolite_mirror_events_total{mirror=\"people\",outcome=\"blocked\"}";
    assert_eq!(collecting.relay.metric(blocked), 0);
}

#[test]
fn two_mirrors_share_the_connection_to_their_upstream() {
    let upstream = Relay::start("");
    let table = |kind: u16| {
        let url = &upstream.url;
        format!("[[mirror]]\nname = 'k{kind}'\nurl = '{url}'\nfilter = '{{\"kinds\":[{kind}]}}'\n")
    };
    let collecting = CollectorRelay::start(&(table(1) + &table(7)));
    for name in ["k1", "k7"] {
        collecting.relay.await_metric(&format!("zeolite_mirror_live{{mirror=\"{name}\"}}"), 1);
    }
    upstream.await_metric("zeolite_connections", 1);
    collecting.await_state(&upstream.url, "live");
}

/// Runs a collector that discovers `relays` relays. Returns its metric series names and its log.
fn series_and_log_with(relays: usize) -> (BTreeSet<String>, String) {
    let mut factory = Factory::new(5);
    let indexer = fake_relay(&[]);
    for author in 0..relays {
        let home = fake_relay(&[factory.note(author, BASE, "note")]);
        indexer.add_events(&[relay_list(&mut factory, author, BASE, &[&home.url])]);
    }
    let CollectorRelay { relay, dir: _dir } =
        CollectorRelay::start(&table(&mut factory, relays, &indexer.url));
    relay.await_metric(
        "zeolite_mirror_upstreams{mirror=\"people\",state=\"live\"}",
        relays as u64 + 1,
    );
    assert_eq!(relay.metric("zeolite_mirror_people{mirror=\"people\"}"), relays as u64);
    assert!(relay.metric("zeolite_mirror_bytes_total{mirror=\"people\",direction=\"down\"}") > 0);
    let metrics = relay.metrics();
    let series = metrics.lines().filter(|line| line.starts_with("zeolite_mirror_"));
    let names = series.filter_map(|line| Some(line.rsplit_once(' ')?.0.to_owned()));
    (names.collect(), relay.log())
}

#[test]
fn series_and_log_do_not_grow_with_discovered_relays() {
    let (few, short_log) = series_and_log_with(2);
    let (many, long_log) = series_and_log_with(12);
    assert_eq!(few, many);
    assert!(long_log.lines().count() < short_log.lines().count() + 5, "{long_log}");
}

#[test]
fn unwritable_sync_state_logs_one_warning_for_all_upstreams() {
    let urls: Vec<_> = (0..4).map(|_| fake_relay(&[]).url).collect();
    let collecting = CollectorRelay::start("");
    // Block the sync state directory by creating a file at its path.
    collecting.dir.write("db/mirrors", "");
    collecting.reload(&format!("[[mirror]]\nurls = {urls:?}"));
    urls.iter().for_each(|url| collecting.await_state(url, "live"));
    let warnings = || collecting.relay.log().matches("cannot save the sync state").count();
    eventually("it warns", || warnings() > 0);
    assert_eq!(warnings(), 1, "{}", collecting.relay.log());
}

#[test]
fn upstream_urls_appear_in_status_but_not_in_the_public_web_ui() {
    let mut factory = Factory::new(6);
    let good = fake_relay(&[]);
    let closed = Some("restricted: members\nonly \u{1b}[2J");
    let refusing =
        FakeRelay::start(Behaviour { closed, neg_error: closed, ..Behaviour::default() });
    let dead = format!("ws://127.0.0.1:{}", free_port());
    let indexer =
        fake_relay(&[relay_list(&mut factory, 0, BASE, &[&good.url, &refusing.url, &dead])]);
    let collecting = CollectorRelay::start(&table(&mut factory, 1, &indexer.url));
    collecting.await_state(&good.url, "live");
    collecting.await_state(&refusing.url, "refused");
    collecting.await_state(&dead, "dead");
    // Failures at discovered relays must not clear the `live` metric, which alerts rely on.
    collecting.relay.await_metric(LIVE_METRIC, 1);

    let shown = collecting.dir.ok("status --db db").stdout;
    for words in [
        "mirror   people, from 4 relays: live;",
        "people: 1; 0 without a usable relay list",
        "relays: 0 complete, 2 live, 0 behind, 1 refused, 1 dead",
        &format!("dead     {dead}: "),
        &format!("refused  {}: ", refusing.url),
        "restricted: members",
    ] {
        assert!(shown.contains(words), "no {words:?} in {shown}");
    }
    assert!(!shown.contains('\u{1b}') && !shown.contains("\nonly"), "{shown}");

    for path in ["/", "/?activity"] {
        let page = collecting.relay.get(path, "Accept: text/html\r\n");
        assert!(page.contains("Mirror from 4 relays: live"), "{page}");
        for private in [&good.url, &refusing.url, &dead, &indexer.url, &factory.pubkey(0)] {
            assert!(!page.contains(private.trim_start_matches("ws://")), "{private} in {page}");
        }
    }
}

#[test]
fn status_of_5000_urls_is_short_as_text_and_whole_as_json() {
    // This listener never responds.
    let mute = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let addr = mute.local_addr().expect("it is bound");
    let urls: Vec<_> = (0..5_000).map(|number| format!("ws://{addr}/secret{number}")).collect();
    let config = format!("upstreams.sockets_max = 2\n[[mirror]]\nname = 'all'\nurls = {urls:?}");
    let collecting = CollectorRelay::start(&config);
    eventually("the collector has reported", || {
        collecting.relay.metric("zeolite_mirror_sockets{mirror=\"all\"}") > 0
    });
    assert_eq!(collecting.upstreams().len(), 5_000);
    assert_eq!(collecting.dir.ok("admin --db db listupstreams").json_lines().len(), 5_000);
    let shown = collecting.dir.ok("status --db db").stdout;
    assert!(shown.lines().count() < 40 && shown.contains("and 4980 more"), "{shown}");
    assert!(!shown.contains("secret"), "{shown}");
}

#[test]
fn file_descriptors_are_reserved_for_a_collector_but_not_a_plain_mirror() {
    let mute = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("ws://{}", mute.local_addr().expect("it is bound"));
    let dir = TestDir::new(env!("CARGO_BIN_EXE_zeolite-relay"));
    for (upstreams, clients) in [(format!("'{url}'"), 960), (format!("'{url}', '{url}/b'"), 760)] {
        dir.write(
            "a.toml",
            format!("upstreams.sockets_max = 100\n[[mirror]]\nurls = [{upstreams}]"),
        );
        let mut command = dir.command_of("sh", "-c");
        command.args(["ulimit -n 1024 && exec \"$0\" \"$@\"", env!("CARGO_BIN_EXE_zeolite-relay")]);
        command.args("--db db --config a.toml --listen 127.0.0.1:0".split(' '));
        assert_eq!(RelayProcess::start(&mut command).metric("zeolite_connections_max"), clients);
    }
}

#[test]
fn relay_in_its_owners_list_neither_calls_itself_nor_blocks_a_restore() {
    let [home, empty] = [(); 2].map(|()| Relay::start(""));
    let [listen, public] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
    let mut factory = Factory::new(1);
    let owner = factory.pubkey(0);
    let urls = [&home.url, &empty.url, &format!("ws://{listen}/"), &format!("WS://{public}")];
    let list = factory.draft(0).kind(10_002).tags(json!(urls.map(|url| ["r", url]))).build();
    let note = factory.note(0, BASE, "x");
    publish(&home.url, &[list, note.clone()]);
    let dir = TestDir::new(env!("CARGO_BIN_EXE_zeolite-relay"));
    let config = format!(
        "listen = '{listen}'\nrelay.urls = ['ws://{public}']\nauth.members_only = true\n\
         [policy]\nauthors_only = true\nauthors = ['{owner}']\n\
         [[mirror]]\nurl = '{}'\npeople = ['{owner}']\nallow_private = true\nrestore = true",
        home.url
    );
    dir.write("a.toml", config);
    let relay = RelayProcess::start(&mut dir.command("--db db --config a.toml"));
    let collecting = CollectorRelay { relay, dir };
    eventually("the note is restored", || ids_at(&empty.url).contains(&id_of(&note)));
    eventually("it has only the other two upstreams", || collecting.upstreams().len() == 2);
}
