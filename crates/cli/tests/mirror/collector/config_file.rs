//! The `[[mirror]]` tables of `--config`.

use serde_json::json;
use zeolite_testkit::{BASE, eventually, ids_of, notes, now};

use crate::collector::harness::{Collector, upstream_report};
use crate::collector::people::{ALICE, People};
use crate::collector::upstream::{Upstream, dead_server};

fn table(name: &str, url: &str, more: &str) -> String {
    format!("[[mirror]]\nname = '{name}'\nurl = '{url}'\n{more}\n")
}

#[test]
fn configured_mirrors_all_write_to_the_configured_store() {
    let mut people = People::new();
    let mut events = people.notes(ALICE, 40);
    let [plain, first, second, home] =
        [0, 10, 20, 30].map(|at| Upstream::with_events(&events[at..][..10]));
    events.push(people.relay_list(ALICE, &[&home]));
    let index = Upstream::with_events(&events[40..]);
    let of_people = format!("people = ['{}']\nallow_private = true", people.key(ALICE));
    let collector = Collector::new();
    let config = [
        "db = 'db'\n".to_owned(),
        table("plain", &plain.url, ""),
        format!("[[mirror]]\nname = 'pair'\nurls = ['{}', '{}']\n", first.url, second.url),
        table("alice", &index.url, &of_people),
    ];
    collector.write("a.toml", &config.concat());
    let ran = collector.run_args("--config a.toml --once --json");
    assert_eq!((ran.code, collector.ids()), (0, ids_of(&events)), "{}", ran.stderr);
    let summary = ran.json();
    for (at, (name, stored)) in [("plain", 10), ("pair", 20), ("alice", 11)].iter().enumerate() {
        assert!(ran.stderr.contains(&format!("[[mirror]] {name} runs: ")), "{}", ran.stderr);
        let part = &summary["mirrors"][at];
        assert!(part["name"] == *name && part["stored"] == *stored, "{part}");
    }
    assert!(summary["stored"] == 41 && summary["relays"]["complete"] == 5, "{summary}");
    assert_eq!(upstream_report(&summary, &home.url)["mirror"], "alice");
}

#[test]
fn from_flag_adds_a_mirror_unless_an_equal_one_is_configured() {
    let events = notes(1, BASE, 20);
    let [named, configured] = [&events[..10], &events[10..]].map(Upstream::with_events);
    let collector = Collector::new();
    collector.write("a.toml", &table("configured", &configured.url, ""));
    let summary = collector.collect(&format!("--config a.toml --from {}", named.url));
    assert!(summary["stored"] == 20 && summary["mirrors"][1].is_object(), "{summary}");
    let summary = collector.collect(&format!("--config a.toml --from {}", configured.url));
    assert!(summary["connections"] == 1 && summary.get("mirrors").is_none(), "{summary}");
}

#[test]
fn mirrors_of_one_url_share_a_connection() {
    let mut people = People::new();
    let kinds = [1, 7, 16];
    let stored = kinds.map(|kind| people.event(ALICE, kind, json!([])));
    let upstream = Upstream::with_events(&stored);
    let tables = kinds.map(|kind| {
        table(
            &format!("kind-{kind}"),
            &upstream.url,
            &format!(r#"filter = '{{"kinds":[{kind}]}}'"#),
        )
    });
    let collector = Collector::new();
    collector.write("a.toml", &tables.concat());
    let running = collector.start("--config a.toml");
    for kind in kinds {
        running.await_metric(&format!(r#"zeolite_mirror_live{{mirror="kind-{kind}"}}"#), 1);
    }
    people.skip_to(now());
    let new = kinds.map(|kind| people.event(ALICE, kind, json!([])));
    upstream.add_events(&new);
    collector.await_events(&[stored, new].concat());
    assert_eq!(upstream.seen().connections.len(), 1);
    eventually("/health has each mirror", || {
        running.get("/health", "").matches("live").count() == 3
    });
}

#[test]
fn configured_mirror_that_conflicts_with_a_flag_is_reported() {
    let upstream = Upstream::with_events(&notes(2, BASE, 5));
    let unused = dead_server();
    let live_only = table("tail", &unused.url(), "live_only = true");
    let of_people =
        table("alice", &unused.url(), &format!("people = ['{}']", People::new().key(0)));
    let collector = Collector::new();
    collector
        .write("a.toml", &[&*live_only, &of_people, &table("all", &upstream.url, "")].concat());
    collector.write("live.toml", &live_only);

    let ran = collector.run_args("--config a.toml --db db --dry-run --json");
    assert_eq!((ran.code, &ran.json()["offered_down"]), (0, &5.into()), "{ran:?}");
    for name in ["tail", "alice"] {
        assert!(ran.stderr.contains(&format!("{name} does not run: ")), "{ran:?}");
    }
    for (line, advice) in [
        ("--config live.toml --db db --once".to_owned(), "it is live_only"),
        (format!("--config a.toml --into {}", upstream.url), "alice collects people, which needs"),
        ("--config a.toml --db db --since 1d".to_owned(), "--set mirror.0.since=VALUE"),
    ] {
        let ran = collector.run_args(&line);
        assert!(ran.code == 2 && ran.stderr.contains(advice), "{line}: {ran:?}");
    }
    assert!(unused.log().is_empty() && !collector.0.path("db").exists());
}

#[test]
fn set_and_full_flags_apply_to_configured_mirrors() {
    let upstream = Upstream::without_negentropy();
    upstream.add_events(&notes(3, BASE, 600));
    let collector = Collector::new();
    collector.write("a.toml", &table("all", &upstream.url, ""));
    let flags = format!("--config a.toml --set mirror.0.since={}", BASE + 100);
    assert_eq!(collector.collect(&flags)["stored"], 500);
    upstream.take_served();
    collector.collect(&format!("{flags} --full"));
    assert!(upstream.take_served().len() >= 500);
}

#[test]
fn configured_mirror_with_a_dead_upstream_fails_the_run() {
    let upstream = Upstream::with_events(&notes(4, BASE, 5));
    let dead = dead_server();
    let run = |url: &str| {
        let collector = Collector::new();
        collector.write("a.toml", &table("dead", &dead.url(), ""));
        collector.run_args(&format!("--db db --once --config a.toml --from {url}"))
    };
    // Run both in parallel, since a plain mirror takes seconds to give up.
    let (one_dead, all_dead) = std::thread::scope(|scope| {
        let all_dead = scope.spawn(|| run(&format!("{}/other", dead.url())));
        (run(&upstream.url), all_dead.join().expect("the run ends"))
    });
    assert_eq!(one_dead.code, 1, "{one_dead:?}");
    assert!(one_dead.stderr.contains(&format!("dead:\n  {}: ", dead.url())), "{one_dead:?}");
    assert_eq!(all_dead.code, 1, "{all_dead:?}");
    assert!(all_dead.stderr.contains("no relay has answered"), "{all_dead:?}");
}

#[test]
fn dead_upload_target_fails_the_run() {
    let events = notes(4, BASE, 5);
    let upstream = Upstream::with_events(&events);
    let (url, dead) = (upstream.url.as_str(), dead_server());
    let run = |config: String| {
        let collector = Collector::new();
        collector.write("a.toml", &config);
        let ran = collector.run_args(&format!("--db db --once --config a.toml --from {url}"));
        assert_eq!((ran.code, collector.ids()), (1, ids_of(&events)), "{config}{ran:?}");
        assert!(ran.stderr.contains(&format!("dead:\n  {}: ", dead.url())), "{ran:?}");
    };
    let urls = format!("[[mirror]]\nurls = ['{url}', '{}']\n", dead.url());
    std::thread::scope(|scope| {
        for dir in ["dir = 'up'", "dir = 'both'"] {
            for config in [table("backup", &dead.url(), dir), format!("{urls}{dir}\n")] {
                scope.spawn(|| run(config));
            }
        }
    });
}
