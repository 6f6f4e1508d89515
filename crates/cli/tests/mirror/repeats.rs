//! History that is too old for the store is not downloaded again. Everything else is retried weekly.

use std::fs;

use serde_json::Value;
use zeolite_testkit::{Factory, eventually, ids_of, now};

use crate::fake_relay::{Behaviour, FakeRelay};
use crate::support::{Mirror, Relay, finding, ids_at, publish};

const DAY_S: u64 = 86_400;
const MONTH: &str = "[[retention]]\nage_s_max = '30d'\n";

/// The size limit and retention rule that `init public` writes, with space for ten large notes.
const SMALL_STORE: &str = "store.events_bytes_max = '1 MiB'\n\
    [[retention]]\nkinds = [0, 3, '10000-19999']\nage_s_max = '100y'\n";

/// The most that a catch-up's samples may download.
const SAMPLED_EVENTS_MAX: usize = 100;

/// One event for each kind and age in days, by the factory's author with this number.
fn dated(author: usize, kinds: &[u16], days: impl Iterator<Item = u64> + Clone) -> Vec<Value> {
    let mut factory = Factory::new(103);
    let dates = kinds.iter().flat_map(|kind| days.clone().map(move |days| (*kind, days)));
    let event = |(kind, days)| factory.draft(author).kind(kind).at(now() - days * DAY_S).build();
    dates.map(event).collect()
}

fn upstream_with(events: &[&[Value]]) -> FakeRelay {
    let upstream = FakeRelay::start(Behaviour::default());
    upstream.add_events(&events.concat());
    upstream
}

/// Backdates the saved sync state, as if the mirror had last run eight days ago.
fn let_a_week_pass(mirror: &Mirror) {
    let entries = fs::read_dir(mirror.0.path("db/mirrors")).expect("a directory");
    let paths = entries.map(|entry| entry.expect("an entry").path());
    for path in paths.filter(|path| path.extension().is_some_and(|it| it == "json")) {
        let mut saved: Value =
            serde_json::from_slice(&fs::read(&path).expect("a file")).expect("JSON");
        if let Some(state) = saved.pointer_mut("/record/state") {
            state["ids_since"] = (now() - 8 * DAY_S).into();
            state["audited_at"] = (now() - 8 * DAY_S).into();
            fs::write(&path, saved.to_string()).expect("it is ours");
        }
    }
}

/// Runs the mirror with this configuration. Returns the number of downloads, apart from samples.
#[track_caller]
fn sync(mirror: &Mirror, url: &str, config: &str, flags: &str) -> u64 {
    mirror.0.write("a.toml", config);
    mirror.ok(url, &format!("--once --config a.toml {flags}"))["received"]
        .as_u64()
        .expect("a count")
}

#[test]
fn history_beyond_the_retention_is_downloaded_only_once_the_rule_is_lifted() {
    let kept = [dated(0, &[1], 1..20), dated(0, &[0, 5, 10_002, 17_777], 300..301)].concat();
    let old = dated(0, &[1, 7, 4_321], 31..131);
    for flags in ["--mode auto", "--mode req", "--dir both"] {
        let (upstream, mirror) = (upstream_with(&[&kept, &old]), Mirror::new());
        sync(&mirror, &upstream.url, MONTH, flags);
        assert_eq!(mirror.ids(), ids_of(&kept), "{flags}");
        assert!(upstream.take_served() < kept.len() + SAMPLED_EVENTS_MAX, "{flags}");

        let_a_week_pass(&mirror);
        sync(&mirror, &upstream.url, MONTH, flags);
        assert!(upstream.take_served() < SAMPLED_EVENTS_MAX, "{flags}");

        sync(&mirror, &upstream.url, "", flags);
        assert_eq!(mirror.ids(), upstream.ids(), "{flags}");
    }
}

#[test]
fn kinds_with_a_shorter_retention_are_downloaded_once_and_counted_in_every_run() {
    let owner = Factory::new(103).pubkey(1);
    let config = format!(
        "[[retention]]\nauthors = ['{owner}']\n\
         [[retention]]\nkinds = [7]\nage_s_max = '7d'\n\
         [[retention]]\nkinds = [1]\nage_s_max = '30d'\n"
    );
    let kept = [
        dated(0, &[7], 1..7),
        dated(0, &[1], 1..30),
        dated(0, &[4, 6, 54_321], 1..40),
        dated(1, &[1, 7], 90..99),
    ]
    .concat();
    let upstream = upstream_with(&[&kept, &dated(0, &[7], 8..60), &dated(0, &[1], 31..60)]);
    let mirror = Mirror::new();
    assert_eq!(sync(&mirror, &upstream.url, &config, ""), kept.len() as u64 + 81);
    assert_eq!(mirror.ids(), ids_of(&kept));
    for _ in 0..2 {
        let_a_week_pass(&mirror);
        let summary = mirror.ok(&upstream.url, "--once --config a.toml");
        assert_eq!(summary["received"], 0);
        assert_eq!(finding(&summary, "refused_here").expect("a note")["count"], 81);
    }
    sync(&mirror, &upstream.url, "", "");
    assert_eq!(mirror.ids(), upstream.ids());
}

#[test]
fn rules_that_only_name_kinds_add_no_requests() {
    let owner = Factory::new(103).pubkey(1);
    let bytes_after_a_new_profile = |config: &str| {
        let upstream = upstream_with(&[&dated(0, &[1, 7], 1..60)]);
        let mirror = Mirror::new();
        sync(&mirror, &upstream.url, config, "");
        upstream.add_events(&dated(2, &[0], 400..401));
        let before = upstream.received_bytes();
        assert_eq!(sync(&mirror, &upstream.url, config, ""), 1, "{config}");
        upstream.received_bytes() - before
    };
    let week = |kinds: &str| format!("[[retention]]\nkinds = [{kinds}]\nage_s_max = '7d'\n");
    let without_rules = bytes_after_a_new_profile("");
    for config in [week("7"), week("7, '9734-9735'"), week("'1-39999'")] {
        let bytes = bytes_after_a_new_profile(&config);
        // The ids in the messages depend on the store's contents.
        assert!(bytes < without_rules + 2_000, "{config}: {bytes} against {without_rules}");
    }
    let exempt = format!("[[retention]]\nauthors = ['{owner}']\n");
    for config in [MONTH.to_owned(), week("7") + MONTH, week("7") + &exempt + MONTH] {
        let bytes = bytes_after_a_new_profile(&config);
        assert!(bytes < 150_000, "{config}: {bytes}");
    }
}

#[test]
fn old_profiles_and_deletions_still_arrive_after_the_initial_sync() {
    let upstream = upstream_with(&[&dated(0, &[1], 31..200)]);
    let mirror = Mirror::new();
    sync(&mirror, &upstream.url, MONTH, "");
    let late = dated(1, &[0, 5, 12_345], 100..101);
    upstream.add_events(&late);
    assert_eq!((sync(&mirror, &upstream.url, MONTH, ""), mirror.ids()), (3, ids_of(&late)));
}

#[test]
fn upstream_that_rejects_long_lists_of_kinds_is_downloaded_once() {
    let (kept, old) = (dated(0, &[0, 17_777], 300..301), dated(0, &[1], 31..231));
    let upstream =
        FakeRelay::start(Behaviour { kinds_max: Some(10), ..Behaviour::without_negentropy() });
    upstream.add_events(&[kept.clone(), old].concat());
    let mirror = Mirror::new();
    sync(&mirror, &upstream.url, MONTH, "");
    assert_eq!(mirror.ids(), ids_of(&kept));
    upstream.take_served();
    let_a_week_pass(&mirror);
    sync(&mirror, &upstream.url, MONTH, "");
    assert!(upstream.take_served() < SAMPLED_EVENTS_MAX);
}

/// The old profiles are evicted too, although the watermark does not reject them.
#[test]
fn evicted_history_is_downloaded_again_only_once_the_limit_is_raised() {
    let mut factory = Factory::new(104);
    let mut events: Vec<_> = (1..30)
        .map(|days| factory.draft(0).at(now() - days * DAY_S).padded_to(100_000).build())
        .collect();
    events
        .extend((1..20).map(|author| factory.draft(author).kind(0).at(now() - 99 * DAY_S).build()));
    let (upstream, mirror) = (upstream_with(&[&events]), Mirror::new());
    sync(&mirror, &upstream.url, SMALL_STORE, "");
    assert_eq!(mirror.ids(), ids_of(&events[..10]));

    let_a_week_pass(&mirror);
    assert_eq!(sync(&mirror, &upstream.url, SMALL_STORE, ""), 0);
    // A change in the old history makes the mirror compare it again.
    upstream.add_events(&dated(0, &[5], 99..100));
    assert_eq!(sync(&mirror, &upstream.url, SMALL_STORE, ""), 1);

    sync(&mirror, &upstream.url, &SMALL_STORE.replace("1 MiB", "9 MiB"), "");
    assert_eq!(mirror.ids(), upstream.ids());
}

#[test]
fn rejected_events_are_downloaded_again_a_week_later_unless_they_were_too_old() {
    let upstream = upstream_with(&[&dated(0, &[1, 7], 2..60)]);
    for (config, repeated) in [
        ("policy.kinds_denied = [7]", 58),
        ("limits.created_at_past_s_max = '1d'", 0),
        ("[[kind]]\nkind = 7\nage_s_max = '1d'", 0),
    ] {
        let mirror = Mirror::new();
        assert_eq!(sync(&mirror, &upstream.url, config, ""), 116);
        assert_eq!(sync(&mirror, &upstream.url, config, ""), 0, "{config}");
        let_a_week_pass(&mirror);
        assert_eq!(sync(&mirror, &upstream.url, config, ""), repeated, "{config}");
    }
}

/// The other author's notes are newer and far more numerous, so no sample shows the change.
#[test]
fn author_whom_a_plugin_admits_unannounced_arrives_within_a_week() {
    let admitted = dated(1, &[1], 900..920);
    let upstream = upstream_with(&[&admitted, &dated(0, &[1], 1..400)]);
    for message in ["blocked: not a member", "invalid: created_at is too far in the past"] {
        let mirror = Mirror::new();
        let script = format!(
            r#"while read -r line; do
                 id=${{line#*'"id":"'}} action=reject
                 read -r member < members
                 case $line in *$member*) action=accept ;; esac
                 printf '{{"id":"%.64s","action":"%s","msg":"{message}"}}\n' "$id" $action
               done"#
        );
        mirror.0.write("policy.sh", script);
        mirror.0.write("members", "nobody\n");
        let config = "policy.plugin = 'sh policy.sh'";
        sync(&mirror, &upstream.url, config, "");
        mirror.0.write("members", Factory::new(103).pubkey(1) + "\n");
        let_a_week_pass(&mirror);
        sync(&mirror, &upstream.url, config, "");
        assert_eq!(mirror.ids(), ids_of(&admitted), "{message}");
    }
}

#[test]
fn events_that_one_stricter_retention_run_removed_return_within_a_week() {
    let events = [dated(0, &[1], 1..29), dated(0, &[0, 3], 20..21)].concat();
    let upstream = upstream_with(&[&events]);
    for config in [MONTH, SMALL_STORE] {
        let mirror = Mirror::new();
        sync(&mirror, &upstream.url, config, "");
        mirror.0.write("b.toml", "[[retention]]\nkinds = [0, 1, 3]\nage_s_max = '36h'\n");
        mirror.relay("retention --db db --config b.toml");
        assert_eq!(mirror.ids().len(), 1);
        let_a_week_pass(&mirror);
        sync(&mirror, &upstream.url, config, "");
        assert_eq!(mirror.ids(), ids_of(&events), "{config}");
    }
}

#[test]
fn superseded_version_arrives_within_a_week_of_the_newer_one_expiring() {
    let mut factory = Factory::new(103);
    let older = [factory.draft(0).kind(30_315).at(now() - 200).build()];
    let (upstream, mirror) = (upstream_with(&[&older]), Mirror::new());
    let expiration = (now() + 3).to_string();
    let brief = factory.draft(0).kind(30_315).at(now() - 100).tag(&["expiration", &expiration]);
    mirror.0.write_lines("brief", &[brief.build()]);
    mirror.try_relay("import brief --db db");
    eventually("the older version has arrived", || {
        sync(&mirror, &upstream.url, "", "");
        let_a_week_pass(&mirror);
        mirror.ids() == ids_of(&older)
    });
}

#[test]
fn collector_does_not_download_history_beyond_the_retention() {
    let kept = [dated(0, &[1], 1..9), dated(0, &[0], 300..301)].concat();
    let upstream = upstream_with(&[&kept, &dated(0, &[1], 31..231)]);
    let flags = format!("--people {} --allow-private", Factory::new(103).pubkey(0));
    let mirror = Mirror::new();
    for _ in 0..2 {
        sync(&mirror, &upstream.url, MONTH, &flags);
        assert_eq!(mirror.ids(), ids_of(&kept));
        assert!(upstream.take_served() < SAMPLED_EVENTS_MAX);
        let_a_week_pass(&mirror);
    }
}

/// zeolite wants authentication for a filter that lists private kinds.
#[test]
fn running_relay_fetches_the_history_when_a_reload_lifts_its_rule() {
    let (kept, old) = (dated(0, &[1], 1..21), dated(0, &[7], 40..60));
    let upstream = Relay::start("");
    publish(&upstream.url, &[kept.clone(), old].concat());
    let table = format!("[[mirror]]\nname = 'up'\nurl = '{}'\n", upstream.url);
    let relay = Relay::start(&format!("{MONTH}{table}"));
    relay.await_metric(r#"zeolite_mirror_live{mirror="up"}"#, 1);
    let received = relay.metric(r#"zeolite_mirror_events_total{mirror="up",outcome="received"}"#);
    assert_eq!((received, ids_at(&relay.url)), (20, ids_of(&kept)));
    relay.reload_with(&table);
    eventually("the history is here", || ids_at(&relay.url) == ids_at(&upstream.url));
}
