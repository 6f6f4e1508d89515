//! Skips, seen from outside: each test runs itself as a child process, which skips.

use std::process::Command;
use std::{env, fs, thread};

use zeolite_testkit::{CommandOutput, skip, skip_for_processor};

const IS_CHILD: &str = "IS_SKIPPING_CHILD";

/// Runs this test in a child with this value of `CI`, and returns its exit code. Fails unless the
/// skip was printed and added to the list.
fn code_of_child(ci: &str, reason: &str) -> i32 {
    let test = thread::current().name().expect("the harness names its threads").to_owned();
    let list = tempfile::NamedTempFile::new().expect("a temporary file");
    fs::write(&list, "an earlier skip\n").expect("the file is ours");
    let mut child = Command::new(env::current_exe().expect("this program has a path"));
    child.args(["--exact", &test, "--test-threads=1"]);
    child.env(IS_CHILD, "1").env("CI", ci);
    child.env("CARGO_PKG_NAME", "kit").env("TEST_SKIPS_FILE", list.path());
    let ran = CommandOutput::of(&mut child);

    let line = format!("SKIPPED: kit {test}: {reason}\n");
    assert!(ran.stderr.contains(&line), "{ran:?}");
    let listed = fs::read_to_string(&list).expect("the file is ours");
    assert_eq!(listed, format!("an earlier skip\n{line}"));
    ran.code
}

#[test]
fn missing_tool_is_reported_and_fails_only_in_ci() {
    if env::var_os(IS_CHILD).is_some() {
        return skip("install the tool");
    }
    assert_eq!(code_of_child("", "install the tool"), 0);
    assert_eq!(code_of_child("true", "install the tool"), 101);
}

#[test]
fn missing_instructions_are_reported_and_pass_in_ci() {
    if env::var_os(IS_CHILD).is_some() {
        return skip_for_processor("AVX2");
    }
    assert_eq!(code_of_child("true", "the processor lacks AVX2"), 0);
}
