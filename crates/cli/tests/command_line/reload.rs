//! `reload` and SIGHUP: a changed configuration applies wholly or not at all, also to open connections.

use std::os::unix::fs::PermissionsExt;

use serde_json::json;
use zeolite_testkit::{Factory, RelayProcess, eventually, now};

use crate::support::{TIME, test_dir};

#[test]
fn names_limits_rules_and_policy_program_change_for_open_connections() {
    let dir = test_dir();
    dir.write("a.toml", "");
    let relay = dir.serve("db --config a.toml");
    let (mut factory, mut client) = (Factory::new(1), relay.client());
    client.publish(&factory.draft(0).kind(7).build());
    dir.write("policy.sh", "#!/bin/sh\nread -r question");
    std::fs::set_permissions(dir.path("policy.sh"), PermissionsExt::from_mode(0o700)).unwrap();
    dir.write("a.toml", "relay.name = 'new'\nlimits.content_chars_max = 3\n[policy]\nkinds_denied = [7]\nplugin = './policy.sh'");
    let report = dir.ok("reload --db db").stdout;
    let changed =
        "changed: limits.content_chars_max, policy.kinds_denied, policy.plugin, relay.name;";
    assert!(report.contains(changed), "{report}");
    assert_eq!(relay.document()["name"], "new");
    let note = factory.note(0, TIME, "x");
    for (event, reason) in [
        (&factory.draft(1).kind(7).build(), "blocked:"),
        (&factory.note(0, TIME, "long"), "invalid:"),
        (&note, "error: the policy"),
    ] {
        let (_, text) = client.try_publish(event).unwrap();
        assert!(text.starts_with(reason), "{text}");
    }
    dir.write("a.toml", "");
    relay.signal("HUP");
    eventually("the log has both reloads", || relay.log().matches(changed).count() == 2);
    client.publish(&note);
    assert_eq!(relay.metric("zeolite_events_total{verdict=\"stored\"}"), 2, "counters continue");
}

#[test]
fn mirrors_and_retention_start_and_a_new_store_needs_a_restart() {
    let dir = test_dir();
    let mut factory = Factory::new(1);
    let (upstream, note) = (dir.serve("upstream"), factory.note(0, TIME, "x"));
    upstream.client().publish(&note);
    dir.write("a.toml", "db = 'db'");
    let relay = RelayProcess::start(&mut dir.command("--listen 127.0.0.1:0 --config a.toml"));
    let mut client = relay.client();
    client.publish(&factory.draft(0).at(now() - 100).kind(7).build());
    client.query("notes", &json!({"kinds": [1]}));
    let retention = "store.events_bytes_max = '1 GiB'\n[[retention]]\nkinds = [7]\nage_s_max = 1";
    dir.write("a.toml", format!("db = 'other'\n{retention}\n[[mirror]]\nurl = '{}'", upstream.url));
    let report = dir.ok("reload --db db").stdout;
    assert!(report.contains("the change of db needs a restart"), "{report}");
    assert!(report.contains("changed: mirror.0, retention.0, store.events_bytes_max;"), "{report}");
    client.expect(json!(["EVENT", "notes", note]));
    relay.await_metric("zeolite_retention_removed_total{rule=\"1\"}", 1);
    dir.write("a.toml", "db = 'db'");
    dir.ok("reload --db db");
    upstream.await_metric("zeolite_connections", 0);
}

/// One of these events is more than the fan-out keeps in memory.
#[test]
fn live_subscriptions_replay_nothing_if_events_wait_during_a_reload() {
    let dir = test_dir();
    let relay = dir.serve("db");
    let requests: Vec<_> =
        (0..500).map(|at| json!(["REQ", at.to_string(), {"kinds": [7]}])).collect();
    let mut subscribers: Vec<_> = (0..20).map(|_| relay.client()).collect();
    subscribers.iter_mut().for_each(|client| client.send_all(&requests));
    relay.await_metric("zeolite_live_subscriptions", 10_000);
    let (mut factory, mut publisher, mut at) = (Factory::new(1), relay.client(), TIME);
    std::thread::scope(|scope| {
        let reloads = scope.spawn(|| (0..5).for_each(|_| drop(dir.ok("reload --db db"))));
        while !reloads.is_finished() {
            at += 1;
            publisher.publish(&factory.draft(0).at(at).content(&"é".repeat(140_000)).build());
        }
    });
    assert_eq!(relay.metric("zeolite_jobs_total{kind=\"replay\"}"), 0);
}

#[test]
fn one_mistake_changes_nothing() {
    let dir = test_dir();
    dir.write("a.toml", "relay.name = 'old'");
    let relay = dir.serve("db --config a.toml");
    let mut client = relay.client();
    client.publish(&Factory::new(1).note(0, now() - 100, "x"));
    for (mistake, reason) in [
        ("limits.filters_max = 0", "a.toml:2: limits.filters_max must be"),
        ("log_file = 'no/log'", "cannot write log_file"),
        ("policy.plugin = './missing.py -v'", "no file ./missing.py"),
        ("[tls]\ncertificate_file = 'a.toml'\nkey_file = 'a.toml'", "has no certificate"),
        ("[[mirror]]\nurl = 'ws://127.0.0.1:1'\nauth_key_file = 'missing.key'", "missing.key"),
        (&format!("metrics.listen = '{}'", relay.addr), "metrics.listen"),
    ] {
        dir.write("a.toml", format!("relay.name = 'new'\n{mistake}\n[[retention]]\nage_s_max = 1"));
        let ran = dir.run("reload --db db");
        assert!(ran.code == 1 && ran.stderr.contains(reason), "{ran:?}");
        assert_eq!(relay.document()["name"], "old");
        assert_eq!(client.query("all", &json!({})).len(), 1);
    }
}

#[test]
fn revoked_privilege_hides_private_events_from_an_open_subscription() {
    let dir = test_dir();
    let mut factory = Factory::new(1);
    dir.write("a.toml", format!("auth.privileged_pubkeys = ['{}']", factory.pubkey(0)));
    let relay = dir.serve("db --config a.toml");
    let mut client = relay.client();
    let challenge = client.challenge();
    client.login(&mut factory, 0, &challenge);
    client.query("all", &json!({}));
    dir.write("a.toml", "");
    dir.ok("reload --db db");
    let events = [4, 1].map(|kind| factory.draft(1).kind(kind).build());
    relay.client().publish_all(&events);
    client.expect(json!(["EVENT", "all", events[1]]));
}

#[cfg(feature = "search")]
#[test]
fn search_subscription_continues_until_search_is_switched_off() {
    let dir = test_dir();
    dir.write("a.toml", "search.time_ms_max = 60000");
    let relay = dir.serve("db --config a.toml");
    let (mut factory, mut client, mut publisher) =
        (Factory::new(1), relay.client(), relay.client());
    let filter = json!({"search": "\"green tea\" sort:recent"});
    client.query("tea", &filter);
    for at in 1..=3 {
        dir.ok("reload --db db");
        let notes = ["tea green", "green tea"].map(|text| factory.note(at, TIME, text));
        publisher.publish_all(&notes);
        client.expect(json!(["EVENT", "tea", notes[1]]));
        assert_eq!(relay.client().query("q", &filter).len(), at);
    }
    dir.write("a.toml", "search.enabled = false");
    dir.ok("reload --db db");
    client.expect(json!(["CLOSED", "tea", "unsupported: search is not offered"]));
}
