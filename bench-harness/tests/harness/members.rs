//! Small-scale runs of `members`, using the binaries that `cargo test --workspace` builds.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output};

use crate::support::{BENCH, Rig, assert_no_stores, assert_success, workspace_binary};
use zeolite_bench::members::NAME;
use zeolite_bench::table::{Table, Verdict};

/// Runs the benchmark, passing extra `flags` to each relay.
fn bench(rig: &Rig, relay: &Path, flags: &str) -> Output {
    let script = rig.path("relay");
    let text = format!("#!/bin/sh\nexec {} {flags} \"$@\"\n", relay.display());
    fs::write(&script, text).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    let mut command = Command::new(BENCH);
    command.args([NAME, "300", "--rounds", "1", "--out"]).arg(rig.path("out"));
    command.env("ZEOLITE_RELAY_BIN", script).output().unwrap()
}

#[test]
fn membership_costs_and_list_sizes_are_reported() {
    let Some(relay) = workspace_binary("zeolite-relay") else { return };
    let rig = Rig::new();
    // This message size limit fits the small relay's member list, but not the large relay's.
    let flags = "--set limits.message_bytes_max=22000 --set limits.content_chars_max=1000";
    assert_success(&bench(&rig, &relay, flags));
    assert_no_stores(&rig.path("out"));
    let table = Table::read(&rig.path("out"), NAME).unwrap().unwrap();
    let (costs, lists) = table.rows.split_at(7);
    for row in costs {
        let ratio: f64 = row.result.split(':').next().unwrap().parse().unwrap();
        assert!(ratio.is_finite(), "{row:?}");
    }
    assert!(lists[0].result.ends_with("with 100 members"), "{lists:?}");
    assert_eq!(
        (lists[1].target.as_str(), lists[1].verdict),
        ("at most 22,000 bytes", Verdict::Met)
    );

    let mut figures = Command::new(BENCH);
    figures.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(".."));
    figures.args(["figures", "--only", "members", "--docs"]).arg(rig.path("docs"));
    assert_success(&figures.arg("--from").arg(rig.path("out")).output().unwrap());
    let saved = serde_json::to_string(&table).unwrap();
    assert!(saved.contains(r#"["100 members","300 members","ratio"]"#), "{saved}");
    assert!(saved.contains(r#"["signed list, members in it","100","#), "{saved}");
}

#[test]
fn relay_that_lets_former_members_read_fails_the_run() {
    let Some(relay) = workspace_binary("zeolite-relay") else { return };
    let rig = Rig::new();
    let output = bench(&rig, &relay, "--set auth.members_only=false --set auth.prompted=true");
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1));
    assert!(error.contains("can read after leaving"), "{error}");
}
