//! Eviction in a running relay: floods displace little history, and the store never stays full.

mod non_member_quota;

use serde_json::{Value, json};
use zeolite_testkit::{Factory, RelayProcess, TestDir, eventually, ids_of, now, scaled};

use super::DAY;
use crate::shared_addresses::client_from_ip;
use crate::support::test_dir;

const LIMIT: &str = "--set store.events_bytes_max=1MiB --set store.retention_s=1";

/// Lifts the write budget for the test's clients.
const EXEMPT: &str = "--set clients.exempt=127.0.0.1";

/// Simulates a small disk with a small LMDB map.
const SMALL_MAP_FLAGS: &str = "--set store.map_bytes=16MiB --set store.head_bytes_max=1MiB";

/// The first author index used for spammers.
const SPAMMER: usize = 100;

/// Returns hourly 1.9 kB notes by authors 1 to 20, ending two days ago.
fn history_events(count: u64) -> Vec<Value> {
    let mut factory = Factory::new(1);
    let start = now() - 2 * DAY - count * 3_600;
    let note = |at: u64| {
        factory.draft(1 + at as usize % 20).at(start + at * 3_600).padded_to(1_900).build()
    };
    (0..count).map(note).collect()
}

/// Returns 12 kB notes, each from a new key, that total over three times the size limit.
fn flood_events(tags: &Value, date: impl Fn(u64) -> u64) -> Vec<Value> {
    let mut factory = Factory::new(1);
    let note = |at: u64| {
        factory
            .draft(SPAMMER + at as usize)
            .at(date(at))
            .tags(tags.clone())
            .padded_to(10_000)
            .build()
    };
    (0..260).map(note).collect()
}

fn count_stored(dir: &TestDir, db: &str, events: &[Value]) -> usize {
    let stored = ids_of(&dir.ok(&format!("export --db {db}")).json_lines());
    ids_of(events).intersection(&stored).count()
}

fn await_under_limit(relay: &RelayProcess) {
    eventually("the store fits", || {
        relay.metric("zeolite_stored_bytes") <= (1 << 20) + relay.metric("zeolite_exempt_bytes")
    });
}

/// Publishes events, and returns those that were accepted.
fn try_publish_all(relay: &RelayProcess, events: &[Value]) -> Vec<Value> {
    let mut client = relay.client();
    events.iter().filter(|event| client.try_publish(event).expect("an answer").0).cloned().collect()
}

/// A store that is nearly full of imported history.
fn store_with_history() -> (TestDir, Vec<Value>) {
    let dir = test_dir();
    let history = history_events(500);
    dir.write_lines("history", &history);
    dir.ok("import history --db db");
    (dir, history)
}

fn await_problem(dir: &TestDir, condition: &str) {
    eventually(condition, || dir.run("status --json --db db").stdout.contains(condition));
}

#[test]
fn default_quota_lets_one_ip_address_carry_twice_the_usual_traffic_but_no_flood() {
    const NOTES_PER_DAY: usize = 8;
    let mut factory = Factory::new(1);
    let mut note = |number: usize, at| factory.draft(number).at(at).padded_to(1_900).build();
    let date = |number: usize| now() - DAY - number as u64 * DAY / NOTES_PER_DAY as u64;
    let dir = test_dir();
    let history = (0..60 * NOTES_PER_DAY).map(|number| note(number % 20, date(number)));
    dir.write_lines("history", &Vec::from_iter(history));
    dir.ok("import history --db db");
    let public = "--set clients.events_per_s=20 --set clients.trusted_proxies=127.0.0.1";
    let relay = dir.serve(&format!("db {LIMIT} {public}"));
    let mut client = client_from_ip(&relay, "192.0.2.1");
    let mut notes = (SPAMMER..SPAMMER + 50).map(|author| note(author, now()));
    client.publish_all(&Vec::from_iter(notes.by_ref().take(2 * NOTES_PER_DAY)));
    let mut answers = notes.map(|note| client.try_publish(&note).expect("an answer"));
    let (_, reason) = answers.find(|(is_accepted, _)| !is_accepted).expect("a rejection");
    assert!(reason.contains("daily storage quota"), "{reason}");
}

#[test]
fn flood_from_fresh_keys_leaves_half_of_the_history_and_shows_in_status() {
    let dir = test_dir();
    let history = history_events(500);
    let relay = dir.serve(&format!("db {LIMIT}"));
    relay.client().publish_all(&history);
    let accepted = try_publish_all(&relay, &flood_events(&json!([]), |_| now()));
    await_under_limit(&relay);
    assert!(count_stored(&dir, "db", &history) >= 250);
    assert_eq!(count_stored(&dir, "db", &accepted), accepted.len());
    assert_eq!(relay.metric("zeolite_write_budget_rejected_total"), 260 - accepted.len() as u64);
    await_problem(&dir, "write_budget_spent");
    await_problem(&dir, "MiB\\\" would fit them");
}

#[test]
fn rejected_flood_is_not_delivered_and_regular_users_still_get_through() {
    let (dir, history) = store_with_history();
    let relay = dir.serve(&format!("db {LIMIT} --set clients.trusted_proxies=127.0.0.1"));
    let mut reader = relay.client();
    reader.query("live", &json!({"kinds": [1], "since": now() - 60}));
    let mut factory = Factory::new(1);
    let mut flood = flood_events(&json!([]), |_| now());
    // Small notes use up what the large ones leave.
    flood.extend((500..600).map(|key| factory.note(key, now(), "")));
    let mut spammer = client_from_ip(&relay, "192.0.2.1");
    let accepted = Vec::from_iter(flood.iter().filter(|it| spammer.try_publish(it).unwrap().0));
    let mut client = client_from_ip(&relay, "192.0.2.2");
    let (_, text) = spammer.try_publish(&flood[359]).unwrap();
    assert!(text.starts_with("rate-limited: this relay is receiving more"), "{text}");

    let note = factory.note(1, now(), "from a regular");
    client.publish(&note);
    for event in accepted.iter().copied().chain([&note]) {
        reader.expect(json!(["EVENT", "live", event]));
    }
    let regular = factory.pubkey(2);
    client.publish(&factory.draft(900).kind(1059).at(now()).tag(&["p", &regular]).build());
    let mut deletion = |author, target: &Value| {
        let draft = factory.draft(author).kind(5).at(now());
        draft.tag(&["e", target["id"].as_str().unwrap()]).build()
    };
    assert!(
        !spammer.try_publish(&deletion(SPAMMER + 1, &history[499])).unwrap().0,
        "it removes nothing"
    );
    spammer.publish(&deletion(SPAMMER, accepted[0]));
}

#[test]
fn spent_budget_removes_every_stored_target_but_keeps_no_padded_request() {
    let (dir, _) = store_with_history();
    let relay = dir.serve(&format!("db {LIMIT}"));
    let mut factory = Factory::new(1);
    let mut client = relay.client();
    let large = factory.draft(1).at(now()).padded_to(8_000).build();
    let small = factory.note(1, now(), "small");
    let article = factory.draft(1).kind(30_023).at(now()).tag(&["d", "a"]).padded_to(8_000).build();
    client.publish_all(&[large.clone(), small.clone(), article.clone()]);
    try_publish_all(&relay, &flood_events(&json!([]), |_| now()));
    let address = format!("30023:{}:a", factory.pubkey(1));
    for (target, tag, is_kept) in [
        (&large, json!(["e", large["id"]]), true),
        (&article, json!(["a", address]), true),
        (&small, json!(["e", small["id"]]), false),
    ] {
        let padding = (0..120).map(|nth| json!(["e", format!("{nth:064x}")]));
        let request =
            factory.draft(1).kind(5).at(now()).tags(padding.chain([tag]).collect()).build();
        let (is_accepted, text) = client.try_publish(&request).unwrap();
        assert_eq!(is_accepted, is_kept, "{text}");
        assert!(is_kept || text.contains("its stored targets are removed"), "{text}");
        eventually("it is gone", || count_stored(&dir, "db", std::slice::from_ref(target)) == 0);
        assert_eq!(count_stored(&dir, "db", &[request]), usize::from(is_kept));
        assert!(!relay.client().try_publish(target).unwrap().0);
    }
}

#[test]
fn deleting_a_flood_frees_the_budget_at_once() {
    let (dir, _) = store_with_history();
    let relay = dir.serve(&format!("db {LIMIT}"));
    let flood = flood_events(&json!([]), |_| now());
    assert!(try_publish_all(&relay, &flood[..100]).len() < 50);
    await_under_limit(&relay);
    await_problem(&dir, "write_budget_spent");
    dir.ok("admin deleteeventsfrom 127.0.0.1 --db db");
    relay.client().publish_all(&flood[100..121]);
    eventually("it is over", || !dir.run("status --db db").stdout.contains("write_budget_spent"));
}

#[test]
fn quarter_of_the_limit_from_new_users_is_accepted_and_kept() {
    let (dir, _) = store_with_history();
    let relay = dir.serve(&format!("db {LIMIT}"));
    let mut factory = Factory::new(1);
    let note =
        |at: usize| factory.draft(SPAMMER + at % 100).at(now()).content(&at.to_string()).build();
    let notes = Vec::from_iter((0..900).map(note));
    let accepted = try_publish_all(&relay, &notes);
    await_under_limit(&relay);
    assert_eq!(count_stored(&dir, "db", &accepted), accepted.len());
    assert_eq!(accepted.len(), notes.len());
}

#[test]
fn backdated_flood_leaves_half_of_the_history_across_a_kill() {
    let (dir, history) = store_with_history();
    let flood = flood_events(&json!([]), |at| now() - at * 7_919 % (20 * DAY));
    for part in flood.chunks(flood.len().div_ceil(scaled(13) as usize)) {
        let relay = dir.serve(&format!("db {LIMIT}"));
        eventually("the relay has run a pass", || dir.path("db/eviction.json").exists());
        try_publish_all(&relay, part);
        await_under_limit(&relay);
    }
    assert!(count_stored(&dir, "db", &history) >= 250);
}

#[test]
fn flood_through_a_mirror_leaves_three_quarters_and_is_not_fetched_again_after_a_reload() {
    let (dir, history) = store_with_history();
    let upstream = dir.serve("upstream");
    let flood = flood_events(&json!([]), |_| now());
    let mirror = format!("[[mirror]]\nname = 'copy'\nurl = '{}'\n", upstream.url);
    dir.write("mirror.toml", &mirror);
    let relay = dir.serve(&format!("db --config mirror.toml {LIMIT}"));
    relay.await_metric(r#"zeolite_mirror_live{mirror="copy"}"#, 1);
    upstream.client().publish_all(&flood);
    let accepted = || relay.metric("zeolite_events_accepted_total{class=\"regular\"}");
    let rejected =
        || relay.metric(r#"zeolite_mirror_events_total{mirror="copy",outcome="blocked"}"#);
    eventually("the flood has arrived", || accepted() + rejected() >= 260);
    await_under_limit(&relay);
    assert!(count_stored(&dir, "db", &history) >= 375);
    await_problem(&dir, &format!("from {}", upstream.url));

    // Changing the policy forces the mirror to do a full resync.
    let before = accepted();
    dir.write("mirror.toml", format!("policy.kinds_denied = [9]\n{mirror}"));
    let comparisons = || upstream.metric("zeolite_jobs_total{kind=\"reconcile\"}");
    let compared = comparisons();
    dir.ok("reload --db db");
    eventually("it has compared", || comparisons() > compared);
    relay.await_metric(r#"zeolite_mirror_live{mirror="copy"}"#, 1);
    assert_eq!(accepted(), before);
}

#[test]
fn mirror_whose_load_began_in_an_empty_store_spares_a_later_import() {
    let dir = test_dir();
    let upstream = dir.serve("upstream");
    dir.write("mirror.toml", format!("[[mirror]]\nname = 'up'\nurl = '{}'", upstream.url));
    let relay = dir.serve(&format!("db --config mirror.toml {LIMIT}"));
    relay.await_metric(r#"zeolite_mirror_live{mirror="up"}"#, 1);
    eventually("the initial sync has ended", || {
        let saved = std::fs::read_to_string(dir.path("db/loads.json"));
        saved.is_ok_and(|saved| saved.contains(r#""request":null"#))
    });
    let flood = flood_events(&json!([]), |_| now());
    upstream.client().publish(&flood[0]);
    eventually("the load has begun", || count_stored(&dir, "db", &flood) == 1);

    let history = history_events(400);
    dir.write_lines("history", &history);
    dir.ok("import history --db db");
    upstream.client().publish_all(&flood[1..]);
    relay.await_metric(r#"zeolite_mirror_events_total{mirror="up",outcome="received"}"#, 260);
    await_problem(&dir, "size_limit_too_low");
    await_under_limit(&relay);
    assert!(count_stored(&dir, "db", &history) >= 290);
}

#[test]
fn flood_of_gift_wraps_spread_over_all_users_leaves_half_of_the_history() {
    let (dir, history) = store_with_history();
    let relay = dir.serve(&format!("db {LIMIT}"));
    let mut factory = Factory::new(1);
    let wrap = |at: usize| {
        let user = factory.pubkey(1 + at % 20);
        factory.draft(SPAMMER + at).kind(1059).at(now()).tag(&["p", &user]).padded_to(6_000).build()
    };
    try_publish_all(&relay, &Vec::from_iter((0..300).map(wrap)));
    await_under_limit(&relay);
    assert!(count_stored(&dir, "db", &history) >= 250);
}

#[test]
fn status_warns_if_exempt_clients_shorten_the_history() {
    let dir = test_dir();
    let history = history_events(500);
    let relay = dir.serve(&format!("db {LIMIT} {EXEMPT}"));
    relay.client().publish_all(&history);
    eventually("it is measured", || {
        dir.run("status --json --db db").json()["relay"]["history_s"].is_u64()
    });
    relay.client().publish_all(&flood_events(&json!([]), |_| now()));
    await_under_limit(&relay);
    assert_eq!(count_stored(&dir, "db", &history), 0);
    await_problem(&dir, "history_shrinking");
    let gauge = r#"zeolite_problem{condition="history_shrinking",severity="warning"}"#;
    assert_eq!(relay.metric(gauge), 1);
}

#[test]
fn non_member_mentions_displace_at_most_a_tenth_of_a_personal_relay() {
    let dir = test_dir();
    let mut factory = Factory::new(1);
    let owner = factory.pubkey(0);
    let upstream = dir.serve("upstream");
    let notes = history_events(500);
    let mut client = upstream.client();
    let follows: Vec<_> = (1..=20).map(|author| json!(["p", factory.pubkey(author)])).collect();
    client.publish(&factory.draft(0).kind(3).tags(follows.into()).build());
    for author in 0..=20 {
        client.publish(&factory.draft(author).kind(10_002).tag(&["r", &upstream.url]).build());
    }
    client.publish_all(&notes);
    let url = &upstream.url;
    dir.write(
        "personal.toml",
        format!(
            "[policy]\nauthors_only = true\nauthors = ['{owner}']\nstranger_events_bytes_max = 0\n\
             [[mirror]]\nname = 'copy'\nurls = ['{url}']\npeople = ['{owner}']\nfollows = true\n\
             inboxes = 'people'\nall_authors = true\nallow_private = true\n"
        ),
    );
    let relay = dir.serve(&format!("db --config personal.toml {LIMIT}"));
    eventually("the notes are collected", || count_stored(&dir, "db", &notes) == 500);

    client.publish_all(&flood_events(&json!([["p", owner]]), |_| now()));
    let accepted = || relay.metric("zeolite_events_accepted_total{class=\"regular\"}");
    let rejected =
        || relay.metric(r#"zeolite_mirror_events_total{mirror="copy",outcome="blocked"}"#);
    eventually("the mentions have arrived", || accepted() + rejected() >= 760);
    await_under_limit(&relay);
    // A tenth of the limit holds 55 notes.
    assert_eq!(count_stored(&dir, "db", &notes[55..]), 445);
}

#[test]
fn lists_without_retention_rule_are_kept_with_an_early_warning() {
    let dir = test_dir();
    let relay = dir.serve(&format!("db {LIMIT} {EXEMPT}"));
    let mut factory = Factory::new(1);
    let lists: Vec<_> =
        (0..5).map(|key| factory.draft(key).kind(3).padded_to(80_000).build()).collect();
    relay.client().publish_all(&lists);
    await_problem(&dir, "exempt_events_grow");
    assert_eq!(count_stored(&dir, "db", &lists), 5);
}

#[test]
fn full_map_below_the_limit_rejects_events_until_the_limit_is_lowered() {
    let dir = test_dir();
    dir.write("relay.toml", "store.events_bytes_max = '16 MiB'");
    let relay = dir.serve(&format!("db --config relay.toml {SMALL_MAP_FLAGS} {EXEMPT}"));
    let mut factory = Factory::new(1);
    let start = now() - 400 * DAY;
    let note = |at| factory.draft(at as usize % 20).at(start + at * DAY).padded_to(100_000).build();
    let notes = Vec::from_iter((0..150).map(note));
    let accepted = try_publish_all(&relay, &notes);
    assert!(accepted.len() < 149);
    await_problem(&dir, "set `store.events_bytes_max` well below");
    assert_eq!(count_stored(&dir, "db", &accepted), accepted.len());

    dir.write("relay.toml", "store.events_bytes_max = '8 MiB'");
    dir.ok("reload --db db");
    eventually("a note is accepted", || relay.client().try_publish(&notes[149]).unwrap().0);
    assert_eq!(count_stored(&dir, "db", &accepted[accepted.len() - 60..]), 60);
}

#[cfg(target_os = "linux")]
#[test]
fn relay_claims_disk_space_for_removals_before_another_program_fills_the_disk() {
    use std::os::unix::fs::MetadataExt;

    let dir = test_dir();
    let _relay = dir.serve("db");
    eventually("the file has space past its end", || {
        let file = std::fs::metadata(dir.path("db/data.mdb")).unwrap();
        file.blocks() * 512 >= file.len() + (256 << 10)
    });
}

#[test]
fn fast_import_does_not_outrun_eviction_on_a_small_disk() {
    let dir = test_dir();
    let _relay = dir.serve(&format!("db {SMALL_MAP_FLAGS} --set store.events_bytes_max=8MiB"));
    let mut factory = Factory::new(1);
    let start = now() - DAY;
    let note = |at: u64| factory.draft(at as usize % 20).at(start + at).padded_to(28_000).build();
    let notes: Vec<_> = (0..800).map(note).collect();
    dir.write_lines("notes", &notes);
    assert_eq!(dir.run("import notes --db db").code, 3);
    assert_eq!(count_stored(&dir, "db", &notes[600..]), 200);
    let file_bytes = std::fs::metadata(dir.path("db/data.mdb")).unwrap().len();
    assert!(file_bytes < 13 << 20, "{file_bytes} bytes leave the search index little space");
}

#[test]
fn flood_of_deletion_requests_larger_than_the_disk_is_rejected() {
    let (dir, history) = store_with_history();
    let relay = dir.serve(&format!("db {SMALL_MAP_FLAGS} --set store.events_bytes_max=8MiB"));
    let mut factory = Factory::new(1);
    let mut client = relay.client();
    let deleted =
        factory.draft(1).kind(5).at(now()).tag(&["e", history[0]["id"].as_str().unwrap()]);
    client.publish(&deleted.build());
    for at in 0..200 {
        let targets = (0..500).map(|target| json!(["e", format!("{at:032x}{target:032x}")]));
        let request = factory.draft(SPAMMER + at).kind(5).at(now()).tags(targets.collect()).build();
        client.try_publish(&request).unwrap();
    }
    let note = factory.note(2, now(), "after the flood");
    eventually("a note is accepted", || client.try_publish(&note).unwrap().0);
    assert_eq!(count_stored(&dir, "db", &history), 499);
    assert!(!client.try_publish(&history[0]).unwrap().0, "what was deleted stays deleted");
}

/// Returns one 1.5 to 1.9 kB event per (author, kind), oldest first and older than [`history_events`].
fn user_data(drafts: impl IntoIterator<Item = (usize, u16)>) -> Vec<Value> {
    let mut factory = Factory::new(1);
    let event = |(date, (author, kind)): (u64, _)| {
        let draft = factory.draft(author).kind(kind).at(date);
        draft.tag(&["d", &date.to_string()]).padded_to(1_900).build()
    };
    (now() - 400 * DAY..).zip(drafts).map(event).collect()
}

#[test]
fn user_data_stays_while_its_author_is_active_up_to_an_allowance() {
    let dir = test_dir();
    let kinds = [7_375, 7_375, 30_000, 30_003, 30_030, 39_089];
    let wanted = user_data(kinds.map(|kind| (1, kind)).into_iter().chain([(2, 30_078)]));
    let hoard = user_data([(1, 30_078); 100]);
    let abandoned = user_data((SPAMMER..SPAMMER + 20).map(|key| (key, 30_000)));
    dir.write_lines("events", &[&wanted[..], &hoard, &abandoned, &history_events(700)].concat());
    dir.ok("import events --db db");
    let relay = dir.serve(&format!("db {LIMIT}"));
    await_under_limit(&relay);
    assert_eq!(count_stored(&dir, "db", &wanted), wanted.len());
    assert_eq!(count_stored(&dir, "db", &abandoned), 0);
    // A sixteenth of the limit holds at most 43 of these events, and six of them are in `wanted`.
    assert_eq!(count_stored(&dir, "db", &hoard[..63]), 0);
    assert_eq!(count_stored(&dir, "db", &hoard[80..]), 20);

    relay.client().publish_all(&user_data([(3, 30_000)]));
    eventually("old user data does not count as history", || {
        let status = dir.run("status --json --db db").json();
        status["relay"]["history_s"].as_u64().is_some_and(|seconds| seconds < 40 * DAY)
    });
}

#[test]
fn flood_of_sets_from_one_key_or_fresh_keys_leaves_half_of_the_history() {
    let history = history_events(500);
    let wanted = user_data((1..=20).map(|key| (key, 30_000)));
    for keys in [1, 150] {
        let dir = test_dir();
        dir.write_lines("events", &[&wanted[..], &history].concat());
        dir.ok("import events --db db");
        let relay = dir.serve(&format!("db {LIMIT}"));
        let mut factory = Factory::new(1);
        let set = |at: usize| {
            let draft = factory.draft(SPAMMER + at % keys).kind(30_000).at(now());
            draft.tag(&["d", &at.to_string()]).padded_to(20_000).build()
        };
        try_publish_all(&relay, &Vec::from_iter((0..150).map(set)));
        await_under_limit(&relay);
        assert!(count_stored(&dir, "db", &history) >= 250, "{keys} keys");
        assert_eq!(count_stored(&dir, "db", &wanted), 20, "{keys} keys");
    }
}

#[test]
fn history_of_app_data_alone_is_protected_from_a_flood() {
    let dir = test_dir();
    let history = user_data((0..500).map(|at| (1 + at % 20, 30_078)));
    dir.write_lines("history", &history);
    dir.ok("import history --db db");
    let relay = dir.serve(&format!("db {LIMIT}"));
    try_publish_all(&relay, &flood_events(&json!([]), |_| now()));
    await_under_limit(&relay);
    assert!(count_stored(&dir, "db", &history) >= 250);
}
