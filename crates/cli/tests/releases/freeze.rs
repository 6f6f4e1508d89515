//! Snapshots a release's interface into `frozen`, using the binaries built from that commit:
//! `just freeze-release COMMIT DIR_OF_PROGRAMS`.

mod observe;

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, bail, ensure};
use zeolite_testkit::CommandOutput;

use crate::observe::Binaries;

fn main() -> anyhow::Result<()> {
    let [commit, dir] = &std::env::args().skip(1).collect::<Vec<_>>()[..] else {
        bail!("usage: freeze-release COMMIT DIR_OF_PROGRAMS");
    };
    let binaries =
        Binaries { relay: program(dir, "zeolite-relay")?, mirror: program(dir, "zeolite-mirror")? };
    let justfile =
        CommandOutput::of(Command::new("git").args(["show", &format!("{commit}:justfile")]));
    ensure!(justfile.code == 0, "read the justfile of {commit}: {}", justfile.stderr);

    let interface = observe::interface(binaries, &justfile.stdout);
    let files = [
        ("interface.txt", interface.into_iter().map(|line| line + "\n").collect()),
        ("default.toml", binaries.dir().ok("config").stdout),
        ("full.toml", observe::settings::full_configuration(binaries)),
        ("example.toml", binaries.dir().ok("config --example").stdout),
    ];

    let snapshot_dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/releases/frozen");
    for (name, text) in files {
        fs::write(snapshot_dir.join(name), text).with_context(|| format!("write {name}"))?;
    }
    Ok(())
}

/// Returns the binary's absolute path, because it is run from other directories.
fn program(dir: &str, name: &str) -> anyhow::Result<&'static str> {
    let path = Path::new(dir).join(name).canonicalize();
    let path = path.with_context(|| format!("find {name} in {dir}"))?;
    Ok(path.to_str().context("the path is not UTF-8")?.to_owned().leak())
}
