//! `repair`: rebuilds a corrupt store's readable data into a new store, and keeps the original.

use std::path::{Path, PathBuf, absolute};

use anyhow::{Context, ensure};
use zeolite_proto::Seq;
use zeolite_relay::cli::clock::now;
use zeolite_relay::cli::data_dir;
use zeolite_relay::cli::data_dir::{FilesCopy, advise, store_options};
use zeolite_relay::cli::identity::at_named_path;
use zeolite_relay::config::Config;
use zeolite_store::{DATA_FILE, RepairCount, RepairError, RepairReport, RepairSource, WriterError};

use super::output_dir::Destination;
use super::store::{ensure_exists, foreign_tables_warning};
use super::{Exit, disk, in_place, in_use, terminal};
use crate::args::RebuildArgs;

const IN_USE_ADVICE: &str = "stop it first, or events written during the repair would be missing \
    from the copy";

const UNCHANGED: &str = "the repair failed, and nothing was changed";

pub(crate) fn run(args: &RebuildArgs, config: &Config) -> anyhow::Result<Exit> {
    match &args.out {
        Some(out) => repair_into(out, config),
        None => repair_in_place(config),
    }
}

fn repair_in_place(config: &Config) -> anyhow::Result<Exit> {
    let has_events = data_dir::sign_of_lost_events(&config.db).is_none();
    if has_events {
        ensure_exists(config)?;
    }
    let swap = in_place::begin(config)?;
    let source = has_events.then(|| swap.old_store()).transpose().map_err(explain_error)?;
    in_place::ensure_no_foreign_tables(config)?;
    let staging = swap.staging_dir();
    let build = || {
        let report = build_events(source.as_ref(), &staging, config)?;
        ensure!(
            report.as_ref().is_none_or(|it| it.events.kept > 0 || it.events.lost == Some(0)),
            "no event is readable; run `restore` with a backup. To start again with an empty store \
             and the same members, remove {} and run this command again",
            config.db.join(DATA_FILE).display()
        );
        state_files(report.as_ref(), config)?.finish_own(&staging)?;
        data_dir::remember_access_in_copy(config, &staging)?;
        in_place::verify(&swap)?;
        Ok(report)
    };
    let report = build().map_err(|error| {
        explain_disk_full(error, &config.db, data_file_bytes(config)).context(UNCHANGED)
    })?;
    let is_lossless = summarize(report.as_ref());
    in_place::commit(swap, "repair", &FilesCopy::entries_of_store(), config)?;
    Ok(if is_lossless { Exit::Done } else { Exit::Findings })
}

fn repair_into(out: &Path, config: &Config) -> anyhow::Result<Exit> {
    let source = match data_dir::sign_of_lost_events(&config.db) {
        Some(_) => None,
        None => Some(open_source(config)?),
    };
    ensure!(
        !resolve_symlinks(out)?.starts_with(config.db.canonicalize()?),
        "{} is inside the damaged store, which repair never modifies; choose another directory",
        out.display()
    );
    let destination = Destination::create("repair", out)?;
    let (report, failures) =
        build_store(source.as_ref(), &destination, config).map_err(|error| {
            explain_disk_full(error, out, data_file_bytes(config)).context(UNCHANGED)
        })?;
    let is_lossless = summarize(report.as_ref());
    for failure in &failures {
        terminal::print_error(format_args!("{failure:#}; the new store has everything else"));
    }
    let (out, db) = (out.display(), config.db.display());
    if let Some(note) = foreign_tables_warning(config) {
        terminal::say(note);
        terminal::say(format_args!("{out} is a valid store without those tables, so keep {db}"));
        return Ok(Exit::Findings);
    }
    let advice = if report.is_some_and(|report| report.events.kept > 0) {
        format!("Replace {db} with it, or serve it with --db {out}")
    } else {
        format!("It has no events, so keep {db}, and restore a backup if you have one")
    };
    terminal::say(format_args!(
        "{out} is a valid store, with the members, bans, roles and key from {db}. {advice}"
    ));
    Ok(if is_lossless && failures.is_empty() { Exit::Done } else { Exit::Findings })
}

fn open_source(config: &Config) -> anyhow::Result<RepairSource> {
    ensure_exists(config)?;
    let source = RepairSource::open(&config.db).map_err(explain_error);
    source.map_err(|error| in_use(error, IN_USE_ADVICE)).context("cannot read the store")
}

pub(super) fn explain_error(error: RepairError) -> anyhow::Error {
    match error {
        RepairError::Open(error) => advise(error),
        error => error.into(),
    }
}

/// If the disk at `out` is full, adds that to the error, along with the new store's size.
pub(super) fn explain_disk_full(error: anyhow::Error, out: &Path, bytes: u64) -> anyhow::Error {
    let is_store_full = matches!(error.downcast_ref(), Some(RepairError::Write(WriterError::Full)))
        || matches!(error.downcast_ref(), Some(WriterError::Full));
    if !is_store_full && !disk::is_disk_full_error(&error, out) {
        return error;
    }
    let mebibytes = bytes.div_ceil(1 << 20);
    error
        .context(format!("{} (the new store needs about {mebibytes} MiB)", disk::full_message(out)))
}

pub(super) fn data_file_bytes(config: &Config) -> u64 {
    config.db.join(DATA_FILE).metadata().map_or(0, |file| file.len())
}

/// Makes `path` absolute, and resolves symlinks in the part of it that exists.
pub(super) fn resolve_symlinks(path: &Path) -> anyhow::Result<PathBuf> {
    let path = absolute(path)?;
    let resolved =
        |above: &Path| Some(above.canonicalize().ok()?.join(path.strip_prefix(above).ok()?));
    Ok(path.ancestors().find_map(resolved).unwrap_or_else(|| path.clone()))
}

/// Builds the new store. Returns the report, and an error for each file that couldn't be copied.
fn build_store(
    source: Option<&RepairSource>,
    destination: &Destination,
    config: &Config,
) -> anyhow::Result<(Option<RepairReport>, Vec<anyhow::Error>)> {
    let staging = destination.staging_dir();
    let report = at_named_path(staging, || build_events(source, staging, config))?;
    destination.finish(|out| {
        let failures = state_files(report.as_ref(), config)?.finish(out)?;
        data_dir::remember_access_in_copy(config, out)?;
        Ok((report, failures))
    })
}

/// Writes the data file, which is empty if there is no `source`.
fn build_events(
    source: Option<&RepairSource>,
    dir: &Path,
    config: &Config,
) -> anyhow::Result<Option<RepairReport>> {
    match source {
        Some(source) => recover_events(source, dir, config).map(Some),
        None => data_dir::open(dir, store_options(config)).map(|_| None),
    }
}

fn state_files(report: Option<&RepairReport>, config: &Config) -> anyhow::Result<FilesCopy> {
    FilesCopy::for_repair(&config.db, report.map_or(Seq::ZERO, |report| report.same_through))
}

pub(super) fn recover_events(
    source: &RepairSource,
    dir: &Path,
    config: &Config,
) -> anyhow::Result<RepairReport> {
    let bar = terminal::event_bar("recovering", source.events());
    source
        .repair(dir, store_options(config), now(), &mut |done| bar.set_position(done))
        .map_err(explain_error)
}

/// Prints the recovered and lost counts. Returns true if nothing was lost or resurrected.
fn summarize(report: Option<&RepairReport>) -> bool {
    let Some(report) = report else {
        terminal::say(format_args!("{DATA_FILE} is missing or empty, so all events are lost"));
        return false;
    };
    let counts = [
        ("events", report.events),
        ("archived events", report.archived),
        ("tombstones", report.tombstones),
    ];
    for (name, RepairCount { kept, lost }) in counts {
        terminal::say(format_args!("{kept:>12} {name} kept"));
        if let Some(lost) = lost {
            terminal::say(format_args!("{lost:>12} {name} lost"));
        }
    }
    if report.events.lost.is_none() {
        terminal::say(
            "the store's metadata pages or its journal are damaged, so it is unknown how much was \
             lost, and recently deleted events may be back",
        );
    }
    if report.maybe_removed > 0 {
        terminal::say(format_args!(
            "{} of the kept events were found outside the log; they may include events that \
             `delete` or retention had removed",
            report.maybe_removed
        ));
    }
    if report.events.lost != Some(0) {
        terminal::say("a backup can fill the gap: `zeolite-relay restore BACKUP`");
    }
    report.maybe_removed == 0 && counts.iter().all(|(_, count)| count.lost == Some(0))
}
