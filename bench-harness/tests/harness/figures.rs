//! Tests `zeolite-bench figures`, and that the README matches the results page it generates.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::{BENCH, Rig, assert_success};
use serde_json::{Value, json};
use zeolite_bench::results::{Folder, Identity, Results, RunInfo};

pub(crate) const README: &str = include_str!("../../../README.md");
pub(crate) const PAGE: &str = include_str!("../../../docs/benchmarks/README.md");
pub(crate) const ARCHIVE: &str = "docs/benchmarks/rows.tar.zst";

pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Splits Markdown into blocks: paragraphs, tables and images.
fn blocks(text: &str) -> impl Iterator<Item = &str> {
    text.split("\n\n").map(str::trim_end)
}

/// Runs `figures` on copies of the README and the raw results, with `rows` as the results of `section`.
/// Returns the regenerated README.
fn regenerate_readme(section: &str, rows: &[Value]) -> String {
    regenerate(section, rows).0
}

/// Like [`regenerate_readme`], but also returns the regenerated page.
fn regenerate(section: &str, rows: &[Value]) -> (String, String) {
    let rig = Rig::new();
    fs::create_dir_all(rig.path("docs/benchmarks")).unwrap();
    fs::copy(root().join(ARCHIVE), rig.path(ARCHIVE)).unwrap();
    fs::write(rig.path("README.md"), README).unwrap();
    let mut folder = Folder::create(&rig.path("out").join(section)).unwrap();
    let mut info = RunInfo { complete: true, ..RunInfo::default() };
    info.engines = ["zeolite", "strfry"].map(identity).to_vec();
    info.machine.commit = Some("abc".to_owned());
    folder.describe(&info).unwrap();
    for row in rows {
        folder.append(&serde_json::from_value(row.clone()).unwrap()).unwrap();
    }
    let mut figures = Command::new(BENCH);
    figures.current_dir(rig.path("")).args(["figures", "--from", "out", "--only", section]);
    assert_success(&figures.output().unwrap());
    let read = |name| fs::read_to_string(rig.path(name)).unwrap();
    (read("README.md"), read("docs/benchmarks/README.md"))
}

pub(crate) fn identity(name: &str) -> Identity {
    Identity { name: name.to_owned(), version: format!("{name}-relay 9.9"), ..Identity::default() }
}

fn sync_row(scenario: &str, case: &str, sink: &str, round: u32, seconds: f64) -> Value {
    let figures = json!({
        "events": 600, "seconds": seconds, "events_per_s": 600.0 / seconds, "down_bytes": 1,
        "up_bytes": 1, "sink_cpu_us_per_event": 7, "source_cpu_us_per_event": 8,
    });
    json!({
        "engine": identity(sink),
        "corpus": {"shape": "network-v2", "events": 700, "fingerprint": ""},
        "round": round,
        "report": {"scenario": scenario, "case": case, "figures": figures},
        "usage": {"anonymous_peak_bytes": 9_000_000},
    })
}

#[test]
fn readme_has_the_generated_tables_and_captions() {
    for start in [
        "| workload |",
        "**Publishing and queries.**",
        "**Delivery latency**",
        "| each event goes to |",
        "**Sync throughput**",
        "| source → sink |",
    ] {
        assert!(blocks(README).any(|block| block.starts_with(start)), "no block {start}");
    }
}

#[test]
fn section_from_another_run_is_named_with_its_own_commit() {
    let (_, page) = regenerate("sync-up", &[sync_row("sync-up", "strfry", "zeolite", 0, 2.0)]);
    let own = page.lines().find(|line| line.starts_with("- `sync-up`: ")).unwrap();
    assert!(own.contains("at commit abc") && own.contains("zeolite-relay 9.9"), "{own}");
    assert!(page.contains("The sections come from different runs"), "{page}");
}

#[test]
fn section_that_is_not_on_the_page_leaves_it_unchanged() {
    for section in ["simple", "inbox", "messenger", "search"] {
        let (readme, page) = regenerate(section, &[]);
        assert!(readme == README && page == PAGE, "{section}");
    }
}

/// Three rounds of zeolite as the sink, one of `strfry sync`, and `download`.
fn sync_rows(download: Value) -> Vec<Value> {
    let mut rows = vec![sync_row("sync", "strfry", "strfry", 0, 60.0), download];
    for scenario in ["sync", "sync-paged"] {
        for (round, seconds) in [(0, 9.0), (1, 2.0), (2, 3.0)] {
            rows.push(sync_row(scenario, "strfry", "zeolite", round, seconds));
        }
    }
    rows
}

#[test]
fn readme_sync_table_drops_extra_columns_and_states_round_counts() {
    let rows = sync_rows(sync_row("sync-paged", "strfry", "strfry", 0, 30.0));
    let (readme, page) = regenerate("sync", &rows);
    let headline = "| higher | 200 | 10.0 | - | 20.0 | 1 |\n";
    assert!(page.contains(headline) && !readme.contains(headline), "{page}");
    for expected in [
        "median of 3 rounds, except that strfry sinks ran once.",
        "\n| strfry → zeolite | NIP-77 | 600 | 3.00 | 200 | 9.00 |\n",
        "`just bench-sync 700 --source strfry --rounds 3 --engine zeolite,strfry`",
    ] {
        assert!(readme.contains(expected), "{expected}: {readme}");
    }
}

#[test]
fn caption_names_every_sink_that_ran_once() {
    let mut rows = sync_rows(sync_row("sync-paged", "strfry", "strfry", 0, 30.0));
    rows.push(sync_row("sync", "strfry", "nosfry", 0, 20.0));
    rows.extend((0..3).map(|round| sync_row("sync", "strfry", "magnitude", round, 6.0)));
    let readme = regenerate_readme("sync", &rows);
    assert!(readme.contains("except that strfry and nosfry sinks ran once."), "{readme}");
}

#[test]
fn second_mirroring_headline_compares_with_strfrys_faster_method() {
    for (seconds, method, cells) in
        [(30.0, "download", "20.0 | - | 10.0"), (90.0, "sync", "10.0 | - | 20.0")]
    {
        let rows = sync_rows(sync_row("sync-paged", "strfry", "strfry", 0, seconds));
        let (_, page) = regenerate("sync", &rows);
        let expected =
            format!("`{method}` | events/s, excluding search indexing | higher | 200 | {cells} |");
        assert!(page.contains(&expected), "{page}");
    }
}

#[test]
fn failed_download_is_published_with_dashes_and_its_reason() {
    let mut download = sync_row("sync-paged", "strfry", "strfry", 0, 1.0);
    download["report"]["status"] = "error".into();
    download["report"]["error"] = "it was cut off\nlog".into();
    let (_, page) = regenerate("sync", &sync_rows(download));
    assert!(page.contains("| strfry → strfry | `REQ` | - | - | - | - | - | - | - |"), "{page}");
    assert!(page.contains("run of strfry → strfry failed: it was cut off.\n"), "{page}");
}

/// Rows for a store larger than RAM: the disk's speed, and each case with its report.
fn disk_rows(scenario: &str, relay: &str, round: u32, cases: &[(&str, Value)]) -> Vec<Value> {
    let disk = json!({"store_mb": 900, "memory_mb": 180, "read_ms": 0.5, "mb_per_s": 250});
    let probe = [("probe", json!({"figures": disk}))];
    let rows = probe.iter().chain(cases).map(|(case, report)| {
        let mut row = sync_row(scenario, case, relay, round, 1.0);
        row["report"] = report.clone();
        row["report"]["scenario"] = scenario.into();
        row["report"]["case"] = (*case).into();
        row
    });
    rows.collect()
}

#[test]
fn compact_is_compared_in_seconds() {
    let rows = [("zeolite", 2.0, 300), ("strfry", 4.0, 600)].map(|(relay, seconds, rate)| {
        let report = json!({"figures": {"seconds": seconds, "mb_per_s": rate}});
        disk_rows("disk", relay, 0, &[("compact", report)])
    });
    let (_, page) = regenerate("disk", &rows.concat());
    assert!(page.contains("| `compact` | seconds | 2.00 | 4.00 |\n"), "{page}");
    assert!(!page.contains("| `compact` | MB/s"), "{page}");
}

#[test]
fn geometric_mean_is_the_median_of_the_rounds_means() {
    let mut rows = Vec::new();
    // Each case's median is 4 ms, but no round's mean is.
    for (round, [feed, ids]) in (0..).zip([[1, 4], [4, 1], [9, 9]]) {
        let eose = |ms: u32| json!({"latencies": {"eose": {"mean_us": ms * 1000}}});
        let ours = [("feed", eose(feed)), ("ids", eose(ids))];
        rows.extend(disk_rows("disk-apps", "zeolite", round, &ours));
        let theirs = [("feed", eose(18)), ("ids", eose(18))];
        rows.extend(disk_rows("disk-apps", "strfry", round, &theirs));
    }
    let (_, page) = regenerate("disk-apps", &rows);
    assert!(page.contains("| geometric mean | 2.00 | 18.0 | 9.00 |\n"), "{page}");
}

#[test]
fn ratio_is_against_the_best_of_all_peers() {
    let mut rows = sync_rows(sync_row("sync-paged", "strfry", "strfry", 0, 30.0));
    rows.push(sync_row("sync", "strfry", "magnitude", 0, 6.0));
    let (_, page) = regenerate("sync", &rows);
    assert!(page.contains("| zeolite | strfry | nosfry | magnitude | ratio | rounds |"), "{page}");
    assert!(page.contains("| higher | 200 | 10.0 | - | 100 | 2.00 | 1 |\n"), "{page}");
}

#[test]
fn visit_that_magnitude_rejects_is_published_with_its_reason() {
    let rig = Rig::new();
    write_apps_results(&rig.path("apps"), 1);
    let rows = Results::read(&rig.path("apps")).unwrap().rows;
    let mut rows: Vec<Value> = rows.iter().map(|row| json!(row)).collect();
    let mut rejected = sync_row("apps", "flotilla-space", "magnitude", 0, 1.0);
    rejected["report"]["status"] = "error".into();
    rejected["report"]["error"] = "too many sessions".into();
    rows.push(rejected);
    let (_, page) = regenerate("apps", &rows);
    assert!(
        page.contains("\n`flotilla-space` failed on magnitude: too many sessions.\n"),
        "{page}"
    );
}

#[test]
fn filter_that_magnitude_fails_is_left_out_of_the_means() {
    let mut rows = Vec::new();
    for scenario in ["query", "query-deflate"] {
        for (relay, case, rate) in [
            ("zeolite", "small", 200),
            ("zeolite", "firehose", 50),
            ("magnitude", "small", 100),
            ("magnitude", "firehose", 0),
        ] {
            let mut row = sync_row(scenario, case, relay, 0, 1.0);
            row["report"]["figures"] = json!({"answers_per_s": rate, "relay_cpu_us_per_answer": 1});
            row["report"]["latencies"] = json!({"eose": {"p50_us": 1}, "count": {"p50_us": 1}});
            if rate == 0 {
                row["report"]["status"] = "error".into();
                row["report"]["error"] = "events are missing".into();
            }
            rows.push(row);
        }
    }
    let (_, page) = regenerate("query", &rows);
    assert!(page.contains("| all 1 | plain: queries/s | 200 | 100 | 2.00 |\n"), "{page}");
    assert_eq!(page.matches("`firehose` failed on magnitude: events are missing.").count(), 1);
}

#[test]
fn upload_section_names_its_direction() {
    let (_, page) = regenerate("sync-up", &[sync_row("sync-up", "strfry", "zeolite", 0, 2.0)]);
    assert!(page.contains("just bench-sync 700 --direction up --rounds 1"), "{page}");
    assert!(page.contains("| strfry → zeolite | NIP-77, upload | 600 |"), "{page}");
}

#[test]
fn reconciliation_table_has_both_sizes() {
    let mut rows = Vec::new();
    for (scenario, events) in [("reconcile-small", 700), ("reconcile", 7_000)] {
        for case in ["identical", "missing-slice", "missing-random"] {
            let mut row = sync_row(scenario, case, "zeolite", 0, 1.0);
            row["corpus"]["events"] = events.into();
            row["report"]["figures"] =
                json!({"rounds": 4, "relay_ms": 1, "ms": 1, "sent_bytes": 1, "received_bytes": 1});
            rows.push(row);
        }
    }
    let (_, page) = regenerate("reconcile", &rows);
    for expected in
        ["bench reconcile --events 700 ", "| 700 | nothing | zeolite | 4 |", "| 7,000 | nothing |"]
    {
        assert!(page.contains(expected), "{expected}");
    }
}

#[test]
fn fan_out_shows_cpu_time_per_event_beside_the_floor() {
    let mut rows = Vec::new();
    let runs = [("fanout-scaling", 100), ("fanout-scaling", 200), ("fanout-broadcast", 100)];
    for (scenario, subscribers) in runs {
        for (engine, us) in [("zeolite", 200), ("strfry", 600), ("null-server", 50)] {
            let times = json!({"mean_us": us, "p50_us": us, "p99_us": us, "p999_us": us});
            let mut row = sync_row(scenario, &format!("n={subscribers}"), engine, 0, 1.0);
            row["report"]["params"] = json!({"subscribers": subscribers, "rate_per_s": 500});
            row["report"]["latencies"] = json!({"delivery": times, "last": times});
            row["report"]["relay"] = json!({"cpu_us_per_event": us});
            rows.push(row);
        }
    }
    let (readme, page) = regenerate("fanout", &rows);
    assert!(page.contains("| `n=100` | 200 | 600 | 3.00 | 50.0 | 0.05 |\n"), "{page}");
    assert!(!readme.contains("null-server"), "{readme}");
}

#[test]
fn first_copy_command_names_the_source_that_is_no_sink() {
    let mut row = sync_row("first-copy", "strfry", "zeolite", 0, 2.0);
    for name in ["until_idle_events_per_s", "until_idle_s", "until_idle_cpu_us_per_event"] {
        row["report"]["figures"][name] = 100.into();
    }
    let (_, page) = regenerate("first-copy", &[row]);
    assert!(page.contains("first-copy --events 700 --rounds 1 --engine zeolite,strfry\n"));
    assert!(page.contains("| strfry → zeolite | default | 600 | 0 | 100 | 100 | 100 |"), "{page}");
}

#[test]
fn slow_link_is_no_headline() {
    let mut rows = Vec::new();
    for (case, seconds) in [("strfry", 9.0), ("zeolite, repeat", 1.0), ("strfry, repeat", 2.0)] {
        rows.push(sync_row("sync-slow", case, "zeolite", 0, seconds));
        rows.push(sync_row("sync-slow", case, "strfry", 0, 3.0));
    }
    let readme = regenerate_readme("sync-slow", &rows);
    assert!(!readme.contains("| Slow link"), "{readme}");
}

#[test]
fn retry_repeats_only_failed_sections_and_keeps_their_earlier_results() {
    let rig = Rig::new();
    write_apps_results(&rig.path("out/apps"), 1);
    let figures = |flags: &[&str]| {
        let mut figures = Command::new(BENCH);
        figures.current_dir(root()).arg("figures").arg("--docs").arg(rig.path("docs"));
        figures.envs(
            ["ZEOLITE_RELAY_BIN", "STRFRY_BIN", "NOSFRY_BIN"].map(|name| (name, "/bin/false")),
        );
        let output = figures.args(flags).arg(rig.path("out")).output().unwrap();
        assert!(output.stderr.ends_with(b"--only churn\n"), "{output:?}");
        Results::read(&rig.path("out/churn")).unwrap().rows.len()
    };
    let first = figures(&["--only", "churn", "--rounds", "1", "--out"]);
    assert_eq!(figures(&["--retry", "--rounds", "2", "--from"]), 2 * first);
    assert_eq!(fs::read_dir(rig.path("out")).unwrap().count(), 3);
}

#[test]
fn readme_ratios_match_the_values_in_their_rows() {
    let table = blocks(README).find(|block| block.starts_with("| workload |")).unwrap();
    let number = |cell: &str| cell.replace(',', "").parse::<f64>().ok();
    let rows: Vec<&str> = table.lines().skip(2).collect();
    assert!(!rows.is_empty());
    for row in rows {
        let cells: Vec<&str> = row.trim_matches('|').split('|').map(str::trim).collect();
        let [_, _, better, ours, ref peers @ .., ratio, _] = cells[..] else { panic!("{row}") };
        let ours = number(ours).unwrap();
        let peers = peers.iter().copied().filter_map(number);
        let expected = match better {
            "lower" => peers.reduce(f64::min).unwrap() / ours,
            "higher" => ours / peers.reduce(f64::max).unwrap(),
            _ => panic!("{row}"),
        };
        // Each of the three cells is rounded to three digits, so it is off by at most 0.5 %.
        assert!((number(ratio).unwrap() / expected - 1.0).abs() < 0.016, "{row}");
    }
}

#[test]
fn readme_has_no_measurements_outside_generated_blocks() {
    const UNITS: [&str; 9] = ["ms", "us", "s", "kB", "MB", "GB", "bytes", "times", "events/s"];
    for block in blocks(README).filter(|block| !blocks(PAGE).any(|own| own == *block)) {
        let words: Vec<&str> = block.split_whitespace().collect();
        for pair in words.windows(2) {
            let is_number = pair[0].starts_with(|first: char| first.is_ascii_digit());
            let unit = pair[1].trim_end_matches(['.', ',', ';', ':', ')']);
            assert!(!(is_number && UNITS.contains(&unit)), "{pair:?} is not from the page");
        }
    }
}

#[test]
fn results_page_has_no_targets_and_one_number_per_cell() {
    for word in ["target", "| met |", "MISSED"] {
        assert!(!PAGE.contains(word), "{word}");
    }
    let cells = |line: &'static str| line.split('|').map(str::trim);
    for table in blocks(PAGE).filter(|block| block.starts_with('|')) {
        let lines: Vec<&str> = table.lines().collect();
        for line in &lines[2..] {
            let numeric = cells(lines[1]).zip(cells(line)).filter(|(rule, _)| rule.ends_with(':'));
            for (_, cell) in numeric {
                let digits = cell.trim_end_matches(" %").replace(',', "");
                let is_numeric = digits.parse::<f64>().is_ok();
                assert!(["", "-"].contains(&cell) || is_numeric, "{line}");
            }
        }
    }
}

#[test]
fn benchmark_docs_contain_only_two_pages_raw_results_and_linked_charts() {
    let links = PAGE.split("](").skip(1).map(|rest| rest.split(')').next().unwrap());
    let mut expected: BTreeSet<&str> = links.filter(|link| link.ends_with(".svg")).collect();
    assert!(expected.iter().any(|name| README.contains(&format!("(docs/benchmarks/{name})"))));
    expected.extend(["README.md", "method.md", "rows.tar.zst"]);
    let entries = fs::read_dir(root().join("docs/benchmarks")).unwrap();
    let found: Vec<String> =
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    assert_eq!(found.iter().map(String::as_str).collect::<BTreeSet<_>>(), expected);
}

#[test]
fn missing_strfry_fails_before_measuring() {
    let rig = Rig::new();
    let mut figures = Command::new(BENCH);
    figures.current_dir(root()).arg("figures").arg("--docs").arg(rig.path("docs"));
    figures.arg("--out").arg(rig.path("out"));
    figures.env("ZEOLITE_RELAY_BIN", "/bin/true").env_remove("STRFRY_BIN").env("PATH", "");
    let output = figures.output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1));
    assert!(error.contains("the page needs strfry") && error.contains("build it from"), "{error}");
    assert!(!rig.path("out").exists() && !rig.path("docs").exists());
}

#[test]
fn unrelated_results_directory_is_rejected() {
    let rig = Rig::new();
    rig.engine("exits", "exit 7");
    rig.scenario(30, 200, "");
    assert_success(&rig.command(&["exits"]).output().unwrap());
    let report = rig.page();
    let mut figures = Command::new(BENCH);
    figures.current_dir(root()).arg("figures").arg("--docs").arg(rig.path("docs"));
    let output = figures.arg("--from").arg(rig.path("out")).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1));
    assert!(error.contains("name a folder of `zeolite-bench figures`"), "{error}");
    assert!(!rig.path("docs").exists());
    assert_eq!(rig.page(), report);
}

#[test]
fn collecting_succeeds_unless_a_correctness_check_failed() {
    for (verdict, is_written) in [("missed", true), ("wrong", false)] {
        let rig = Rig::new();
        fs::create_dir(rig.path("out")).unwrap();
        for name in ["collect", "simulate-collect"] {
            let row = json!({"measure": name, "result": "7", "target": "8", "verdict": verdict});
            let table =
                json!({"command": "just", "about": "Here.", "rows": [row], "upstreams": []});
            fs::write(rig.path(&format!("out/{name}.json")), table.to_string()).unwrap();
        }
        let mut figures = Command::new(BENCH);
        figures.current_dir(root()).args(["figures", "--only", "collecting"]);
        figures.arg("--docs").arg(rig.path("docs")).arg("--from").arg(rig.path("out"));
        assert_eq!(figures.output().unwrap().status.success(), is_written);
        assert_eq!(rig.path("docs").exists(), is_written);
    }
}

/// Writes fake `apps` results in which strfry and nosfry each beat the other on one request.
pub(crate) fn write_apps_results(dir: &Path, rounds: u32) {
    let mut folder = Folder::create(dir).unwrap();
    let mut info = RunInfo { complete: true, date: "2030-01-02".to_owned(), ..RunInfo::default() };
    info.machine.commit = Some("abc".to_owned());
    folder.describe(&info).unwrap();
    let cases = [("feed", [10, 20, 90]), ("ids", [10, 500, 80]), ("login", [10, 5, 5])];
    for (case, times) in cases {
        for (relay, cpu) in ["zeolite", "strfry", "nosfry"].into_iter().zip(times) {
            let mut figures = json!({
                "cpu_us_per_query": cpu, "floor_us_per_query": 1, "bytes_per_answer": 1, "events": 1,
            });
            if case == "login" {
                for name in ["cpu_us_per_visit", "floor_us_per_visit", "bytes_per_visit"] {
                    figures[name] = cpu.into();
                }
            }
            for case in [case.to_owned(), format!("{case} deflate")] {
                for round in 0..rounds {
                    let row = json!({
                        "engine": {"name": relay, "version": relay, "profile": "durable"},
                        "round": round,
                        "report": {"scenario": "apps", "case": case, "figures": figures},
                    });
                    folder.append(&serde_json::from_value(row).unwrap()).unwrap();
                }
            }
        }
    }
}

#[test]
fn failed_section_does_not_block_updating_others() {
    let rig = Rig::new();
    write_apps_results(&rig.path("out/apps"), 1);
    let mut figures = Command::new(BENCH);
    figures.current_dir(root()).args(["figures", "--only", "ingest,apps"]);
    figures.arg("--docs").arg(rig.path("docs")).arg("--from").arg(rig.path("out"));
    let output = figures.output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1));
    assert!(error.ends_with("--only ingest\n"), "{error}");
    let page = fs::read_to_string(rig.path("docs").join("README.md")).unwrap();
    let pairs = page.split("\n## ").zip(PAGE.split("\n## "));
    let changed: Vec<&str> = pairs.filter(|(new, old)| new != old).map(|(new, _)| new).collect();
    let [top, apps] = changed[..] else { panic!("{changed:?}") };
    let mean = "| Queries on 0 events: 2 typical app requests, uncompressed \
                | relay CPU per request in µs, geometric mean | lower | 10.0 | 100 | 84.9 | 8.49 | 1 |";
    assert!(top.contains(mean) && top.contains("| Mirroring: "), "{top}");
    assert!(top.contains("`apps`: Measured on 2030-01-02 at commit abc"), "{top}");
    assert!(apps.starts_with("Queries from memory") && !apps.contains('{'), "{apps}");
}

#[test]
fn value_is_called_a_median_only_with_several_rounds() {
    for (rounds, sentence) in
        [(1, "Each value comes from a single round."), (3, "Each value is the median of 3 rounds.")]
    {
        let rig = Rig::new();
        write_apps_results(&rig.path("out/apps"), rounds);
        let mut figures = Command::new(BENCH);
        figures.current_dir(root()).args(["figures", "--only", "apps"]);
        figures.arg("--docs").arg(rig.path("docs")).arg("--from").arg(rig.path("out"));
        assert_success(&figures.output().unwrap());
        let page = fs::read_to_string(rig.path("docs").join("README.md")).unwrap();
        let apps = page.split("\n##").find(|section| section.contains("# App requests")).unwrap();
        assert!(apps.contains(sentence), "{apps}");
        assert_eq!(apps.contains("median"), rounds > 1, "{apps}");
    }
}

#[test]
fn section_from_run_command_states_corpus_size_and_omits_extra_relays() {
    let rig = Rig::new();
    let mut folder = Folder::create(&rig.path("out")).unwrap();
    folder.describe(&RunInfo { complete: true, ..RunInfo::default() }).unwrap();
    let disk = json!({"store_mb": 900, "memory_mb": 180, "read_ms": 0.5, "mb_per_s": 250});
    for (relay, mean_us) in [("zeolite", 2_000), ("strfry", 8_000), ("previous", 1_000)] {
        let latencies = json!({"eose": {"mean_us": mean_us}});
        for report in [
            json!({"scenario": "disk-apps", "case": "probe", "figures": disk}),
            json!({"scenario": "disk-apps", "case": "feed", "latencies": latencies}),
        ] {
            let row = json!({
                "engine": {"name": relay, "version": relay, "profile": "durable"},
                "corpus": {"shape": "classic-v2", "events": 700, "fingerprint": ""},
                "round": 0,
                "report": report,
            });
            folder.append(&serde_json::from_value(row).unwrap()).unwrap();
        }
    }
    let mut figures = Command::new(BENCH);
    figures.current_dir(root()).args(["figures", "--only", "disk-apps"]);
    figures.arg("--docs").arg(rig.path("docs")).arg("--from").arg(rig.path("out"));
    assert_success(&figures.output().unwrap());
    let page = fs::read_to_string(rig.path("docs").join("README.md")).unwrap();
    for expected in [
        "geometric mean | lower | 2.00 | 8.00 | - | 4.00 | 1 |",
        "--events 700 --corpus classic-v2 --rounds 1 --engine zeolite,strfry\n",
        "| strfry | 900 | 180 | 0.50 | 250 |",
    ] {
        assert!(page.contains(expected), "{expected}");
    }
}
