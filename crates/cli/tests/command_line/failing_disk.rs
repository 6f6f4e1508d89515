//! Recovery from transient disk failures.

use std::io::Write;
use std::net::TcpStream;
use std::process::Command;
use std::thread;
use std::time::Duration;

use serde_json::Value;
use zeolite_testkit::{Factory, RelayProcess, TestDir, WsClient, eventually};

use crate::support::{TIME, test_dir};

/// An `LD_PRELOAD` shim that makes `fdatasync` or `pwrite` fail while a marker file exists.
const SHIM: &str = r#"
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <sys/syscall.h>
#include <unistd.h>

int fdatasync(int fd) {
  if (!access("sync-fails", F_OK)) { errno = EIO; return -1; }
  return syscall(SYS_fdatasync, fd);
}

ssize_t pwrite(int fd, const void *from, size_t count, off_t at) {
  if ((fcntl(fd, F_GETFL) & O_DSYNC) && !access("meta-fails", F_OK)) { errno = EIO; return -1; }
  return syscall(SYS_pwrite64, fd, from, count, at);
}
"#;

/// Returns the status and message of the `OK`, or `None` if the relay doesn't respond.
fn publish(relay: &RelayProcess, event: &Value) -> Option<(bool, String)> {
    WsClient::try_connect(&relay.url).ok()?.try_publish(event).ok()
}

fn health(relay: &RelayProcess) -> Option<String> {
    let mut socket = TcpStream::connect(relay.addr).ok()?;
    socket.write_all(b"GET /health HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").ok()?;
    std::io::read_to_string(socket).ok()
}

fn serve_with_shim(dir: &TestDir, flags: &str) -> RelayProcess {
    dir.write("shim.c", SHIM.as_bytes());
    let built = Command::new("cc")
        .args(["-shared", "-fPIC", "-o", "shim.so", "shim.c"])
        .current_dir(dir.path(""))
        .status();
    assert!(built.expect("a C compiler").success());
    let mut command = dir.command(&format!("serve --listen 127.0.0.1:0 --db db {flags}"));
    command.env("LD_PRELOAD", dir.path("shim.so"));
    RelayProcess::start(&mut command)
}

/// The relay rejects events while the disk is failing, and recovers without a restart. After a
/// failed meta page write, it must reopen LMDB, which drops the connections.
#[test]
fn writes_resume_when_the_disk_works_again() {
    let dir = test_dir();
    let relay = serve_with_shim(&dir, "");
    let mut factory = Factory::new(1);
    let mut note = |at| factory.note(0, TIME + at, "x");
    let first = note(0);
    assert_eq!(publish(&relay, &first), Some((true, String::new())));
    let mut stored = 1;
    for (at, fault) in ["sync-fails", "meta-fails"].iter().enumerate() {
        let event = note(1 + at as u64);
        dir.write(fault, b"");
        let (accepted, reason) = publish(&relay, &event).expect("an answer");
        assert!(!accepted && reason.starts_with("error: "), "{fault}: {reason}");
        let answer = health(&relay).expect("an answer");
        assert!(answer.contains(" 503 ") && answer.contains("writing fails: "), "{answer}");
        std::fs::remove_file(dir.path(fault)).expect("it was made");
        eventually("the event is taken", || {
            publish(&relay, &event).is_some_and(|(taken, _)| taken)
        });
        eventually("all is well", || health(&relay).is_some_and(|answer| answer.contains(" 200 ")));
        stored += 1;
        let (taken, reason) = publish(&relay, &first).expect("an answer");
        assert!(taken && reason.starts_with("duplicate: "), "{reason}");
    }
    drop(relay);
    assert_eq!(dir.export("db").len(), stored);
    dir.ok("check --db db");
}

#[test]
fn relay_stops_while_a_ban_waits_for_the_failing_disk() {
    let dir = test_dir();
    let relay = serve_with_shim(&dir, "");
    let mut factory = Factory::new(1);
    dir.write("sync-fails", b"");
    let (accepted, _) = publish(&relay, &factory.note(0, TIME, "x")).expect("an answer");
    assert!(!accepted);
    // Let a timer tick fail too, so that removals wait for the next one.
    thread::sleep(Duration::from_millis(1_200));
    dir.ok(&format!("admin --db db banpubkey {}", factory.pubkey(0)));
    relay.signal("TERM");
    eventually("the relay has stopped", || relay.log().contains("service: stopped"));
}

#[test]
fn mirror_resumes_after_store_is_reopened() {
    let dir = test_dir();
    let upstream = dir.serve("upstream");
    dir.write("a.toml", format!("[[mirror]]\nname = 'm'\nurl = '{}'", upstream.url));
    let relay = serve_with_shim(&dir, "--config a.toml");
    relay.await_metric("zeolite_mirror_live{mirror=\"m\"}", 1);
    dir.write("meta-fails", b"");
    upstream.client().publish(&Factory::new(1).note(0, TIME, "x"));
    eventually("the store has failed", || relay.log().contains("opening the store again"));
    std::fs::remove_file(dir.path("meta-fails")).expect("it was made");
    eventually("the note is stored", || dir.export("db").len() == 1);
}
