//! A failed reload or upgrade leaves the relay running unchanged, even if its files are broken.

use std::fs;
use std::net::{SocketAddr, TcpListener};

use serde_json::json;
use zeolite_store::FORMAT_VERSION;
use zeolite_testkit::{Factory, RelayProcess, TestDir, skips_without_loopback_range};

use crate::policy_plugin::{ACCEPT_ALL, write_with_mode};
use crate::support::{SECRET, TIME, test_dir};

/// Tests make this file unreadable, even for root, by creating a directory at its path.
const TOMBSTONES: &str = "db/cluster-tombstones.jsonl";

/// A relay that depends on key, CA and plugin files, and has banned author 1.
struct Fixture {
    relay: RelayProcess,
    dir: TestDir,
    /// A setting that fails only after the connections were suspended.
    late_failure_setting: String,
    /// Unresponsive listeners: two mock the nodes and upstream, and one causes the late failure.
    _sockets: [TcpListener; 3],
}

impl Fixture {
    fn start() -> Self {
        let dir = test_dir();
        let sockets = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port is free"));
        let [own, other, taken] =
            sockets.each_ref().map(|it| it.local_addr().expect("it is bound"));
        let metrics = SocketAddr::from(([127, 0, 0, 98], taken.port()));
        let authority = rcgen::generate_simple_self_signed(["localhost".into()]).expect("a key");
        dir.write("ca.pem", authority.cert.pem());
        write_with_mode(&dir, "mirror.key", SECRET, 0o600);
        write_with_mode(&dir, "cluster.key", SECRET, 0o600);
        let script = format!("#!/bin/sh\n{}", ACCEPT_ALL.replace("; do", "; do echo $$ > pid"));
        write_with_mode(&dir, "policy.sh", &script, 0o700);
        dir.write(
            "a.toml",
            format!(
                "db = 'db'\nmetrics.listen = '{metrics}'\n\
             [policy]\nplugin = './policy.sh'\nplugin_answer_ms_max = 60000\n\
             [cluster]\nnodes = ['ws://{own}', 'wss://{other}']\nnode = 'ws://{own}'\n\
             key_file = 'cluster.key'\nca_file = 'ca.pem'\n\
             [[mirror]]\nurl = 'ws://{other}'\nauth_key_file = 'mirror.key'"
            ),
        );
        let relay = RelayProcess::start(&mut dir.command("--listen 127.0.0.1:0 --config a.toml"));
        dir.ok(&format!("admin --db db banpubkey {}", Factory::new(1).pubkey(1)));
        Self {
            relay,
            dir,
            late_failure_setting: format!("metrics.listen = '{taken}'"),
            _sockets: sockets,
        }
    }

    /// Expects `command` to fail. Returns whether it suspended connections, restarting the plugin.
    #[track_caller]
    fn check_fails(&self, command: &str, reason: &str) -> bool {
        let mut factory = Factory::new(1);
        let mut client = self.relay.client();
        let mut pid_after_event = |content: &str| {
            let note = factory.note(0, TIME, &format!("{command} {reason} {content}"));
            client.publish(&note);
            fs::read_to_string(self.dir.path("pid")).expect("it has run")
        };
        let before = pid_after_event("before");
        let ran = self.dir.run(&format!("{command} --db db"));
        assert!(ran.code == 1 && ran.stderr.contains(reason), "{ran:?}");
        assert!(ran.stderr.contains("runs as before"), "{ran:?}");
        let after = pid_after_event("after");
        assert!(!client.try_publish(&factory.note(1, TIME, "banned")).expect("an answer").0);
        before != after
    }
}

#[test]
fn broken_file_is_found_before_connections_are_suspended() {
    if skips_without_loopback_range() {
        return;
    }
    let fixture = Fixture::start();
    let dir = &fixture.dir;
    for (name, text, mode, reason) in [
        ("mirror.key", None, 0o600, "mirror.key"),
        ("mirror.key", Some(SECRET), 0o644, "chmod 600"),
        ("cluster.key", None, 0o600, "cluster.key_file"),
        ("ca.pem", None, 0o600, "ca.pem"),
        ("db/moderation.json", Some("{,"), 0o600, "moderation.json"),
        ("db/data.mdb", None, 0o600, "data.mdb"),
    ] {
        fs::rename(dir.path(name), dir.path("away")).unwrap();
        if let Some(text) = text {
            write_with_mode(dir, name, text, mode);
        }
        for command in ["reload", "upgrade"] {
            assert!(!fixture.check_fails(command, reason), "{command}, {name}");
        }
        fs::rename(dir.path("away"), dir.path(name)).unwrap();
    }
    for name in [TOMBSTONES, "db/cluster-removals.jsonl"] {
        fs::create_dir(dir.path(name)).unwrap();
        for command in ["reload", "upgrade"] {
            assert!(!fixture.check_fails(command, name), "{command}, {name}");
        }
        fs::remove_dir(dir.path(name)).unwrap();
    }
}

#[test]
fn rollback_works_even_if_key_files_were_deleted() {
    if skips_without_loopback_range() {
        return;
    }
    let fixture = Fixture::start();
    let dir = &fixture.dir;
    for name in ["mirror.key", "cluster.key", "ca.pem"] {
        fs::remove_file(dir.path(name)).unwrap();
    }
    fs::create_dir(dir.path(TOMBSTONES)).unwrap();
    dir.write("a.toml", format!("db = 'db'\n{}", fixture.late_failure_setting));
    // This valid file would lift the ban, so the failed reload must not apply it.
    dir.write("db/moderation.json", "{}");
    for command in ["reload", "upgrade"] {
        assert!(fixture.check_fails(command, "metrics.listen"), "{command}");
    }
    // The new process learns its real store only at the socket handover, so this fails late.
    dir.write("a.toml", "db = 'other'");
    dir.write("db/moderation.json", "{,");
    assert!(fixture.check_fails("upgrade", "moderation.json"));
}

#[test]
fn ban_in_the_file_removes_nothing_if_the_upgrade_fails() {
    let dir = test_dir();
    let mut factory = Factory::new(1);
    let other = dir.serve("other");
    dir.ok(&format!("admin --db other banpubkey {}", factory.pubkey(0)));
    dir.write("a.toml", "");
    let relay = dir.serve("db --config a.toml");
    let mut client = relay.client();
    client.publish(&factory.note(0, TIME, "x"));
    fs::copy(dir.path("other/moderation.json"), dir.path("db/moderation.json")).unwrap();
    dir.write("a.toml", format!("metrics.listen = '{}'", other.addr));
    assert_eq!(dir.run("upgrade --db db").code, 1);
    client.publish(&factory.note(0, TIME, "y"));
    assert_eq!(client.query("all", &json!({})).len(), 2);
}

/// Patches the format version in the data file, in place, so that it works while a relay runs.
fn patch_format_version(dir: &TestDir, from: u32, to: u32) {
    use std::os::unix::fs::FileExt;
    let path = dir.path("db/data.mdb");
    let bytes = fs::read(&path).expect("there is a store");
    let file = fs::File::options().write(true).open(&path).expect("it is ours");
    let entry = [&b"format"[..], &from.to_be_bytes()].concat();
    for (at, _) in bytes.windows(entry.len()).enumerate().filter(|(_, found)| *found == entry) {
        file.write_all_at(&to.to_be_bytes(), (at + b"format".len()) as u64).expect("it is ours");
    }
}

/// Patching the format version makes the new process see a store from a different release.
#[test]
fn upgrade_across_store_formats_fails_without_migrating() {
    if skips_without_loopback_range() {
        return;
    }
    let fixture = Fixture::start();
    let dir = &fixture.dir;
    for (format, advice) in
        [(FORMAT_VERSION - 1, "Back up the store"), (FORMAT_VERSION + 1, "newer program")]
    {
        patch_format_version(dir, FORMAT_VERSION, format);
        assert!(!fixture.check_fails("upgrade", advice));
        assert_eq!(zeolite_store::format_of(&dir.path("db")).unwrap(), Some(format));
        patch_format_version(dir, format, FORMAT_VERSION);
    }
}
