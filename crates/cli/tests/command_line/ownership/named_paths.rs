//! What root names outside the store keeps working, although the store's owner has no access to it.

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::symlink;

use serde_json::json;
use zeolite_testkit::{CommandOutput, Factory, RelayProcess, eventually};

use super::{DB, SERVICE, mirror, owner, service_store, set_mode};
use crate::policy_plugin::{ACCEPT_ALL, write_with_mode};
use crate::repair::all_files;
use crate::support::{SECRET, TIME};

const RELAY_BINARY: &str = env!("CARGO_BIN_EXE_zeolite-relay");

#[test]
fn commands_use_the_files_of_root() {
    // With 0o700, the owner cannot even reach the store, as with a container's volume.
    for mode in [0o755, 0o700] {
        let Some(dir) = service_store() else { return };
        set_mode(&dir, "", mode);
        let mut factory = Factory::new(2);
        let mut line = |text| format!("{}\n", factory.note(0, TIME, text));
        dir.write_private("root/relay.toml", format!("db = '{DB}'"));
        dir.write_private("root/input", line("a"));
        dir.write_private("service/input", line("b"));
        let import = "import root/input service/input /dev/stdin --config root/relay.toml";
        let script = format!(r#"cat | "$0" {import}"#);
        dir.write("piped", line("c"));
        let mut shell = dir.command_of("sh", "-c");
        shell.args([&script, RELAY_BINARY]).stdin(fs::File::open(dir.path("piped")).unwrap());
        assert_eq!(CommandOutput::of(&mut shell).count("stored"), 3);

        dir.ok("export --out root/export --config root/relay.toml");
        assert_eq!(fs::read_to_string(dir.path("root/export")).unwrap().lines().count(), 4);
        for command in ["backup", "compact", "repair"] {
            for parent in ["root", "service"] {
                dir.ok(&format!("{command} {parent}/{command} --config root/relay.toml"));
                assert_eq!(dir.export(&format!("{parent}/{command}")).len(), 4);
            }
        }
        for _ in 0..2 {
            dir.ok("backup root/daily --keep 1 --config root/relay.toml");
        }
        assert_eq!(fs::read_dir(dir.path("root/daily")).unwrap().count(), 1);
        assert!(all_files(&dir.path("root")).keys().all(|path| owner(path).0 == 0));
        assert!(all_files(&dir.path(DB)).keys().all(|path| owner(path) == SERVICE));
    }
}

#[test]
fn relay_keeps_its_files_and_low_port_through_reload_and_upgrade() {
    let Some(dir) = service_store() else { return };
    let made = rcgen::generate_simple_self_signed(["localhost".into()]).unwrap();
    dir.write_private("root/chain.pem", made.cert.pem());
    dir.write_private("root/key.pem", made.signing_key.serialize_pem());
    dir.write_private("root/auth.key", SECRET);
    let plugin = format!("#!/bin/sh\nid -u >> root/runs\n{ACCEPT_ALL}");
    write_with_mode(&dir, "root/plugin", &plugin, 0o700);
    symlink(RELAY_BINARY, dir.path("root/program")).unwrap();
    let config = format!(
        "db = '{DB}'\npolicy.plugin = 'root/plugin'\npolicy.plugin_answer_ms_max = 60000\n\
         tls.certificate_file = 'root/chain.pem'\ntls.key_file = 'root/key.pem'\n"
    );
    dir.write_private("root/relay.toml", &config);
    let program = dir.path("root/program").display().to_string();
    let serve = "--listen 127.0.0.1:0 --config root/relay.toml";
    let relay = RelayProcess::start(&mut dir.command_of(&program, serve));

    let is_free = |port: &u16| TcpListener::bind(("127.0.0.1", *port)).is_ok();
    let port = (900..1024).find(is_free).expect("a free port");
    let added = format!("log_file = 'root/log'\nmetrics.listen = '127.0.0.1:{port}'");
    dir.write_private("root/relay.toml", config + &added);
    let url = format!("wss://localhost:{}", relay.addr.port());
    let mut factory = Factory::new(2);
    for change in ["reload", "upgrade"] {
        dir.ok(&format!("{change} --config root/relay.toml"));
        TcpStream::connect(("127.0.0.1", port)).expect("the metrics are served");
        dir.write_lines("root/note", &[factory.note(0, TIME, change)]);
        dir.ok(&format!("import root/note --to {url} --ca root/chain.pem"));
        let status = dir.ok("status --json --config root/relay.toml");
        assert_eq!((&status.json()["config_differs"], &*status.stderr), (&json!(null), ""));
    }
    eventually("it logs", || {
        fs::read_to_string(dir.path("root/log")).unwrap().contains("upgraded")
    });
    assert!(fs::read_to_string(dir.path("root/runs")).unwrap().lines().all(|user| user == "0"));

    // The upgraded process has switched users too.
    let pid = fs::read_to_string(dir.path(&format!("{DB}/zeolite.lock"))).unwrap();
    let threads = fs::read_dir(format!("/proc/{}/task", pid.trim())).unwrap();
    for status in threads.flatten().map(|thread| thread.path().join("status")) {
        let is_root = || fs::read_to_string(&status).is_ok_and(|text| text.contains("Uid:\t0\t0"));
        eventually("the thread acts as the owner", || !is_root());
    }

    let flags = "--db service/mirror --once --ca root/chain.pem --auth-key-file root/auth.key \
                 --down-plugin root/plugin --set log_file=root/mirror.log";
    let ran = CommandOutput::of(&mut mirror(&dir, &format!("{url} {flags}")));
    assert_eq!((ran.code, dir.export("service/mirror").len()), (0, 3), "{ran:?}");
}
