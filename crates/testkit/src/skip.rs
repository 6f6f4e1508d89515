//! The one way for a test to say that it cannot run, or not all of it.
//!
//! Rust's test harness knows no skip at run time: a test that returns early has passed. So a skip
//! prints a line, and appends it to the file in `TEST_SKIPS_FILE`, which `.ci/run` lists at its end.

use std::fs::File;
use std::io::{self, Write};
use std::{env, thread};

/// Reports that the running test lacks something. `reason` says what, and how to get it.
///
/// # Panics
///
/// If the variable `CI` is set: there, every test must run.
#[track_caller]
pub fn skip(reason: &str) {
    report(reason);
    let is_ci = env::var_os("CI").is_some_and(|value| !value.is_empty());
    assert!(!is_ci, "CI is set, so no test may be skipped: {reason}");
}

/// Reports that the processor lacks instructions for the running test. CI allows this skip,
/// because nothing can be installed to avoid it.
pub fn skip_for_processor(instructions: &str) {
    report(&format!("the processor lacks {instructions}"));
}

fn report(reason: &str) {
    let package = env::var("CARGO_PKG_NAME").unwrap_or_else(|_| "test".to_owned());
    // The harness names each thread after its test.
    let thread = thread::current();
    let test = thread.name().expect("a skip is reported on the thread of its test");
    let line = format!("SKIPPED: {package} {test}: {reason}\n");
    // The harness would hide the output of `eprint!`, since the test passes.
    io::stderr().write_all(line.as_bytes()).expect("standard error is open");
    if let Some(path) = env::var_os("TEST_SKIPS_FILE") {
        let list = File::options().append(true).create(true).open(path);
        // One write for a line, so that those of parallel tests do not mix.
        let written = list.and_then(|mut list| list.write_all(line.as_bytes()));
        written.expect("the file in TEST_SKIPS_FILE can be written");
    }
}
