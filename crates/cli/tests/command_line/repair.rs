//! The `repair` command, including the recovery procedure in the manual.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use zeolite_store::FORMAT_VERSION;
use zeolite_testkit::{CommandOutput, Factory, RelayProcess, TestDir, id_of, now};

use crate::lmdb_pages::{DataFile, PAGE};
use crate::policy_plugin::write_with_mode;
use crate::released_stores::released_store;
use crate::support::{PUBKEY, TIME, sorted, test_dir};

const MANUAL: &str = include_str!("../../../../docs/backup.md");

/// Reads all files under `dir` recursively, including lock files.
pub(crate) fn all_files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(all_files(&path));
        }
        found.insert(path.clone(), fs::read(path).unwrap_or_default());
    }
    found
}

fn notes(count: u64) -> Vec<Value> {
    let mut factory = Factory::unsigned(3);
    (0..count).map(|n| factory.note(0, TIME + n, &".".repeat(300))).collect()
}

fn import(dir: &TestDir, events: &[Value], flags: &str) -> CommandOutput {
    dir.write_lines("events.ndjson", events);
    dir.ok(&format!("import --no-verify events.ndjson {flags}"))
}

pub(crate) fn corrupt(dir: &TestDir, db: &str, page: impl Fn(&DataFile) -> usize) {
    let mut file = DataFile::of(dir, db);
    let page = page(&file);
    file.page(page).fill(0);
    file.write(dir, db);
}

/// Runs the commands in a section of the manual, with the package's paths mapped into `dir`.
/// `systemctl` commands stop and start `relay`.
fn run_manual_section(dir: &TestDir, heading: &str, relay: &mut Option<RelayProcess>) -> String {
    let (_, below) =
        MANUAL.split_once(&format!("# {heading}\n")).expect("the manual has this heading");
    let section = below.split_once("\n##").map_or(below, |(section, _)| section);
    let blocks = section.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
    let script = blocks.collect::<String>().replace("&&\n", "&& ").replace("/var/", "var/");
    assert!(!script.is_empty());
    let path = format!("{}:{}", dir.path("bin").display(), std::env::var("PATH").expect("a PATH"));
    let mut said = String::new();
    for line in script.lines().filter(|line| !line.starts_with("#>")) {
        match line {
            "systemctl stop zeolite-relay" => *relay = None,
            "systemctl start zeolite-relay" => *relay = Some(serve_as_package(dir)),
            line => {
                let ran =
                    CommandOutput::of(dir.command_of("sh", "-c").arg(line).env("PATH", &path));
                let may_have_lost = line.starts_with("zeolitectl repair") && ran.code == 3;
                assert!(ran.code == 0 || may_have_lost, "{line}: {ran:?}");
                said += &ran.stderr;
            }
        }
    }
    said
}

fn serve_as_package(dir: &TestDir) -> RelayProcess {
    dir.serve("var/lib/zeolite/relay --config relay.toml")
}

#[test]
fn documented_repair_procedure_keeps_members_bans_roles_and_key() {
    const DB: &str = "var/lib/zeolite/relay";
    let dir = test_dir();
    let config = format!("db = '{DB}'\npolicy.authors_only = true\ninvites.enabled = true\n");
    dir.write("relay.toml", config);
    fs::create_dir(dir.path("bin")).unwrap();
    let program = env!("CARGO_BIN_EXE_zeolite-relay");
    let zeolitectl = format!("#!/bin/sh\nexec '{program}' --config relay.toml \"$@\"");
    write_with_mode(&dir, "bin/zeolitectl", &zeolitectl, 0o700);
    // Mock `install`, because the test machine has no `zeolite` user.
    write_with_mode(&dir, "bin/install", "#!/bin/sh\nshift 7; mkdir -p \"$1\"", 0o700);
    let admin = |words: &str| dir.ok(&format!("admin --db {DB} {words}")).stdout;

    let mut relay = Some(serve_as_package(&dir));
    let mut factory = Factory::new(1);
    let code = admin("createclaim").trim().to_owned();
    let mut client = relay.as_ref().unwrap().client();
    let mut join =
        |author| factory.draft(author).kind(28_934).at(now()).tag(&["claim", &code]).build();
    let (early, late) = (join(1), join(2));
    assert!(client.try_publish(&early).unwrap().0);
    let written: Vec<_> = (0..200).map(|n| factory.note(1, TIME + n, &".".repeat(300))).collect();
    client.publish_all(&written);
    run_manual_section(&dir, "Back up", &mut relay);
    assert!(client.try_publish(&late).unwrap().0);
    admin(&format!("banpubkey {PUBKEY} spam"));
    admin("createrole cook Cook Cooks 120 1");
    admin(&format!("assignrole {} cook", factory.pubkey(2)));
    let key = relay.take().unwrap().document()["self"].take();
    // Compact first. Otherwise `repair` would recover the events from stale copies in free pages.
    dir.ok(&format!("compact compacted --db {DB}"));
    DataFile::of(&dir, "compacted").write(&dir, DB);
    corrupt(&dir, DB, |file| file.leaf("log"));

    let said = run_manual_section(&dir, "Repair a damaged store", &mut relay);
    assert!(said.contains(" events lost") && !said.contains(" 0 events lost"), "{said}");
    run_manual_section(&dir, "Restore", &mut relay);
    let relay = relay.unwrap();
    assert_eq!(relay.document()["self"], key);
    assert!(admin("listbannedpubkeys").contains(PUBKEY));
    let mut client = relay.client();
    assert_eq!(client.query("notes", &json!({"kinds": [1], "limit": 500})).len(), written.len());
    client.send(&json!(["CLOSE", "notes"]));
    for (author, is_member) in [(1, true), (2, true), (3, false)] {
        let note = factory.note(author, now(), "after the repair");
        assert_eq!(client.try_publish(&note).unwrap().0, is_member, "{author}");
    }
    assert!(dir.run(&format!("admin --db {DB} createrole cook")).stderr.contains("already"));
}

#[test]
fn repair_of_every_format_is_lossless_and_leaves_source_unchanged() {
    for format in 1..=FORMAT_VERSION {
        let dir = released_store(format);
        let before = all_files(&dir.path("store"));
        assert_eq!(dir.ok("repair new --db store").count("events lost"), 0);
        assert!(all_files(&dir.path("store")) == before, "format {format} was changed");
        dir.ok("check --db new");
        assert_eq!(dir.export("new"), dir.export("store"), "{format}");
        assert_eq!(dir.export("new --archived"), dir.export("store --archived"), "{format}");
    }
}

#[test]
fn repair_ignores_current_rules_and_limits() {
    let dir = test_dir();
    let mut factory = Factory::unsigned(3);
    let mut events = notes(50);
    events.push(factory.draft(0).kind(1).tag(&["-"]).build());
    events
        .push(factory.draft(0).kind(62).at(TIME + 99).tag(&["relay", "wss://new.example"]).build());
    import(&dir, &events, "--db store");
    let config = "relay.urls = ['wss://new.example']\npolicy.kinds = [7]\nlimits.content_chars_max = 9\n\
                  limits.created_at_past_s_max = 60\n[[retention]]\nage_s_max = '1d'\n";
    dir.write("today.toml", config);
    assert_eq!(dir.ok("repair new --db store --config today.toml").count("events kept"), 52);
    assert_eq!(dir.export("new"), dir.export("store"));
}

#[test]
fn tombstones_and_archive_outlive_the_loss_of_any_one_table() {
    let dir = test_dir();
    let mut factory = Factory::unsigned(3);
    let note = factory.note(1, TIME, "deleted by its id");
    let mut article = |at| factory.draft(1).kind(30_023).at(at).tag(&["d", "stones"]).build();
    let (older, newer) = (article(TIME), article(TIME + 1));
    let deletion = factory.draft(1).kind(5).at(TIME + 2).tag(&["e", &id_of(&note)]);
    let deletion = deletion.tag(&["e", &id_of(&newer)]).build();
    let vanished = factory.note(2, TIME, "its author vanishes");
    let request = factory.draft(2).kind(62).at(TIME + 1).tag(&["relay", "ALL_RELAYS"]).build();
    let flags = "--db store --set store.archive=true";
    import(&dir, &[note.clone(), newer, vanished.clone()], flags);
    import(&dir, &[deletion, request], flags);
    // The tombstone that blocks `older` can't be rebuilt from the stored events.
    let kept_out = [note, vanished, older];
    for (table, archived, stored_again) in [
        ("sums", 2, 0),
        ("deleted", 2, 0),
        ("vanished", 2, 0),
        ("deleted_address", 2, 1),
        ("archive", 0, 0),
    ] {
        DataFile::of(&dir, "store").write(&dir, table);
        corrupt(&dir, table, |file| file.root(table));
        let repaired = dir.run(&format!("repair {table}-new --db {table}"));
        assert_eq!(repaired.count("archived events lost"), 2 - archived, "{table}");
        assert_eq!(repaired.count("tombstones lost"), stored_again, "{table}");
        assert_eq!(
            repaired.code,
            if archived == 2 && stored_again == 0 { 0 } else { 3 },
            "{table}"
        );
        assert_eq!(dir.ok(&format!("check --db {table}-new")).count("archived events"), archived);
        let again = import(&dir, &kept_out, &format!("--db {table}-new"));
        assert_eq!(again.count("stored"), stored_again, "{table}");
    }
}

#[test]
fn repair_does_not_resurrect_operator_deleted_events() {
    let dir = test_dir();
    let mut factory = Factory::unsigned(3);
    let mut events = notes(100);
    events.insert(50, factory.note(1, TIME, "short"));
    events.insert(51, factory.note(1, TIME, &"long ".repeat(2 * PAGE)));
    import(&dir, &events, "--db store");
    dir.ok(&format!("delete --db store {}", json!({"authors": [factory.pubkey(1)]})));
    let stored = sorted(dir.export("store"));
    corrupt(&dir, "store", |file| file.root("log"));
    let salvaged = dir.run("export --db store --salvage");
    assert_eq!(
        (salvaged.code, salvaged.json_lines().len()),
        (3, 102),
        "both are still in the file"
    );
    assert_eq!(dir.ok("repair new --db store").count("events kept"), 100);
    assert_eq!(sorted(dir.export("new")), stored);
}

#[test]
fn repair_clamps_consumer_cursors_and_drops_sync_state() {
    let dir = test_dir();
    import(&dir, &notes(100), "--db store");
    let cursor = |seq: u64| [&seq.to_be_bytes()[..], &[1]].concat();
    for name in ["consumers", "mirrors", "search"] {
        fs::create_dir(dir.path("store").join(name)).unwrap();
    }
    dir.write("store/consumers/behind.cursor", cursor(40));
    dir.write("store/consumers/ahead.cursor", cursor(120));
    for name in ["mirrors/a.json", "mirrors/removed", "search/meta.json", "cluster.json", "own.txt"]
    {
        dir.write(&format!("store/{name}"), "{}");
    }
    dir.ok("repair new --db store");
    assert_eq!(fs::read(dir.path("new/consumers/behind.cursor")).unwrap(), cursor(40));
    assert_eq!(fs::read(dir.path("new/consumers/ahead.cursor")).unwrap(), cursor(100));
    let names = fs::read_dir(dir.path("new")).unwrap();
    let names = names.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    assert_eq!(sorted(names.collect()), ["access.json", "consumers", "data.mdb", "own.txt"]);
}

#[test]
fn loss_is_reported_as_unknown_if_meta_or_catalog_page_is_corrupt() {
    let dir = test_dir();
    import(&dir, &notes(100), "--db store");
    for (db, page) in
        [("meta", DataFile::meta as fn(&DataFile) -> usize), ("catalog", DataFile::catalog)]
    {
        DataFile::of(&dir, "store").write(&dir, db);
        corrupt(&dir, db, page);
        let repaired = dir.run(&format!("repair {db}-new --db {db}"));
        assert!(repaired.code == 3 && repaired.stderr.contains("unknown how much"), "{repaired:?}");
        assert_eq!(sorted(dir.export(&format!("{db}-new"))), sorted(dir.export("store")));
    }
}

#[test]
fn repair_without_data_file_keeps_moderation_state() {
    let dir = test_dir();
    fs::create_dir(dir.path("store")).unwrap();
    dir.write("store/moderation.json", "{}");
    assert!(dir.run("serve --listen 127.0.0.1:0 --db store").stderr.contains("repair --in-place"));
    let repaired = dir.run("repair new --db store");
    assert!(repaired.code == 3 && repaired.stderr.contains("all events are lost"), "{repaired:?}");
    assert!(dir.path("new/moderation.json").exists());
    dir.ok("check --db new");
}

#[test]
fn repair_that_cannot_be_done_says_why_and_changes_nothing() {
    let dir = test_dir();
    import(&dir, &notes(3), "--db store");
    fs::create_dir_all(dir.path("interrupted/repair-unfinished")).unwrap();
    std::os::unix::fs::symlink("store", dir.path("link")).unwrap();
    let before = all_files(&dir.path(""));
    for (line, words) in [
        ("repair new --db mistyped", "there is no store"),
        ("repair store --db store", "inside the damaged store"),
        ("repair link/new/store --db store", "inside the damaged store"),
        ("repair . --db store", "not empty"),
        ("repair interrupted --db store", "remove interrupted"),
    ] {
        let ran = dir.run(line);
        assert!(ran.code == 1 && ran.stderr.contains(words), "{line}: {ran:?}");
    }
    assert!(all_files(&dir.path("")) == before);
    let _relay = dir.serve("store");
    let ran = dir.run("repair new --db store");
    assert!(ran.code == 1 && ran.stderr.contains("stop it first"), "{ran:?}");
}
