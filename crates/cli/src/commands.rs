//! Loads the configuration, runs the subcommand, and maps its result to an exit code.

mod admin;
mod backup;
mod check;
mod compact;
mod config_fallback;
mod delete;
mod disk;
mod eviction_notice;
mod export;
mod filters;
mod import;
pub(crate) mod in_place;
mod init;
mod invite;
mod manuals;
mod members;
mod output_dir;
mod reload;
mod repair;
mod restore;
pub(crate) mod restore_lines;
mod retention;
mod search;
pub(crate) mod startup_wait;
mod stats;
mod status;
mod store;
mod temporary;
pub(crate) mod terminal;

use std::path::Path;
use std::process::ExitCode;

use anyhow::Context;
use zeolite_settings::secrets::hide_possible_secrets;

use crate::args::{Cli, Command, Settings};
use zeolite_relay::cli::control::RunningRelay;
use zeolite_relay::cli::service::MirrorProcess;
use zeolite_relay::cli::{crash, data_dir, identity, permissions};
use zeolite_relay::config::{self, Config, Resolved};
use zeolite_relay::service::{self, Loader};

/// The result of a command that did not fail. Each value is its exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    Done = 0,
    Usage = 2,
    /// The command finished but found a problem, such as corruption or rejected lines.
    Findings = 3,
    Interrupted = 130,
}

/// The exit code of a command that failed; standard error says why.
pub const FAILED: u8 = 1;

const PROGRAM: &str = "zeolite-relay";

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

/// Parses the process's command line, and runs the command.
pub fn main() -> ExitCode {
    let cli = &Cli::read(std::env::args_os()).unwrap_or_else(|error| exit_with(&error));
    let serve = match cli.serve_args() {
        Ok(args) if args.temporary => {
            return finish(PROGRAM, temporary::main(&args, &cli.settings));
        }
        Ok(args) => args,
        Err(error) => return finish(PROGRAM, Err(error)),
    };
    // `init` creates the configuration file, so it runs without loading one here.
    if let Some(Command::Init(args)) = &cli.command {
        return finish(PROGRAM, init::main(args, &cli.settings));
    }
    let Settings { db, config, set } = &cli.settings;
    let is_reload = matches!(cli.command, Some(Command::Reload | Command::Upgrade));
    if is_reload && cli.settings.set_keys().any(|key| key != "db") {
        terminal::say(
            "warning: --set has no effect on the running relay; edit its config file instead",
        );
    }
    if let Some(Command::Mirror { flags }) = &cli.command {
        return crate::mirror::main_as_relay_command(&cli.settings, flags);
    }
    let flags = [("db", db.as_ref()), ("listen", serve.listen.as_ref())];
    let resolved = configure(config.as_deref(), set, &flags)
        .or_else(|error| config_fallback::fallback_config(cli, error));
    let load = || identity::as_root(|| config::load(config.as_deref(), set, &flags));
    let ran = resolved.map(|resolved| {
        let db = resolved.config.db.clone();
        run(cli.command.as_ref(), resolved, &load)
            .map_err(|error| permissions::explain(error, Some(&db)))
    });
    finish(PROGRAM, ran)
}

/// Prints clap's help or usage error and exits. Redacts any secrets that the error echoes.
pub fn exit_with(error: &clap::Error) -> ! {
    let text = error.to_string();
    let hidden = hide_possible_secrets(&text);
    if error.use_stderr() && hidden != text {
        terminal::say(hidden.trim_end());
        std::process::exit(error.exit_code());
    }
    error.exit()
}

/// Prints any error and returns the exit code. The outer error is a usage or configuration error,
/// and the inner one is a runtime failure.
pub(crate) fn finish(program: &str, result: anyhow::Result<anyhow::Result<Exit>>) -> ExitCode {
    let (code, error) = match result {
        Ok(Ok(exit)) => return exit.into(),
        Ok(Err(error)) => (ExitCode::from(FAILED), error),
        Err(error) => (Exit::Usage.into(), permissions::explain(error, None)),
    };
    terminal::say_at_level(tracing::Level::ERROR, format_args!("{program}: {error:#}"));
    code
}

fn run(command: Option<&Command>, resolved: Resolved, load: Loader<'_>) -> anyhow::Result<Exit> {
    // `check` and `serve` use the "problem found" exit code if a corrupt page crashes them.
    let reports_corruption = matches!(command, None | Some(Command::Serve(_) | Command::Check));
    crash::explain(if reports_corruption { Exit::Findings as u8 } else { FAILED });
    if uses_default_store(command, &resolved) && Path::new(init::SERVICE_FILE).exists() {
        terminal::say(format_args!(
            "No store was named, so this command uses {}. The installed service reads {} instead. To \
             use the service's store, run the command with `sudo zeolitectl`.",
            resolved.config.db.display(),
            init::SERVICE_FILE
        ));
    }
    if uses_store(command) && !matches!(command, Some(Command::Config { .. })) {
        identity::act_as_owner(&resolved.config.db)?;
        in_place::finish_interrupted(&resolved.config.db)?;
    }
    if let Some(command) = command {
        startup_wait::wait_for_relay(command, &resolved.config.db)?;
    }
    if matches!(command, Some(Command::Status { .. } | Command::Invite(_) | Command::Members)) {
        reload::warn_on_config_mismatch(&resolved);
    }
    let config = &resolved.config;
    match command {
        None | Some(Command::Serve(_)) => serve(resolved, load),
        Some(Command::Reload) => reload::run(&resolved, RunningRelay::reload),
        Some(Command::Upgrade) => reload::run(&resolved, RunningRelay::upgrade),
        Some(Command::Import(args)) => import::run(args, config),
        Some(Command::Export(args)) => export::run(args, config),
        Some(Command::Scan(args)) => export::scan(args, config),
        Some(Command::Delete(args)) => {
            store::ensure_exists(config)?;
            delete::run(args, config)
        }
        Some(Command::Retention(args)) => retention::run(args, config),
        Some(Command::Manuals { dir }) => manuals::run(dir),
        Some(Command::Status { json }) => status::run(*json, config),
        Some(Command::Stats) => stats::run(config),
        Some(Command::Check) => check::run(config),
        Some(Command::Compact(args)) => compact::run(args, config),
        Some(Command::Backup(args)) => backup::backup(args, config),
        Some(Command::Restore(args)) => restore::run(args, config),
        Some(Command::Repair(args)) => repair::run(args, config),
        Some(Command::Admin(args)) => admin::run(args, config),
        Some(Command::Init(_) | Command::Mirror { .. }) => unreachable!("`main` runs these"),
        Some(Command::Invite(args)) => invite::run(args, config),
        Some(Command::Members) => members::run(config),
        Some(Command::Config { example }) => {
            let text = if *example { config::example() } else { resolved.to_toml() };
            terminal::print_verbatim(text.trim_end()).map(|()| Exit::Done)
        }
    }
}

fn uses_store(command: Option<&Command>) -> bool {
    match command {
        Some(Command::Admin(args)) => args.url.is_none(),
        Some(Command::Import(args)) => args.to.is_none(),
        Some(Command::Manuals { .. } | Command::Config { example: true }) => false,
        _ => true,
    }
}

fn uses_default_store(command: Option<&Command>, resolved: &Resolved) -> bool {
    uses_store(command) && resolved.file().is_none() && !resolved.is_given("db")
}

fn running_relay(config: &Config) -> anyhow::Result<RunningRelay> {
    RunningRelay::find(&config.db)?.with_context(|| {
        let db = config.db.display();
        let advice = match MirrorProcess::is_running(&config.db) {
            Ok(true) => "zeolite-mirror is using it, and answers only `status`",
            _ => "pass the same --config or --db as the relay",
        };
        format!("no relay is running on the store {db}; {advice}")
    })
}

fn serve(resolved: Resolved, load: Loader<'_>) -> anyhow::Result<Exit> {
    let advice =
        "only one process can serve a store: stop the other process, or use a different --db";
    match service::serve(resolved, load) {
        Ok(()) => Ok(Exit::Done),
        // These errors get exit codes that stop systemd from restarting the relay.
        Err(error) if data_dir::is_damage(&error) => {
            terminal::print_error(format_args!("{error:#}"));
            Ok(Exit::Findings)
        }
        Err(error) if data_dir::is_exposure(&error) => {
            terminal::print_error(format_args!("{error:#}"));
            Ok(Exit::Usage)
        }
        Err(error) => Err(in_use(error, advice)),
    }
}

/// Adds `advice` to the error if it was caused by another process holding the store's lock.
pub(crate) fn in_use(error: anyhow::Error, advice: &'static str) -> anyhow::Error {
    if store::is_in_use(&error) { error.context(advice) } else { error }
}

/// Reads the configuration and prints its warnings.
pub(crate) fn configure(
    file: Option<&Path>,
    set: &[String],
    flags: &[(&str, Option<&String>)],
) -> anyhow::Result<Resolved> {
    let resolved = config::load(file, set, flags)?;
    resolved.warnings.iter().for_each(terminal::warn);
    Ok(resolved)
}
