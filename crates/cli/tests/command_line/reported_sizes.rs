//! What `retention` and `stats` report about exempt and removed events.

use zeolite_testkit::{Factory, TestDir};

use crate::support::{TIME, test_dir};

/// Creates a store with 1.5 MB of notes by author 0, and 150 kB by author 1.
fn populated_store(factory: &mut Factory) -> TestDir {
    let dir = test_dir();
    let notes: Vec<_> = (0..165)
        .map(|at| factory.draft(usize::from(at >= 150)).at(TIME + at).padded_to(10_000).build())
        .collect();
    dir.write_lines("notes.ndjson", &notes);
    dir.ok("import notes.ndjson --db store");
    dir
}

#[test]
fn kept_excess_bytes_reports_exempt_bytes_over_the_size_target() {
    let mut factory = Factory::new(1);
    let dir = populated_store(&mut factory);
    let line =
        "retention --dry-run --db store --config rules.toml --set store.events_bytes_max=1MiB";
    dir.write("rules.toml", format!("[[retention]]\nauthors = [\"{}\"]", factory.pubkey(1)));
    assert_eq!(dir.ok(&format!("{line} --json")).json()["kept_excess_bytes"], 0);

    dir.write("rules.toml", format!("[[retention]]\nauthors = [\"{}\"]", factory.pubkey(0)));
    let report = dir.ok(&format!("{line} --json")).json();
    // Eviction targets 15/16 of the size limit.
    let excess = report["exempt_bytes"].as_u64().unwrap() - (15 << 16);
    assert_eq!(report["kept_excess_bytes"], excess);
    assert_eq!(dir.ok(line).count("bytes are too much and stay: the rules keep them"), excess);
}

#[test]
fn stats_count_removed_events_that_are_still_indexed() {
    let mut factory = Factory::new(1);
    let dir = populated_store(&mut factory);
    let has_line = |line: &str| dir.ok("stats --db store").stdout.lines().any(|it| it == line);
    assert!(has_line("index.removed_events 0"));
    dir.ok(&format!("delete --db store {{\"until\":{}}}", TIME + 2));
    assert!(has_line("index.removed_events 3"));
}
