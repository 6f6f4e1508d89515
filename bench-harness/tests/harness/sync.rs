//! Tests `zeolite-bench sync`: its results, its exit code, and support for older strfry releases.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Output};

use serde_json::json;
use zeolite_loadgen::corpus::Manifest;

use crate::support::{BENCH, Rig, assert_success, workspace_binary};

fn bench(rig: &Rig, line: &str) -> Output {
    command(rig, line).output().unwrap()
}

fn command(rig: &Rig, line: &str) -> Command {
    let mut command = Command::new(BENCH);
    command.args(line.split(' ')).args(["--out", "out"]).current_dir(rig.path(""));
    command.env("STRFRY_BIN", rig.path("strfry"));
    command
}

/// Installs a fake strfry that stores nothing. `cases` are further branches of a shell `case` over
/// its arguments. Its relay saves its configuration as `served.conf`.
fn fake_strfry(cases: &str) -> Rig {
    let rig = Rig::new();
    let served = rig.path("served.conf");
    let script = format!(
        r#"#!/bin/sh
case "$*" in
{cases}
*" relay")
    cp strfry.conf {served}
    exec {BENCH} load null-server --listen 127.0.0.1:$(sed -n 's/ *port = //p' strfry.conf) ;;
esac"#,
        served = served.display()
    );
    fs::write(rig.path("strfry"), script).unwrap();
    fs::set_permissions(rig.path("strfry"), fs::Permissions::from_mode(0o755)).unwrap();
    rig
}

/// Installs a fake strfry 1.0.4 that stores nothing, and runs the shell command `sync` to sync.
fn old_strfry(sync: &str) -> Rig {
    fake_strfry(&format!("*--verbosity* | *--timeout*) exit 255 ;;\n*' sync '*) {sync} ;;"))
}

/// Installs a fake strfry 1.1 that runs these shell commands to download and to import.
fn new_strfry(download: &str, import: &str) -> Rig {
    // Only the import of a download reads from a pipe.
    fake_strfry(&format!(
        "--help) echo --verbosity ;;\n*' download '*) {download} ;;\n\
         *' import') if [ -p /dev/stdin ]; then {import}; fi ;;"
    ))
}

const DOWNLOAD: &str = "sync 100 --engine strfry --mechanism paged";

#[test]
fn download_is_piped_into_import_and_its_memory_is_counted() {
    // The shell holds 20 MB, then waits so that the harness samples it.
    let download = "big=$(head -c 20000000 /dev/zero | tr '\\0' x); sleep 1; echo event";
    let rig = new_strfry(download, r#"[ "$(cat)" = event ]"#);
    assert_success(&bench(&rig, DOWNLOAD));
    assert!(rig.results().rows[0].usage.unwrap().anonymous_peak_bytes > 20_000_000);
}

#[test]
fn failure_of_either_half_of_a_download_fails_the_run() {
    for (download, import, expected) in [
        ("exit 7", "cat", "the download failed: exit status: 7"),
        ("true", "exit 8", "the import failed: exit status: 8"),
    ] {
        let rig = new_strfry(download, import);
        assert_eq!(bench(&rig, DOWNLOAD).status.code(), Some(1));
        assert!(rig.page().contains(expected), "{}", rig.page());
    }
}

#[test]
fn download_that_loses_its_connection_is_ended() {
    let rig = new_strfry("echo Disconnected from it >&2; exec sleep 600", "cat");
    assert_eq!(bench(&rig, DOWNLOAD).status.code(), Some(1));
    let failure = rig.results().rows[0].failure().unwrap();
    assert!(failure.starts_with("the download lost its connection\nDisconnected"), "{failure}");
}

#[test]
fn download_is_not_run_for_an_upload_or_against_stock_limits() {
    for flag in ["--direction up", "--realistic"] {
        let output = bench(&new_strfry("true", "cat"), &format!("{DOWNLOAD} {flag}"));
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains("no sync command for this method"), "{error}");
    }
}

#[test]
fn source_has_compression_and_pings_off_only_on_loopback() {
    for (flags, is_off) in [("", true), (" --round-trip-ms 0", false)] {
        let rig = old_strfry("true");
        assert_success(&bench(&rig, &format!("sync 100 --engine strfry{flags}")));
        let config = fs::read_to_string(rig.path("served.conf")).unwrap();
        assert_eq!(config.contains("compression { enabled = false }"), is_off);
        assert_eq!(config.contains("autoPingSeconds = 0"), is_off);
    }
}

#[test]
fn default_run_omits_the_default_mode_and_prints_no_unsupported_pairs() {
    let rig = old_strfry("true");
    let output = bench(&rig, "sync 100 --engine strfry");
    assert!(!String::from_utf8_lossy(&output.stderr).contains("unsupported"), "{output:?}");
    assert_eq!(rig.results().info.asked, ["sync", "sync-paged"]);
}

#[test]
fn mistyped_binary_variable_fails_before_measuring() {
    for variable in ["STRFRY_BIN", "ZEOLITE_MIRROR_BIN"] {
        let rig = old_strfry("true");
        let output = command(&rig, "sync 100").env(variable, "typo").output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains(&format!("error: {variable}=typo is not a file")), "{error}");
        assert!(!output.status.success() && !rig.path("out").exists());
    }
}

#[test]
fn check_before_the_build_warns_of_absent_strfry_and_rejects_a_mistyped_path() {
    let rig = Rig::new();
    for (path, code, message) in [("", 0, "warning:"), ("typo", 1, "error:"), ("/bin/sh", 0, "")] {
        let mut check = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/find-strfry.sh"));
        check.current_dir(rig.path("")).env_clear().env("PATH", "").env("STRFRY_BIN", path);
        let output = check.output().unwrap();
        assert_eq!(output.status.code(), Some(code));
        assert_eq!(String::from_utf8_lossy(&output.stderr).split(' ').next(), Some(message));
    }
}

/// Writes engine files for two fake relays that keep their events in an NDJSON file. The harness
/// takes `ours` for zeolite. Its sync command runs the shell command `sync` with its own file as
/// `$1` and the other relay's as `$2`. Importing a file keeps the lines that `filter` prints.
fn file_relays(filter: &str, sync: &str) -> Rig {
    let rig = Rig::new();
    let served = rig.path("served").display().to_string();
    // The harness reads zeolite's metrics, so a real relay with an empty store listens for `ours`.
    let ours = ("ours", "zeolite-relay", "{bin} --db {dir}/unused", filter);
    let null_server = format!("{BENCH} load null-server");
    for (name, program, server, filter) in [ours, ("peer", "sh", &null_server, "cat")] {
        let text = format!(
            "name = '{name}'\nabout = ''\nprofile = ''\nprogram = '{program}'\n\
             command = ['sh', '-c', 'ln -sf {{dir}}/events {served}; \
                        exec {server} --listen 127.0.0.1:{{port}}']\n\
             import = ['sh', '-c', '''{filter} {{file}} > {{dir}}/events''']\n\
             export = ['cat', '{{dir}}/events']\n\
             [[sync]]\nmechanism = 'negentropy'\n\
             command = ['sh', '-c', '''{sync}''', 'sh', '{{dir}}/events', '{served}']\n"
        );
        fs::write(rig.path(&format!("{name}.toml")), text).unwrap();
    }
    rig
}

fn bench_file_relays(rig: &Rig, flags: &str) -> Output {
    let line = "sync 1000 --engine ours,peer --engine-file ours.toml --engine-file peer.toml";
    bench(rig, &format!("{line} {flags}"))
}

#[test]
fn upload_that_loses_one_event_fails_only_if_zeolite_runs_it() {
    let Some(_) = workspace_binary("zeolite-relay") else { return };
    for (source, code) in [("ours", 1), ("peer", 0)] {
        let rig = file_relays("cat", "sed 1d $1 > $2");
        let flags = format!("--direction up --source {source} --sink peer");
        assert_eq!(bench_file_relays(&rig, &flags).status.code(), Some(code));
        assert!(rig.page().contains("NIP-77, upload"), "{}", rig.page());
    }
}

#[test]
fn partial_exit_code_leaves_the_verdict_to_the_comparison_of_the_stores() {
    for (sync, code) in [("cp $2 $1; exit 3", 0), ("exit 3", 1), ("cp $2 $1; exit 4", 1)] {
        let rig = file_relays("cat", sync);
        let file = rig.path("peer.toml");
        fs::write(&file, fs::read_to_string(&file).unwrap() + "\npartial_exit_code = 3").unwrap();
        let output = bench_file_relays(&rig, "--source peer --sink peer");
        assert_eq!(output.status.code(), Some(code), "{sync}");
    }
}

#[test]
fn two_way_sync_does_not_expect_an_event_that_its_sender_removes() {
    let Some(_) = workspace_binary("zeolite-relay") else { return };
    // The first event vanishes once `ours` has more than 800, as it does after the sync.
    let vanish = "f() { [ $(wc -l < $1) -gt 800 ] && sed 1d $1 || cat $1; }; f";
    let rig = file_relays(vanish, "sed 1d $1 | cat - $2 > all; cp all $1; cp all $2");
    assert_success(&bench_file_relays(&rig, "--direction both --source peer --sink ours"));
    assert!(!rig.results().rows[0].report.figures.contains_key("lacking"));
}

#[test]
fn event_is_left_out_of_a_store_only_if_it_had_expired_when_the_corpus_was_made() {
    let rig = file_relays("cat", "cp $2 $1");
    let corpus = rig.path("results/corpora/network-v2-1000.ndjson");
    fs::create_dir_all(corpus.parent().unwrap()).unwrap();
    let mut generate = Command::new(BENCH);
    generate.args(["load", "corpus", "generate", "--events", "1000", "--out"]).arg(&corpus);
    assert_success(&generate.output().unwrap());
    let now = Manifest::beside(&corpus).unwrap().effective.now;
    let lines = [now, now + 1, now + 86_400].map(|time| {
        let tags = json!([["expiration", time.to_string()]]);
        json!({"id": format!("{time:032x}"), "kind": 1, "tags": tags}).to_string()
    });
    fs::write(&corpus, lines.join("\n")).unwrap();
    assert_success(&bench_file_relays(&rig, "--source peer --sink peer"));
    assert_eq!(rig.results().rows[0].report.figures["events"], 2.0);
}

#[test]
fn old_strfry_gets_no_newer_flags_and_its_missing_features_are_unsupported() {
    let rig = old_strfry("true");
    assert_success(&bench(&rig, "run sync sync-paged messenger --events 100 --engine strfry"));
    let failures: Vec<_> = rig.results().rows.iter().map(|row| row.failure()).collect();
    assert_eq!(failures, [None]);
    for name in ["sync-paged of strfry → strfry", "messenger of strfry"] {
        assert!(rig.page().contains(&format!("- {name}: unsupported: ")), "{}", rig.page());
    }
}

#[test]
fn failed_command_fails_the_run_and_shows_its_message() {
    let output = bench(
        &old_strfry("echo map is full >&2; echo atexit >&2; exit 7"),
        "sync 100 --engine strfry",
    );
    assert_eq!(output.status.code(), Some(1));
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("exit status: 7") && text.contains("map is full"), "{text}");
}

#[test]
fn idle_command_is_reported_as_stalled() {
    let rig = old_strfry("echo waiting >&2; exec sleep 600");
    let scenario = "name = 'tiny'\ntitle = ''\nkind = 'sync'\ntimeout_s = 12\nrounds = 1\n\
                    analysis = ''\ncolumn = []\ncorpus = { events = 100 }";
    fs::write(rig.path("tiny.toml"), scenario).unwrap();
    bench(&rig, "run tiny --scenario-file tiny.toml --engine strfry");
    let failure = rig.results().rows[0].failure();
    assert_eq!(failure.as_deref(), Some("the sync command stalled for 3 s\nwaiting"));
}

#[test]
fn flags_select_one_mechanism_and_one_pairing() {
    let Some(_) = workspace_binary("zeolite-mirror") else { return };
    let rig = old_strfry("true");
    assert_success(&bench(&rig, "sync 100 --mechanism negentropy --source zeolite --sink zeolite"));
    assert_eq!(rig.results().rows.len(), 1);
}

#[test]
fn realistic_sync_omits_dms_and_second_sync_fetches_only_new_notes() {
    let Some(_) = workspace_binary("zeolite-mirror") else { return };
    let rig = Rig::new();
    let line = "sync 1000 --engine zeolite --realistic --round-trip-ms 0 --mechanism negentropy";
    assert_success(&bench(&rig, line));
    let [first, repeat] = &rig.results().rows[..] else { panic!("{}", rig.page()) };
    let effective = first.corpus.as_ref().unwrap().effective as f64;
    let (first, repeat) = (&first.report.figures, &repeat.report.figures);
    assert!((0.8..0.95).contains(&(first["events"] / effective)), "{first:?}");
    assert_eq!(repeat["events"], 4.0);
    assert!((1.0..first["down_bytes"] / 2.0).contains(&repeat["down_bytes"]), "{repeat:?}");
}

#[test]
fn sync_into_a_running_relay_is_complete_and_times_a_client() {
    let Some(_) = workspace_binary("zeolite-mirror") else { return };
    let rig = Rig::new();
    assert_success(&bench(&rig, "sync 1000 --engine zeolite --running"));
    let [row] = &rig.results().rows[..] else { panic!("{}", rig.page()) };
    let figures = &row.report.figures;
    assert!(figures["events"] > 0.0 && figures["events"] == figures["offered"], "{figures:?}");
    assert!(figures["ok_p99_ms"] > 0.0 && figures["delivery_p99_ms"] > 0.0, "{figures:?}");
}
