//! The process of a policy program: when it is refused, what it inherits, and how it ends.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use zeolite_testkit::{Factory, RelayProcess, TestDir, eventually};

use crate::support::{TIME, test_dir};

/// The end of a shell script that accepts every event.
pub(crate) const ACCEPT_ALL: &str = r#"while read -r line; do
    id=${line#*'"id":"'}
    printf '{"id":"%s","action":"accept"}\n' "${id%%'"'*}"
done"#;

pub(crate) fn write_with_mode(dir: &TestDir, name: &str, text: &str, mode: u32) {
    dir.write(name, text);
    fs::set_permissions(dir.path(name), Permissions::from_mode(mode)).expect("it is ours");
}

fn serve_with(dir: &TestDir, script: &str) -> RelayProcess {
    write_with_mode(dir, "policy.sh", &format!("#!/bin/sh\n{script}"), 0o700);
    dir.write("a.toml", "policy.plugin = './policy.sh'\npolicy.plugin_answer_ms_max = 60000");
    dir.serve("db --config a.toml")
}

fn read(dir: &TestDir, name: &str) -> String {
    fs::read_to_string(dir.path(name)).unwrap_or_default()
}

#[test]
fn program_that_cannot_run_is_refused_at_start_reload_and_upgrade() {
    let dir = test_dir();
    write_with_mode(&dir, "plain.sh", ACCEPT_ALL, 0o600);
    write_with_mode(&dir, "lost.sh", "#!/missing/sh\n", 0o700);
    write_with_mode(&dir, "env.sh", "#!/usr/bin/env no-such-interpreter\n", 0o700);
    write_with_mode(&dir, "ends.sh", "#!/bin/sh\necho 'no list' >&2", 0o700);
    dir.write("a.toml", "");
    let relay = dir.serve("db --config a.toml");
    let mut client = relay.client();
    for (command, reason) in [
        ("./missing.sh", "no file ./missing.sh"),
        ("LIST=x ./plain.sh", "chmod +x"),
        ("./lost.sh", "/missing/sh"),
        ("./env.sh", "no-such-interpreter"),
        ("./ends.sh", "no list"),
        ("sh missing.sh", "ends at once"),
    ] {
        dir.write("a.toml", format!("policy.plugin = '{command}'"));
        for line in ["reload --db db", "upgrade --db db", "--listen 127.0.0.1:0 --db other"] {
            let ran = dir.run(&format!("{line} --config a.toml"));
            assert!(ran.code == 1 && ran.stderr.contains(reason), "{line}: {ran:?}");
        }
        client.publish(&Factory::new(1).note(0, TIME, command));
    }
    assert!(!dir.path("other").exists());
}

#[test]
fn program_that_allows_one_instance_does_not_block_a_reload() {
    let dir = test_dir();
    let lock = "mkdir lock || { echo 'Address already in use' >&2; exit 1; }";
    let relay =
        serve_with(&dir, &format!("{lock}\ntrap 'rmdir lock' EXIT\ntrap exit TERM\n{ACCEPT_ALL}"));
    let mut client = relay.client();
    client.publish(&Factory::new(1).note(0, TIME, "before"));
    dir.ok("reload --db db");
    client.publish(&Factory::new(1).note(0, TIME, "after"));
}

#[test]
fn program_of_a_mirror_that_ends_at_once_is_refused() {
    let dir = test_dir();
    dir.write("a.toml", "");
    let relay = dir.serve("db --config a.toml");
    dir.write(
        "a.toml",
        format!("[[mirror]]\nurl = '{}'\ndir = 'up'\nup_plugin = 'false'", relay.url),
    );
    let ran = dir.run("reload --db db");
    assert!(ran.code == 1 && ran.stderr.contains("ends at once"), "{ran:?}");
}

#[test]
fn health_fails_with_the_program_and_recovers_without_events() {
    let dir = test_dir();
    let script = format!("[ -e broken ] && exit 1\necho $$ > pid\n{ACCEPT_ALL}");
    let relay = serve_with(&dir, &script);
    relay.client().publish(&Factory::new(1).note(0, TIME, "x"));
    assert!(relay.get("/health", "").starts_with("HTTP/1.1 200"));
    dir.write("broken", "");
    zeolite_testkit::signal(read(&dir, "pid").trim().parse().unwrap(), "KILL");
    eventually("health tells", || {
        let health = relay.get("/health", "");
        health.starts_with("HTTP/1.1 503") && health.contains("policy program")
    });
    relay.await_metric("zeolite_healthy", 0);
    fs::remove_file(dir.path("broken")).unwrap();
    eventually("it is healthy", || relay.get("/health", "").starts_with("HTTP/1.1 200"));
    relay.client().publish(&Factory::new(1).note(0, TIME, "y"));
}

#[test]
fn lines_that_are_no_answers_are_logged_and_skipped() {
    let dir = test_dir();
    let noise = "echo 'list loaded'; echo; echo '{\"level\":\"info\"}'; printf '%0100000d\\n' 0";
    let relay = serve_with(&dir, &format!("{noise}\n{ACCEPT_ALL}"));
    relay.client().publish(&Factory::new(1).note(0, TIME, "x"));
    assert_eq!(relay.metric("zeolite_policy_faults_total{fault=\"garbage\"}"), 4);
    eventually("the line is logged", || relay.log().contains("list loaded"));
}

#[cfg(target_os = "linux")]
#[test]
fn program_inherits_no_file_or_socket_of_the_relay() {
    let dir = test_dir();
    let relay = serve_with(&dir, &format!("ls -l /proc/$$/fd >> open\n{ACCEPT_ALL}"));
    let mut client = relay.client();
    for command in ["reload", "upgrade"] {
        dir.ok(&format!("{command} --db db"));
        client.publish(&Factory::new(1).note(0, TIME, command));
    }
    let open = read(&dir, "open");
    assert!(open.contains("0 -> pipe:"), "{open}");
    assert!(["/db/", "socket:", "anon_inode:"].iter().all(|name| !open.contains(name)), "{open}");
}

/// The program outlives its input, and only notes the signal.
#[cfg(target_os = "linux")]
#[test]
fn program_gets_sigterm_and_later_sigkill() {
    let dir = test_dir();
    let script = format!(
        "trap 'echo $$ >> terminated' TERM\necho $$ > pid\n{ACCEPT_ALL}\nwhile :; do sleep 0.1; done"
    );
    let mut relay = serve_with(&dir, &script);
    relay.client().publish(&Factory::new(1).note(0, TIME, "x"));
    let pid = read(&dir, "pid").trim().to_owned();
    relay.signal("TERM");
    assert!(relay.wait().success());
    assert!(read(&dir, "terminated").lines().any(|line| line == pid));
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    assert!(stat.is_empty() || stat.contains(") Z "), "{stat}");
}
