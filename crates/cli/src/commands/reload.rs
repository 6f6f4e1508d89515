//! `reload` and `upgrade`. A relay reads only the file that it was started with, so these fail if the
//! command names another.

use std::path::Path;

use anyhow::bail;
use zeolite_relay::config::Resolved;
use zeolite_relay::service::control::RunningRelay;

use super::status::check_restrictions;
use super::{Exit, running_relay, terminal};

/// `change` performs the reload or upgrade, and returns the relay's report.
pub(super) fn run(
    resolved: &Resolved,
    change: fn(&RunningRelay) -> anyhow::Result<String>,
) -> anyhow::Result<Exit> {
    let relay = running_relay(&resolved.config)?;
    let config_check = resolved.file().map_or(Ok(None), |file| relay.config_file_mismatch(file));
    if let Ok(Some(mismatch)) = &config_check {
        bail!("{mismatch}. Nothing was changed");
    }
    terminal::print(change(&relay)?)?;
    // Older releases can't report their configuration file, so check again after the upgrade.
    if let (Some(file), Err(_)) = (resolved.file(), config_check) {
        match relay.config_file_mismatch(file) {
            Ok(None) => {}
            Ok(Some(mismatch)) => bail!(mismatch),
            Err(_) => {
                if let Ok(status) = relay.status() {
                    check_restrictions(&status, &resolved.config)?;
                }
                terminal::warn(format_args!(
                    "this relay is too old to tell whether {} is its configuration file",
                    file.display()
                ));
            }
        }
    }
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
