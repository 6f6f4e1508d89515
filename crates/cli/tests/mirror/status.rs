//! `status` and the relay's other commands, on a store that `zeolite-mirror` is using.

use serde_json::json;
use zeolite_testkit::{Factory, RelayProcess, TestDir, eventually};

use crate::fake_relay::{Behaviour, FakeRelay};
use crate::support::{BASE, Relay, notes, publish};

/// An upstream with 5 events, and a live mirror of it whose store is `db`.
fn live_mirror() -> (Relay, TestDir, RelayProcess) {
    let upstream = Relay::start("");
    publish(&upstream.url, &notes(1, BASE, 5));
    let dir = TestDir::new(env!("CARGO_BIN_EXE_zeolite-relay"));
    let flags =
        format!("--from {} --db db --name copy --listen 127.0.0.1:0 --set log=debug", upstream.url);
    let mirror =
        RelayProcess::start(&mut dir.command_of(env!("CARGO_BIN_EXE_zeolite-mirror"), &flags));
    mirror.await_metric(r#"zeolite_mirror_live{mirror="copy"}"#, 1);
    (upstream, dir, mirror)
}

#[test]
fn status_shows_a_live_mirror_and_the_loss_of_its_upstream() {
    let (upstream, dir, mirror) = live_mirror();
    let text = || dir.run("status --db db").stdout;
    let shown = text();
    for words in [&format!("process {}", mirror.pid()), "health   ok", "live; 5 stored"] {
        assert!(shown.contains(words) && !shown.contains("not running"), "{words}: {shown}");
    }
    let ran = dir.run("status --db db --json");
    let report = ran.json();
    assert_eq!(report["mirror"]["mirrors"][0]["upstreams"][0]["state"], "live", "{report}");
    assert!(report["mirror"]["fault"].is_null(), "{report}");
    let about_the_relay = json!([ran.code, report["running"], report["healthy"], report["relay"]]);
    assert_eq!(about_the_relay, json!([3, false, false, null]));

    drop(upstream);
    eventually("the outage shows", || text().contains("health   mirror copy is disconnected"));
}

#[test]
fn status_counts_the_rejections_that_an_earlier_run_recorded() {
    let upstream = Relay::start("[policy]\nkinds_denied = [1]");
    let dir = TestDir::new(env!("CARGO_BIN_EXE_zeolite-relay"));
    dir.write_lines("notes.ndjson", &notes(1, BASE, 20));
    dir.ok("import --db db notes.ndjson");
    let mirror = |more: &str| {
        let flags = format!("--from {} --db db --name copy --dir up {more}", upstream.url);
        dir.command_of(env!("CARGO_BIN_EXE_zeolite-mirror"), &flags)
    };
    assert!(mirror("--once --quiet").status().unwrap().success());
    let live = RelayProcess::start(&mut mirror("--listen 127.0.0.1:0 --set log=debug"));
    live.await_metric(r#"zeolite_mirror_live{mirror="copy"}"#, 1);
    let shown = dir.run("status --db db").stdout;
    assert!(shown.contains("0 when downloading, 20 when uploading"), "{shown}");
}

#[test]
fn stopped_or_killed_mirror_is_not_shown() {
    for signal in ["TERM", "KILL"] {
        let (upstream, dir, mut mirror) = live_mirror();
        mirror.signal(signal);
        mirror.wait();
        assert_eq!(dir.path("db/mirror.sock").exists(), signal == "KILL");
        assert!(dir.run("status --db db").stdout.starts_with("relay    not running"));
        let flags = format!("--from {} --db db --once --quiet", upstream.url);
        let again = dir.command_of(env!("CARGO_BIN_EXE_zeolite-mirror"), &flags).status().unwrap();
        assert!(again.success() && !dir.path("db/mirror.sock").exists());
    }
}

#[test]
fn relay_commands_recognise_a_store_locked_by_a_mirror() {
    let (_upstream, dir, mirror) = live_mirror();
    for command in ["reload", "upgrade", "members", "invite", "admin listbannedpubkeys"] {
        let ran = dir.run(&format!("{command} --db db"));
        assert!(ran.code == 1 && ran.stderr.contains("zeolite-mirror is using it"), "{ran:?}");
    }
    let in_use = format!("in use by process {}", mirror.pid());
    for command in ["import", r#"delete {"kinds":[1]}"#] {
        let ran = dir.run(&format!("{command} --db db"));
        assert!(ran.code == 1 && ran.stderr.contains(&in_use), "{ran:?}");
    }
    dir.ok("backup --db db backup");
    assert_eq!(dir.export("backup").len(), 5);
    assert!(dir.run("status --db db").stdout.contains("health   ok"));
}

#[test]
fn status_of_a_standalone_mirror_gives_no_advice_for_a_relay() {
    let upstream = FakeRelay::start(Behaviour::default());
    upstream.add_events(&[Factory::new(1).draft(0).at(BASE).tag(&["-"]).build()]);
    let dir = TestDir::new(env!("CARGO_BIN_EXE_zeolite-relay"));
    let flags =
        format!("--from {} --db db --name copy --listen 127.0.0.1:0 --set log=debug", upstream.url);
    let mirror =
        RelayProcess::start(&mut dir.command_of(env!("CARGO_BIN_EXE_zeolite-mirror"), &flags));
    mirror.await_metric(r#"zeolite_mirror_live{mirror="copy"}"#, 1);
    let shown = dir.run("status --db db").stdout;
    assert!(shown.contains("--trust") && !shown.contains("auth.members_only"), "{shown}");
}
