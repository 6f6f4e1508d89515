//! `backup DIR --keep N`, with kills, small disks and wrong clocks.

use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::Path;

use zeolite_testkit::{CommandOutput, Factory, TestDir, eventually, skip};

use super::{SIGNAL_DURING_COPY_SHIM, command_with_shim};
use crate::lmdb_pages::DataFile;
use crate::support::{PUBKEY, TIME, sorted, test_dir};

const BACKUP: &str = "backup copies --db store --keep 3";
const MIB: u64 = 1 << 20;

const CLOCK_SHIM: &str = r#"
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t clock, struct timespec *time) {
  int result = syscall(SYS_clock_gettime, clock, time);
  if (clock == CLOCK_REALTIME) time->tv_sec += DAYS * 86400;
  return result;
}
"#;

/// A disk that has `SPACE` bytes for the data files of finished copies.
const DISK_SHIM: &str = r#"
#include <glob.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
int statvfs(const char *path, struct statvfs *disk) {
  glob_t found = {0};
  struct stat file;
  long left = SPACE;
  glob("copies/*/data.mdb", 0, 0, &found);
  for (int at = 0; at < found.gl_pathc; at++) {
    if (!stat(found.gl_pathv[at], &file)) left -= file.st_size;
  }
  *disk = (struct statvfs){ .f_frsize = 1, .f_bavail = left };
  return 0;
}
"#;

fn add_note(dir: &TestDir, db: &str, nth: u64) {
    dir.write_lines("note", &[Factory::new(1).note(0, TIME + nth, "x")]);
    dir.ok(&format!("import note --db {db}"));
}

fn with_copies(count: usize) -> TestDir {
    let dir = test_dir();
    add_note(&dir, "store", 0);
    for _ in 0..count {
        dir.ok(BACKUP);
    }
    dir
}

fn entries(dir: &TestDir) -> Vec<String> {
    let entries = fs::read_dir(dir.path("copies")).expect("a directory");
    sorted(entries.map(|it| it.expect("an entry").file_name().display().to_string()).collect())
}

fn run_on_day(dir: &TestDir, day: i64, line: &str) -> CommandOutput {
    let source = CLOCK_SHIM.replace("DAYS", &day.to_string());
    CommandOutput::of(&mut command_with_shim(dir, &source, line))
}

/// Runs a backup on a disk that holds this many `copies`, and has `spare_bytes` more.
fn back_up_on_disk(dir: &TestDir, copies: u64, spare_bytes: u64, flags: &str) -> CommandOutput {
    let copy_bytes = dir.path("store/data.mdb").metadata().expect("a store").len();
    let source = DISK_SHIM.replace("SPACE", &(copies * copy_bytes + spare_bytes).to_string());
    CommandOutput::of(&mut command_with_shim(dir, &source, &format!("{BACKUP} {flags}")))
}

fn corrupt_store(dir: &TestDir) {
    let mut file = DataFile::of(dir, "store");
    let leaf = file.leaf("log");
    file.page(leaf).fill(0);
    file.write(dir, "store");
}

fn backup_problems(status: &CommandOutput) -> Vec<String> {
    let status = status.json();
    let problems = status["problems"].as_array().expect("a list").iter();
    let conditions = problems.filter_map(|problem| problem["condition"].as_str());
    conditions.filter(|name| name.starts_with("backup")).map(str::to_owned).collect()
}

#[test]
fn newest_copies_are_kept_even_if_the_clock_is_wrong() {
    let dir = test_dir();
    for (nth, day) in [900, 1, 2, -900, 3].into_iter().enumerate() {
        add_note(&dir, "store", nth as u64);
        assert_eq!(run_on_day(&dir, day, BACKUP).code, 0);
    }
    let counts = || {
        let copies = entries(&dir).into_iter();
        Vec::from_iter(copies.map(|name| dir.export(&format!("copies/{name}")).len()))
    };
    assert_eq!(counts(), [4, 2, 3, 5]);
    for day in [4, 5] {
        assert_eq!(run_on_day(&dir, day, BACKUP).code, 0);
    }
    assert_eq!(counts(), [5, 5, 5]);
}

#[test]
fn copy_from_the_future_is_not_restored_unasked_and_is_pruned_in_time() {
    let dir = with_copies(0);
    assert_eq!(run_on_day(&dir, 900, BACKUP).code, 0);
    for restore_code in [1, 1, 0] {
        dir.ok(BACKUP);
        assert_eq!(dir.run("restore copies --db new --dry-run").code, restore_code);
    }
}

#[test]
fn only_its_own_untouched_copies_are_pruned() {
    let dir = with_copies(3);
    let first = entries(&dir);
    fs::rename(dir.path("copies").join(&first[0]), dir.path("copies/backup-for-good")).unwrap();
    add_note(&dir, &format!("copies/{}", first[1]), 1);
    add_note(&dir, "other", 2);
    dir.ok("backup copies --db other --keep 1");
    dir.ok("backup copies/daily-2020-01-01T000000.000 --db store");
    dir.ok("backup copies/backup-2020-01-01T000000.000 --db store");
    dir.write("copies/notes.txt", "");
    let before = entries(&dir);
    dir.ok("backup copies --db store --keep 1");
    let after = entries(&dir);
    assert_eq!(Vec::from_iter(before.iter().filter(|name| !after.contains(name))), [&first[2]]);
    assert_eq!(after.len(), before.len());
}

#[test]
fn corrupt_store_never_displaces_a_good_copy() {
    let dir = with_copies(3);
    let before = entries(&dir);
    corrupt_store(&dir);
    for copies_that_fit in [100, 3] {
        let ran = back_up_on_disk(&dir, copies_that_fit, 4 * MIB, "");
        assert!(ran.code == 1 && ran.stderr.contains("corrupt"), "{ran:?}");
        assert_eq!(entries(&dir), before);
    }
    assert_eq!(dir.run("backup evidence --db store").code, 3);
}

#[test]
fn copies_leave_the_store_space_to_reach_its_limit() {
    // At this limit the file reaches 10 MiB, which includes its present size, and needs 4 MiB more.
    let limit = "--set store.events_bytes_max=8MiB";
    for (fitting, kept, warning) in
        [(5, 3, None), (2, 2, Some("only 2 of 3 copies fit")), (0, 3, Some("even one copy"))]
    {
        let dir = with_copies(2);
        let copy_bytes = dir.path("store/data.mdb").metadata().unwrap().len();
        let ran = back_up_on_disk(&dir, fitting, 14 * MIB - copy_bytes, limit);
        assert_eq!((ran.code, entries(&dir).len()), (0, kept), "{ran:?}");
        assert_eq!(ran.stderr.contains("warning"), warning.is_some(), "{ran:?}");
        assert!(ran.stderr.contains(warning.unwrap_or_default()), "{ran:?}");
        let problems = backup_problems(&dir.run("status --json --db store"));
        assert_eq!(problems, Vec::from_iter(warning.map(|_| "backup_space_low")));
    }
}

/// Makes `copies` a link to a directory with another device number.
fn on_another_device(dir: &TestDir) -> Option<tempfile::TempDir> {
    let device = |path: &Path| Some(path.metadata().ok()?.dev());
    let places = ["/dev/shm", env!("CARGO_TARGET_TMPDIR")].map(Path::new).into_iter();
    let mut others = places.filter(|place| device(place) != device(&dir.path("")));
    let Some(other) = others.find_map(|place| tempfile::tempdir_in(place).ok()) else {
        skip("it needs a second file system, such as /dev/shm");
        return None;
    };
    symlink(other.path(), dir.path("copies")).expect("a link");
    Some(other)
}

#[test]
fn another_device_with_the_same_free_space_is_the_stores_pool() {
    let dir = with_copies(0);
    let Some(_other) = on_another_device(&dir) else { return };
    let copy_bytes = dir.path("store/data.mdb").metadata().unwrap().len();
    for _ in 0..3 {
        let ran =
            back_up_on_disk(&dir, 2, 14 * MIB - copy_bytes, "--set store.events_bytes_max=8MiB");
        assert_eq!(ran.code, 0, "{ran:?}");
    }
    assert_eq!(entries(&dir).len(), 2);
}

#[test]
fn dataset_that_rounds_its_free_space_is_the_stores_pool() {
    for (store_record, copies_record) in [(MIB / 8, 16 * MIB), (16 * MIB, MIB / 8), (4096, MIB)] {
        let dir = with_copies(0);
        let Some(_other) = on_another_device(&dir) else { return };
        let rounded =
            format!("left -= left % (path[0] == 's' ? {store_record} : {copies_record});");
        let source = DISK_SHIM.replace("*disk =", &format!("{rounded} *disk ="));
        let source = source.replace("SPACE", &(3 * MIB + 12_345).to_string());
        let ran = CommandOutput::of(&mut command_with_shim(&dir, &source, BACKUP));
        assert!(ran.code == 1 && ran.stderr.contains("on the same disk"), "{ran:?}");
    }
}

#[test]
fn limit_of_init_leaves_space_for_the_copies_of_the_timer() {
    const DISK_BYTES: u64 = 1300 * MIB;
    let unit = include_str!("../../../../../scripts/deploy/systemd/zeolite-backup.service");
    let (_, keep) = unit.lines().find_map(|line| line.split_once("--keep ")).unwrap();
    let dir = with_copies(0);
    let disk = |bytes: u64| DISK_SHIM.replace("SPACE", &bytes.to_string());
    let line =
        format!("init public --config a.toml --db store --domain a.example --owner {PUBKEY}");
    assert_eq!(CommandOutput::of(&mut command_with_shim(&dir, &disk(DISK_BYTES), &line)).code, 0);
    let config = fs::read_to_string(dir.path("a.toml")).unwrap();
    let limit = config.lines().find_map(|line| line.strip_prefix("events_bytes_max = \""));
    let limit_mib: u64 = limit.unwrap().trim_end_matches(" MiB\"").parse().unwrap();
    let full_bytes = limit_mib * MIB / 4 * 5;

    // Each copy takes as much space as one of a full store, and the store needs space to get that full.
    let source = disk(DISK_BYTES - full_bytes).replace("file.st_size", &full_bytes.to_string());
    let line = format!("backup copies --keep {keep} --config a.toml");
    let mut backup = command_with_shim(&dir, &source, &line);
    for _ in 0..=keep.parse().unwrap() {
        let ran = CommandOutput::of(&mut backup);
        assert!(ran.code == 0 && !ran.stderr.contains("warning"), "{ran:?}");
    }
    assert_eq!(entries(&dir).len().to_string(), keep);
}

/// The disk has space for two copies, and reports freed space only at the third attempt.
#[test]
fn another_disk_is_pruned_to_fit_and_only_once_if_it_frees_space_late() {
    let dir = with_copies(0);
    let Some(_other) = on_another_device(&dir) else { return };
    for _ in 0..2 {
        dir.ok(BACKUP);
    }
    let before = entries(&dir);
    let copy_bytes = dir.path("store/data.mdb").metadata().unwrap().len();
    let late = r#"
      static long reported = -1, calls;
      if (strstr(path, "store")) left = 1L << 40;
      else if (reported >= 0 && left > reported && ++calls < 3) left = reported;
      else reported = left;
      *disk ="#;
    let source = format!("#include <string.h>\n{}", DISK_SHIM.replace("*disk =", late));
    let source = source.replace("SPACE", &(2 * copy_bytes + 1).to_string());
    let ran = CommandOutput::of(&mut command_with_shim(&dir, &source, BACKUP));
    assert!(ran.code == 0 && ran.stderr.contains("only 2 of 3 copies fit"), "{ran:?}");
    let after = entries(&dir);
    assert!(after.len() == 2 && after[0] == before[1], "{after:?}");
}

#[test]
fn network_disk_that_always_reports_no_space_keeps_its_copies() {
    let dir = with_copies(0);
    let Some(_other) = on_another_device(&dir) else { return };
    let source = DISK_SHIM.replace(".f_bavail = left", r#".f_bavail = path[0] == 's' ? SPACE : 0"#);
    let mut command = command_with_shim(&dir, &source.replace("SPACE", "1L << 40"), BACKUP);
    for _ in 0..4 {
        assert_eq!(CommandOutput::of(&mut command).code, 0);
    }
    assert_eq!(entries(&dir).len(), 3);
}

#[test]
fn full_disk_costs_older_copies_only_if_that_makes_the_backup_fit() {
    let dir = with_copies(3);
    let before = entries(&dir);
    let ran = back_up_on_disk(&dir, 1, 4 * MIB, "");
    assert!(ran.code == 1 && ran.stderr.contains("the disk is full"), "{ran:?}");
    assert_eq!(entries(&dir), before);
    assert_eq!(back_up_on_disk(&dir, 3, 4 * MIB, "").code, 0);
    let after = entries(&dir);
    assert!(after.len() == 2 && after[0] == before[2], "{after:?}");
}

#[test]
fn concurrent_run_changes_nothing() {
    let dir = with_copies(3);
    let before = entries(&dir);
    let running = File::open(dir.path("copies")).unwrap();
    running.lock().unwrap();
    let ran = dir.run(BACKUP);
    assert!(ran.code == 1 && ran.stderr.contains("another backup"), "{ran:?}");
    assert_eq!(entries(&dir), before);
}

#[test]
fn killed_run_is_a_problem_until_the_next_run_cleans_up() {
    let dir = with_copies(1);
    let _relay = dir.serve("store");
    let problems = || backup_problems(&dir.run("status --json --db store"));
    let source =
        SIGNAL_DURING_COPY_SHIM.replace("copy/{,*/}", "copies/*/*/").replace("SIGNAL", "SIGKILL");
    assert_eq!(command_with_shim(&dir, &source, BACKUP).status().unwrap().code(), None);
    assert_eq!(entries(&dir).len(), 2);
    eventually("the kill is reported", || problems() == ["backup_failed"]);
    dir.ok(BACKUP);
    let after = entries(&dir);
    assert!(after.len() == 2 && after.iter().all(|name| name.starts_with("backup-")), "{after:?}");
    eventually("the problem is resolved", || problems().is_empty());
}

#[test]
fn failure_is_reported_without_a_relay_and_despite_another_schedule() {
    let dir = with_copies(0);
    dir.write("copies", "not a directory");
    assert_eq!(dir.run(BACKUP).code, 1);
    dir.ok("backup elsewhere --db store --keep 1");
    let status = dir.run("status --db store").stdout;
    assert!(status.contains("copies failed: ") && status.contains("[backup_failed]"), "{status}");
}

#[test]
fn weekly_backup_is_overdue_only_after_it_misses_a_week() {
    let dir = with_copies(1);
    assert_eq!(run_on_day(&dir, 7, BACKUP).code, 0);
    for (day, expected) in [(15, &[][..]), (18, &["backup_overdue"])] {
        assert_eq!(backup_problems(&run_on_day(&dir, day, "status --json --db store")), expected);
    }
}
