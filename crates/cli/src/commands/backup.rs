//! `backup`. The copy keeps the original's format version, so the release that wrote the store can
//! still open it.

pub(super) mod catalog;
pub(super) mod label;
mod rotation;
mod space;
mod watchdog;

use std::path::Path;

use anyhow::{Context, bail};
use zeolite_relay::cli::data_dir::{FilesCopy, advise, remember_access_in_copy};
use zeolite_relay::cli::identity::{as_owner, at_named_path};
use zeolite_relay::cli::restore::check_members;
use zeolite_relay::config::Config;
use zeolite_store::{CopyError, CopySource, DATA_FILE, check_store};

use self::label::Label;
use super::output_dir::Destination;
use super::{Exit, check, disk, terminal};
use crate::args::BackupArgs;

pub(super) const READ_ERROR: &str = "cannot read the store";

/// Copies a consistent snapshot of the store. Safe while a relay is writing to it.
pub(crate) fn backup(args: &BackupArgs, config: &Config) -> anyhow::Result<Exit> {
    if let Some(keep) = args.keep {
        return rotation::run(&args.out, keep.get(), config);
    }
    let source = open_source(config)?;
    let label = Label::new(&source, config, false);
    let copied = write_copy(&args.out, config, "backup", Some(&label), |dir| {
        copy_snapshot(source, &config.db, dir)
    })?;
    Ok(copied.report(&args.out))
}

fn open_source(config: &Config) -> anyhow::Result<CopySource> {
    as_owner(|| CopySource::open(&config.db).map_err(advise)).context(READ_ERROR)
}

fn copy_snapshot(source: CopySource, db: &Path, dir: &Path) -> anyhow::Result<u64> {
    let disk = space::Disk::measure(db, dir)?;
    disk.check_headroom()?;
    let dir = dir.to_owned();
    watchdog::guard(db, &disk, move || source.backup(&dir).map_err(without_source))
}

/// Runs the same checks as `check`.
fn verify(dir: &Path) -> anyhow::Result<()> {
    match check::first_problem(|watch| check_store(dir, watch))? {
        Some(problem) => bail!("it is corrupt: {problem}"),
        None => Ok(()),
    }
}

/// Drops the error's source chain, because its message already includes the source.
pub(super) fn without_source(error: CopyError) -> anyhow::Error {
    anyhow::Error::msg(error)
}

/// Copies the data directory. `copy_events` writes the LMDB file and returns its size in bytes.
pub(super) fn copy(
    out: &Path,
    config: &Config,
    command: &str,
    copy_events: impl FnOnce(&Path) -> Result<u64, CopyError>,
) -> anyhow::Result<Exit> {
    let copy_events = |dir: &Path| copy_events(dir).map_err(without_source);
    Ok(write_copy(out, config, command, None, copy_events)?.report(out))
}

/// A finished copy.
struct Copied {
    bytes: u64,
    /// An error for each non-essential file that is missing from the copy.
    failures: Vec<anyhow::Error>,
    /// Why `restore` would refuse the copy.
    defect: Option<anyhow::Error>,
}

fn write_copy(
    out: &Path,
    config: &Config,
    command: &str,
    label: Option<&Label>,
    copy_events: impl FnOnce(&Path) -> anyhow::Result<u64>,
) -> anyhow::Result<Copied> {
    let explain = |error| disk::explain_full(error, out);
    let files = FilesCopy::begin(&config.db)?;
    let destination = Destination::create(command, out).map_err(explain)?;
    let copied = at_named_path(out, || copy_events(destination.staging_dir()));
    let bytes = copied.with_context(|| format!("{command} failed")).map_err(explain)?;
    let verified = at_named_path(out, || verify(destination.staging_dir()));
    let finished = destination.finish(|dir| {
        let failures = files.finish(dir)?;
        remember_access_in_copy(config, dir)?;
        if let Some(label) = label {
            label.write(dir, destination.staging_dir().join(DATA_FILE).metadata()?.len())?;
        }
        Ok(failures)
    });
    let failures = finished.map_err(explain)?;
    let db = config.db.display();
    let defect = match (verified, at_named_path(out, || check_members(out))) {
        (Err(error), _) => Some(anyhow::anyhow!("{:#}; run `check` on {db}", explain(error))),
        (_, Err(error)) => Some(anyhow::anyhow!("{error}; repair that in {db}")),
        _ => None,
    };
    Ok(Copied { bytes, failures: failures.into_iter().map(explain).collect(), defect })
}

impl Copied {
    fn report(&self, out: &Path) -> Exit {
        terminal::say(format_args!("{} bytes in {}", self.bytes, out.display()));
        for failure in &self.failures {
            terminal::print_error(format_args!("{failure:#}; the copy has everything else"));
        }
        if let Some(defect) = &self.defect {
            terminal::print_error(format_args!(
                "the copy is kept, but fails its check: {defect:#}"
            ));
        }
        if self.failures.is_empty() && self.defect.is_none() { Exit::Done } else { Exit::Findings }
    }
}
