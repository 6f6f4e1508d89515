//! Tests the larger-than-RAM scenarios, and using an event dump as the corpus.

use std::fs;
use std::process::{Command, Output};

use zeolite_bench::process::MemoryLimit;
use zeolite_bench::results::Record;
use zeolite_testkit::{BASE, notes, skip};

use crate::support::{BENCH, Rig, assert_no_stores, assert_success, workspace_binary};

fn bench(rig: &Rig, args: &[&str]) -> Output {
    let mut command = Command::new(BENCH);
    command.args(args).args(["--engine", "zeolite", "--rounds", "1"]).current_dir(rig.path(""));
    command.arg("--out").arg(rig.path("out")).arg("--corpora").arg(rig.path("corpora"));
    command.output().unwrap()
}

/// Runs a small benchmark and asserts that all rows pass. Returns `None` if the test is skipped.
fn measure(rig: &Rig, args: &[&str]) -> Option<Vec<Record>> {
    workspace_binary("zeolite-mirror")?;
    if let Err(error) = MemoryLimit::new(1 << 30) {
        skip(&format!("{error:#}"));
        return None;
    }
    assert_success(&bench(rig, &[&["run", "--events", "2000"], args].concat()));
    assert_no_stores(&rig.path("out"));
    let rows = rig.results().rows;
    for row in &rows {
        assert_eq!(row.failure(), None, "{} {}", row.report.scenario, row.report.case);
    }
    Some(rows)
}

fn value(rows: &[Record], case: &str, path: &str) -> Option<f64> {
    rows.iter().find(|row| row.report.case == case)?.value(path)?.as_f64()
}

#[test]
fn disk_scenarios_measure_the_disk_and_every_job() {
    let Some(rows) = measure(&Rig::new(), &["disk", "disk-apps"]) else { return };
    for case in ["mirror-cached", "mirror", "nip77", "export", "duplicates", "new"] {
        assert!(value(&rows, case, "figures.events_per_s") > Some(0.0), "{case}");
    }
    for case in ["probe", "compact", "check"] {
        assert!(value(&rows, case, "figures.mb_per_s") > Some(0.0), "{case}");
    }
    for case in ["compact", "check"] {
        assert!(value(&rows, case, "figures.seconds") > Some(0.0), "{case}");
    }
    assert!(value(&rows, "probe", "figures.read_ms") > Some(0.0));
    assert!(value(&rows, "duplicates", "latencies.ok.p99_us") > Some(0.0));
    assert!(value(&rows, "feed", "latencies.eose.mean_us") > Some(0.0));
}

#[test]
fn selecting_one_job_skips_the_rest_and_caches_the_store() {
    let rig = Rig::new();
    let Some(rows) = measure(&rig, &["disk:export", "--stores", "stores"]) else { return };
    let cases: Vec<&str> = rows.iter().map(|row| row.report.case.as_str()).collect();
    assert_eq!(cases, ["probe", "export"]);
    assert!(rig.path("stores/zeolite-network-v2-2000-0-to-90/origin.txt").exists());
}

#[test]
fn third_party_relay_is_measured_on_compacted_store() {
    let rig = Rig::new();
    rig.working_engine("peer");
    let file = rig.path("peer.engine.toml");
    let commands = "import = ['cp', '{file}', '{dir}/data']\n\
                    compact = ['sh', '-c', 'head -c 100000 {dir}/data > {file}']\n";
    fs::write(&file, fs::read_to_string(&file).unwrap() + commands).unwrap();
    let args = ["disk:probe", "--engine", "peer", "--engine-file", "peer.engine.toml"];
    let Some(mut rows) = measure(&rig, &args) else { return };
    rows.retain(|row| row.engine.name == "peer");
    let store_mb = value(&rows, "probe", "figures.store_mb").unwrap();
    assert!((0.1..0.2).contains(&store_mb), "{store_mb}");
}

#[test]
fn client_latency_is_measured_during_each_background_job() {
    let Some(rows) = measure(&Rig::new(), &["disk-beside"]) else { return };
    assert_eq!(rows.iter().filter(|row| row.value("figures.query_p99_ms").is_some()).count(), 6);
}

#[test]
fn unknown_job_is_rejected_with_the_choices() {
    let output = bench(&Rig::new(), &["run", "disk:exprot"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&output.stderr).contains("choose from probe, "));
}

#[test]
fn growth_scenario_reports_each_of_ten_import_steps() {
    let Some(rows) = measure(&Rig::new(), &["growth"]) else { return };
    assert_eq!(rows.len(), 10);
    assert!(value(&rows, "2,000", "figures.stored") > Some(1_000.0));
    assert!(value(&rows, "2,000", "figures.query_p99_ms") > Some(0.0));
}

#[test]
fn sync_mirrors_the_valid_events_of_a_dump() {
    if workspace_binary("zeolite-mirror").is_none() {
        return;
    }
    let rig = Rig::new();
    let mut events = notes(1, BASE, 40);
    events[0]["content"] = "forged".into();
    // Use a JSON array, to prove that the dump is parsed by the relay's import command.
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
