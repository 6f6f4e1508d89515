//! The non-member quota rejects events, and deletes none unless the operator asks.

use super::*;

#[test]
fn lowering_the_non_member_quota_deletes_nothing() {
    let dir = test_dir();
    let mut factory = Factory::new(1);
    let member = factory.pubkey(0);
    let set_quota = |bytes: u64| {
        let policy = format!("[policy]\nauthors_only = true\nauthors = ['{member}']");
        dir.write("quota.toml", format!("{policy}\nstranger_events_bytes_max = {bytes}"));
    };
    let mut wrap = |key| factory.draft(key).kind(1059).at(now()).tag(&["p", &member]).build();
    let late = wrap(SPAMMER);
    let messages: Vec<_> = (1..=30).map(wrap).collect();
    set_quota(1 << 20);
    let relay = dir.serve("db --config quota.toml");
    relay.client().publish_all(&messages);

    set_quota(0);
    dir.ok("reload --db db");
    assert!(!relay.client().try_publish(&late).unwrap().0);
    assert_eq!(count_stored(&dir, "db", &messages), 30);
    drop(relay);
    let relay = dir.serve("db --config quota.toml");
    eventually("the quota is checked", || relay.metric("zeolite_stranger_bytes") > 0);
    assert_eq!(count_stored(&dir, "db", &messages), 30);

    set_quota(2_000);
    dir.ok("reload --db db");
    await_problem(&dir, "non_member_quota_full");
    assert!(!relay.client().try_publish(&late).unwrap().0);
    assert_eq!(count_stored(&dir, "db", &messages), 30);
}

/// Writes `quota.toml` for a relay behind Tor, and returns gift wraps of 8 kB to its member.
fn wraps_for_relay_with_quota(dir: &TestDir) -> Vec<Value> {
    let mut factory = Factory::new(1);
    let member = factory.pubkey(0);
    let policy = format!("authors_only = true\nauthors = ['{member}']");
    let config = format!("[policy]\n{policy}\nstranger_events_bytes_max = '200 KiB'");
    dir.write("quota.toml", format!("relay.urls = ['ws://relay.onion']\n{config}"));
    let content = "QUJD".repeat(2_000);
    let wrap = |key| {
        let draft = factory.draft(key).kind(1059).at(now() - DAY);
        draft.tag(&["p", &member]).content(&content).build()
    };
    (1..=80).map(wrap).collect()
}

#[test]
fn command_that_status_names_frees_the_non_member_quota_after_a_restart_behind_tor() {
    let dir = test_dir();
    let wraps = wraps_for_relay_with_quota(&dir);
    let relay = dir.serve("db --config quota.toml");
    relay.client().publish_all(&wraps[..3]);
    for flags in ["--dry-run", ""] {
        let output = dir.ok(&format!("admin freenonmemberquota {flags} --db db"));
        let advice = "raise policy.stranger_events_bytes_max";
        assert!(output.stdout.contains(advice) || output.stderr.contains(advice), "{output:?}");
    }
    drop(relay);
    // The friend wrote under a release that recorded no arrival times.
    let listed = std::fs::read_to_string(dir.path("db/strangers.txt")).unwrap();
    let lines =
        listed.lines().map(|it| it.split_once(" q").map_or(it.into(), |it| it.0.to_owned() + " q"));
    dir.write("db/strangers.txt", Vec::from_iter(lines).join("\n") + "\n");

    let relay = dir.serve("db --config quota.toml");
    // Each connection is a new sender, so the friend is the heaviest.
    let spam = wraps[3..70].iter().filter(|it| relay.client().try_publish(it).unwrap().0).count();
    drop(relay);

    let relay = dir.serve("db --config quota.toml");
    await_problem(&dir, "admin freenonmemberquota");
    let preview = dir.ok("admin freenonmemberquota --dry-run --db db").stdout;
    let member = Factory::new(1).pubkey(0);
    for part in
        [&format!("{spam} events would be"), "arrived between 20", &format!("{spam}  to {member}")]
    {
        assert!(preview.contains(part), "{preview}");
    }
    assert_eq!(count_stored(&dir, "db", &wraps), 3 + spam);
    dir.ok("admin freenonmemberquota --db db");
    assert_eq!(count_stored(&dir, "db", &wraps[..3]), 3);
    eventually("it is free", || !dir.run("status --db db").stdout.contains("non_member_quota"));
    relay.client().publish_all(&wraps[70..75]);

    for mistake in ["30", "tomorrow", "2099-01-01"] {
        assert_eq!(dir.run(&format!("admin freenonmemberquota {mistake} --db db")).code, 1);
    }
    dir.ok("admin freenonmemberquota 1h --db db");
    assert_eq!(ids_of(&dir.ok("export --db db").json_lines()), ids_of(&wraps[..3]));
}

#[test]
fn full_non_member_quota_removes_the_targets_of_requests_from_clients_and_mirrors() {
    let mut factory = Factory::new(1);
    let member = factory.pubkey(0);
    let replies =
        Vec::from_iter((1..=40).map(|key| {
            factory.draft(key).at(now() - 100).tag(&["p", &member]).padded_to(300).build()
        }));
    let mut request =
        |key, kind, tag: &[&str]| factory.draft(key).kind(kind).at(now()).tag(tag).build();
    let requests = [
        request(1, 5, &["e", replies[0]["id"].as_str().unwrap()]),
        request(2, 62, &["relay", "ALL_RELAYS"]),
    ];
    let pointless = request(99, 5, &["e", replies[2]["id"].as_str().unwrap()]);
    let config = format!(
        "[policy]\nauthors_only = true\naccept_mentions = true\nauthors = ['{member}']\n\
         stranger_events_bytes_max = '12 KiB'\n"
    );
    for is_mirrored in [false, true] {
        let dir = test_dir();
        let upstream = dir.serve("upstream");
        let table = format!("[[mirror]]\nname = 'up'\nurl = '{}'", upstream.url);
        dir.write("quota.toml", format!("{config}{table}"));
        let relay = dir.serve("db --config quota.toml");
        relay.await_metric(r#"zeolite_mirror_live{mirror="up"}"#, 1);
        let events = [&replies[..], &requests, std::slice::from_ref(&pointless)].concat();
        let messages = Vec::from_iter(events.iter().map(|event| json!(["EVENT", event])));
        let mut client = if is_mirrored { upstream.client() } else { relay.client() };
        // A client's requests can share a batch with their targets. An upstream would not pass those on.
        let (first, rest) = messages.split_at(if is_mirrored { replies.len() } else { 0 });
        client.send_all(first);
        eventually("the replies have arrived", || {
            !is_mirrored || count_stored(&dir, "db", &replies[..5]) == 5
        });
        client.send_all(rest);
        eventually("the requests are stored", || count_stored(&dir, "db", &requests) == 2);
        eventually("they take effect", || count_stored(&dir, "db", &replies[..2]) == 0);
        assert!((5..30).contains(&count_stored(&dir, "db", &replies)));
        assert_eq!(count_stored(&dir, "db", std::slice::from_ref(&pointless)), 0);
    }
}

#[test]
fn non_member_quota_that_is_full_at_the_upgrade_keeps_accepting_messages() {
    let dir = test_dir();
    let wraps = wraps_for_relay_with_quota(&dir);
    dir.write_lines("old", &wraps[..25]);
    dir.ok("import old --db db");
    let lines = ids_of(&wraps[..25]).into_iter().map(|id| format!("{id} 12\n"));
    dir.write("db/strangers.txt", format!("version 1\n{}", String::from_iter(lines)));
    for new in [25..30, 30..35] {
        let relay = dir.serve("db --config quota.toml");
        relay.client().publish_all(&wraps[new]);
        eventually("all are listed", || relay.metric("zeolite_stranger_bytes") > 200 << 10);
    }
    assert_eq!(count_stored(&dir, "db", &wraps), 35);
}
