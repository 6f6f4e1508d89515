//! Simulates low memory and full or slow disks, using `LD_PRELOAD` shims.

use std::os::unix::net::UnixDatagram;
use std::process::Command;

use zeolite_store::{FORMAT_VERSION, format_of};
use zeolite_testkit::{CommandOutput, PATIENCE, RelayProcess, TestDir, uninterrupted};

use crate::released_stores::released_store;

mod address_space;
mod installed_service;
mod many_cores;
mod scheduled_backups;
#[cfg(feature = "search")]
mod search_index;
mod stalled_backups;
mod swaps;

const SERVE: &str = "--listen 127.0.0.1:0 --db store";

/// Large allocations fail once the store is open.
const NO_MEMORY_SHIM: &str = r#"
#include <unistd.h>
void *__libc_malloc(size_t bytes);
void *malloc(size_t bytes) {
  return bytes > 1 << 20 && access("store/lock.mdb", F_OK) == 0 ? 0 : __libc_malloc(bytes);
}
"#;

const NO_ADDRESS_SPACE_SHIM: &str = r#"
#include <errno.h>
#include <sys/syscall.h>
#include <unistd.h>
long mmap(long at, size_t bytes, int protection, int flags, int fd, long offset) {
  if (fd >= 0) { errno = ENOMEM; return -1; }
  return syscall(SYS_mmap, at, bytes, protection, flags, fd, offset);
}
"#;

const SMALL_DISK_SHIM: &str = r#"
#include <sys/statvfs.h>
int statvfs(const char *path, struct statvfs *disk) {
  *disk = (struct statvfs){ .f_frsize = 4096, .f_bavail = 10 };
  return 0;
}
"#;

/// The disk is full when `moderation.json` is copied.
const FULL_AFTER_EVENTS: &str = r#"
#include <errno.h>
#include <glob.h>
int fsync(int fd) {
  glob_t found;
  if (glob("copy/{,*/*/}moderation.json", GLOB_BRACE, 0, &found) == 0) { errno = ENOSPC; return -1; }
  return 0;
}
"#;

/// Only the store's own disk is full.
const FULL_STORE_DISK_SHIM: &str = r#"
#include <errno.h>
#include <string.h>
#include <sys/statvfs.h>
int statvfs(const char *path, struct statvfs *disk) {
  *disk = (struct statvfs){ .f_frsize = 4096, .f_bavail = strstr(path, "store") ? 0 : 1 << 20 };
  return 0;
}
int fdatasync(int fd) { errno = ENOSPC; return -1; }
"#;

/// Stalls commits, while using a little CPU time, for as long as the file `slow` exists.
const SLOW_COMMITS_SHIM: &str = r#"
#include <unistd.h>
int fdatasync(int fd) {
  while (access("slow", F_OK) == 0) usleep(200);
  return 0;
}
"#;

/// Raises `SIGNAL` at the first fsync after the copy's data file appears, then blocks forever.
const SIGNAL_DURING_COPY_SHIM: &str = r#"
#include <glob.h>
#include <signal.h>
#include <unistd.h>
int fsync(int fd) {
  glob_t found;
  if (glob("copy/{,*/}data.mdb", GLOB_BRACE, 0, &found)) return 0;
  kill(getpid(), SIGNAL);
  for (;;) pause();
}
int fdatasync(int fd) { return fsync(fd); }
"#;

/// Compiles the C code in `source`, and returns a command that loads it with `LD_PRELOAD`.
fn command_with_shim(dir: &TestDir, source: &str, line: &str) -> Command {
    dir.write("machine.c", source);
    let status = dir.command_of("cc", "-shared -fPIC -o machine.so machine.c").status();
    assert!(status.expect("a C compiler").success());
    let mut command = dir.command(line);
    command.env("LD_PRELOAD", dir.path("machine.so"));
    command
}

#[track_caller]
fn assert_fails_cleanly(dir: &TestDir, source: &str, line: &str, cause: &str) {
    let ran = CommandOutput::of(&mut command_with_shim(dir, source, line));
    assert!(ran.code == 1 && ran.stderr.matches(cause).count() == 1, "{ran:?}");
    assert!(!ran.stderr.contains("damage") && !dir.path("store/crashed").exists(), "{ran:?}");
}

#[test]
fn out_of_memory_is_not_reported_as_corruption() {
    for source in [NO_MEMORY_SHIM, NO_ADDRESS_SPACE_SHIM] {
        for line in [SERVE, "check --db store"] {
            assert_fails_cleanly(&released_store(FORMAT_VERSION), source, line, "out of memory");
        }
    }
}

#[test]
fn low_disk_space_is_detected_before_migration_or_copy() {
    let dir = released_store(8);
    for line in [SERVE, "backup copy --db store", "compact copy --db store"] {
        assert_fails_cleanly(&dir, SMALL_DISK_SHIM, line, "0 MiB are free");
        assert!(!dir.path("copy").exists(), "{line}");
    }
    assert_eq!(format_of(&dir.path("store")).unwrap(), Some(8));
}

#[test]
fn copy_is_removed_if_disk_fills_while_copying_moderation_file() {
    for (command, cause) in [("backup", "the disk is full"), ("repair", "needs about 1 MiB")] {
        let dir = released_store(FORMAT_VERSION);
        assert_fails_cleanly(&dir, FULL_AFTER_EVENTS, &format!("{command} copy --db store"), cause);
        assert!(!dir.path("copy").exists());
    }
}

#[test]
fn backup_fails_if_it_would_use_up_the_disk_reserve() {
    let dir = released_store(FORMAT_VERSION);
    let two_mebibytes = SMALL_DISK_SHIM.replace("= 10", "= 512");
    assert_fails_cleanly(&dir, &two_mebibytes, "backup copy --db store", "on the same disk");
}

#[test]
fn interrupted_copy_is_removed_and_killed_copy_does_not_open() {
    for command in ["backup", "compact", "repair"] {
        let dir = released_store(FORMAT_VERSION);
        let run_until = |signal| {
            let source = SIGNAL_DURING_COPY_SHIM.replace("SIGNAL", signal);
            let line = format!("{command} copy --db store");
            command_with_shim(&dir, &source, &line).output().unwrap().status.code()
        };
        assert_eq!(run_until("SIGTERM"), Some(130), "{command}");
        assert!(!dir.path("copy").exists(), "{command}");
        assert_eq!(run_until("SIGKILL"), None, "{command}");
        let served = RelayProcess::try_start(&mut dir.command("--listen 127.0.0.1:0 --db copy"));
        assert!(served.is_err_and(|log| log.contains("unfinished")), "{command}");
    }
}

#[test]
fn interrupted_copy_leaves_the_files_of_others() {
    let source = SIGNAL_DURING_COPY_SHIM.replace(
        "kill(getpid(), SIGNAL)",
        r#"symlink("x", "copy/theirs"); kill(getpid(), SIGTERM)"#,
    );
    for command in ["backup", "compact", "repair"] {
        let dir = released_store(FORMAT_VERSION);
        let line = format!("{command} copy --db store");
        assert_eq!(CommandOutput::of(&mut command_with_shim(&dir, &source, &line)).code, 130);
        let left = std::fs::read_dir(dir.path("copy")).unwrap().map(|it| it.unwrap().file_name());
        assert_eq!(Vec::from_iter(left), ["theirs"], "{command}");
    }
}

#[test]
fn long_migration_extends_systemd_timeout_until_ready() {
    let dir = released_store(8);
    dir.write("slow", "");
    let systemd = UnixDatagram::bind(dir.path("notify")).unwrap();
    systemd.set_read_timeout(Some(PATIENCE)).unwrap();
    let receive = || {
        let mut message = [0; 64];
        let length = uninterrupted(|| systemd.recv(&mut message)).unwrap();
        String::from_utf8_lossy(&message[..length]).into_owned()
    };
    let is_extension = |message: &String| message.starts_with("EXTEND_TIMEOUT_USEC=");
    let mut command = command_with_shim(&dir, SLOW_COMMITS_SHIM, SERVE);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let first = [receive(), receive()];
            std::fs::remove_file(dir.path("slow")).unwrap();
            assert!(first.iter().all(is_extension), "{first:?}");
            let next = std::iter::repeat_with(receive).find(|message| !is_extension(message));
            assert_eq!(next.unwrap(), "READY=1");
        });
        RelayProcess::start(command.env("NOTIFY_SOCKET", "notify"));
    });
}

#[test]
fn store_on_a_full_disk_is_compacted_to_another() {
    let dir = released_store(FORMAT_VERSION);
    let ran = CommandOutput::of(&mut command_with_shim(
        &dir,
        FULL_STORE_DISK_SHIM,
        "compact copy --db store",
    ));
    assert_eq!(ran.code, 0, "{ran:?}");
    assert_eq!(dir.export("copy"), dir.export("store"));
}
