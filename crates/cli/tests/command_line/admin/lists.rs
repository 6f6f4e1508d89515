//! `admin` with several entries, which the relay saves as one change.

use serde_json::Value;
use zeolite_testkit::{CommandOutput, Factory, TestDir, eventually};

use super::fixture::{ALLOWED, INVITED, LISTED, PrivateRelay, key};
use crate::support::{PUBKEY, SECRET, TIME, admin, test_dir};

/// The bytes that a process has written to files and pipes.
#[cfg(target_os = "linux")]
fn written_bytes(pid: u32) -> usize {
    let io = std::fs::read_to_string(format!("/proc/{pid}/io")).expect("our own child");
    let bytes = io.lines().find_map(|line| line.strip_prefix("wchar: "));
    bytes.expect("a counter").parse().expect("a number")
}

#[cfg(target_os = "linux")]
#[test]
fn bytes_written_for_a_list_are_proportional_to_its_length() {
    const ENTRIES: usize = 1_000;
    let dir = test_dir();
    let relay = dir.serve(&format!("db --set admin.pubkeys={PUBKEY}"));
    let list = |entry: fn(usize) -> String| Vec::from_iter((1..=ENTRIES).map(entry));
    let hex = list(|at| format!("{at:064x}"));
    let ranges = list(|at| format!("10.{}.{}.0/24", at / 256, at % 256));
    let kinds = list(|at| (40_000 + at).to_string());
    for (method, entries, listing, expected) in [
        ("banpubkey", &hex, "listbannedpubkeys", ENTRIES),
        ("unbanpubkey", &hex, "listbannedpubkeys", 0),
        ("allowpubkey", &hex, "listallowedpubkeys", ENTRIES),
        ("unallowpubkey", &hex, "listallowedpubkeys", 0),
        ("banevent", &hex, "listbannedevents", ENTRIES),
        ("allowevent", &hex, "listallowedevents", ENTRIES),
        ("unallowevent", &hex, "listallowedevents", 0),
        ("blockip", &ranges, "listblockedips", ENTRIES),
        ("unblockip", &ranges, "listblockedips", 0),
        ("disallowkind", &kinds, "listdisallowedkinds", ENTRIES),
    ] {
        let before = written_bytes(relay.pid());
        let ran = dir.ok(&format!("admin --db db {method} {}", entries.join(" ")));
        let written = written_bytes(relay.pid()) - before;
        assert!(written < ENTRIES * 2_000, "{method} wrote {written} bytes");
        assert_eq!(ran.stdout, "done\n", "{method}");
        assert!(ran.stderr.lines().count() <= 2, "{method}: {}", ran.stderr);
        assert_eq!(
            dir.ok(&format!("admin --db db {listing}")).stdout.trim().lines().count(),
            expected
        );
    }

    let mut words = vec!["banpubkey"];
    words.extend(hex.iter().map(String::as_str).chain(["spam"]));
    let before = written_bytes(relay.pid());
    assert_eq!(admin(&dir, &relay.url, &words).code, 0);
    assert!(written_bytes(relay.pid()) - before < ENTRIES * 2_000, "over HTTP");
    assert_eq!(dir.ok("admin --db db listbannedpubkeys").stdout.matches("spam").count(), ENTRIES);
}

#[test]
fn list_of_bans_counts_and_removes_the_events_and_logs_each_key() {
    let dir = test_dir();
    let relay = dir.serve("db");
    let mut factory = Factory::new(1);
    let notes = [0, 1, 2].map(|author| factory.note(author, TIME, "x"));
    relay.client().publish_all(&notes);
    let ran = dir.ok(&format!("admin --db db banpubkey {} {}", key(0), key(1)));
    assert!(ran.stderr.contains("2 events are being removed"), "{ran:?}");
    eventually("one note is left", || dir.export("db").len() == 1);
    let request = |author| format!(r#""method":"banpubkey","params":["{}"]"#, key(author));
    eventually("both are logged", || [0, 1].iter().all(|it| relay.log().contains(&request(*it))));
}

#[test]
fn overridden_entry_fails_the_command_but_the_others_apply() {
    let relay = PrivateRelay::start();
    let ran =
        relay.run(&format!("unallowpubkey {}", [ALLOWED, LISTED, INVITED].map(key).join(" ")));
    assert!(ran.code == 1 && ran.stderr.contains("entry 2 of 3: nothing changed"), "{ran:?}");
    assert_eq!(
        [ALLOWED, LISTED, INVITED].map(|person| relay.can_read(person)),
        [false, true, false]
    );
}

fn banned(dir: &TestDir, db: &str) -> Vec<Value> {
    let listed = dir.ok(&format!("admin --db {db} listbannedpubkeys"));
    if listed.stdout.trim().is_empty() { Vec::new() } else { listed.json_lines() }
}

#[test]
fn list_on_standard_input_is_applied_whole_or_not_at_all() {
    let dir = test_dir();
    let _relay = dir.serve(&format!("db --set admin.pubkeys={PUBKEY}"));
    let ban = |lines: &[String]| {
        dir.run_with("admin --db db banpubkey - spam", lines.join("\r\n").as_bytes())
    };
    let keys = Vec::from_iter((1..=15_000).map(|nth| format!("{nth:064}")));
    for (at, wrong) in [(2_500, &keys[0][1..]), (14_999, &keys[0][..35]), (14_000, PUBKEY)] {
        let mut lines = keys.clone();
        lines[at] = wrong.to_owned();
        let ran = ban(&lines);
        assert!(ran.code == 1 && ran.stderr.contains(&format!("line {}", at + 1)), "{ran:?}");
        assert_eq!(banned(&dir, "db").len(), 0);
    }
    let ran = ban(&keys);
    assert_eq!((ran.code, &*ran.stdout, ran.stderr.lines().count()), (0, "done\n", 2), "{ran:?}");
    assert!(ran.stderr.starts_with("15000 of 15000 entries: the key is banned"), "{ran:?}");
    assert_eq!(banned(&dir, "db").len(), keys.len());
}

#[test]
fn csv_is_applied_unless_it_also_names_a_reporter() {
    let dir = test_dir();
    let _relay = dir.serve("db");
    let ban = |csv: String| dir.run_with("admin --db db banpubkey -", csv.as_bytes());
    let ran = ban(format!("{},{},ads\n", key(0), key(1)));
    assert!(ran.code == 1 && ran.stderr.contains("line 1 is ambiguous"), "{ran:?}");
    assert_eq!(banned(&dir, "db").len(), 0);
    let ran = ban(format!("\u{feff}pubkey;reason\r\n{};ads\r\n", key(0)));
    assert_eq!(ran.code, 0, "{ran:?}");
    assert_eq!(banned(&dir, "db"), [serde_json::json!({"pubkey": key(0), "reason": "ads"})]);
}

#[test]
fn own_listing_is_applied_with_its_reasons() {
    let dir = test_dir();
    let _from = dir.serve("from");
    let to = dir.serve(&format!("to --set admin.pubkeys={PUBKEY}"));
    for (person, reason) in ["spam", "abuse", ""].into_iter().enumerate() {
        dir.ok(&format!("admin --db from banpubkey {} {reason}", key(person)));
    }
    dir.write("list", dir.ok("admin --db from listbannedpubkeys").stdout);
    let script = format!(r#""$0" admin --url {} banpubkey - < list"#, to.url);
    let mut shell = dir.command_of("sh", "-c");
    shell.args([&script, env!("CARGO_BIN_EXE_zeolite-relay")]).env("ZEOLITE_ADMIN_KEY", SECRET);
    assert_eq!(CommandOutput::of(&mut shell).stdout, "done\n");
    assert_eq!(banned(&dir, "to"), banned(&dir, "from"));
}

#[test]
fn dry_run_of_a_list_prints_one_total() {
    let dir = test_dir();
    let relay = dir.serve("db");
    let mut factory = Factory::new(1);
    relay.client().publish_all(&[0, 1, 2].map(|author| factory.note(author, TIME, "x")));
    let keys = format!("{} {}", key(0), key(1));
    for ran in [
        dir.run(&format!("admin --db db --dry-run banpubkey {keys}")),
        dir.run_with("admin --db db --dry-run banpubkey -", keys.as_bytes()),
    ] {
        assert_eq!((ran.code, &*ran.stdout), (0, "2 events would be removed\n"), "{ran:?}");
    }
    assert_eq!((banned(&dir, "db").len(), dir.export("db").len()), (0, 3));
}

#[cfg(target_os = "linux")]
#[test]
fn long_reason_is_not_copied_for_each_entry() {
    let dir = test_dir();
    let relay = dir.serve("db");
    let keys = Vec::from_iter((1..=1_000).map(|nth| format!("{nth:064x}"))).join(" ");
    dir.ok(&format!("admin --db db banpubkey {keys} {}", "x".repeat(100_000)));
    let peak = zeolite_testkit::peak_memory_bytes(relay.pid()).unwrap();
    assert!(peak < 150 << 20, "{peak}");
}
