//! Replaces the store with a new one, for `restore`, `repair --in-place` and `compact --in-place`.

use std::path::Path;

use anyhow::{Context, ensure};
use jiff::Timestamp;
use zeolite_relay::config::Config;
use zeolite_relay::data_dir::advise;
use zeolite_store::{DATA_FILE, Swap, check_store, finish_swap};

use super::{check, in_use, terminal};

pub(super) const IN_USE_ADVICE: &str = "stop the relay or mirror that uses the store first";

/// Locks the store, and prepares a directory to build its replacement in.
pub(super) fn begin(config: &Config) -> anyhow::Result<Swap> {
    Swap::begin(&config.db).map_err(|error| in_use(advise(error), IN_USE_ADVICE))
}

/// Fails unless the new store passes `check`.
pub(super) fn verify(swap: &Swap) -> anyhow::Result<()> {
    let staging = swap.staging_dir();
    let problem = check::first_problem(|watch| check_store(&staging, watch));
    match problem.context("cannot check the new store")? {
        Some(problem) => anyhow::bail!("the new store is corrupt: {problem}"),
        None => Ok(()),
    }
}

/// Swaps the new store in, and says where the old one is. The `obsolete` entries leave with it.
pub(super) fn commit(
    swap: Swap,
    command: &str,
    obsolete: &[&str],
    config: &Config,
) -> anyhow::Result<()> {
    let date = Timestamp::now().strftime("%Y-%m-%dT%H%M%S");
    let mut name = format!("before-{command}-{date}");
    for number in 2.. {
        if !config.db.join(&name).exists() {
            break;
        }
        name = format!("before-{command}-{date}-{number}");
    }
    let old = swap.commit(&name, obsolete).map_err(advise).with_context(|| {
        format!("cannot swap in the new store; nothing is lost, so run `{command}` again")
    })?;
    old.iter().for_each(|old| report_old_store(old));
    Ok(())
}

/// Finishes a swap that was killed, so that the command sees a whole store.
pub(crate) fn finish_interrupted(db: &Path) -> anyhow::Result<()> {
    let finished = finish_swap(db).map_err(advise);
    if let Some(old) = finished.context("cannot finish replacing the store")? {
        terminal::say("finished an interrupted `restore`, `repair` or `compact`");
        report_old_store(&old);
    }
    Ok(())
}

/// Fails if the data file has another program's tables, which a rebuilt store would lack.
pub(super) fn ensure_no_foreign_tables(config: &Config) -> anyhow::Result<()> {
    let note = super::store::foreign_tables_warning(config);
    ensure!(note.is_none(), "{}", note.unwrap_or_default());
    Ok(())
}

fn report_old_store(old: &Path) {
    let old = std::path::absolute(old).unwrap_or_else(|_| old.into());
    terminal::say(format_args!(
        "The old store is in {}. Once the relay works, free its disk space with:\n  rm -r {old:?}",
        old.display()
    ));
    if let Ok(target) = std::fs::read_link(old.join(DATA_FILE)) {
        terminal::warn(format_args!(
            "the old {DATA_FILE} was a link to {}, which is no longer used; the new one is a file",
            target.display()
        ));
    }
}
