//! Kills `restore` and `--in-place`, or fills their disk, at each step that changes the directory.

use std::fs;

use serde_json::json;
use zeolite_testkit::{CommandOutput, Factory, TestDir};

use super::{SMALL_DISK_SHIM, assert_fails_cleanly, command_with_shim};
use crate::support::{PUBKEY, TIME, test_dir};

/// At the call numbered `FAIL_AT`, dies if `KILL` is set, and otherwise reports a full disk.
const FAIL_AT_SHIM: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdlib.h>
#include <unistd.h>
static int fails(void) {
  static int calls;
  if (++calls != atoi(getenv("FAIL_AT"))) return 0;
  close(creat("failed", 0600));
  if (getenv("KILL")) raise(SIGKILL);
  errno = ENOSPC;
  return 1;
}
int fsync(int fd) { return -fails(); }
int rename(const char *from, const char *to) {
  int (*real)(const char *, const char *) = dlsym(RTLD_NEXT, "rename");
  return fails() ? -1 : real(from, to);
}
"#;

/// A backup with one note, of a `template` store that has since swapped it for another and a ban.
fn fixture() -> TestDir {
    let dir = test_dir();
    for time in [TIME, TIME + 1] {
        dir.write_lines("note.ndjson", &[Factory::new(1).note(0, time, "")]);
        dir.ok("import note.ndjson --db template");
        if time == TIME {
            dir.ok("backup backup --db template");
        }
    }
    dir.ok(&format!("delete --db template {}", json!({"until": TIME})));
    dir.write(
        "template/moderation.json",
        json!({"banned_pubkeys": [{"what": PUBKEY}]}).to_string(),
    );
    dir
}

#[track_caller]
fn assert_whole(dir: &TestDir, events: &[usize]) {
    assert!(events.contains(&dir.export("store").len()));
    assert!(
        fs::read_to_string(dir.path("store/moderation.json")).expect("a file").contains(PUBKEY)
    );
}

fn fail_at_each_step(command: &str, events_after: usize, fault: &str) {
    let dir = fixture();
    let line = format!("{command} --db store");
    let mut faulty = command_with_shim(&dir, FAIL_AT_SHIM, &line);
    for step in 1.. {
        assert!(dir.command_of("cp", "-r template store").status().expect("cp runs").success());
        let status = faulty
            .env("FAIL_AT", step.to_string())
            .env(fault, "1")
            .output()
            .expect("it runs")
            .status;
        if fs::remove_file(dir.path("failed")).is_err() {
            assert!(status.success() && step > 8, "{command} has only {step} steps");
            return;
        }
        let possible = if status.success() { [events_after; 2] } else { [1, events_after] };
        assert_whole(&dir, &possible);
        let rerun = CommandOutput::of(&mut dir.command(&line));
        assert_eq!(rerun.code, 0, "step {step}: {rerun:?}");
        assert_whole(&dir, &[events_after]);
        assert!(!dir.path("store/swap-unfinished").exists());
        fs::remove_dir_all(dir.path("store")).expect("it is ours");
    }
}

#[test]
fn killed_restore_leaves_the_old_store_or_the_new_one() {
    fail_at_each_step("restore backup", 2, "KILL");
}

#[test]
fn restore_on_a_filling_disk_leaves_the_old_store_or_the_new_one() {
    fail_at_each_step("restore backup", 2, "FULL");
}

#[test]
fn killed_repair_or_compaction_leaves_a_whole_store() {
    fail_at_each_step("repair --in-place", 1, "KILL");
    fail_at_each_step("compact --in-place", 1, "KILL");
}

#[test]
fn restore_that_cannot_fit_fails_before_it_copies() {
    let dir = fixture();
    let one_page = SMALL_DISK_SHIM.replace("= 10", "= 1");
    assert_fails_cleanly(&dir, &one_page, "restore backup --db store", "needs at least");
    assert!(!dir.path("store").exists());
}
