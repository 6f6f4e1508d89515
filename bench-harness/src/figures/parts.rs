//! The benchmarks of single crates. Each prints its own table, which the page shows as it is.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};

/// The names of `[[bench]]` targets, which are also their placeholders in the page's template.
pub(super) const BENCHMARKS: &[&str] =
    &["batch", "compact", "frames", "deflate", "reconcile", "index"];

/// A benchmark's name and what it printed.
pub(super) type Output = (&'static str, String);

pub(super) fn measure() -> anyhow::Result<Vec<Output>> {
    eprintln!("Building the benchmarks of the parts");
    // With `--workspace`, features are those of the programs, so no dependency is built again.
    let mut build = Command::new("cargo");
    build.args(["bench", "--workspace", "--no-run"]);
    for name in BENCHMARKS {
        build.args(["--bench", name]);
    }
    let status = build.status().context("cannot run cargo")?;
    ensure!(status.success(), "the benchmarks of the parts do not build");

    let mut outputs = Vec::new();
    for name in BENCHMARKS {
        eprintln!("benchmark {name}");
        let mut run = Command::new("cargo");
        run.args(["bench", "--quiet", "--workspace", "--bench", name, "--", "--short"]);
        let output = run.stderr(Stdio::inherit()).output().context("cannot run cargo")?;
        ensure!(output.status.success(), "the benchmark {name} failed: {}", output.status);
        outputs.push((*name, String::from_utf8(output.stdout)?));
    }
    Ok(outputs)
}

fn file_name(benchmark: &str) -> String {
    format!("part-{benchmark}.md")
}

pub(super) fn write(folder: &Path, outputs: &[Output]) -> anyhow::Result<()> {
    for (name, text) in outputs {
        fs::write(folder.join(file_name(name)), text)?;
    }
    Ok(())
}

pub(super) fn read(folder: &Path) -> anyhow::Result<Vec<Output>> {
    let read = |name: &&'static str| {
        let path = folder.join(file_name(name));
        let text = fs::read_to_string(&path).with_context(|| {
            format!("cannot read {}: name a folder of `zeolite-bench figures`", path.display())
        })?;
        Ok((*name, text))
    };
    BENCHMARKS.iter().map(read).collect()
}
