//! `backup` and `compact` copy the whole data directory, with owner-only permissions.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use zeolite_testkit::{CommandOutput, Factory, TestDir, eventually, id_of};

use crate::support::{PUBKEY, TIME, admin, test_dir};

fn mode(path: &Path) -> u32 {
    fs::metadata(path).expect("it is there").permissions().mode() & 0o777
}

fn assert_private(dir: &Path) {
    assert_eq!(mode(dir), 0o700, "{}", dir.display());
    for entry in fs::read_dir(dir).expect("a directory") {
        let path = entry.expect("an entry").path();
        assert_eq!(mode(&path), if path.is_dir() { 0o700 } else { 0o600 }, "{}", path.display());
    }
}

#[test]
fn import_and_backup_work_with_little_address_space() {
    let dir = test_dir();
    dir.write_lines("note.ndjson", &[Factory::new(90).note(0, TIME, "here")]);
    let script = r#"ulimit -v 100000000; "$0" import note.ndjson && "$0" backup copy"#;
    let mut shell = dir.command_of("sh", "-c");
    let ran = CommandOutput::of(shell.args([script, env!("CARGO_BIN_EXE_zeolite-relay")]));
    assert_eq!(ran.code, 0, "{ran:?}");
    assert_eq!(dir.export("copy").len(), 1);
}

#[test]
fn copies_include_events_bans_and_state_files() {
    let dir = test_dir();
    let note = Factory::new(90).note(0, TIME, "here");
    dir.write_lines("note.ndjson", &[note]);
    let config =
        format!("[admin]\npubkeys = [\"{PUBKEY}\"]\n[store]\nevents_bytes_max = \"1 GiB\"");
    dir.write("zeolite.toml", config.as_bytes());
    let banned = "aa".repeat(32);
    let relay = dir.serve("store --config zeolite.toml");
    dir.ok(&format!("import note.ndjson --to {}", relay.url));
    assert_eq!(admin(&dir, &relay.url, &["banpubkey", &banned, "spam"]).stdout, "done\n");
    dir.write("store/retention.json", b"{\"bytes_max\":1073741824,\"floor\":7}");
    dir.ok("backup backup --db store");
    drop(relay);
    dir.ok("compact compact --db store");
    assert_eq!(mode(&dir.path("store")), 0o700);
    for copy in ["backup", "compact"] {
        assert_private(&dir.path(copy));
        for file in ["moderation.json", "retention.json", "admin-used.json"] {
            let text = |db: &str| fs::read_to_string(dir.path(&format!("{db}/{file}"))).ok();
            assert!(text("store").is_some(), "{file}");
            assert_eq!(text(copy), text("store"), "{file}");
        }
        let relay = dir.serve(&format!("{copy} --config zeolite.toml"));
        assert!(admin(&dir, &relay.url, &["listbannedpubkeys"]).stdout.contains(&banned));
        assert_eq!(dir.export(copy), dir.export("store"));
        assert_private(&dir.path(copy));
    }
}

#[test]
fn copies_include_unknown_files_but_not_nested_copies() {
    let dir = test_dir();
    dir.ok("import --db store");
    let names = ["public-ids.txt", "consumers/indexer.cursor", "notes/of/the operator.bin"];
    for name in names {
        let path = dir.path("store").join(name);
        fs::create_dir_all(path.parent().expect("a directory")).expect("it can be made");
        fs::write(path, [name.as_bytes(), b"\xff"].concat()).expect("it can be written");
    }
    for (command, copy) in [("backup", "store/copies/first"), ("compact", "store/copies/second")] {
        dir.ok(&format!("{command} {copy} --db store"));
        assert_private(&dir.path(copy));
        for name in names {
            let content = |db| fs::read(dir.path(db).join(name)).expect("it is there");
            assert_eq!(content(copy), content("store"), "{name}");
        }
        assert!(!dir.path(copy).join("copies/first").exists());
    }
}

#[test]
fn copies_omit_old_stores_and_the_records_of_other_backups() {
    let dir = test_dir();
    dir.ok("import --db store");
    let names = ["before-restore-1", "before-repair-1", "before-compact-1", "swap-1"];
    dir.ok("backup copies --keep 1 --db store");
    for name in names {
        fs::create_dir(dir.path("store").join(name)).expect("it can be made");
    }
    dir.ok("backup first --db store");
    for name in names.into_iter().chain(["backup-status"]) {
        assert!(dir.path("store").join(name).exists() && !dir.path("first").join(name).exists());
    }
    dir.ok("compact second --db first");
    assert!(dir.path("first/backup.json").exists() && !dir.path("second/backup.json").exists());
}

/// A missing data file is an error if other files show that the store was in use.
#[test]
fn missing_data_file_is_not_treated_as_a_new_store() {
    let dir = test_dir();
    dir.ok("import --db store");
    dir.write("store/moderation.json", b"{}");
    for lose in [|data: &Path| fs::write(data, ""), |data: &Path| fs::remove_file(data)] {
        lose(&dir.path("store/data.mdb")).expect("the file is ours");
        for line in ["serve --listen 127.0.0.1:0", "import"] {
            let ran = dir.run(&format!("{line} --db store"));
            assert_eq!(ran.code, 1, "{line}");
            assert!(ran.stderr.contains("moderation.json is there"), "{}", ran.stderr);
        }
    }
    fs::remove_file(dir.path("store/moderation.json")).expect("the file is ours");
    dir.ok("import --db store");
}

#[test]
fn compact_drops_tombstones_of_banned_deletion_spam_but_keeps_real_ones() {
    let (dir, mut factory) = (test_dir(), Factory::new(1));
    let relay = dir.serve("store");
    let mut client = relay.client();
    let note = factory.note(0, TIME, "deleted here");
    client.publish(&note);
    client.publish(&factory.draft(0).kind(5).tag(&["e", &id_of(&note)]).build());
    for number in 0..20 {
        let tags = (0..1_000).map(|at| serde_json::json!(["e", format!("{at:032x}{number:032x}")]));
        client.publish(&factory.draft(0).kind(5).tags(tags.collect()).build());
    }
    dir.ok(&format!("admin --db store banpubkey {}", factory.pubkey(0)));
    eventually("the requests are removed", || dir.export("store").is_empty());
    drop(relay);
    dir.ok("compact copy --db store");
    assert!(dir.path("copy/data.mdb").metadata().unwrap().len() < 800_000);
    let copy = dir.serve("copy");
    dir.ok(&format!("admin --db copy unbanpubkey {}", factory.pubkey(0)));
    let (is_stored, reason) = copy.client().try_publish(&note).unwrap();
    assert!(!is_stored && reason.contains("deleted"), "{reason}");
}

#[test]
fn copy_that_restore_would_refuse_is_kept_and_exits_with_3() {
    let defects: [fn(&TestDir); 2] = [
        |dir| dir.write("store/moderation.json", "{"),
        |dir| {
            let mut file = fs::read(dir.path("store/data.mdb")).expect("a store");
            let at = file.windows(9).position(|bytes| bytes == b"to damage").expect("the note");
            file[at] ^= 1;
            dir.write("store/data.mdb", file);
        },
    ];
    for defect in defects {
        let dir = test_dir();
        dir.write_lines("note", &[Factory::new(90).note(0, TIME, "to damage")]);
        dir.ok("import note --db store");
        defect(&dir);
        for command in ["backup", "compact"] {
            let ran = dir.run(&format!("{command} {command} --db store"));
            assert!(ran.code == 3 && ran.stderr.contains("the copy is kept"), "{ran:?}");
            assert!(dir.path(command).join("data.mdb").exists());
            assert_eq!(dir.run(&format!("restore {command} --db new")).code, 1);
        }
    }
}
