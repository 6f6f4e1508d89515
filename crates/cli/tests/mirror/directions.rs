//! Mirroring between zeolite relays: directions, sync modes, filters, live streaming and trust.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use serde_json::json;
use zeolite_testkit::{Factory, TestDir, eventually, id_of, ids_of, signal};

use crate::fake_relay::{Behaviour, FakeRelay};
use crate::support::{BASE, Mirror, Relay, ids_at, notes, publish};

#[test]
fn download_copies_all_events_and_a_repeat_copies_none() {
    let relay = Relay::start("");
    publish(&relay.url, &notes(1, BASE, 300));
    for mode in ["negentropy", "req", "auto"] {
        let mirror = Mirror::new();
        let first = mirror.ok(&relay.url, &format!("--once --mode {mode}"));
        assert_eq!(first["stored"], 300, "{mode}: {first}");
        assert_eq!(mirror.ids(), ids_at(&relay.url), "{mode}");
        let again = mirror.ok(&relay.url, &format!("--once --mode {mode}"));
        assert_eq!(again["stored"], 0, "{mode}: {again}");
        if mode != "req" {
            assert_eq!(again["rounds"], 1, "{mode}: {again}");
        }
    }
}

#[test]
fn rejected_events_add_no_rounds_to_the_final_comparison() {
    let relay = Relay::start("");
    let mut factory = Factory::new(9);
    let reactions: Vec<_> =
        (0..20).map(|at| factory.draft(0).kind(7).at(BASE + 40 * at).build()).collect();
    publish(&relay.url, &notes(1, BASE, 1_000));
    publish(&relay.url, &reactions);
    for flags in ["--once", r#"--once --filter {"kinds":[1,7],"since":1000}"#] {
        let accepting = Mirror::new().ok(&relay.url, flags);
        let rejecting =
            Mirror::new().ok(&relay.url, &format!("{flags} --set policy.kinds_denied=7"));
        assert_eq!((&rejecting["stored"], &rejecting["blocked"]), (&json!(1_000), &json!(20)));
        assert_eq!(rejecting["rounds"], accepting["rounds"], "{flags}");
    }
}

/// Each side receives exactly the events that it is missing, including deletions.
#[test]
fn upload_and_two_way_sync_make_both_sides_equal() {
    let (first, second) = (Relay::start(""), Relay::start(""));
    let shared = notes(2, BASE, 50);
    publish(&first.url, &shared);
    publish(&second.url, &shared);
    publish(&first.url, &notes(3, BASE, 60));
    publish(&second.url, &notes(4, BASE + 30, 70));
    let mut factory = Factory::new(2);
    let target = id_of(&shared[0]);
    let deletion = factory.draft(0).kind(5).at(BASE + 1000).tag(&["e", &target]).build();
    publish(&first.url, &[deletion]);
    let mirror = Mirror::new();
    mirror.ok(&first.url, "--once");
    let up = mirror.ok(&second.url, "--once --dir up");
    assert_eq!(up["accepted"], 61, "{up}");
    assert!(!ids_at(&second.url).contains(&target), "the deletion travelled");
    let both = mirror.ok(&second.url, "--once --dir both");
    assert_eq!(both["stored"], 70, "{both}");
    assert_eq!(mirror.ids(), ids_at(&second.url));
    assert_eq!(ids_at(&second.url).len(), 50 + 60 + 70);
}

/// Deletions by authors outside the filter aren't copied either.
#[test]
fn only_events_matching_the_filter_are_copied() {
    let relay = Relay::start("");
    let mut factory = Factory::new(7);
    let author = factory.pubkey(0);
    let mine: Vec<_> = (0..20).map(|at| factory.note(0, BASE + at, "mine")).collect();
    let theirs: Vec<_> = (0..20).map(|at| factory.note(1, BASE + at, "theirs")).collect();
    let strangers = factory.draft(1).kind(5).at(BASE + 50).tag(&["e", &id_of(&theirs[0])]).build();
    let local = factory.note(1, BASE, "held here only");
    let aimed = factory.draft(1).kind(5).at(BASE + 51).tag(&["e", &id_of(&local)]).build();
    publish(&relay.url, &mine);
    publish(&relay.url, &theirs);
    publish(&relay.url, &[strangers, aimed]);
    let holder = Relay::start("");
    publish(&holder.url, std::slice::from_ref(&local));
    let mirror = Mirror::new();
    mirror.ok(&holder.url, "--once");
    let filter = json!({"authors": [author], "kinds": [1]}).to_string();
    mirror.ok(&relay.url, &format!("--once --filter {filter}"));
    let mut expected = ids_of(&mine);
    expected.insert(id_of(&local));
    assert_eq!(mirror.ids(), expected);
    let window = Mirror::new();
    let (since, until) = ((BASE + 5).to_string(), (BASE + 9).to_string());
    window.ok(&relay.url, &format!("--once --filter {filter} --since {since} --until {until}"));
    assert_eq!(window.ids(), ids_of(&mine[5..10]));
}

/// A `[[mirror]]` inside a relay catches up, then streams new events both ways, even backdated
/// ones.
#[test]
fn a_relay_mirrors_live_in_both_directions() {
    let upstream = Relay::start("");
    publish(&upstream.url, &notes(8, BASE, 30));
    let config = format!("[[mirror]]\nurl = \"{}\"\ndir = \"both\"\nname = \"up\"\n", upstream.url);
    let relay = Relay::start(&config);
    publish(&relay.url, &notes(9, BASE, 10));
    let live = r#"zeolite_mirror_live{mirror="up"}"#;
    relay.await_metric(live, 1);
    let both = [&relay.url, &upstream.url];
    eventually("both have all", || both.iter().all(|url| ids_at(url).len() == 40));
    assert_eq!(ids_at(&relay.url), ids_at(&upstream.url));
    let mut subscriber = relay.client();
    assert!(subscriber.query("live", &json!({"limit": 0})).is_empty());
    let late = notes(10, BASE - 100_000, 5);
    publish(&upstream.url, &late);
    for event in &late {
        assert_eq!(subscriber.recv()[2]["id"], event["id"]);
    }
    let back = notes(11, BASE - 200_000, 5);
    publish(&relay.url, &back);
    eventually("it travelled up", || ids_of(&back).is_subset(&ids_at(&upstream.url)));
    let series = r#"zeolite_mirror_events_total{mirror="up",outcome="sent"}"#;
    // Downloaded events are not sent back.
    eventually("each event of this side was sent once", || relay.metric(series) == 15);
}

#[test]
fn invalid_signature_is_rejected_unless_trust_is_set() {
    let forger = FakeRelay::start(Behaviour::default());
    let mut events = notes(12, BASE, 4);
    let forged = json!("0".repeat(128));
    events[2]["sig"] = forged;
    forger.add_events(&events);
    let doubting = Mirror::new();
    let summary = doubting.ok(&forger.url, "--once");
    assert_eq!((&summary["stored"], &summary["invalid"]), (&json!(3), &json!(1)), "{summary}");
    let trusting = Mirror::new();
    let summary = trusting.ok(&forger.url, "--once --trust");
    assert_eq!(summary["stored"], 4, "{summary}");
}

#[test]
fn locked_store_fails_with_advice() {
    let relay = Relay::start("");
    let mirror = Mirror::new();
    let mut holder = mirror.0.command(&format!("--json --db db --from {}", relay.url));
    let mut holder = holder.stdout(Stdio::piped()).spawn().expect("it runs");
    let mut reports = BufReader::new(holder.stdout.take().expect("it is piped")).lines();
    reports.next().expect("a report").expect("it is text");
    let held = mirror.run(&relay.url, "--once");
    assert_eq!(held.code, 1, "{held:?}");
    for word in ["in use by process", "a second zeolite-mirror", "again"] {
        assert!(held.stderr.contains(word), "{held:?}");
    }
    // SIGTERM shuts a live mirror down gracefully.
    signal(holder.id(), "TERM");
    let code = holder.wait().expect("it was ours").code();
    assert_eq!(code, Some(130));
}

#[test]
fn empty_d_tag_filter_can_download_profiles_but_not_upload_or_delete_them() {
    const FILTER: &str = r##"{"#d":[""]}"##;
    let mut factory = Factory::new(1);
    let tagged = factory.draft(0).kind(30_000).at(BASE).tag(&["d", ""]).build();
    let profile = |at: usize| factory.draft(at).kind(0).at(BASE + at as u64).build();
    let profiles: Vec<_> = (1..30).map(profile).collect();
    // The first pages have only profiles.
    let dir = TestDir::new(env!("CARGO_BIN_EXE_zeolite-relay"));
    let source = dir.serve("db --set query.default_limit=10 --set query.max_limit=10");
    publish(&source.url, &profiles);
    publish(&source.url, std::slice::from_ref(&tagged));
    for mode in ["negentropy", "req"] {
        let flags = format!("--once --mode {mode} --filter {FILTER}");
        let mirror = Mirror::new();
        mirror.ok(&source.url, &format!("{flags} --dir both"));
        assert_eq!(mirror.ids(), ids_of([&tagged]), "{mode}");
        mirror.ok(&source.url, &format!("{flags} --full"));
        assert_eq!(mirror.ids(), ids_of(profiles.iter().chain([&tagged])), "{mode}");

        let target = Relay::start("");
        mirror.ok(&target.url, &format!("{flags} --dir up"));
        assert_eq!(ids_at(&target.url), ids_of([&tagged]), "{mode}");
        mirror.relay(&format!("delete --db db {FILTER}"));
        assert_eq!(mirror.ids(), ids_of(&profiles), "{mode}");
    }
}
