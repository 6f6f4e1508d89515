//! What packages rely on: the version, and the script that runs after an installation.

use std::fs;

use zeolite_store::FORMAT_VERSION;
use zeolite_testkit::CommandOutput;

use crate::policy_program::write_with_mode;
use crate::support::test_dir;

const POSTINST: &str = include_str!("../../../../scripts/deploy/debian/postinst");

/// The script finds only stand-ins for the tools of the system. They succeed, and note their calls.
#[test]
fn newer_package_leaves_running_services_alone() {
    let dir = test_dir();
    fs::create_dir(dir.path("bin")).unwrap();
    for tool in ["getent", "useradd", "install", "systemctl", "zeolitectl"] {
        let script = format!("#!/bin/sh\necho {tool} \"$@\" >> calls");
        write_with_mode(&dir, &format!("bin/{tool}"), &script, 0o700);
    }
    dir.write("postinst", POSTINST.replace("/run/systemd/system", "bin"));
    let mut command = dir.command_of("/bin/sh", "postinst configure 0.1.0");
    let ran = CommandOutput::of(command.env("PATH", dir.path("bin")));
    assert!(ran.code == 0 && ran.stdout.contains("zeolitectl upgrade"), "{ran:?}");
    let calls = fs::read_to_string(dir.path("calls")).unwrap();
    assert!(calls.contains("systemctl daemon-reload"), "{calls}");
    assert!(!calls.contains("zeolitectl") && !calls.contains("start"), "{calls}");
}

#[test]
fn version_names_the_format_of_the_store() {
    let expected =
        format!("zeolite-relay {} (store format {FORMAT_VERSION})\n", env!("CARGO_PKG_VERSION"));
    assert_eq!(test_dir().ok("--version").stdout, expected);
}
