//! Events that the store is known to reject are not downloaded again, however much time passes.

use std::fs;

use serde_json::Value;
use zeolite_testkit::{Factory, eventually, ids_of, now};

use crate::fake_relay::{Behaviour, FakeRelay};
use crate::support::{Mirror, Relay, ids_at, publish};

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
            if let Some(at) = state["superseded_until"].as_u64() {
                state["superseded_until"] = (at - 8 * DAY_S).into();
            }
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
fn each_kind_and_author_is_downloaded_as_far_back_as_its_rule_keeps_it() {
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
    assert_eq!(sync(&mirror, &upstream.url, &config, ""), kept.len() as u64);
    assert_eq!(mirror.ids(), ids_of(&kept));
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
fn events_that_other_rules_reject_are_not_downloaded_a_week_later() {
    let upstream = upstream_with(&[&dated(0, &[1, 7], 2..60)]);
    for config in ["policy.kinds_denied = [7]", "limits.created_at_past_s_max = '1d'"] {
        let mirror = Mirror::new();
        assert_eq!(sync(&mirror, &upstream.url, config, ""), 116);
        let_a_week_pass(&mirror);
        assert_eq!(sync(&mirror, &upstream.url, config, ""), 0, "{config}");
    }
}

#[test]
fn superseded_version_is_downloaded_again_only_once_the_newer_one_has_expired() {
    let mut factory = Factory::new(103);
    let mut status = |author, age_s, expires_in_s: u64| {
        let expiration = (now() + expires_in_s).to_string();
        let draft = factory.draft(author).kind(30_315).at(now() - age_s);
        draft.tag(&["expiration", &expiration]).build()
    };
    let older = [status(0, 200, 99 * DAY_S), status(1, 200, 99 * DAY_S)];
    let (upstream, mirror) = (upstream_with(&[&older[..1]]), Mirror::new());
    let lasting = status(0, 100, 99 * DAY_S);
    mirror.0.write_lines("lasting", std::slice::from_ref(&lasting));
    mirror.relay("import lasting --db db");
    assert_eq!(sync(&mirror, &upstream.url, "", ""), 1);
    let_a_week_pass(&mirror);
    assert_eq!(sync(&mirror, &upstream.url, "", ""), 0);

    upstream.add_events(&older[1..]);
    mirror.0.write_lines("brief", &[status(1, 100, 3)]);
    mirror.try_relay("import brief --db db");
    let expected = ids_of(&[lasting, older[1].clone()]);
    eventually("the older version has arrived", || {
        sync(&mirror, &upstream.url, "", "");
        let_a_week_pass(&mirror);
        mirror.ids() == expected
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
    let (kept, old) = (dated(0, &[1], 20..40), dated(0, &[7], 20..40));
    let upstream = Relay::start("");
    publish(&upstream.url, &[kept.clone(), old].concat());
    let table = format!("[[mirror]]\nname = 'up'\nurl = '{}'\n", upstream.url);
    let relay = Relay::start(&format!("[[retention]]\nkinds = [7]\nage_s_max = '7d'\n{table}"));
    relay.await_metric(r#"zeolite_mirror_live{mirror="up"}"#, 1);
    let received = relay.metric(r#"zeolite_mirror_events_total{mirror="up",outcome="received"}"#);
    assert_eq!((received, ids_at(&relay.url)), (20, ids_of(&kept)));
    relay.reload_with(&table);
    eventually("the history is here", || ids_at(&relay.url) == ids_at(&upstream.url));
}
