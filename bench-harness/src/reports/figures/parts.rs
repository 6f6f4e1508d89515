//! The benchmarks of single crates. Each prints its own table, which the page shows as it is.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};

use crate::data::results::{Machine, Results, date_and_time};
use crate::testbed::engine;

/// The placeholder for the date and the machine.
const MEASURED: &str = "measured";

/// Writes what each benchmark prints into a results folder.
pub(super) fn measure(folder: &Path, benchmarks: &[&'static str]) -> anyhow::Result<()> {
    fs::write(file(folder, MEASURED), Machine::describe(folder)?.measured_on(&date_and_time()))?;
    for name in benchmarks {
        eprintln!("Building and running the benchmark {name}");
        // With `--workspace`, features are those of the programs, so no dependency is built again.
        let mut run = Command::new("cargo");
        run.args(["bench", "--quiet", "--workspace", "--bench", name, "--", "--short"]);
        let output = run.stderr(Stdio::inherit()).output().context("cannot run cargo")?;
        ensure!(output.status.success(), "the benchmark {name} failed: {}", output.status);
        fs::write(file(folder, name), output.stdout)?;
    }
    Ok(())
}

fn file(folder: &Path, name: &str) -> PathBuf {
    folder.join(format!("part-{name}.md"))
}

/// Inserts the output of the benchmarks; `None` if the folder lacks one.
pub(super) fn fill(
    template: &str,
    folder: &Path,
    names: &[&str],
) -> anyhow::Result<Option<String>> {
    let mut values = Vec::new();
    for &name in names {
        let Ok(text) = fs::read_to_string(file(folder, name)) else { return Ok(None) };
        values.push((name, text.trim().to_owned()));
    }
    // A results folder of 0.1.1 describes all of its sections at once.
    let of_folder =
        |_| Results::read(folder).map(|all| all.info.machine.measured_on(&all.info.date));
    values.push((MEASURED, fs::read_to_string(file(folder, MEASURED)).or_else(of_folder)?));
    Ok(Some(engine::fill(template, &values)))
}
