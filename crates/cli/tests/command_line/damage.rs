//! Damaged files: nothing dies of them, nothing wrong is given, and what is readable can be saved.

use std::collections::HashSet;
use std::fs;

use rand::{Rng, RngExt};
use zeolite_testkit::{Factory, TestDir, TestRng, run_seeds};

use crate::support::{TIME, test_dir};

const EVENTS: usize = 1_500;
const PAGE: usize = 4_096;

/// A store with short and long events, most of them in the indexes.
fn filled(dir: &TestDir) -> (Vec<u8>, HashSet<String>) {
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

/// Damages one page, or a larger part. Gives how many events may be lost by that.
fn damage(rng: &mut TestRng, data: &mut Vec<u8>) -> usize {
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

/// Every command ends by itself: `check` with findings, if there are any. No command returns an
/// event that is not one of the originals. The events saved from the damaged file make a new store.
#[test]
fn damaged_stores_give_nothing_wrong_and_can_be_saved() {
    let dir = test_dir();
    let (data, originals) = filled(&dir);
    run_seeds("damaged_stores_give_nothing_wrong_and_can_be_saved", 40, |rng| {
        let mut data = data.clone();
        let lost_max = damage(rng, &mut data);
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
        let saved = dir.ok(&format!("export --salvage --db {name}")).stdout;
        let saved: HashSet<_> = saved.lines().map(str::to_owned).collect();
        assert!(saved.is_subset(&originals));
        let lost = EVENTS - saved.len();
        assert!(lost <= lost_max, "{lost} events are lost");
        fs::remove_dir_all(dir.path(&name)).expect("the directory is ours");
    });
}

/// One wrong bit in one event: the others are returned, and the damage is reported.
#[test]
fn events_with_a_wrong_bit_are_left_out() {
    let dir = test_dir();
    let events: Vec<_> =
        ["pay 100", "pay 200"].map(|text| Factory::unsigned(8).note(0, 1, text)).into();
    dir.write_lines("events.ndjson", &events);
    dir.ok("import --no-verify events.ndjson --db store");
    let mut data = fs::read(dir.path("store/data.mdb")).expect("a file");
    let places: Vec<_> = (0..data.len()).filter(|at| data[*at..].starts_with(b"pay 100")).collect();
    places.iter().for_each(|at| data[at + 4] = b'9');
    dir.write("store/data.mdb", &data);
    for line in ["scan {}", "export", "export --salvage"] {
        let ran = dir.run(&format!("{line} --db store"));
        assert_eq!(ran.stdout.lines().count(), 1, "{line}");
        assert!(ran.stdout.contains("pay 200"), "{line}");
        assert_eq!(ran.code, if line == "export --salvage" { 0 } else { 3 });
    }
    let check = dir.run("check --db store");
    assert_eq!(check.code, 3);
    assert!(check.stdout.contains("event 1: its checksum is wrong"), "{}", check.stdout);
}
