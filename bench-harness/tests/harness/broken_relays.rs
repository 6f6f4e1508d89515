//! A failing relay produces an error row with the cause, and the other relays are still measured.

use std::io::{Read, Write};
use std::net::TcpListener;

use crate::support::{Rig, assert_no_stores, assert_success};
use zeolite_bench::results::Record;
use zeolite_testkit::skip;

/// A fake relay, run as a child process, that passes the readiness check and then exits when the
/// load generator connects.
fn relay_that_dies(port: &str) {
    let listener = TcpListener::bind(format!("127.0.0.1:{port}")).unwrap();
    let (mut probe, _) = listener.accept().unwrap();
    probe.read_exact(&mut [0; 16]).unwrap();
    probe.write_all(b"HTTP/1.1 101 Switching Protocols\r\n\r\n").unwrap();
    let _load = listener.accept().unwrap();
    std::io::stderr().write_all(b"the disk is on fire\n").unwrap();
    std::process::exit(9);
}

fn row<'a>(rows: &'a [Record], engine: &str) -> &'a Record {
    let own: Vec<&Record> = rows.iter().filter(|row| row.engine.name == engine).collect();
    assert_eq!(own.len(), 1, "rows of {engine}");
    own[0]
}

#[test]
fn failing_relays_produce_error_rows_without_stopping_the_run() {
    if let Ok(port) = std::env::var("DYING_RELAY_PORT") {
        return relay_that_dies(&port);
    }
    let rig = Rig::new();
    let test = std::env::current_exe().unwrap();
    let test = test.display();
    rig.engine("exits", "echo no license >&2; exit 7");
    rig.engine("sleeps", "exec sleep 60");
    let name = "broken_relays::failing_relays_produce_error_rows_without_stopping_the_run";
    let dies = format!("DYING_RELAY_PORT={{port}} exec {test} --exact {name} --nocapture");
    rig.engine("dies", &dies);
    rig.working_engine("good");
    rig.scenario(30, 200, "");
    let output = rig.command(&["exits", "sleeps", "dies", "good"]).output().unwrap();
    assert_success(&output);

    let results = rig.results();
    let check = |engine: &str, expected: &[&str]| {
        let row = row(&results.rows, engine);
        let text = format!("{}\n{}", row.failure().unwrap(), row.stderr.as_deref().unwrap_or(""));
        for part in expected {
            assert!(text.contains(part), "{engine}: {text}");
        }
    };
    check("exits", &["did not start", "exit status: 7", "no license"]);
    check("sleeps", &["not ready after 2 s"]);
    check("dies", &["the relay died: exit status: 9", "the disk is on fire"]);
    let good = row(&results.rows, "good");
    assert_eq!(good.failure(), None);
    assert_eq!(good.report.latencies["delivery"].count, 30);

    let page = rig.page();
    let expected = "| all | exits | error: the relay did not start: exit status: 7 |";
    assert!(page.contains(expected), "{page}");
    let terminal = String::from_utf8_lossy(&output.stdout);
    assert!(terminal.contains("error: the relay did not start"), "{terminal}");
    assert!(terminal.contains("report.md"), "{terminal}");
    assert_no_stores(&rig.path("out"));
}

#[test]
fn relay_without_import_command_is_populated_over_websocket() {
    let rig = Rig::new();
    rig.engine("exits", "echo no room >&2; exit 7");
    let starts = rig.path("starts");
    let serve =
        format!("exec {} load null-server --listen 127.0.0.1:{{port}}", crate::support::BENCH);
    rig.engine("good", &format!("echo up >> {}; {serve}", starts.display()));
    rig.scenario(30, 200, "corpus = { events = 300, import = true }");
    assert_success(&rig.command(&["exits", "good"]).output().unwrap());
    let results = rig.results();
    assert_eq!(row(&results.rows, "good").failure(), None);
    // The relay starts twice: to populate its store, and for the measurement.
    assert_eq!(std::fs::read_to_string(starts).unwrap(), "up\nup\n");
    let failure = row(&results.rows, "exits").failure().unwrap();
    assert!(failure.contains("the relay did not start: exit status: 7"), "{failure}");
}

#[test]
fn uninstalled_relay_is_reported_as_skipped() {
    let rig = Rig::new();
    rig.working_engine("good");
    rig.engine("absent", "true");
    let file = rig.path("absent.engine.toml");
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, text.replace("'sh'\n", "'no-such-relay'\n")).unwrap();
    rig.scenario(10, 200, "");
    let output = rig.command(&["good", "absent"]).output().unwrap();
    assert_success(&output);
    let expected = "absent: not found: put no-such-relay on PATH or set NO_SUCH_RELAY_BIN=";
    assert!(rig.page().contains(expected));
    assert!(String::from_utf8_lossy(&output.stderr).contains(expected));
    assert_eq!(rig.results().rows.len(), 1);
}

/// Skipped without permission to create cgroups.
#[test]
fn relay_with_memory_limit_runs_in_cgroup() {
    let rig = Rig::new();
    let groups = rig.path("groups");
    let serve =
        format!("exec {} load null-server --listen 127.0.0.1:{{port}}", crate::support::BENCH);
    rig.engine("good", &format!("cat /proc/self/cgroup > {}; {serve}", groups.display()));
    let corpus = "corpus = { events = 100, import = true, memory_percent = 25 }";
    rig.scenario(30, 200, corpus);
    let output = rig.command(&["good"]).output().unwrap();
    let skipped = "Without tiny of good: cannot ";
    if String::from_utf8_lossy(&output.stderr).contains(skipped) {
        return skip("this user cannot make a control group with a memory limit: run it as root");
    }
    assert_success(&output);
    assert_eq!(row(&rig.results().rows, "good").failure(), None);
    assert!(std::fs::read_to_string(groups).unwrap().contains("zeolite-bench-"));
}

/// Only checks the restart. The `crash` load driver checks for lost events and broken connections.
#[test]
fn scheduled_kill_restarts_relay_under_load() {
    let rig = Rig::new();
    let starts = rig.path("starts");
    let serve =
        format!("exec {} load null-server --listen 127.0.0.1:{{port}}", crate::support::BENCH);
    rig.engine("good", &format!("echo up >> {}; {serve}", starts.display()));
    rig.scenario(30, 20, "kill_at_s = [0]");
    assert_success(&rig.command(&["good"]).output().unwrap());
    assert_eq!(std::fs::read_to_string(starts).unwrap(), "up\nup\n");
}

#[test]
fn regenerating_report_requires_custom_scenario_files() {
    let rig = Rig::new();
    rig.engine("exits", "exit 7");
    rig.scenario(30, 200, "");
    assert_success(&rig.command(&["exits"]).output().unwrap());
    let page = rig.page();
    std::fs::remove_file(rig.path("out/report.md")).unwrap();
    let mut report = std::process::Command::new(crate::support::BENCH);
    let refused = report.arg("report").arg(rig.path("out")).output().unwrap();
    assert!(String::from_utf8_lossy(&refused.stderr).contains("--scenario-file"), "{refused:?}");
    assert_success(&report.arg("--scenario-file").arg(rig.path("tiny.toml")).output().unwrap());
    assert_eq!(rig.page(), page);
}

#[test]
fn relay_without_a_version_command_has_an_unknown_version() {
    let rig = Rig::new();
    rig.engine("exits", "exit 7");
    rig.scenario(30, 200, "");
    assert_success(&rig.command(&["exits"]).output().unwrap());
    assert_eq!(rig.results().info.engines[0].version, "unknown");
}
