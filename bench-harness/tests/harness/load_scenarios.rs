//! Small-scale runs of load scenarios against the workspace's relay binary.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::support::{BENCH, Rig, assert_no_stores, assert_success};
use zeolite_bench::results::Results;

const COLUMNS: &str = "column = []\n\
    comparison = [{ of = { head = 'CPU', value = 'figures.cpu_us_per_query' } }]\n";

/// Runs a scenario and asserts that all rows pass. Returns the case names and stderr.
fn run(rig: &Rig, out: &str, settings: &str, load: &str) -> (Vec<String>, String) {
    let text = format!(
        "name = 'tiny'\ntitle = 'Tiny'\ntimeout_s = 300\nrounds = 1\nanalysis = 'None.'\n\
         {settings}\n{COLUMNS}[[run]]\nload = '--silence-s 60 {load} --corpus {{corpus}}'\n"
    );
    fs::write(rig.path("tiny.toml"), text).unwrap();
    let mut command = Command::new(BENCH);
    command.args(["run", "tiny", "--engine", "zeolite", "--scenario-file"]);
    command.arg(rig.path("tiny.toml")).arg("--out").arg(rig.path(out));
    command.arg("--corpora").arg(rig.path("corpora")).arg("--stores").arg(rig.path("stores"));
    let output = command.output().unwrap();
    assert_success(&output);
    assert_no_stores(&rig.path(out));
    let rows = Results::read(&rig.path(out)).unwrap().rows;
    for row in &rows {
        assert_eq!(row.failure(), None, "{}: {:?}", row.report.case, row.report.warnings);
    }
    let cases = rows.into_iter().map(|row| row.report.case).collect();
    (cases, String::from_utf8_lossy(&output.stderr).into_owned())
}

fn is_relay_built() -> bool {
    let is_built = Path::new(BENCH).with_file_name("zeolite-relay").is_file();
    if !is_built {
        zeolite_testkit::skip("zeolite-relay is not built: run `cargo test --workspace`");
    }
    is_built
}

#[test]
fn second_scenario_reuses_cached_store() {
    if !is_relay_built() {
        return;
    }
    let rig = Rig::new();
    let reading = "corpus = { events = 2000, import = true, read_only = true }";
    let (cases, log) = run(&rig, "out", reading, "apps --simple --scale 0.02 --compression");
    assert_eq!(cases.len(), 13);
    assert!(log.contains("importing"), "{log}");
    assert!(rig.page().contains("| CPU | zeolite |\n|---|---:|\n| newest-1 deflate | "));

    let writing = "corpus = { events = 2000, import = true }";
    let (cases, log) = run(&rig, "copy", writing, "query --only small --seconds 0.01");
    assert_eq!(cases, ["small"]);
    assert!(!log.contains("importing"), "{log}");
}

#[test]
fn private_inbox_queries_pass_with_auth() {
    if !is_relay_built() {
        return;
    }
    let settings = "private_kinds = true\n\
        corpus = { shape = 'messenger-v1', events = 1000, import = true, read_only = true }";
    let (cases, _) = run(&Rig::new(), "out", settings, "messenger --visits 8");
    assert_eq!(cases, ["inbox", "channel", "inbox-sync"]);
}

#[test]
fn store_populated_over_websocket_is_cached_separately() {
    if !is_relay_built() {
        return;
    }
    let rig = Rig::new();
    let settings =
        "corpus = { events = 1000, import = true, over_sockets = true, read_only = true }";
    let (_, log) = run(&rig, "out", settings, "apps --simple --scale 0.01");
    assert!(log.contains("publishing") && !log.contains("importing"), "{log}");
    assert!(rig.path("stores/zeolite-network-v2-1000-published/origin.txt").exists());
    assert!(rig.results().rows.iter().all(|row| row.value("params.store_locked").is_some()));
}

#[test]
fn publishing_is_timed_until_the_relay_is_idle() {
    if !is_relay_built() {
        return;
    }
    let rig = Rig::new();
    let settings = "until_idle = true\ncorpus = { events = 1000 }";
    run(&rig, "out", settings, "ingest --once --stop-after-s 200");
    let figures = &rig.results().rows[0].report.figures;
    assert_eq!((figures["until_idle_events_per_s"] * figures["until_idle_s"]).round(), 1000.0);
}
