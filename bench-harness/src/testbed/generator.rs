//! The load generator, which is in this program: the hidden command `load` runs it in a process of
//! its own, so that it shares nothing with the harness.

use std::ffi::OsString;
use std::fs::{self, File};
use std::path::Path;
use std::process::{ExitCode, ExitStatus, Stdio};

use anyhow::bail;
use clap::Parser;
use zeolite_loadgen::report::Report;

use super::instance::Instance;
use super::process::{COMMAND_MAX, Launcher, Process};

/// A large commit or a slow disk can hold up all responses for longer than the default allows.
const SILENCE_S: &str = "120";

/// The exit code of a run in which some rows did not pass.
const FINDINGS: i32 = 3;

pub fn main(args: Vec<OsString>) -> ExitCode {
    let words = std::iter::once("zeolite-load".into()).chain(args);
    zeolite_loadgen::commands::main(zeolite_loadgen::cli::Cli::parse_from(words))
}

/// Starts it in `dir`; its rows go to a file there.
pub fn spawn(launcher: &Launcher, args: &[String], dir: &Path) -> anyhow::Result<Process> {
    let mut words = vec![launcher.program.to_string_lossy().into_owned(), "load".to_owned()];
    words.extend_from_slice(args);
    let output = File::create(dir.join("load.rows"))?;
    launcher.spawn("load generator", &words, dir, Stdio::null(), output)
}

/// The rows that were written so far. The last line of a process that was killed may be cut.
pub fn rows(dir: &Path) -> Vec<Report> {
    let text = fs::read_to_string(dir.join("load.rows")).unwrap_or_default();
    text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
}

/// An error unless the rows say everything: whether they passed is their affair.
pub fn check_exit(process: &Process, status: ExitStatus) -> anyhow::Result<()> {
    match status.code() {
        Some(0 | FINDINGS) => Ok(()),
        _ => bail!("the load generator failed: {status}\n{}", process.last_words()),
    }
}

pub fn run(launcher: &Launcher, args: &[&str], dir: &Path) -> anyhow::Result<Vec<Report>> {
    let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
    let mut process = spawn(launcher, &args, dir)?;
    let status = process.wait(COMMAND_MAX, || Ok(()))?;
    check_exit(&process, status)?;
    Ok(rows(dir))
}

/// Fails with the first error or failed check of the rows.
pub(crate) fn check_rows(rows: &[Report]) -> anyhow::Result<()> {
    if let Some(error) = rows.iter().find_map(|row| row.error.as_ref()) {
        bail!("{error}");
    }
    match rows.iter().flat_map(|row| &row.checks).find(|check| !check.passed) {
        Some(check) => bail!("{} is {} instead of {}", check.name, check.found, check.expected),
        None => Ok(()),
    }
}

/// Starts the relay, runs a driver on a corpus against it, and stops it.
pub(crate) fn drive(
    launcher: &Launcher,
    instance: &Instance<'_>,
    corpus: &Path,
    driver: &[&str],
) -> anyhow::Result<Vec<Report>> {
    // The instance may be on a disk that is being measured.
    let dir = tempfile::tempdir()?;
    let relay = instance.start()?;
    let (url, pid) = (instance.url(), relay.id().to_string());
    let target = ["run", "--url", &url, "--pid", &pid, "--silence-s", SILENCE_S];
    let corpus = ["--corpus", &corpus.to_string_lossy()];
    let rows = run(launcher, &[&target, driver, &corpus].concat(), dir.path());
    relay.stop();
    rows
}
