//! Commands in a process that has less address space than the default map needs.

use std::process::Command;

use zeolite_testkit::{CommandOutput, Factory, RelayProcess, TestDir};

use crate::support::{PUBKEY, TIME, test_dir};

const GIB: u64 = 1 << 30;

fn limited(dir: &TestDir, bytes: u64, line: &str) -> Command {
    let script = format!(r#"ulimit -v {} && exec "$0" {line}"#, bytes / 1024);
    let mut shell = dir.command_of("sh", "-c");
    shell.args([&script, env!("CARGO_BIN_EXE_zeolite-relay")]);
    shell
}

#[track_caller]
fn ok(dir: &TestDir, bytes: u64, line: &str) -> CommandOutput {
    let ran = CommandOutput::of(&mut limited(dir, bytes, line));
    assert_eq!(ran.code, 0, "{line}: {ran:?}");
    ran
}

#[test]
fn store_can_be_served_read_copied_and_repaired() {
    let dir = test_dir();
    let mut factory = Factory::new(1);
    dir.write_lines("note", &[factory.note(0, TIME, "old")]);
    for (db, flags) in [("default", ""), ("lowered", "--set store.map_bytes=2GiB")] {
        // Without a limit, this records a map of 1 TiB in the store.
        dir.ok(&format!("import note --db {db}"));
        let with_store = |command: &str| format!("{command} --db {db} {flags}");
        let serve = with_store("serve --listen 127.0.0.1:0");
        let relay = RelayProcess::start(&mut limited(&dir, 8 * GIB, &serve));
        relay.client().publish(&factory.note(0, TIME, "new"));
        for command in ["status", "stats", "check", &format!("backup {db}-backup")] {
            ok(&dir, 8 * GIB, &with_store(command));
        }
        assert_eq!(ok(&dir, 8 * GIB, &with_store("export")).json_lines().len(), 2);
        drop(relay);
        for command in ["repair", "compact"] {
            ok(&dir, 8 * GIB, &with_store(&format!("{command} {db}-{command}")));
            assert_eq!(dir.export(&format!("{db}-{command}")).len(), 2);
        }
    }
}

#[test]
fn init_chooses_a_limit_within_the_map() {
    let dir = test_dir();
    let init = format!("init public --domain a.example --owner {PUBKEY} --force");
    let limit = || {
        let file = dir.path("relay.toml");
        let resolved = zeolite_relay::config::load_without_environment(Some(&file), &[], &[]);
        resolved.unwrap().config.store.events_bytes_max.unwrap() as u64
    };
    ok(&dir, GIB, &init);
    assert!(limit() <= GIB / 4, "{}", limit());

    std::fs::remove_file(dir.path("relay.toml")).unwrap();
    let ran = CommandOutput::of(dir.command(&init).env("ZEOLITE_STORE_MAP_BYTES", "200MiB"));
    assert_eq!((ran.code, limit()), (0, 100 << 20), "{ran:?}");
}

#[test]
fn huge_file_is_not_read_as_a_configuration() {
    let dir = test_dir();
    std::fs::File::create(dir.path("huge")).unwrap().set_len(GIB).unwrap();
    for command in ["serve", "status"] {
        let ran = CommandOutput::of(&mut limited(&dir, GIB, &format!("{command} --config huge")));
        assert!(ran.code == 2 && ran.stderr.contains("not a configuration file"), "{ran:?}");
    }
}

/// Repeats `unit` between `start` and `end`, up to just under `bytes`.
fn filled(start: &str, unit: &str, end: &str, bytes: usize) -> Vec<u8> {
    [start, &unit.repeat((bytes - 100) / unit.len()), end].concat().into_bytes()
}

#[test]
fn configuration_of_the_largest_size_is_judged_within_1_gib() {
    let dir = test_dir();
    let key = format!("'{PUBKEY}',\n");
    for (start, unit, end, error) in [
        ("[policy]\nauthors = [", &key[..], "]", None),
        ("", "\n", "", None),
        ("a = [", "1,", "]", Some("unknown key a")),
        ("a = [", "{},", "]", Some("unknown key a")),
        ("", "[[mirror]]\n", "", Some("more than 4000 tables and settings")),
        ("", "a ", "", Some("relay.toml:1")),
    ] {
        dir.write("relay.toml", filled(start, unit, end, 8 << 20));
        let ran = CommandOutput::of(&mut limited(&dir, GIB, "config --config relay.toml"));
        assert_eq!(ran.code, if error.is_some() { 2 } else { 0 }, "{unit:?}: {}", ran.stderr);
        assert!(ran.stderr.contains(error.unwrap_or_default()), "{unit:?}: {}", ran.stderr);
    }
}

#[test]
fn admin_list_of_the_largest_size_is_rejected_within_1_gib() {
    let dir = test_dir();
    let _relay = dir.serve("store");
    for (start, unit, end) in [("", "1 ", ""), ("[", "{},", "]"), ("{\"pubkey\":[", "1,", "1]}")] {
        dir.write("list", filled(start, unit, end, 64 << 20));
        let ran = CommandOutput::of(&mut limited(&dir, GIB, "admin banpubkey - --db store < list"));
        assert!(ran.code == 1 && ran.stderr.contains("line 1"), "{unit:?}: {ran:?}");
    }
}
