//! Write policy for downloaded events: the relay's plugin, and the mirror's own `down_plugin`.

use std::fs;

use serde_json::{Value, json};
use zeolite_testkit::{Factory, RelayProcess, eventually, id_of, ids_of};

use crate::fake_relay::{Behaviour, FakeRelay};
use crate::support::{BASE, Mirror, finding, ids_at, mirror_between, notes};

/// A plugin that logs each request to file `$1` and sleeps `$2` seconds. It rejects `spam`, doesn't
/// respond to `skip`, and exits on a `p` tag without a value.
const PLUGIN_SCRIPT: &str = r#"
while read -r line; do
    printf '%s\n' "$line" >> "$1"
    [ -z "$2" ] || sleep "$2"
    id=${line#*'"id":"'}
    id=${id%%'"'*}
    case $line in
        *'["p"]'*) exit 1 ;;
        *skip*) ;;
        *spam*) printf '{"id":"%s","action":"reject","msg":"no\\nspam"}\n' $id ;;
        *) printf '{"id":"%s","action":"accept"}\n' $id ;;
    esac
done
"#;

const RELAY_PLUGIN_CONFIG: &str = "policy.plugin = 'sh policy.sh of-relay'\n";

fn mirror_with_plugin(config: &str) -> Mirror {
    let site = Mirror::new();
    site.0.write("policy.sh", PLUGIN_SCRIPT);
    site.0.write("a.toml", config);
    site
}

pub(crate) fn serve(site: &Mirror) -> RelayProcess {
    let line = "serve --listen 127.0.0.1:0 --db db --config a.toml";
    RelayProcess::start(&mut site.0.command_of(env!("CARGO_BIN_EXE_zeolite-relay"), line))
}

fn with_events(events: &[Value]) -> FakeRelay {
    let upstream = FakeRelay::start(Behaviour::default());
    upstream.add_events(events);
    upstream
}

fn table(name: &str, upstream: &FakeRelay, more: &str) -> String {
    format!("[[mirror]]\nname = '{name}'\nurl = '{}'\n{more}\n", upstream.url)
}

fn plugin_requests(site: &Mirror, file: &str) -> Vec<Value> {
    let text = fs::read_to_string(site.0.path(file)).unwrap_or_default();
    text.lines().map_while(|line| serde_json::from_str(line).ok()).collect()
}

fn spam(seed: u64) -> Value {
    Factory::new(seed).note(0, BASE, "spam")
}

fn plugin_crashing_event() -> Value {
    Factory::new(9).draft(0).at(BASE + 50).tag(&["p"]).build()
}

/// A coarse check. The plugin queue's unit tests count exactly how many events a client waits for.
#[test]
fn client_is_not_stuck_behind_a_mirror_or_flooder_in_the_plugin_queue() {
    let upstream = with_events(&notes(1, BASE, 1_000));
    let slow = "policy.plugin = 'sh policy.sh of-relay 0.05'\nserver.ingest_events_max = 1000\n";
    let site = mirror_with_plugin(&format!("{slow}{}", table("m", &upstream, "")));
    let relay = serve(&site);
    eventually("the mirror is judged", || !plugin_requests(&site, "of-relay").is_empty());
    let flood: Vec<_> = notes(2, BASE, 1_000).iter().map(|note| json!(["EVENT", note])).collect();
    let mut flooders = [(); 4].map(|()| relay.client());
    for (flooder, part) in flooders.iter_mut().zip(flood.chunks(250)) {
        flooder.send_all(part);
    }
    eventually("the queue is full", || relay.metric("zeolite_events_received_total") >= 1_000);
    relay.client().publish_all(&notes(3, BASE, 3));
    assert!(plugin_requests(&site, "of-relay").len() < 700);
    relay.signal("KILL");
}

#[test]
fn mirror_loses_no_event_that_waits_for_the_plugin_at_a_reload_or_a_stop() {
    let wanted = notes(1, BASE, 300);
    let unwanted: Vec<_> = (10..30).map(spam).collect();
    for command in ["reload", "upgrade", "stop"] {
        let upstream = with_events(&[&wanted[..], &unwanted[..]].concat());
        let plugin = "[policy]\nplugin = 'sh gated.sh of-relay'\nplugin_fail = 'open'\n\
                      plugin_answer_ms_max = 60000\n";
        let site = mirror_with_plugin(&format!("{plugin}{}", table("m", &upstream, "")));
        site.0
            .write("gated.sh", format!("until [ -e open ]; do sleep 0.05; done\n{PLUGIN_SCRIPT}"));
        let mut relay = serve(&site);
        let received = r#"zeolite_mirror_events_total{mirror="m",outcome="received"}"#;
        eventually("events wait", || relay.find_metric(received) > Some(0));
        if command == "stop" {
            relay.signal("TERM");
            assert!(relay.wait().success());
            assert!(!relay.log().contains("in time"), "{}", relay.log());
            relay = serve(&site);
        } else {
            site.relay(&format!("{command} --db db"));
        }
        assert!(ids_at(&relay.url).is_empty(), "stored unchecked by {command}");
        site.0.write("open", "");
        relay.await_metric("zeolite_mirror_live{mirror=\"m\"}", 1);
        eventually("all have arrived", || ids_at(&relay.url) == ids_of(&wanted));
    }
}

#[test]
fn down_plugin_overrides_or_disables_the_relays_plugin() {
    let events = [1, 2, 3].map(|seed| [notes(seed, BASE, 100), vec![spam(seed)]].concat());
    let [shared, own, free] = events.each_ref().map(|events| with_events(events));
    let tables = [
        table("shared", &shared, ""),
        table("own", &own, "down_plugin = 'sh policy.sh of-mirror'"),
        table("free", &free, "down_plugin = 'none'"),
    ];
    let site = mirror_with_plugin(&format!("{RELAY_PLUGIN_CONFIG}{}", tables.concat()));
    let relay = serve(&site);
    for name in ["shared", "own", "free"] {
        relay.await_metric(&format!("zeolite_mirror_live{{mirror=\"{name}\"}}"), 1);
    }
    let kept = events[0][..100].iter().chain(&events[1][..100]).chain(&events[2]);
    assert_eq!(ids_at(&relay.url), ids_of(kept));
    for (file, source, events) in
        [("of-relay", "Sync", &events[0]), ("of-mirror", "Stream", &events[1])]
    {
        let asked = plugin_requests(&site, file);
        assert_eq!(ids_of(asked.iter().map(|request| &request["event"])), ids_of(events));
        assert!(asked.iter().all(|request| request["sourceType"] == source));
    }
    assert!(!relay.client().try_publish(&spam(4)).expect("an answer").0);
    site.relay("reload --db db");
    let status = site.relay("status --db db").stdout;
    for (source, seed) in [("mirror shared", 1), ("mirror own", 2), ("clients", 4)] {
        let line = format!("of {source}: blocked: no spam (the last: {})", id_of(&spam(seed)));
        assert!(status.contains(&line), "{status}");
    }
}

#[test]
fn rejected_events_are_fetched_again_after_down_plugin_changes() {
    let upstream = with_events(&[spam(1)]);
    let site = mirror_with_plugin(RELAY_PLUGIN_CONFIG);
    site.ok(&upstream.url, "--once --config a.toml");
    assert!(site.ids().is_empty());
    site.ok(&upstream.url, "--once --config a.toml --down-plugin none");
    assert_eq!(site.ids().len(), 1);
}

#[test]
fn event_that_crashes_the_plugin_is_reported_and_others_are_stored() {
    let sound = notes(1, BASE, 100);
    let upstream = with_events(&[sound.clone(), vec![plugin_crashing_event()]].concat());
    let own = "down_plugin = 'sh policy.sh of-mirror'";
    for config in
        [format!("{RELAY_PLUGIN_CONFIG}{}", table("m", &upstream, "")), table("m", &upstream, own)]
    {
        let site = mirror_with_plugin(&config);
        // In the second run, the crashing event is the only one that the plugin receives.
        for flags in ["", "--full"] {
            let ran = site.0.ok(&format!("--db db --config a.toml --once {flags}"));
            assert!(ran.stderr.contains(&id_of(&plugin_crashing_event())), "{ran:?}");
            assert_eq!(site.ids(), ids_of(&sound));
        }
    }
}

#[test]
fn event_that_crashes_the_plugin_does_not_affect_other_clients() {
    let site = mirror_with_plugin(RELAY_PLUGIN_CONFIG);
    let relay = serve(&site);
    let mut sender = relay.client();
    let mut other = relay.client();
    for note in notes(1, BASE, 5) {
        sender.send_all(&[json!(["EVENT", plugin_crashing_event()])]);
        other.publish(&note);
        let reason = "blocked: the write policy plugin exits on this event";
        sender.expect(json!(["OK", plugin_crashing_event()["id"], false, reason]));
    }
    site.relay("status --db db");
}

#[test]
fn plugin_timeouts_are_reported_and_other_events_are_stored() {
    let sound = notes(1, BASE, 290);
    let skipped = (0..10).map(|at| Factory::new(2).note(0, BASE + 29 * at, "skip"));
    let upstream = with_events(&sound.iter().cloned().chain(skipped).collect::<Vec<_>>());
    let own = "down_plugin = 'sh policy.sh of-mirror'\ntimeout_s = 2";
    let shared = format!("{RELAY_PLUGIN_CONFIG}policy.plugin_answer_ms_max = 1000\n");
    for config in [table("m", &upstream, own), shared + &table("m", &upstream, "")] {
        let site = mirror_with_plugin(&config);
        let ran = site.0.run("--json --db db --config a.toml --once");
        assert_eq!(site.ids(), ids_of(&sound), "{config}");
        let failure = finding(&ran.json(), "local_failure").expect("a failure").to_string();
        assert!(failure.contains("the write policy plugin did not respond"), "{failure}");
    }
}

#[test]
fn down_plugin_that_always_exits_fails_the_run() {
    let upstream = with_events(&notes(1, BASE, 20));
    let site = mirror_with_plugin(&table("m", &upstream, "down_plugin = 'read -r question'"));
    let ran = site.0.run("--json --db db --config a.toml --once");
    assert!(ran.code == 1 && finding(&ran.json(), "local_failure").is_some(), "{ran:?}");
    assert!(site.ids().is_empty());
}

#[test]
fn missing_or_inapplicable_down_plugin_is_an_error() {
    let url = "ws://127.0.0.1:1";
    for (ran, cause) in [
        (Mirror::new().run(url, "--once --down-plugin ./missing"), "no file ./missing"),
        (Mirror::new().run(url, "--once --dir up --down-plugin cat"), "down_plugin needs dir"),
        (
            mirror_between(url, "ws://127.0.0.1:2", "--once --down-plugin cat"),
            "down_plugin needs a store",
        ),
    ] {
        assert!(ran.code != 0 && ran.stderr.contains(cause), "{ran:?}");
    }
}
