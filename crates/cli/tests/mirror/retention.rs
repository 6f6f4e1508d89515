//! Mirroring into a store with retention rules, a size limit or bans.

use serde_json::Value;
use zeolite_testkit::{Factory, eventually, ids_of, now};

use crate::fake_relay::{Behaviour, FakeRelay};
use crate::support::{BASE, Ids, Mirror, Relay, ids_at, notes, publish};

const OUTCOME_METRIC_PREFIX: &str = "zeolite_mirror_events_total{mirror=\"up\",outcome=";

/// Events that retention would delete immediately are rejected, both during catch-up and live. The
/// mirror still stores the rest and goes live.
#[test]
fn events_past_their_retention_are_not_mirrored() {
    let now = now();
    let upstream = Relay::start("");
    let (old, young) = (notes(71, BASE, 60), notes(72, now - 1_000, 40));
    publish(&upstream.url, &old);
    publish(&upstream.url, &young);
    let config = format!(
        "[[retention]]\nage_s_max = 86400\n\
         [[mirror]]\nname = \"up\"\nurl = \"{}\"\n",
        upstream.url
    );
    let relay = Relay::start(&config);
    relay.await_metric("zeolite_mirror_live{mirror=\"up\"}", 1);
    let count = |outcome: &str| relay.metric(&format!("{OUTCOME_METRIC_PREFIX}\"{outcome}\"}}"));
    assert_eq!((count("stored"), count("blocked")), (40, 0));
    assert_eq!(ids_at(&relay.url), ids_of(&young));
    let (late, fresh) = (notes(73, BASE + 500, 5), notes(74, now - 500, 5));
    publish(&upstream.url, &late);
    publish(&upstream.url, &fresh);
    eventually("what is new arrived", || count("stored") == 45);
    eventually("what is old was refused", || count("blocked") == 5);
    assert_eq!(ids_at(&relay.url), &ids_of(&young) | &ids_of(&fresh));
    assert_eq!(relay.metric("zeolite_retention_removed_total{rule=\"1\"}"), 0, "nothing came in");
}

/// The write budget applies to mirrors, but not to the tests' clients.
const SIZE_LIMIT_CONFIG: &str =
    "[clients]\nexempt = ['127.0.0.1']\n[store]\nevents_bytes_max = '1 MiB'\nretention_s = 1\n";

/// Notes of 100 kB, a second apart. Ten fit within `SIZE_LIMIT_CONFIG`.
fn large_notes(from: u64, count: u64) -> Vec<Value> {
    let mut factory = Factory::new(1);
    (from..from + count).map(|at| factory.draft(0).at(at).padded_to(100_000).build()).collect()
}

fn without_negentropy(events: &[Value]) -> FakeRelay {
    let upstream = FakeRelay::start(Behaviour::without_negentropy());
    upstream.add_events(events);
    upstream
}

fn mirror_of(url: &str, config: &str) -> Relay {
    let relay = Relay::start(&format!("{config}[[mirror]]\nname = 'up'\nurl = '{url}'\n"));
    relay.await_metric("zeolite_mirror_live{mirror=\"up\"}", 1);
    relay
}

#[test]
fn once_run_evicts_the_oldest_events_down_to_the_size_limit() {
    let events = large_notes(BASE, 12);
    let upstream = without_negentropy(&events);
    let mirror = Mirror::new();
    mirror.ok(&upstream.url, "--once --set store.events_bytes_max=1MiB");
    assert_eq!(mirror.ids(), ids_of(&events[2..]));
}

#[test]
fn initial_sync_that_does_not_fit_names_a_limit_that_does() {
    let events = large_notes(BASE, 30);
    let upstream = Relay::start("");
    publish(&upstream.url, &events);

    let mirror = Mirror::new();
    let small = mirror.run(&upstream.url, "--once --set store.events_bytes_max=1MiB");
    let advice = small.stderr.rsplit_once("store.events_bytes_max = \"").map(|(_, rest)| rest);
    let mebibytes = advice.and_then(|it| it.split_once(" MiB\" would fit")?.0.parse::<u64>().ok());
    // The limit is higher than necessary if events were being evicted during the measurement.
    assert!(small.code == 0 && matches!(mebibytes, Some(4..=8)), "{small:?}");
    let flags = format!("--once --set store.events_bytes_max={}MiB", mebibytes.unwrap());
    let raised = mirror.run(&upstream.url, &flags);
    assert!(!raised.stderr.contains("does not fit"), "{raised:?}");
    assert_eq!(mirror.ids(), ids_of(&events));

    let relay = mirror_of(&upstream.url, SIZE_LIMIT_CONFIG);
    eventually("the relay warns", || {
        relay.log().contains("which does not fit in store.events_bytes_max")
    });
}

/// Notes of 10 kB, newest first, three a day. Most have their own author, as in a flood.
fn notes_by_new_authors(count: u64) -> Vec<Value> {
    let (mut factory, now) = (Factory::new(2), now());
    let note = |at: u64| {
        let author = if at.is_multiple_of(4) { 0 } else { at as usize };
        factory.draft(author).at(now - 4_000 - at * 28_800).padded_to(10_000).build()
    };
    (0..count).map(note).collect()
}

/// Whether a store of 2 MiB is full of `notes_by_new_authors`, and has evicted strictly by age.
fn holds_the_newest(kept: &Ids, events: &[Value]) -> bool {
    (160..180).contains(&kept.len()) && *kept == ids_of(&events[..kept.len()])
}

#[test]
fn backfill_after_a_limit_or_rule_is_relaxed_is_not_rationed() {
    const RELAXED: &str = "store.events_bytes_max = '2 MiB'\n";
    let events = notes_by_new_authors(400);
    let upstream = Relay::start("");
    publish(&upstream.url, &events);
    let mut factory = Factory::new(2);
    let denied: Vec<_> = (1..400).step_by(8).map(|author| factory.pubkey(author)).collect();
    for (strict, flags) in [
        ("store.events_bytes_max = '1 MiB'\n".to_owned(), ""),
        ("store.events_bytes_max = '1 MiB'\n".to_owned(), "--full"),
        (format!("{RELAXED}[[retention]]\nage_s_max = '20d'\n"), ""),
        (format!("{RELAXED}policy.authors_denied = {denied:?}\n"), ""),
    ] {
        let mirror = Mirror::new();
        mirror.0.write("a.toml", &strict);
        mirror.ok(&upstream.url, "--once --config a.toml");
        mirror.0.write("a.toml", RELAXED);
        mirror.ok(&upstream.url, &format!("--once --config a.toml {flags}"));
        assert!(holds_the_newest(&mirror.ids(), &events), "{strict:.80} {flags}");
    }
}

#[test]
fn backfill_after_a_reload_raises_the_limit_is_not_rationed() {
    let events = notes_by_new_authors(400);
    let upstream = Relay::start("");
    publish(&upstream.url, &events);
    let relay = mirror_of(&upstream.url, SIZE_LIMIT_CONFIG);
    eventually("the store fits", || ids_at(&relay.url).len() < 86);
    let table = format!("[[mirror]]\nname = 'up'\nurl = '{}'\n", upstream.url);
    relay.reload_with(&(SIZE_LIMIT_CONFIG.replace("1 MiB", "2 MiB") + &table));
    let count = |outcome: &str| relay.metric(&format!("{OUTCOME_METRIC_PREFIX}\"{outcome}\"}}"));
    // If eviction starts during a download, the older events that follow are blocked.
    eventually("the backfill has arrived", || count("stored") + count("blocked") > 700);
    eventually("the store is full again", || holds_the_newest(&ids_at(&relay.url), &events));
}

#[test]
fn load_that_stops_fails_once_and_continues_only_with_full_or_a_higher_limit() {
    let history = notes_by_new_authors(80);
    let (mut factory, now) = (Factory::new(3), now());
    let spam = |seconds| factory.draft(0).at(now - seconds).padded_to(20_000).build();
    let flood: Vec<_> = (0..100).map(spam).collect();
    let upstream = Relay::start("");
    let mirror = Mirror::new();
    // Each step has the exit code, the history that stays, and whether `status` warns.
    for (events, flags, code, kept_min, warns) in [
        (&history[..], "1MiB", 0, 80, false),
        (&flood, "1MiB --quiet", 1, 60, true),
        (&[], "1MiB", 0, 60, true),
        (&[], "1MiB --full", 1, 40, true),
        (&[], "4MiB", 0, 80, false),
    ] {
        publish(&upstream.url, events);
        let of_flood =
            if code == 0 && warns { Some(&mirror.ids() & &ids_of(&flood)) } else { None };
        let line = format!("--db db --from {} --once", upstream.url);
        let run = mirror.0.run(&format!("{line} --set store.events_bytes_max={flags}"));
        assert_eq!(run.code, code, "{flags}: {run:?}");
        assert_eq!(run.stderr.contains("warning: mirror"), code == 1, "{flags}: {run:?}");
        assert!(mirror.ids().is_superset(&ids_of(&history[..kept_min])), "{flags}");
        assert!(of_flood.is_none_or(|before| before == &mirror.ids() & &ids_of(&flood)));
        let status = mirror.try_relay("status --db db").stdout;
        assert_eq!(status.contains(&format!("from {}", upstream.url)), warns, "{flags}: {status}");
    }
    assert_eq!(mirror.ids().len(), 180);
}

#[test]
fn tables_that_begin_together_share_one_quarter() {
    let (history, now) = (notes_by_new_authors(40), now());
    let upstreams = [10, 11, 12].map(|seed| {
        let (mut factory, upstream) = (Factory::new(seed), Relay::start(""));
        let note = |seconds| factory.draft(0).at(now - seconds).padded_to(10_000).build();
        publish(&upstream.url, &Vec::from_iter((0..90).map(note)));
        upstream
    });
    let relay = Relay::start(SIZE_LIMIT_CONFIG);
    publish(&relay.url, &history);
    let table = |(nth, upstream): (usize, &Relay)| {
        format!("[[mirror]]\nname = 'up{nth}'\nurl = '{}'\n", upstream.url)
    };
    let tables = String::from_iter(upstreams.iter().enumerate().map(table));
    relay.reload_with(&format!("{SIZE_LIMIT_CONFIG}{tables}"));
    (0..3).for_each(|nth| {
        relay.await_metric(&format!("zeolite_mirror_live{{mirror=\"up{nth}\"}}"), 1)
    });
    eventually("the store fits", || relay.metric("zeolite_stored_bytes") <= 1 << 20);
    assert!(ids_at(&relay.url).is_superset(&ids_of(&history[..30])));
}

#[test]
fn history_returns_when_the_spam_that_displaced_it_is_deleted() {
    let history = notes(75, BASE, 20);
    let upstream = without_negentropy(&history);
    let relay = mirror_of(&upstream.url, SIZE_LIMIT_CONFIG);
    publish(&relay.url, &large_notes(BASE + 1_000, 11));
    eventually("the history is gone", || ids_at(&relay.url).is_disjoint(&ids_of(&history)));
    relay.command(&format!("delete {{\"since\":{}}}", BASE + 1_000));
    eventually("it is back", || ids_at(&relay.url) == ids_of(&history));
}

#[test]
fn evicted_history_returns_after_an_offline_delete_frees_space() {
    let history = notes(76, BASE, 20);
    let upstream = without_negentropy(&history);
    let mirror = Mirror::new();
    mirror.0.write("a.toml", SIZE_LIMIT_CONFIG);
    mirror.0.write_lines("spam", &large_notes(BASE + 1_000, 11));
    mirror.relay("import spam --db db");
    mirror.relay("retention --db db --config a.toml");
    mirror.ok(&upstream.url, "--once --config a.toml");
    assert!(mirror.ids().is_disjoint(&ids_of(&history)));

    mirror.relay(&format!("delete --db db {{\"since\":{}}}", BASE + 1_000));
    mirror.0.write_lines("part", &history[..5]);
    mirror.relay("import part --policy --db db --config a.toml");
    assert_eq!(mirror.ids(), ids_of(&history[..5]));
    mirror.ok(&upstream.url, "--once --config a.toml");
    assert_eq!(mirror.ids(), ids_of(&history));
}

#[test]
fn mirror_does_not_restore_recently_evicted_events() {
    let upstream = Relay::start("");
    let relay = mirror_of(&upstream.url, SIZE_LIMIT_CONFIG);
    let events = large_notes(now(), 12);
    publish(&relay.url, &events);
    relay.await_metric("zeolite_retention_removed_total{rule=\"size\"}", 2);
    publish(&upstream.url, &events[..2]);
    relay.await_metric(&format!("{OUTCOME_METRIC_PREFIX}\"blocked\"}}"), 2);
    assert_eq!(ids_at(&relay.url), ids_of(&events[2..]));
}

#[test]
fn recently_evicted_events_return_when_a_reload_exempts_their_author() {
    let (mut factory, now) = (Factory::new(2), now());
    let friend = factory.pubkey(0);
    let evicted = [now - 2, now - 1].map(|at| factory.draft(0).at(at).padded_to(100_000).build());
    let events = [&evicted[..], &large_notes(now, 10)].concat();
    let upstream = Relay::start("");
    let relay = mirror_of(&upstream.url, SIZE_LIMIT_CONFIG);
    publish(&relay.url, &events);
    relay.await_metric("zeolite_retention_removed_total{rule=\"size\"}", 2);
    publish(&upstream.url, &evicted);
    relay.await_metric(&format!("{OUTCOME_METRIC_PREFIX}\"blocked\"}}"), 2);
    relay.reload_with(&format!(
        "{SIZE_LIMIT_CONFIG}[[retention]]\nauthors = ['{friend}']\n\
         [[mirror]]\nname = 'up'\nurl = '{}'\n",
        upstream.url
    ));
    eventually("they are back", || ids_at(&relay.url) == ids_of(&events));
}

#[test]
fn events_return_when_their_ban_is_lifted() {
    let mut factory = Factory::new(77);
    let author = factory.pubkey(0);
    let events = [factory.note(0, BASE, "removed"), factory.note(0, now(), "refused")];
    for config in ["", "[negentropy]\nenabled = false\n"] {
        let upstream = Relay::start(config);
        publish(&upstream.url, &events[..1]);
        let relay = mirror_of(&upstream.url, "");
        relay.command(&format!("admin banpubkey {author}"));
        publish(&upstream.url, &events[1..]);
        relay.await_metric(&format!("{OUTCOME_METRIC_PREFIX}\"blocked\"}}"), 1);
        eventually("the ban is carried out", || ids_at(&relay.url).is_empty());
        relay.command(&format!("admin unbanpubkey {author}"));
        eventually("both are here", || ids_at(&relay.url) == ids_of(&events));
    }
}

#[test]
fn events_rate_limited_by_the_plugin_are_fetched_again() {
    let events = notes(78, BASE, 100);
    let upstream = without_negentropy(&events);
    let mirror = Mirror::new();
    mirror.0.write("a.toml", "policy.plugin = 'sh policy.sh'");
    for (action, stored) in [("reject", 0), ("accept", events.len())] {
        let script = format!(
            r#"while read -r line; do
                 id=${{line#*'"id":"'}}
                 printf '{{"id":"%.64s","action":"{action}","msg":"rate-limited: later"}}\n' "$id"
               done"#
        );
        mirror.0.write("policy.sh", script);
        mirror.ok(&upstream.url, "--once --config a.toml");
        assert_eq!(mirror.ids().len(), stored);
    }
}
