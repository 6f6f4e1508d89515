//! `reload` and `upgrade`. A relay reads only the file that it was started with, so these fail if the
//! command names another.

use std::path::Path;

use anyhow::bail;
use zeolite_relay::cli::control::RunningRelay;
use zeolite_relay::config::Resolved;

use super::{Exit, running_relay, terminal};

/// `change` performs the reload or upgrade, and returns the relay's report.
pub(super) fn run(
    resolved: &Resolved,
    change: fn(&RunningRelay) -> anyhow::Result<String>,
) -> anyhow::Result<Exit> {
    let relay = running_relay(&resolved.config)?;
    if let Some(file) = resolved.file()
        && let Some(mismatch) = relay.config_file_mismatch(file)?
    {
        bail!("{mismatch}. Nothing was changed");
    }
    terminal::print(change(&relay)?)?;
    Ok(Exit::Done)
}

/// Warns if the relay uses a different configuration file. For commands that only need its `db`.
pub(super) fn warn_on_config_mismatch(resolved: &Resolved) {
    // `/dev/null` stands for no file, as after an error in the real one.
    if let Some(file) = resolved.file().filter(|file| *file != Path::new("/dev/null"))
        && let Ok(Some(relay)) = RunningRelay::find(&resolved.config.db)
        && let Ok(Some(mismatch)) = relay.config_file_mismatch(file)
    {
        terminal::warn(mismatch);
    }
}
