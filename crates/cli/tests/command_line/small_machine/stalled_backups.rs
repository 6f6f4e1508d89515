//! A backup whose destination stalls, while it keeps the store from reusing its pages.

use std::process::{Child, Stdio};

use zeolite_testkit::{CommandOutput, Factory, RelayProcess, TestDir, eventually};

use super::{SERVE, command_with_shim};
use crate::support::{TIME, test_dir};

/// A copy's second write blocks for ever. Once `short` exists, the disk is nearly full, and once `full`
/// exists, no file can grow.
const SHIM: &str = r#"
#include <errno.h>
#include <fcntl.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>
ssize_t write(int fd, const void *bytes, size_t count) {
  struct stat file, copy;
  fstat(fd, &file);
  int is_copy = !stat("copy/backup-unfinished/data.mdb", &copy) && copy.st_ino == file.st_ino;
  if (!is_copy || !S_ISREG(file.st_mode) || !file.st_size) return syscall(SYS_write, fd, bytes, count);
  close(creat("stalled", 0600));
  for (;;) pause();
}
int statvfs(const char *path, struct statvfs *disk) {
  *disk = (struct statvfs){ .f_frsize = 4096, .f_bavail = access("short", F_OK) ? 999999 : 99 };
  return 0;
}
static int is_refused(int fd, off_t end) {
  struct stat file;
  if (access("full", F_OK) || fstat(fd, &file) || !S_ISREG(file.st_mode)) return 0;
  return end > file.st_size && (errno = ENOSPC);
}
ssize_t pwrite(int fd, const void *bytes, size_t count, off_t at) {
  return is_refused(fd, at + count) ? -1 : syscall(SYS_pwrite64, fd, bytes, count, at);
}
ssize_t writev(int fd, const struct iovec *parts, int count) {
  off_t end = lseek(fd, 0, SEEK_CUR);
  for (int at = 0; at < count; at++) end += parts[at].iov_len;
  return is_refused(fd, end) ? -1 : syscall(SYS_writev, fd, parts, count);
}
"#;

/// A backup that holds its snapshot. It is killed on drop.
struct StalledBackup(Option<Child>);

impl Drop for StalledBackup {
    fn drop(&mut self) {
        if let Some(child) = &mut self.0 {
            _ = child.kill();
            _ = child.wait();
        }
    }
}

fn relay_with_stalled_backup(dir: &TestDir) -> (RelayProcess, StalledBackup) {
    let line = format!("{SERVE} --set search.enabled=false");
    let relay = RelayProcess::start(&mut command_with_shim(dir, SHIM, &line));
    let mut backup = dir.command("backup copy --db store");
    backup.env("LD_PRELOAD", dir.path("machine.so")).stderr(Stdio::piped());
    let backup = StalledBackup(Some(backup.spawn().expect("the program runs")));
    eventually("the backup stalls", || dir.path("stalled").exists());
    (relay, backup)
}

#[test]
fn relay_on_a_full_disk_accepts_events_again_once_the_backup_is_killed() {
    let dir = test_dir();
    let (relay, backup) = relay_with_stalled_backup(&dir);
    let (mut factory, mut times) = (Factory::new(1), TIME..);
    // Notes share a commit through the journal. Each of these takes its own, and so leaves pages that
    // the backup keeps from being reused: enough, in all, to fold a full journal.
    for author in 1..=30 {
        let request = factory.draft(author).kind(62).at(TIME).tag(&["relay", "ALL_RELAYS"]);
        relay.client().publish(&request.build());
    }
    let mut is_accepted = || {
        let note = factory.note(0, times.next().unwrap(), "x");
        relay.client().try_publish(&note).unwrap().0
    };
    assert!((0..30).all(|_| is_accepted()));
    dir.write("full", "");
    eventually("the disk is full", || !is_accepted());
    drop(backup);
    eventually("the backup's pages are reused", is_accepted);
}

#[test]
fn backup_gives_up_before_the_stores_disk_is_full() {
    let dir = test_dir();
    let (_relay, mut backup) = relay_with_stalled_backup(&dir);
    dir.write("short", "");
    eventually("the backup ends", || backup.0.as_mut().unwrap().try_wait().unwrap().is_some());
    let ran = CommandOutput::from(backup.0.take().unwrap().wait_with_output().unwrap());
    assert!(ran.code == 1 && ran.stderr.contains("running out of disk space"), "{ran:?}");
    assert!(!dir.path("copy").exists());
}
