//! Corrupt stores: commands fail cleanly, never return wrong data, and recover what is readable.

use std::collections::HashSet;
use std::fs;
use std::net::TcpStream;
use std::process::Stdio;
use std::time::{Duration, Instant};

use rand::{Rng, RngExt};
use serde_json::json;
use zeolite_testkit::{
    CommandOutput, Factory, PATIENCE, RelayProcess, TestDir, TestRng, eventually, for_seeds,
};

use crate::lmdb_pages::{DataFile, PAGE};
use crate::repair::all_files;
use crate::support::{TIME, test_dir};

const EVENTS: usize = 1_500;

/// Fills a store with short and long events. Returns its data file and the exported events.
fn populate_store(dir: &TestDir) -> (Vec<u8>, HashSet<String>) {
    let mut factory = Factory::unsigned(7);
    let events: Vec<_> = (0..EVENTS)
        .map(|n| {
            let content = ".".repeat(if n % 9 == 0 { 3_000 } else { n % 400 });
            factory.note(n % 20, TIME + n as u64, &content)
        })
        .collect();
    dir.write_lines("events.ndjson", &events);
    dir.ok("import --no-verify events.ndjson --db store");
    let data = fs::read(dir.path("store/data.mdb")).expect("a file");
    (data, dir.export("store").into_iter().collect())
}

/// Randomly corrupts or truncates the file. Returns the maximum number of events that may be lost.
fn corrupt(rng: &mut TestRng, data: &mut Vec<u8>) -> usize {
    let pages = data.len() / PAGE;
    let page = rng.random_range(0..pages) * PAGE;
    match rng.random_range(0..8) {
        0 => data.truncate(data.len() / 2 / PAGE * PAGE),
        1 => data.truncate(rng.random_range(0..data.len())),
        2 => data[..2 * PAGE].fill(0),
        3 => {
            data[page..page + PAGE].fill(0);
            return 30;
        }
        4 => {
            rng.fill_bytes(&mut data[page..page + PAGE]);
            return 30;
        }
        5 => {
            let other = rng.random_range(0..pages) * PAGE;
            data.copy_within(other..other + PAGE, page);
            return 30;
        }
        _ => {
            data[page + rng.random_range(0..PAGE)] ^= 1 << rng.random_range(0..8);
            return 1;
        }
    }
    EVENTS
}

/// Every command must terminate, and return only original events. `repair` must build a valid store
/// from everything that `export --salvage` recovers.
#[test]
fn corrupt_store_returns_no_wrong_events_and_can_be_repaired() {
    let dir = test_dir();
    let (data, originals) = populate_store(&dir);
    for_seeds(40, |rng| {
        let mut data = data.clone();
        let lost_max = corrupt(rng, &mut data);
        let name = format!("damaged-{}", rng.random::<u64>());
        fs::create_dir(dir.path(&name)).expect("a directory");
        let restore = || dir.write(&format!("{name}/data.mdb"), &data);
        restore();
        let check = dir.run(&format!("check --db {name}"));
        assert!([0, 1, 3].contains(&check.code), "{} {}", check.code, check.stderr);
        for line in ["export", "scan {}"] {
            let given = dir.run(&format!("{line} --db {name}"));
            assert!(given.stdout.lines().all(|event| originals.contains(event)), "{line}");
        }
        dir.run(&format!("import --no-verify --db {name}"));
        restore();
        let salvage = dir.run(&format!("export --salvage --db {name}"));
        let saved: HashSet<_> = salvage.stdout.lines().map(str::to_owned).collect();
        assert!(saved.is_subset(&originals));
        let lost = EVENTS - saved.len();
        assert!(lost <= lost_max, "{lost} events are lost");
        assert!(salvage.code == 3 || (salvage.code == 0 && lost == 0), "{}", salvage.stderr);

        let before = all_files(&dir.path(&name));
        let repaired = dir.run(&format!("repair repaired --db {name}"));
        assert!(all_files(&dir.path(&name)) == before, "the damaged store was changed");
        if data.is_empty() {
            assert_eq!(repaired.code, 1, "{repaired:?}");
        } else {
            assert!(repaired.code == 3 || (repaired.code == 0 && lost == 0), "{repaired:?}");
            assert_eq!(dir.export("repaired").into_iter().collect::<HashSet<_>>(), saved);
            dir.ok("check --db repaired");
            fs::remove_dir_all(dir.path("repaired")).expect("the directory is ours");
        }
        fs::remove_dir_all(dir.path(&name)).expect("the directory is ours");
    });
}

/// Setting a node's duplicates flag crashes LMDB while the output is blocked on a full pipe.
#[test]
fn export_that_crashes_writes_only_whole_lines() {
    let dir = test_dir();
    let (data, originals) = populate_store(&dir);
    let mut file = DataFile(data);
    let node = file.nodes(file.leaf("log"))[0];
    file.0[node + 4] |= 4;
    file.write(&dir, "store");
    // Repeat, because the crash may happen before anything has been written.
    for _ in 0..8 {
        let mut command = dir.command("export --db store");
        let export = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        std::thread::sleep(Duration::from_millis(150));
        let output = CommandOutput::from(export.wait_with_output().unwrap());
        assert!(output.code == 1 && output.stderr.contains("was ended"), "{}", output.stderr);
        assert_eq!(output.stdout.lines().find(|line| !originals.contains(*line)), None);
    }
}

#[test]
fn event_with_flipped_bit_is_skipped_and_reported() {
    let dir = test_dir();
    let events: Vec<_> =
        ["pay 100", "pay 200"].map(|text| Factory::unsigned(8).note(0, 1, text)).into();
    dir.write_lines("events.ndjson", &events);
    dir.ok("import --no-verify events.ndjson --db store");
    let mut data = fs::read(dir.path("store/data.mdb")).expect("a file");
    let places: Vec<_> = (0..data.len()).filter(|at| data[*at..].starts_with(b"pay 100")).collect();
    places.iter().for_each(|at| data[at + 4] = b'9');
    dir.write("store/data.mdb", &data);
    for line in ["scan {}", "export", "export --salvage", "export --cursor cursor"] {
        let ran = dir.run(&format!("{line} --db store"));
        assert_eq!(ran.stdout.lines().count(), 1, "{line}");
        assert!(ran.stdout.contains("pay 200"), "{line}");
        assert_eq!(ran.code, 3, "{line}");
    }
    let check = dir.run("check --db store");
    assert_eq!(check.code, 3);
    assert!(check.stdout.contains("event 1: its checksum is wrong"), "{}", check.stdout);
}

#[test]
fn request_to_vanish_skips_a_corrupt_record_and_removes_the_other_events() {
    let dir = test_dir();
    let mut factory = Factory::unsigned(8);
    let notes = ["older", "corrupt me", "newer"].into_iter().zip(TIME..);
    let notes: Vec<_> = notes.map(|(text, time)| factory.note(0, time, text)).collect();
    dir.write_lines("notes", &notes);
    dir.ok("import --no-verify notes --db store");
    // Without tags, the content directly follows the length of the tag section.
    let mut file = DataFile::of(&dir, "store");
    let content = file.0.windows(10).position(|bytes| bytes == b"corrupt me").expect("a record");
    file.0[content - 1] = u8::MAX;
    file.write(&dir, "store");

    let request = factory.draft(0).kind(62).at(TIME + 9).tag(&["relay", "ALL_RELAYS"]).build();
    dir.write_lines("request", std::slice::from_ref(&request));
    dir.ok("import --no-verify request --db store");
    assert_eq!(dir.run("export --db store").json_lines(), [request]);
}

/// Whether a query returns either all events or `CLOSED`, rather than a partial result and `EOSE`.
fn returns_all_or_fails(relay: &RelayProcess) -> bool {
    let mut client = relay.client();
    client.send(&json!(["REQ", "all", {"kinds": [1], "limit": EVENTS}]));
    let mut events = 0;
    loop {
        match client.recv()[0].as_str() {
            Some("EVENT") => events += 1,
            Some("EOSE") => return events == EVENTS,
            other => return other == Some("CLOSED"),
        }
    }
}

#[test]
fn page_with_a_wrong_number_is_reported_and_stops_writes() {
    let dir = test_dir();
    let (data, originals) = populate_store(&dir);
    let intact = DataFile(data);
    let pages = [intact.catalog(), intact.leaf("log"), intact.root("index_runs")];
    let mut files = Vec::new();
    for (page, bit) in pages.into_iter().zip([1, 2, 4]) {
        let mut file = DataFile(intact.0.clone());
        file.page(page)[0] ^= bit;
        files.push((page, file));
    }
    // Simulate a misdirected write, by copying one page over another.
    let (leaf, mut file) = (intact.leaf("log"), DataFile(intact.0.clone()));
    let other = intact.leaf("timeline_runs") * PAGE;
    file.0.copy_within(other..other + PAGE, leaf * PAGE);
    files.push((leaf, file));

    for (number, (page, file)) in files.into_iter().enumerate() {
        let db = format!("damaged-{number}");
        file.write(&dir, &db);
        let named = format!("page {page} of data.mdb is damaged");
        let relay = dir.serve(&format!("{db} --set search.enabled=false"));
        assert!(returns_all_or_fails(&relay), "{db}");
        let health = relay.get("/health", "");
        assert!(health.contains(" 503 ") && health.contains(&named), "{db}: {health}");
        let note = Factory::new(1).note(0, TIME, "new");
        assert!(!relay.client().try_publish(&note).unwrap().0, "{db}");
        drop(relay);
        assert!(DataFile::of(&dir, &db).0.starts_with(&file.0), "{db} was written to");
        let exported = dir.run(&format!("export --db {db}"));
        assert!(exported.code != 0 || exported.stdout.lines().count() == EVENTS, "{db}");
        let check = dir.run(&format!("check --db {db}"));
        assert!(check.code == 3 && check.stdout.contains(&named), "{db}: {check:?}");
        assert!(check.stderr.contains("zeolite-relay repair"), "{check:?}");
        dir.run(&format!("repair {db}-new --db {db}"));
        let lost = originals.len() - dir.export(&format!("{db}-new")).len();
        assert!(lost <= if number < pages.len() { 0 } else { 30 }, "{db}: {lost}");
    }
}

#[test]
fn check_detects_corruption_in_pages_that_no_query_reads() {
    let dir = test_dir();
    let intact = DataFile(populate_store(&dir).0);
    for page in [intact.free_list(), intact.root("meta"), intact.root("sums")] {
        let mut file = DataFile(intact.0.clone());
        file.page(page)[0] ^= 1;
        file.write(&dir, "store");
        let check = dir.run("check --db store");
        assert!(check.code == 3 && check.stdout.contains(&format!("page {page} ")), "{check:?}");
    }
}

/// Runs a relay that is expected to exit. Returns its exit code (`None` if killed) and its log.
fn serve_until_exit(dir: &TestDir) -> (Option<i32>, String) {
    let log = fs::File::create(dir.path("log")).expect("a file");
    let mut command = dir.command("serve --listen 127.0.0.1:0 --db store");
    let mut relay = command.stderr(log).spawn().expect("the program runs");
    let start = Instant::now();
    while relay.try_wait().expect("a child").is_none() && start.elapsed() < PATIENCE {
        std::thread::sleep(Duration::from_millis(10));
    }
    _ = relay.kill();
    let status = relay.wait().expect("a child");
    (status.code(), fs::read_to_string(dir.path("log")).expect("a file"))
}

#[track_caller]
fn assert_start_fails_permanently(dir: &TestDir) {
    let (code, log) = serve_until_exit(dir);
    assert!(code == Some(3) && log.contains("zeolite-relay repair --in-place"), "{code:?}: {log}");
    assert!(!log.contains("listening") && !log.contains("was ended"), "{log}");
    let unit = include_str!("../../../../scripts/deploy/systemd/zeolite-relay.service");
    let codes = unit.lines().find_map(|line| line.strip_prefix("RestartPreventExitStatus="));
    assert!(codes.is_some_and(|codes| codes.split(' ').any(|code| code == "3")));
}

/// The search indexer's log scan triggers the crash: a bogus duplicates flag makes LMDB segfault.
#[cfg(feature = "search")]
#[test]
fn crash_on_corruption_blocks_startup_until_store_is_restored() {
    let dir = test_dir();
    let intact = DataFile(populate_store(&dir).0);
    let mut file = DataFile(intact.0.clone());
    let node = file.nodes(file.leaf("log"))[0];
    file.0[node + 4] |= 4;
    file.write(&dir, "store");
    let (code, log) = serve_until_exit(&dir);
    assert!(code.is_none() && log.contains("was ended"), "{code:?}: {log}");
    assert_start_fails_permanently(&dir);
    assert_start_fails_permanently(&dir);

    assert_eq!(dir.ok("repair new --db store").count("events kept"), EVENTS as u64);
    assert!(!dir.serve("new").log().contains("crashed"));
    intact.write(&dir, "store");
    assert!(dir.serve("store").log().contains("the store is intact"));
    assert!(!dir.serve("store").log().contains("crashed"));
}

#[test]
fn startup_fails_permanently_if_store_is_too_corrupt_to_open() {
    let dir = test_dir();
    let intact = DataFile(populate_store(&dir).0);
    DataFile(intact.0[..intact.0.len() / 8].to_vec()).write(&dir, "store");
    assert_start_fails_permanently(&dir);
    let mut file = DataFile(intact.0.clone());
    file.page(intact.root("log"))[0] ^= 1;
    file.write(&dir, "store");
    assert_start_fails_permanently(&dir);
    fs::remove_file(dir.path("store/crashed")).unwrap();
    // Overwrite the table catalog. The store must not be mistaken for a new, empty one.
    let mut file = DataFile(intact.0.clone());
    let other = intact.leaf("log") * PAGE;
    file.0.copy_within(other..other + PAGE, intact.catalog() * PAGE);
    file.write(&dir, "store");
    assert_start_fails_permanently(&dir);
}

#[test]
fn intact_store_restarts_and_is_checked_after_crash_but_not_after_sigkill() {
    let dir = test_dir();
    populate_store(&dir);
    for (signal, is_checked) in [("KILL", false), ("ABRT", true)] {
        let mut relay = dir.serve("store");
        relay.signal(signal);
        eventually("the relay has ended", || TcpStream::connect(relay.addr).is_err());
        assert_eq!(relay.wait().code(), None);
        let relay = dir.serve("store");
        assert_eq!(relay.log().contains("the store is checked first"), is_checked, "{signal}");
        assert!(relay.get("/health", "").contains(" 200 "));
    }
}
