//! `admin` with several entries, which the relay saves as one change.

use zeolite_testkit::{Factory, eventually};

use super::fixture::{ALLOWED, INVITED, LISTED, PrivateRelay, key};
use crate::support::{PUBKEY, TIME, admin, test_dir};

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
        assert_eq!(ran.stdout, "done\n".repeat(ENTRIES), "{method}");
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
