//! The scenario for a store larger than memory, and corpora from files of real events.

use std::fs;
use std::process::{Command, Output};

use zeolite_bench::process::MemoryLimit;
use zeolite_testkit::{BASE, notes, skip};

use crate::support::{BENCH, Rig, assert_no_stores, assert_success, built};

fn bench(rig: &Rig, args: &[&str]) -> Output {
    let mut command = Command::new(BENCH);
    command.args(args).args(["--engine", "zeolite", "--rounds", "1"]).current_dir(rig.path(""));
    command.arg("--out").arg(rig.path("out")).arg("--corpora").arg(rig.path("corpora"));
    command.output().unwrap()
}

#[test]
fn disk_scenario_measures_the_disk_and_every_job() {
    if built("zeolite-mirror").is_none() {
        return;
    }
    if let Err(error) = MemoryLimit::new(1 << 30) {
        return skip(&format!("{error:#}"));
    }
    let rig = Rig::new();
    assert_success(&bench(&rig, &["run", "disk", "--events", "2000"]));
    assert_no_stores(&rig.path("out"));
    let rows = rig.results().rows;
    for row in &rows {
        assert_eq!(row.failure(), None, "{} {}", row.report.scenario, row.report.case);
    }
    let value = |case: &str, path: &str| {
        rows.iter().find(|row| row.report.case == case)?.value(path)?.as_f64()
    };
    for case in ["mirror, from memory", "mirror", "mirror by NIP-77", "export", "duplicates", "new"]
    {
        assert!(value(case, "figures.events_per_s") > Some(0.0), "{case}");
    }
    for case in ["disk", "compact", "check"] {
        assert!(value(case, "figures.mb_per_s") > Some(0.0), "{case}");
    }
    assert!(value("disk", "figures.read_ms") > Some(0.0));
    assert!(value("duplicates", "latencies.ok.p99_us") > Some(0.0));
}

#[test]
fn sync_mirrors_the_valid_events_of_a_dump() {
    if built("zeolite-mirror").is_none() {
        return;
    }
    let rig = Rig::new();
    let mut events = notes(1, BASE, 40);
    events[0]["content"] = "forged".into();
    // Only the relay's import reads an array.
    fs::write(rig.path("dump.json"), serde_json::to_string_pretty(&events).unwrap()).unwrap();
    assert_success(&bench(&rig, &["sync", "--corpus", "dump.json", "--mechanism", "paged"]));
    let rows = rig.results().rows;
    assert_eq!((rows.len(), rows[0].failure()), (1, None));
    assert_eq!(rows[0].report.figures["events"], 39.0);
}

#[test]
fn corpus_that_is_neither_a_name_nor_a_file_is_a_usage_error() {
    let output = bench(&Rig::new(), &["sync", "--corpus", "netwrok"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("neither a file nor one of network-v2")
    );
}
