//! `--temporary`: a throwaway relay for other projects' test suites.
//!
//! ```text
//! this thread   settings -> directory -> seed -> search index -> serve, print the URL -> remove
//! the watchdog  a signal, or the parent has ended -> cancel `stop` -> deadline -> remove, exit
//! ```
//!
//! - The URL is the only line on stdout, and is printed only once startup has succeeded.
//! - Only directories created by `directory` are written to or removed, whatever the settings say.

mod directory;
mod parent;
mod seed;
mod settings;
mod watchdog;

use std::io::{self, Write};

use anyhow::Context;
use zeolite_relay::cli::crash;
use zeolite_relay::cli::service;
use zeolite_relay::config::Resolved;

use self::directory::Directory;
use self::watchdog::Watchdog;
use super::{Exit, FAILED, terminal};
use crate::args::{ServeArgs, Settings};

/// Runs the temporary relay. The outer error is a usage or configuration error.
pub(super) fn main(args: &ServeArgs, settings: &Settings) -> anyhow::Result<anyhow::Result<Exit>> {
    let resolved = settings::load(args, settings)?;
    for warning in &resolved.warnings {
        terminal::warn(warning);
    }
    Ok(run(args, settings, resolved))
}

fn run(args: &ServeArgs, settings: &Settings, mut resolved: Resolved) -> anyhow::Result<Exit> {
    crash::explain(FAILED);
    // Install the signal handlers before creating anything that needs cleaning up.
    let watchdog = Watchdog::start()?;
    let directory = Directory::create()?;
    watchdog.remove_at_deadline(&directory);
    directory.remove_abandoned_siblings();

    resolved.config.db = directory.store();
    seed::fill(&args.seed, &resolved.config, watchdog.stop())?;
    if watchdog.stop().is_cancelled() {
        return Ok(Exit::Interrupted);
    }
    let load = || {
        let mut resolved = settings::load(args, settings)?;
        resolved.config.db = directory.store();
        Ok(resolved)
    };
    service::serve_temporarily(resolved, &load, watchdog.stop().clone(), |url| {
        watchdog.mark_ready();
        print_url(url).context("cannot print the URL; keep standard output open until it is read")
    })?;
    Ok(Exit::Done)
}

fn print_url(url: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    writeln!(out, "{url}")?;
    out.flush()
}
