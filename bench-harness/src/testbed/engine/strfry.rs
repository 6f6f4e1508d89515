//! Adapts to the installed release of strfry. Features are probed, because a binary that was built
//! outside a Git clone has no version number.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use anyhow::ensure;

use super::{Engine, STRFRY};
use crate::data::scenario;

/// strfry ignores an unknown setting, but rejects a known one that has the wrong type.
const PRIVATE_KINDS_PROBE: &str =
    "db = \"./\"\nrelay {\nnofiles = 0\nauth { restrictedReadKinds = false }\n}\n";

/// Removes the flags, commands and scenarios that this release does not support.
pub(crate) fn adapt(engine: &mut Engine, program: &Path) -> anyhow::Result<()> {
    if engine.program != STRFRY {
        return Ok(());
    }
    if is_before_1_1(program)? {
        engine.sync.retain(|sync| !sync.command.iter().any(|word| word == "download"));
        let syncs = engine.sync.iter_mut().map(|sync| &mut sync.command);
        let others =
            [&mut engine.command, &mut engine.import, &mut engine.export, &mut engine.compact];
        for command in syncs.chain(others) {
            command.retain(|word| !word.starts_with("--verbosity="));
        }
    }
    if probe(program, &["--config=probe.conf", "export"])?.status.success() {
        for scenario in scenario::load(&[])?.into_iter().filter(|one| one.private_kinds) {
            let reason = "this release cannot keep direct messages private";
            engine.unsupported.insert(scenario.name, reason.to_owned());
        }
    }
    Ok(())
}

/// Fails if the `log` of `strfry download` shows a lost connection. The command would start over
/// after each one, and never finish a download that outlasts the source's ping timeout.
pub(crate) fn check_download(log: &str) -> anyhow::Result<()> {
    ensure!(!log.contains("Disconnected from"), "the download lost its connection");
    Ok(())
}

pub(crate) fn is_before_1_1(program: &Path) -> anyhow::Result<bool> {
    let help = probe(program, &["--help"])?;
    Ok(!String::from_utf8_lossy(&help.stdout).contains("--verbosity"))
}

fn probe(program: &Path, args: &[&str]) -> anyhow::Result<Output> {
    let dir = tempfile::tempdir()?;
    fs::write(dir.path().join("probe.conf"), PRIVATE_KINDS_PROBE)?;
    Ok(Command::new("timeout").arg("20").arg(program).args(args).current_dir(&dir).output()?)
}
