//! Runs the crates' microbenchmarks, whose output is copied verbatim into the results page.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};

use super::page::RenderedSection;
use super::provenance::Provenance;
use crate::data::results::{Machine, utc_timestamp};
use crate::testbed::engine;

/// The name under which the date and the machine are saved.
const PROVENANCE_KEY: &str = "measured";

/// Runs each benchmark and saves its stdout in `folder`.
pub(super) fn measure(folder: &Path, benchmarks: &[&'static str]) -> anyhow::Result<()> {
    fs::create_dir_all(folder)?;
    fs::write(
        output_path(folder, PROVENANCE_KEY),
        Machine::describe(folder)?.provenance(&utc_timestamp()),
    )?;
    for name in benchmarks {
        eprintln!("Building and running the benchmark {name}");
        // `--workspace` selects the same features as the binaries, which avoids a rebuild.
        let mut run = Command::new("cargo");
        run.args(["bench", "--quiet", "--workspace", "--bench", name, "--", "--short"]);
        let output = run.stderr(Stdio::inherit()).output().context("cannot run cargo")?;
        ensure!(output.status.success(), "the benchmark {name} failed: {}", output.status);
        fs::write(output_path(folder, name), output.stdout)?;
    }
    Ok(())
}

fn output_path(folder: &Path, name: &str) -> PathBuf {
    folder.join(format!("part-{name}.md"))
}

/// Inserts the saved benchmark output into `template`. Returns `None` if any is missing.
pub(super) fn render(
    template: &str,
    folder: &Path,
    benchmarks: &[&str],
) -> anyhow::Result<Option<RenderedSection>> {
    let mut values = Vec::new();
    for &name in benchmarks {
        let Ok(text) = fs::read_to_string(output_path(folder, name)) else { return Ok(None) };
        values.push((name, text.trim().to_owned()));
    }
    Ok(Some(RenderedSection {
        text: engine::fill(template, &values),
        provenance: Provenance { sentence: read_provenance(folder)?, relay_versions: Vec::new() },
        ..RenderedSection::default()
    }))
}

/// Copies the saved output of `benchmarks`, with its provenance, to the directory `to`.
pub(super) fn copy(from: &Path, to: &Path, benchmarks: &[&str]) -> anyhow::Result<()> {
    fs::create_dir_all(to)?;
    for name in benchmarks {
        fs::copy(output_path(from, name), output_path(to, name))?;
    }
    Ok(fs::write(output_path(to, PROVENANCE_KEY), read_provenance(from)?)?)
}

fn read_provenance(folder: &Path) -> anyhow::Result<String> {
    Ok(fs::read_to_string(output_path(folder, PROVENANCE_KEY))?)
}
