//! Compatibility with stores written by each release. `just freeze-store` creates the fixtures.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use rand::RngExt;
use serde_json::{Value, json};
use zeolite_store::{FORMAT_VERSION, format_of};
use zeolite_testkit::{
    CommandOutput, Factory, TestDir, for_seeds, id_of, ids_of, oracle_matches, scaled,
};

use crate::support::{TIME, sorted, test_dir};

const MIRROR: &str = env!("CARGO_BIN_EXE_zeolite-mirror");

/// Unpacks the fixture for `format`: a `store` directory, and NDJSON files listing its events.
pub(crate) fn released_store(format: u32) -> TestDir {
    let dir = unpack(&format.to_string());
    assert_eq!(format_in(&dir, "store"), format);
    dir
}

/// Unpacks a fixture. `name` is `FORMAT`, or `FORMAT-COMMIT` for a later release of that format.
pub(crate) fn unpack(name: &str) -> TestDir {
    let dir = test_dir();
    let path =
        format!("{}/../store/tests/released/format-{name}.tar.zst", env!("CARGO_MANIFEST_DIR"));
    let file = File::open(path).expect("each format has a store: see CONTRIBUTING.md");
    let mut archive = tar::Archive::new(zstd::Decoder::new(file).expect("zstd"));
    archive.unpack(dir.path("")).expect("an archive");
    dir
}

fn format_in(dir: &TestDir, db: &str) -> u32 {
    format_of(&dir.path(db)).expect("the store is sound").expect("there is a store")
}

fn lines(dir: &TestDir, name: &str) -> Vec<String> {
    fs::read_to_string(dir.path(name)).expect("a list").lines().map(str::to_owned).collect()
}

fn events(dir: &TestDir, name: &str) -> Vec<Value> {
    lines(dir, name).iter().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

/// Reads all files under `dir` recursively, except lock files.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(files(&path));
        } else if !path.ends_with("lock.mdb") && !path.ends_with("zeolite.lock") {
            found.insert(path.clone(), fs::read(path).expect("a file"));
        }
    }
    found
}

/// Asserts that the store passes `check`, and exports the same events as the release did.
#[track_caller]
fn assert_intact(dir: &TestDir, db: &str) {
    assert_eq!(dir.export(db), lines(dir, "exported.ndjson"));
    assert_eq!(dir.export(&format!("{db} --archived")), lines(dir, "archived.ndjson"));
    let check = dir.ok(&format!("check --db {db}"));
    assert_eq!(check.count("events"), lines(dir, "exported.ndjson").len() as u64);
    // A partly migrated store (format 0) may have an empty index.
    assert!(check.count("timeline entries") > 0 || format_in(dir, db) == 0, "{check:?}");
}

/// Asserts that a query on each index returns the same events as a linear scan.
#[track_caller]
fn assert_indexed(dir: &TestDir) {
    let stored = events(dir, "exported.ndjson");
    let author = &stored[0]["pubkey"];
    for filter in [
        json!({ "since": TIME + 5, "until": TIME + 205 }),
        json!({ "ids": ids_of(&events(dir, "sent.ndjson")) }),
        json!({ "kinds": [0, 7, 1059, 30_023] }),
        json!({ "authors": [author] }),
        json!({ "authors": [author], "kinds": [1] }),
        json!({ "#p": [author] }),
        json!({ "#t": ["nostr"] }),
    ] {
        let found = dir.ok(&format!("scan --db store {filter}")).json_lines();
        let expected = ids_of(stored.iter().filter(|event| oracle_matches(event, &filter)));
        assert!(!expected.is_empty() && found.len() == expected.len(), "{filter}");
        assert_eq!(ids_of(&found), expected, "{filter}");
    }
}

pub(crate) fn stat_value(stats: &CommandOutput, name: &str) -> usize {
    let mut values =
        stats.stdout.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    values.next().expect("stats has it").parse().expect("a number")
}

#[test]
fn commands_that_read_work_on_every_format_and_change_nothing() {
    let empty = test_dir();
    let upstream = empty.serve("store --set auth.private_kinds=[]");
    for format in 1..=FORMAT_VERSION {
        let dir = released_store(format);
        let before = files(&dir.path("store"));
        let stored = events(&dir, "exported.ndjson");
        assert_intact(&dir, "store");
        assert_indexed(&dir);
        let stats = dir.ok("stats --db store");
        assert_eq!(stat_value(&stats, "events"), stored.len());
        assert!(stat_value(&stats, "indexed_through") < stat_value(&stats, "last_seq"), "{format}");
        assert_eq!(stat_value(&stats, "archived.events") > 0, format >= 3);
        let deletion = dir.ok("delete --dry-run --db store {}");
        assert_eq!(deletion.count("events would be removed"), stored.len() as u64);
        dir.ok("retention --dry-run --db store --set store.events_bytes_max=1GiB");
        let salvaged = dir.export("store --salvage");
        assert_eq!(sorted(salvaged), sorted(lines(&dir, "exported.ndjson")));
        let line =
            format!("--from {} --db store --dir both --private --dry-run --json", upstream.url);
        let mirror = CommandOutput::of(&mut dir.command_of(MIRROR, &line));
        assert_eq!(
            (mirror.code, &mirror.json()["offered_up"]),
            (0, &json!(stored.len())),
            "{mirror:?}"
        );
        dir.ok("backup --db store backup");
        // Skip the current format, where `compact` first writes to the source store.
        if format < FORMAT_VERSION {
            dir.ok("compact --db store compact");
            assert_eq!(format_in(&dir, "compact"), format);
            assert_intact(&dir, "compact");
        }
        assert_eq!(format_in(&dir, "backup"), format);
        assert_intact(&dir, "backup");
        assert!(files(&dir.path("store")) == before, "format {format} was changed");
    }
}

#[test]
fn migration_is_announced_once_and_keeps_all_events() {
    for format in 1..=FORMAT_VERSION {
        let dir = released_store(format);
        let said = dir.ok("import --db store").stderr;
        let first = said.lines().next().expect("a summary");
        let is_announced = first.contains(&format!("from format {format} to format"));
        assert_eq!(is_announced && first.contains("To go back"), format < FORMAT_VERSION, "{said}");
        assert_eq!(format_in(&dir, "store"), FORMAT_VERSION);
        assert_intact(&dir, "store");
        assert_indexed(&dir);
        assert!(!dir.ok("import --db store").stderr.contains("format"));
    }
}

#[test]
fn relay_on_a_released_store_obeys_its_tombstones_and_bans() {
    for format in 1..=FORMAT_VERSION {
        let dir = released_store(format);
        let relay = dir.serve("store --set store.archive=true");
        assert_eq!(relay.log().contains("To go back"), format < FORMAT_VERSION, "{}", relay.log());
        let mut client = relay.client();
        let stored = ids_of(&events(&dir, "exported.ndjson"));
        let sent = events(&dir, "sent.ndjson");
        assert!(sent.iter().filter(|event| !stored.contains(&id_of(event))).count() > 50);
        // Skip a vanished author's gift wraps: older releases removed them, but we accept them.
        let vanished = Factory::new(8).pubkey(3);
        for event in
            sent.iter().filter(|event| event["kind"] != 1059 || event["pubkey"] != vanished)
        {
            client.try_publish(event).expect("an answer");
        }
        assert_intact(&dir, "store");
        client.publish(&Factory::new(1).note(0, TIME, "with a checksum"));
        assert_eq!(dir.ok("check --db store").count("events"), stored.len() as u64 + 1);
        if format > 1 {
            assert_eq!(relay.document()["name"], "frozen");
            assert!(dir.ok("admin --db store listblockedips").stdout.contains("192.0.2.0/24"));
        }
    }
}

#[test]
fn roles_and_the_relays_key_outlive_administration_and_copies() {
    let dir = released_store(3);
    let moderation = |db: &str| -> Value {
        let json = fs::read(dir.path(db).join("moderation.json")).expect("a file");
        serde_json::from_slice(&json).expect("JSON")
    };
    let before = moderation("store");
    let relay = dir.serve("store");
    dir.ok("admin --db store disallowkind 7");
    dir.ok("backup --db store backup");
    drop(relay);
    dir.ok("compact --db store compact");
    for db in ["store", "backup", "compact"] {
        let after = moderation(db);
        assert_eq!(after["disallowed_kinds"], json!([7]));
        for member in ["roles", "members", "banned_pubkeys"] {
            assert!(!before[member].is_null() && after[member] == before[member], "{member}");
        }
        assert!(dir.path(db).join("relay.key").exists(), "{db}");
    }
}

#[test]
fn members_codes_roles_and_bans_from_older_releases_still_apply() {
    [
        "8-4d834a8",
        "9-76b645e",
        "9-8f24512",
        "9-14d4c5a",
        "9-6a75f288",
        "9-5d51d877",
        "9-d2092d29",
        "9-5f42e312",
        "9-9e10c1dd",
    ]
    .into_iter()
    .for_each(check_private_relay);
}

fn check_private_relay(name: &str) {
    let dir = unpack(name);
    assert_intact(&dir, "store");
    assert_indexed(&dir);
    let relay = dir.serve("store --set policy.authors_only=true --set invites.enabled=true");
    let key = "7e7e9c42a91bfef19fa929e5fda1b72e0ebc1a4c1141673e2794234d86addf4e";
    assert_eq!(relay.document()["self"], key);
    assert!(dir.ok("admin --db store listclaims").stdout.contains("a-frozen-invitation"));
    assert!(dir.export("store").iter().any(|line| line.contains("Moderator")));

    // In `freeze_store.rs`, author 4 is banned, 5 is an invited member, and 6 is a former one.
    let mut factory = Factory::new(8);
    for (author, expected) in [
        (4, "blocked: this author may not write here"),
        (5, ""),
        (6, "restricted: only members may write here"),
    ] {
        let answer = relay.client().try_publish(&factory.note(author, TIME, "a later note"));
        assert_eq!(answer.expect("an answer").1, expected);
    }
}

#[test]
fn eviction_state_from_older_releases_is_preserved() {
    ["9-14d4c5a", "9-6a75f288", "9-5d51d877", "9-d2092d29", "9-5f42e312", "9-9e10c1dd"]
        .into_iter()
        .for_each(check_eviction_file);
}

fn check_eviction_file(name: &str) {
    let dir = unpack(name);
    let arrivals = || events(&dir, "store/eviction.json")[0]["arrivals"].clone();
    let before = arrivals();
    let mut relay = dir.serve("store --set store.events_bytes_max=1GiB");
    relay.signal("TERM");
    relay.wait();
    assert!(!relay.log().contains("eviction.json"), "{}", relay.log());
    assert!(!before[0].is_null() && arrivals()[0] == before[0], "{before}");
}

#[test]
fn mirror_resumes_from_sync_state_of_older_releases() {
    ["9-14d4c5a", "9-6a75f288", "9-5d51d877", "9-d2092d29", "9-5f42e312", "9-9e10c1dd"]
        .into_iter()
        .for_each(check_sync_state);
}

fn check_sync_state(name: &str) {
    let dir = unpack(name);
    dir.ok("import exported.ndjson --protected --db upstream");
    let upstream = dir.serve("upstream");
    // The sync state is for the default rules, which this sign of a size limit would rule out.
    fs::remove_file(dir.path("store/eviction.json")).expect("it is there");
    let skips_history = |db: &str| {
        let line = format!("--from {} --db {db} --once --mode req --json", upstream.url);
        let ran = CommandOutput::of(&mut dir.command_of(MIRROR, &line));
        assert_eq!(ran.code, 0, "{ran:?}");
        ran.json()["findings"].to_string().contains("past_not_read")
    };
    assert!(!skips_history("fresh"));
    // Sync state files are named after the upstream's URL, so copy ours to the new port's name.
    let [(fresh, _), (_, record)] = ["fresh/mirrors", "store/mirrors"].map(|records| {
        let mut files = files(&dir.path(records)).into_iter();
        files.find(|(path, _)| path.extension().is_some_and(|it| it == "json")).expect("a record")
    });
    let path = dir.path("store/mirrors").join(fresh.file_name().expect("a file name"));
    fs::write(path, record).expect("the directory is writable");
    assert!(skips_history("store"));
}

#[test]
fn check_finds_a_changed_row_in_the_index_of_format_3() {
    let dir = released_store(3);
    let id = id_of(&events(&dir, "exported.ndjson")[0]);
    let mut key = [1; 15];
    faster_hex::hex_decode(&id.as_bytes()[..28], &mut key[1..]).expect("an id is hex");
    let mut data = fs::read(dir.path("store/data.mdb")).expect("a file");
    // Corrupt every occurrence, because free pages hold stale copies of the key.
    for at in memchr::memmem::find_iter(&data.clone(), &key) {
        data[at + 14] ^= 1;
    }
    dir.write("store/data.mdb", data);
    let check = dir.run("check --db store");
    assert_eq!((check.code, check.count("problems")), (3, 1), "{check:?}");
}

/// Kills an import `after` it announces the migration. Returns the store's resulting format.
fn kill_migration(dir: &TestDir, after: Duration) -> u32 {
    let mut command = dir.command("import --db store");
    command.stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("the program runs");
    let mut said = BufReader::new(child.stderr.take().expect("it is piped")).lines();
    assert!(said.next().is_some_and(|line| line.expect("text").contains("To go back")));
    std::thread::sleep(after);
    child.kill().expect("it waits for its input");
    child.wait().expect("it is a child");
    format_in(dir, "store")
}

#[test]
fn migration_killed_at_any_point_loses_nothing() {
    for_seeds(1, |rng| {
        let mut left = BTreeSet::new();
        // Later formats are converted in a single commit.
        for format in 1..=8 {
            let mut dir = released_store(format);
            // Adapt to the machine's speed: double the delay until the migration finishes first.
            let mut delay_us = 200;
            let mut kills = 0;
            while kills < scaled(5) || !left.contains(&(format, 0)) {
                kills += 1;
                assert!(kills < 500, "no kill hit the conversion of format {format}");
                let found =
                    kill_migration(&dir, Duration::from_micros(rng.random_range(0..delay_us)));
                left.insert((format, found));
                assert_intact(&dir, "store");
                if found == FORMAT_VERSION {
                    dir.ok("import --db store");
                    assert_intact(&dir, "store");
                    dir = released_store(format);
                    delay_us = delay_us / 2 + 1;
                } else {
                    delay_us *= 2;
                }
            }
            dir.ok("import --db store");
            assert_intact(&dir, "store");
            assert_indexed(&dir);
        }
    });
}

#[test]
fn mirror_dry_run_creates_no_store_and_works_while_relay_runs() {
    let dir = test_dir();
    let relay = dir.serve("store");
    relay.client().publish(&Factory::new(1).note(0, TIME, "here"));
    for (db, needed) in [("none", 1), ("store", 0)] {
        let line = format!("--from {} --db {db} --dry-run --json", relay.url);
        let ran = CommandOutput::of(&mut dir.command_of(MIRROR, &line));
        assert_eq!((ran.code, &ran.json()["offered_down"]), (0, &json!(needed)), "{ran:?}");
    }
    assert!(!dir.path("none").exists());
}

#[test]
fn scheduled_backup_and_restored_store_of_a_release_are_recognised() {
    ["9-d2092d29", "9-5f42e312", "9-9e10c1dd"].into_iter().for_each(check_scheduled_backup);
}

fn check_scheduled_backup(name: &str) {
    let dir = unpack(name);
    let said = dir.ok("restore copies --db restored").stderr;
    assert!(said.contains("The backup is of this store"), "{said}");
    assert_eq!(sorted(dir.export("restored")), sorted(lines(&dir, "exported.ndjson")));
    let said = dir.ok("backup copies --keep 1 --db store").stderr;
    assert!(said.contains("removed copies/backup-"), "{said}");
}
