//! `init`: writes a configuration for a public, private or personal relay, and prints next steps.

mod deployment;
mod network_setup;
mod next_steps;
mod prompts;
mod size_limit;
mod template;

use std::fs::{self, Permissions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use tempfile::NamedTempFile;
use zeolite_relay::cli::identity::{act_as_owner, at_named_path};
use zeolite_relay::config;

use self::deployment::Deployment;
pub(super) use self::deployment::SERVICE_FILE;
use self::prompts::{Answers, confirm};
use super::{Exit, terminal};
use crate::args::{InitArgs, Settings};

/// Settings carried into the new file from flags, environment variables and the old file.
const INHERITED_SETTINGS: [&str; 4] = ["db", "listen", "clients.trusted_proxies", "metrics.listen"];

/// Runs `init`. The outer error is a usage error, and means that nothing was written.
pub(crate) fn main(args: &InitArgs, settings: &Settings) -> anyhow::Result<anyhow::Result<Exit>> {
    ensure!(
        settings.set_keys().all(|key| INHERITED_SETTINGS.contains(&key)),
        "init accepts --set only for {}; change other settings in the file afterwards",
        INHERITED_SETTINGS.join(", ")
    );
    let deployment = Deployment::find(settings)?;
    let file = deployment.file.display();
    let is_replaced = deployment.file.exists();
    if is_replaced && !args.force {
        let question = format!("{file} already exists. Replace it and keep a backup copy?");
        ensure!(
            confirm(&question)?,
            "{file} already exists; choose another file with --config, or replace it with --force"
        );
    }
    let answers = Answers::collect(args, &deployment)?;
    let text = template::render(&answers, &deployment);
    let written = act_as_owner(&deployment.db).and_then(|()| {
        at_named_path(&deployment.file, || write_config(&deployment, &text, is_replaced))
    });
    Ok(written.and_then(|()| {
        terminal::print(next_steps::describe(&answers, &deployment))?;
        Ok(Exit::Done)
    }))
}

/// Validates the configuration, then writes it atomically.
fn write_config(deployment: &Deployment, text: &str, is_replaced: bool) -> anyhow::Result<()> {
    let file = &deployment.file;
    let unwritable = || {
        format!("cannot write {}; use sudo, or choose another file with --config", file.display())
    };
    fs::create_dir_all(deployment.directory()).with_context(unwritable)?;
    let mut draft = NamedTempFile::new_in(deployment.directory()).with_context(unwritable)?;
    draft.write_all(text.as_bytes()).with_context(unwritable)?;
    config::load_without_environment(Some(draft.path()), &[], &[])?;
    // Make the file world-readable: it has no secrets, and the service runs as another user.
    draft.as_file().set_permissions(Permissions::from_mode(0o644))?;
    draft.as_file().sync_all().with_context(unwritable)?;
    if is_replaced {
        let old = unused_backup_path(file);
        fs::copy(file, &old).with_context(unwritable)?;
        terminal::say(format_args!("saved the old configuration as {}", old.display()));
        draft.persist(file).with_context(unwritable)?;
    } else {
        draft.persist_noclobber(file).with_context(unwritable)?;
    }
    Ok(())
}

fn unused_backup_path(file: &Path) -> PathBuf {
    let mut names = (1..).map(|number| file.with_added_extension(format!("old{number}")));
    names.find(|name| !name.exists()).expect("the range is unbounded")
}
