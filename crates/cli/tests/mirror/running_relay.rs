//! `zeolite-mirror --db` and `zeolite-relay mirror` on the store of a running relay.

use std::io::{Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::{Value, json};
use zeolite_testkit::{
    CommandOutput, Factory, RelayProcess, TestDir, eventually, ids_of, now, signal,
};

use crate::auth::{NSEC, PUBKEY};
use crate::fake_relay::{Behaviour, FakeRelay};
use crate::support::{BASE, Ids, Relay, finding, notes, publish};
use crate::tcp_server::{TcpServer, forward};
use crate::terminal::open_terminal;

/// A store, its configuration file and its relay. Commands run in a directory of their own, so that
/// the relay cannot resolve their relative paths.
pub(crate) struct Site {
    relay: Option<RelayProcess>,
    pub(crate) dir: TestDir,
    pub(crate) caller: TestDir,
}

impl Site {
    pub(crate) fn stopped(config: &str) -> Self {
        let dir = TestDir::new(env!("CARGO_BIN_EXE_zeolite-relay"));
        let caller = TestDir::new(env!("CARGO_BIN_EXE_zeolite-mirror"));
        let site = Self { relay: None, dir, caller };
        site.configure(config);
        site
    }

    pub(crate) fn running(config: &str) -> Self {
        let mut site = Self::stopped(config);
        site.start();
        site
    }

    pub(crate) fn configure(&self, config: &str) {
        self.dir.write("relay.toml", format!("db = {:?}\n{config}", self.dir.path("db")));
    }

    pub(crate) fn start(&mut self) {
        self.relay = Some(self.dir.serve("db --config relay.toml"));
    }

    pub(crate) fn stop(&mut self, signal: &str) {
        let mut relay = self.relay.take().expect("it runs");
        relay.signal(signal);
        relay.wait();
    }

    pub(crate) fn relay(&self) -> &RelayProcess {
        self.relay.as_ref().expect("it runs")
    }

    #[track_caller]
    pub(crate) fn control(&self, line: &str) -> CommandOutput {
        self.dir.ok(&format!("--config relay.toml {line}"))
    }

    pub(crate) fn command(&self, url: &str, flags: &str) -> Command {
        self.caller.command(&format!("--db {} --from {url} {flags}", self.dir.path("db").display()))
    }

    pub(crate) fn sync(&self, url: &str, flags: &str) -> CommandOutput {
        CommandOutput::of(&mut self.command(url, flags))
    }

    #[track_caller]
    pub(crate) fn summary(&self, url: &str, flags: &str) -> Value {
        let ran = self.sync(url, &format!("--once --json {flags}"));
        assert_eq!(ran.code, 0, "{ran:?}");
        ran.json()
    }

    fn spawn(&self, url: &str, flags: &str) -> Background {
        let mut command = self.command(url, &format!("--json {flags}"));
        let reports = std::fs::File::create(self.caller.path("reports")).expect("a file");
        command.stdout(reports).stderr(Stdio::piped());
        Background(Some(command.spawn().expect("it runs")))
    }

    /// Waits for the command, and returns its exit code and summary.
    #[track_caller]
    fn finish(&self, mut command: Background) -> (i32, Value) {
        let child = command.0.take().expect("it runs");
        let ran = CommandOutput::from(child.wait_with_output().expect("it is ours"));
        let reports = std::fs::read_to_string(self.caller.path("reports")).expect("our file");
        let summary = reports.lines().last().unwrap_or_else(|| panic!("{ran:?}"));
        (ran.code, serde_json::from_str(summary).expect("JSON"))
    }

    /// The states of the jobs in `status`.
    fn jobs(&self) -> Vec<String> {
        let status = self.dir.run("--config relay.toml status --json").json();
        let mirrors = status["relay"]["mirrors"].as_array().into_iter().flatten();
        let jobs = mirrors.filter(|it| it["name"].as_str().is_some_and(|it| it.contains("job")));
        jobs.map(|job| job["state"].to_string()).collect()
    }

    fn await_job(&self, state: &str) {
        eventually(state, || self.jobs().iter().any(|job| job.contains(state)));
    }

    pub(crate) fn ids(&self) -> Ids {
        ids_of(&self.control("export").json_lines())
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        // After an upgrade, the serving process ends with the one that we started.
        if self.relay.is_some() {
            self.stop("TERM");
        }
    }
}

/// A command that is killed on drop.
struct Background(Option<Child>);

impl Background {
    fn signal(&self, name: &str) {
        signal(self.0.as_ref().expect("it runs").id(), name);
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        if let Some(child) = &mut self.0 {
            _ = child.kill();
            _ = child.wait();
        }
    }
}

fn upstream_with(events: &[Value]) -> Relay {
    let upstream = Relay::start("");
    publish(&upstream.url, events);
    upstream
}

/// A proxy that keeps its clients waiting until the returned flag is set.
fn gate(upstream: &Relay) -> (TcpServer, Arc<AtomicBool>) {
    let (addr, is_open) = (upstream.addr, Arc::new(AtomicBool::new(false)));
    let shared = Arc::clone(&is_open);
    let server = TcpServer::start(move |client, log| {
        let is_open = Arc::clone(&shared);
        async move {
            log.record("connected");
            while !is_open.load(Ordering::Relaxed) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            forward(client, addr, "").await
        }
    });
    (server, is_open)
}

#[test]
fn relay_applies_its_rules_and_delivers_the_events() {
    let wanted = notes(1, BASE, 30);
    let denied = Factory::new(2).draft(0).kind(7).at(BASE).build();
    let upstream = upstream_with(&[&wanted[..], &[denied]].concat());
    let mut site = Site::running("[policy]\nkinds_denied = [7]\n[store]\ndurability = 'fast'");
    let mut subscriber = site.relay().client();
    assert!(subscriber.query("all", &json!({"kinds": [1, 7]})).is_empty());

    let ran = site.sync(&upstream.url, "--once");
    assert_eq!(ran.code, 0, "{ran:?}");
    for words in ["30 downloaded, 1 rejected", "rules: the running relay's"] {
        assert!(ran.stderr.contains(words), "{ran:?}");
    }
    let delivered: Vec<Value> = wanted.iter().map(|_| subscriber.recv()[2].clone()).collect();
    assert_eq!(ids_of(&delivered), ids_of(&wanted));
    site.stop("KILL");
    assert_eq!(site.ids(), ids_of(&wanted));
    let ran = site.sync(&upstream.url, "--once");
    assert!(ran.stderr.contains("rules: the defaults; pass --config"), "{ran:?}");
}

#[test]
fn summary_is_the_same_as_with_a_stopped_relay() {
    let mut factory = Factory::new(1);
    let person = factory.pubkey(0);
    let ours = [factory.note(1, BASE, "ours"), factory.draft(1).kind(1059).at(BASE).build()];
    let people = format!("--people {person} --allow-private --restore");
    let filters = r#"--filter {"kinds":[1]} --filter {"kinds":[7]} --since 10000d --mode req"#;
    for flags in ["--dir both", "--dir up --private", filters, &people] {
        let [running, stopped] = [Site::running(""), Site::stopped("")].map(|site| {
            let upstream = FakeRelay::start(Behaviour::default());
            let list = factory.draft(0).kind(10_002).at(BASE).tag(&["r", &upstream.url]).build();
            upstream.add_events(&[list, factory.note(0, BASE, "theirs")]);
            site.dir.write_lines("ours", &ours);
            site.control("import ours");
            let summary = site.summary(&upstream.url, flags);
            let fields = ["end", "stored", "accepted", "held_back", "relays", "single_copies"];
            let causes = summary["findings"].as_array().expect("a list").iter();
            let causes: Vec<_> = causes.map(|it| it["cause"].clone()).collect();
            let keys: Vec<_> = summary.as_object().expect("an object").keys().cloned().collect();
            let held = (site.ids().len(), upstream.ids().len());
            (summary["rules"].clone(), (fields.map(|it| summary[it].clone()), causes, keys, held))
        });
        assert_eq!([running.0, stopped.0], ["relay", "defaults"]);
        assert_eq!(running.1, stopped.1, "{flags}");
    }
}

#[test]
fn sync_state_is_shared_with_a_stopped_relay_and_full_discards_it() {
    let upstream = FakeRelay::start(Behaviour::default());
    upstream.add_events(&[Factory::new(2).draft(0).kind(7).at(BASE).build()]);
    let mut site = Site::running("[policy]\nkinds_denied = [7]");
    let sync = |site: &Site, flags: &str| {
        let summary =
            site.control(&format!("mirror --from {} --once --json {flags}", upstream.url));
        let summary = summary.json();
        assert!(finding(&summary, "refused_here").is_some(), "{summary}");
        json!([summary["rules"], summary["received"]])
    };
    assert_eq!(sync(&site, ""), json!(["relay", 1]));
    site.stop("TERM");
    assert_eq!(sync(&site, ""), json!(["config", 0]));
    site.start();
    assert_eq!(sync(&site, ""), json!(["relay", 0]));
    assert_eq!(sync(&site, "--full"), json!(["relay", 1]));
}

#[test]
fn tables_are_not_run_a_second_time() {
    let of_table = FakeRelay::start(Behaviour::default());
    let upstream = upstream_with(&notes(1, BASE, 3));
    let table = format!("[[mirror]]\nname = 'table'\nurl = '{}'", of_table.url);
    let mut site = Site::stopped(&table);
    site.control(&format!("mirror --from {} --once", upstream.url));
    assert_eq!(of_table.message_count("REQ") + of_table.message_count("NEG-OPEN"), 0);

    site.start();
    let config = format!("--config {}", site.dir.path("relay.toml").display());
    let ran = site.sync(&upstream.url, &format!("--once --json {config}"));
    assert!(ran.code == 0 && ran.stderr.contains("the relay already runs it"), "{ran:?}");
    assert!(ran.json()["mirrors"].is_null(), "{ran:?}");
    let ran = site.caller.run(&format!("--once {config}"));
    assert!(ran.code == 2 && ran.stderr.contains("nothing to run"), "{ran:?}");

    site.caller.write("other.toml", table.replace("'table'", "'other'"));
    let ran = site.sync(&upstream.url, "--once --config other.toml");
    assert!(ran.code == 2 && ran.stderr.contains("[[mirror]] other"), "{ran:?}");
}

#[test]
fn flags_that_cannot_apply_are_refused_by_name() {
    let upstream = upstream_with(&notes(1, BASE, 3));
    let site = Site::running("");
    for (flags, code, name) in [
        ("--set limits.event_tags_max=5", 2, "--set limits.event_tags_max"),
        ("--sockets 9", 2, "--sockets"),
        ("--memory 64M", 2, "--memory"),
        ("--down-plugin ./missing", 1, "down_plugin"),
    ] {
        let ran = site.sync(&upstream.url, &format!("--once {flags}"));
        assert!(ran.code == code && ran.stderr.contains(name), "{ran:?}");
    }
    assert_eq!(site.summary(&upstream.url, "--set log=debug")["stored"], 3);
}

#[test]
fn caller_reads_the_key_and_the_log_never_shows_it() {
    let config = format!("[auth]\nprompted = true\nprivileged_pubkeys = ['{PUBKEY}']");
    let upstream = Relay::start(&config);
    publish(&upstream.url, &[Factory::new(1).draft(0).kind(1059).at(BASE).build()]);
    let site = Site::running("log = 'trace'");
    site.caller.write_private("key", NSEC);
    assert_eq!(site.summary(&upstream.url, "--auth-key-file key")["stored"], 1);
    eventually("the end is logged", || site.relay().log().contains("a mirror job has ended"));
    let log = site.relay().log();
    assert!(!log.contains(&NSEC[5..]) && !log.contains("67dea2ed018072d6"), "{log}");
}

#[test]
fn job_ends_with_its_command() {
    let upstream = upstream_with(&notes(1, BASE, 5));
    let site = Site::running("");
    let command = site.spawn(&upstream.url, "");
    site.await_job("live");
    command.signal("INT");
    let (code, summary) = site.finish(command);
    assert_eq!(json!([code, summary["end"], summary["stored"]]), json!([130, "stopped", 5]));
    eventually("the job has ended", || site.jobs().is_empty());

    let command = site.spawn(&upstream.url, "");
    site.await_job("live");
    drop(command);
    eventually("the killed command's job has ended", || site.jobs().is_empty());
}

#[test]
fn job_continues_across_reloads_and_an_upgrade() {
    let upstream = upstream_with(&notes(0, BASE, 5));
    let site = Site::running("");
    let command = site.spawn(&upstream.url, "");
    let changes = [
        ("[relay]\nname = 'the store stays open'", "reload"),
        ("[store]\nmap_bytes = '2 GiB'", "reload"),
        ("", "upgrade"),
    ];
    for (seed, (config, change)) in (1..).zip(changes) {
        site.await_job("live");
        site.configure(config);
        site.control(change);
        publish(&upstream.url, &notes(seed, now() - 10, 5));
        eventually(change, || site.ids().len() as u64 == 5 + 5 * seed);
    }
    command.signal("INT");
    let (code, summary) = site.finish(command);
    assert_eq!(json!([code, summary["stored"]]), json!([130, 20]), "{summary}");
}

#[test]
fn upload_ends_when_a_reload_makes_the_relay_private() {
    let upstream = FakeRelay::start(Behaviour::default());
    let site = Site::running("");
    let command = site.spawn(&upstream.url, "--dir up");
    site.await_job("live");
    site.configure("[auth]\nrequired = true");
    site.control("reload");
    site.dir.write_lines("later", &notes(1, now() - 10, 1));
    site.control("import later");
    assert_eq!(site.finish(command).0, 1);
    assert!(upstream.ids().is_empty());
    let ran = site.sync(&upstream.url, "--dir up --once");
    assert!(ran.code == 1 && ran.stderr.contains("--private"), "{ran:?}");
}

#[test]
fn job_fails_if_the_relay_stops() {
    let upstream = upstream_with(&notes(1, BASE, 5));
    let (gate, _stays_closed) = gate(&upstream);
    for signal in ["TERM", "KILL"] {
        let mut site = Site::running("");
        let command = site.spawn(&gate.url(), "--once --timeout 600");
        site.await_job("connecting");
        site.stop(signal);
        let (code, summary) = site.finish(command);
        assert_eq!(code, 1, "{summary}");
        assert!(summary["end"].to_string().contains("the relay stopped"), "{summary}");
    }
}

#[test]
fn relay_starts_during_a_sync_and_finishes_it() {
    let upstream = upstream_with(&notes(1, BASE, 5));
    let (gate, is_open) = gate(&upstream);
    let mut site = Site::stopped("");
    let command = site.spawn(&gate.url(), "--once --timeout 600");
    eventually("the mirror has the store open", || !gate.log().is_empty());
    site.start();
    site.await_job("connecting");
    is_open.store(true, Ordering::Relaxed);
    let (code, summary) = site.finish(command);
    assert_eq!(json!([code, summary["stored"], summary["rules"]]), json!([0, 5, "relay"]));
}

/// Starts the site's relay without waiting for it. Its log goes to the file `log`.
fn begin_start(site: &Site) -> Background {
    let mut command = site.dir.command("serve --config relay.toml --listen 127.0.0.1:0");
    let log = std::fs::File::create(site.dir.path("log")).expect("a file");
    Background(Some(command.stderr(log).spawn().expect("it runs")))
}

fn await_log(site: &Site, text: &str) {
    let log = || std::fs::read_to_string(site.dir.path("log")).expect("our file");
    eventually(text, || log().contains(text));
}

#[test]
fn relay_starts_although_nobody_reads_the_output_of_a_mirror() {
    let upstream = upstream_with(&notes(1, BASE, 5));
    for flags in ["--json", "--verbose"] {
        let (_unread, mut full) = UnixStream::pair().expect("a pair");
        full.set_nonblocking(true).expect("a socket");
        while full.write(b"x").is_ok() {}
        full.set_nonblocking(false).expect("a socket");
        let output = || OwnedFd::from(full.try_clone().expect("a descriptor"));
        let site = Site::stopped("");
        let mut command = site.command(&upstream.url, flags);
        let _mirror =
            Background(Some(command.stdout(output()).stderr(output()).spawn().expect("it runs")));
        eventually("the mirror has stored the events", || {
            site.dir.run("export --db db").stdout.lines().count() == 5
        });
        let _relay = begin_start(&site);
        await_log(&site, "listening on");
    }
}

#[test]
fn relay_starts_although_the_terminal_of_a_mirror_is_paused() {
    const CTRL_S: u8 = 0x13;
    let upstream = upstream_with(&notes(1, BASE, 5));
    let site = Site::stopped("");
    let (mut user, terminal) = open_terminal();
    let mut command = site.command(&upstream.url, "");
    let child = command.env("TERM", "xterm").stderr(terminal).spawn().expect("it runs");
    let _mirror = Background(Some(child));
    let mut shown = String::new();
    while !shown.contains("[00:") {
        let mut bytes = [0; 256];
        let length = user.read(&mut bytes).expect("the progress bar");
        shown += &String::from_utf8_lossy(&bytes[..length]);
    }
    user.write_all(&[CTRL_S]).expect("a terminal");
    let _relay = begin_start(&site);
    await_log(&site, "listening on");
}

#[cfg(target_os = "linux")]
#[test]
fn starting_relay_names_a_suspended_mirror() {
    let upstream = upstream_with(&notes(1, BASE, 5));
    let (gate, _stays_closed) = gate(&upstream);
    let site = Site::stopped("");
    let command = site.spawn(&gate.url(), "--once --timeout 600");
    eventually("the mirror has the store open", || !gate.log().is_empty());
    command.signal("STOP");
    let _relay = begin_start(&site);
    await_log(&site, &format!("kill -CONT {}", command.0.as_ref().expect("it runs").id()));
    command.signal("CONT");
    await_log(&site, "listening on");
}

#[test]
fn live_mirror_outlasts_a_failed_start_and_keeps_its_counts() {
    let upstream = upstream_with(&notes(1, BASE, 5));
    let mut site = Site::stopped("");
    let command = site.spawn(&upstream.url, "");
    eventually("the mirror is live", || {
        site.dir.run("status --db db").stdout.contains("live; 5 stored")
    });
    let failed = site.dir.run(&format!("serve --db db --listen {}", upstream.addr));
    assert!(failed.code == 1 && failed.stderr.contains("in use"), "{failed:?}");
    publish(&upstream.url, &notes(2, now() - 10, 5));
    eventually("the mirror continues", || site.ids().len() == 10);
    site.start();
    site.await_job("live");
    command.signal("INT");
    let (code, summary) = site.finish(command);
    assert_eq!(json!([code, summary["stored"]]), json!([130, 10]), "{summary}");
}

#[test]
fn jobs_and_a_table_for_one_upstream_leave_a_usable_sync_state() {
    let (theirs, ours) = (notes(1, BASE, 200), notes(2, BASE, 200));
    let upstream = upstream_with(&theirs);
    let (gate, is_open) = gate(&upstream);
    let url = gate.url();
    let site = Site::running(&format!("[[mirror]]\nurl = '{url}'\ndir = 'both'\nprivate = false"));
    site.dir.write_lines("ours", &ours);
    site.control("import ours");
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| site.summary(&url, "--dir both --timeout 600"));
        }
        eventually("both jobs run", || site.jobs().len() == 2);
        is_open.store(true, Ordering::Relaxed);
    });
    let all = ids_of(&[theirs, ours].concat());
    assert_eq!((site.ids(), crate::support::ids_at(&upstream.url)), (all.clone(), all));
    let repeat = site.summary(&url, "--dir both");
    assert_eq!(json!([repeat["stored"], repeat["sent"]]), json!([0, 0]), "{repeat}");
    assert!(!site.relay().log().contains("sync state"), "{}", site.relay().log());
}
