//! The `retention` command.

mod eviction;
mod warnings;

use serde_json::{Value, json};
use zeolite_testkit::{Factory, TestDir, now};

use crate::support::test_dir;

const DAY: u64 = 86_400;

/// Returns a note and a reaction per day for 30 days from each of two authors, plus a 100-day-old
/// profile, deletion request and article.
fn events(factory: &mut Factory) -> Vec<Value> {
    let start = now() - DAY / 2;
    let mut events = Vec::new();
    for day in 0..30 {
        for (author, kind) in [(0, 1), (1, 1), (0, 7), (1, 7)] {
            events.push(factory.draft(author).kind(kind).at(start - day * DAY).build());
        }
    }
    let old = start - 100 * DAY;
    events.push(factory.draft(0).kind(0).at(old).build());
    events.push(factory.draft(0).kind(5).at(old).tag(&["e", &"ab".repeat(32)]).build());
    events.push(factory.draft(0).kind(30_023).at(old).tag(&["d", "a"]).build());
    events
}

fn populated_store() -> TestDir {
    let dir = test_dir();
    let mut factory = Factory::new(71);
    dir.write_lines("events.ndjson", &events(&mut factory));
    dir.ok("import events.ndjson --db store");
    let kept = factory.pubkey(1);
    let rules = format!(
        "[[retention]]\nauthors = [\"{kept}\"]\n\
         [[retention]]\nkinds = [7]\nage_s_max = {}\n\
         [[retention]]\nage_s_max = {}\n",
        7 * DAY,
        20 * DAY
    );
    dir.write("rules.toml", rules.as_bytes());
    dir
}

const RUN: &str = "retention --db store --config rules.toml";

/// Exempt events must stay, the store must pass `check`, and a second run must remove nothing.
#[test]
fn retention_removes_exactly_what_dry_run_predicts() {
    let dir = populated_store();
    let preview = dir.ok(&format!("{RUN} --dry-run"));
    assert_eq!(dir.export("store").len(), 123, "a dry run removes nothing");
    // Rule 2 removes reactions aged 7 to 29 days; rule 3, notes aged 20 to 29 and the article.
    for line in [
        "34 events would be removed, ",
        "0 by rule 1 (all kinds of 1 authors: kept for good), 0 bytes",
        "23 by rule 2 (kinds 7: older than 604800 s), ",
        "11 by rule 3 (all kinds: older than 1728000 s), ",
    ] {
        assert!(preview.stdout.contains(line), "no {line:?} in {}", preview.stdout);
    }
    let done = dir.ok(&format!("{RUN} --json")).json();
    let by_rule: Vec<_> = (0..3).map(|at| done["rules"][at]["events"].as_u64()).collect();
    assert_eq!(by_rule, [Some(0), Some(23), Some(11)]);
    assert_eq!((&done["dry_run"], &done["size"]["events"]), (&json!(false), &json!(0)));
    assert!(dir.ok("check --db store").stdout.contains("0 problems"));
    let left = dir.export("store");
    assert_eq!(left.len(), 123 - 34);
    let count = |filter: &str| dir.ok(&format!("scan {filter} --count --db store")).stdout;
    assert_eq!(count("{\"kinds\":[7]}"), "37\n");
    assert_eq!(count("{\"kinds\":[0,5]}"), "2\n");
    assert_eq!(count("{\"kinds\":[30023]}"), "0\n");
    let again = dir.ok(&format!("{RUN} --json")).json();
    assert!((0..3).all(|at| again["rules"][at]["events"] == 0), "{again}");
}

/// Exempt events are never evicted, and don't count toward the limit.
#[test]
fn size_limit_evicts_oldest_events_first() {
    let dir = test_dir();
    let mut factory = Factory::new(72);
    let start = now() - 2_000_000;
    let notes: Vec<_> = (0..2_000)
        .map(|at| factory.draft((at % 4) as usize).at(start + at).padded_to(900).build())
        .collect();
    dir.write_lines("events.ndjson", &notes);
    dir.ok("import events.ndjson --db store");
    let kept = factory.pubkey(0);
    dir.write("rules.toml", format!("[[retention]]\nauthors = [\"{kept}\"]\n").as_bytes());
    let run = |options: &str| {
        dir.ok(&format!("{RUN} --set store.events_bytes_max=1MiB --json {options}")).json()
    };
    let preview = run("--dry-run");
    let done = run("");
    assert_eq!(preview["size"], done["size"]);
    let (stored, freed) =
        (done["stored_bytes"].as_u64().unwrap(), done["size"]["bytes"].as_u64().unwrap());
    let wanted = (1 << 20) + done["exempt_bytes"].as_u64().unwrap();
    assert!(stored > 1 << 20 && stored - freed <= wanted && stored - freed > wanted - 5_000);
    assert!(dir.ok("check --db store").stdout.contains("0 problems"));
    let left = dir.ok("export --db store").json_lines();
    let is_kept = |event: &Value| event["pubkey"] == kept.as_str();
    assert_eq!(left.iter().filter(|event| is_kept(event)).count(), 500);
    let at = |event: &Value| event["created_at"].as_u64().unwrap();
    let oldest_left = left.iter().filter(|event| !is_kept(event)).map(at).min().unwrap();
    let expected = notes.iter().filter(|event| is_kept(event) || at(event) >= oldest_left).count();
    assert_eq!(left.len(), expected, "nothing newer than the oldest is gone");
    assert_eq!(run("")["size"]["events"], 0);
    // `--policy` rejects events older than the eviction watermark.
    let again = dir.run(
        "import events.ndjson --policy --db store --config rules.toml \
         --set store.events_bytes_max=1MiB",
    );
    assert_eq!(again.code, 3);
    let older = (2_000 - expected) as u64;
    again.assert_counts(&[("read", 2_000), ("duplicate", expected as u64), ("refused", older)]);
    assert!(again.stderr.contains("blocked: older than this relay keeps"), "{}", again.stderr);
    // Exempt events stay even if they alone exceed the size limit.
    let everyone: Vec<_> = (0..4).map(|number| factory.pubkey(number)).collect();
    dir.write("all.toml", format!("[[retention]]\nauthors = {everyone:?}\n").as_bytes());
    dir.ok("import events.ndjson --db store");
    let options = "--db store --config all.toml --set store.events_bytes_max=1MiB";
    let ran = dir.ok(&format!("retention --json {options}")).json();
    assert_eq!(ran["size"]["events"], 0);
    assert_eq!(ran["exempt_bytes"], ran["stored_bytes"]);
    let line = format!("exempt.bytes {}", ran["exempt_bytes"]);
    assert!(dir.ok(&format!("stats {options}")).stdout.lines().any(|found| found == line));
}

#[test]
fn retention_requires_rules_and_a_stopped_relay_unless_dry_run() {
    let dir = populated_store();
    let ran = dir.run("retention --db store");
    assert_eq!(ran.code, 2, "{}", ran.stderr);
    assert!(ran.stderr.contains("add [[retention]] rules"), "{}", ran.stderr);
    let relay = dir.serve("store");
    assert!(dir.ok(&format!("{RUN} --dry-run")).stdout.contains("34 events would be removed"));
    let ran = dir.run(RUN);
    assert_eq!(ran.code, 1);
    assert!(ran.stderr.contains(&relay.pid().to_string()), "{}", ran.stderr);
    assert!(ran.stderr.contains("applies its retention rules"), "{}", ran.stderr);
}

#[test]
fn non_member_events_are_evicted_first_even_in_a_backup() {
    let dir = test_dir();
    let mut factory = Factory::new(72);
    let member = factory.pubkey(0);
    dir.write(
        "relay.toml",
        format!(
            "[policy]\nauthors_only = true\naccept_mentions = true\nauthors = [\"{member}\"]\n"
        ),
    );
    let start = now();
    let mut events = Vec::new();
    for at in 0..100 {
        for (author, age) in [(0, 10 * DAY), (1, DAY)] {
            let draft = factory.draft(author).at(start - age - at).tag(&["p", &member]);
            events.push(draft.padded_to(7_000).build());
        }
    }
    let mut relay = dir.serve("store --config relay.toml");
    relay.client().publish_all(&events);
    relay.signal("TERM");
    relay.wait();
    dir.ok("backup --db store backup");

    let line = "retention --db backup --config relay.toml --set store.events_bytes_max=1MiB --json";
    let preview = dir.ok(&format!("{line} --dry-run")).json()["size"].take();
    assert_eq!(dir.ok(line).json()["size"], preview);
    let left = dir.ok("export --db backup").json_lines();
    assert_eq!(left.iter().filter(|event| event["pubkey"] == member).count(), 100);
    assert!((101..200).contains(&left.len()), "{}", left.len());
}
