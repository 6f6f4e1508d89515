//! `compact`: copies the store without its free pages. The copy keeps the original's format version.

use anyhow::Context;
use zeolite_proto::Timestamp;
use zeolite_relay::cli::data_dir::{FilesCopy, advise, remember_access_in_copy};
use zeolite_relay::cli::restore::check_members;
use zeolite_relay::config::Config;
use zeolite_store::{CopySource, FORMAT_VERSION, JOURNAL_FILE, format_of};

use super::backup::{READ_ERROR, copy, without_source};
use super::repair::data_file_bytes;
use super::store::{ensure_exists, open_to_write};
use super::{Exit, disk, in_place, in_use, terminal};
use crate::args::RebuildArgs;

const IN_USE_ADVICE: &str = "stop it first, or events written during the copy would be missing \
    from it; backup works while the relay is running";

/// The copy is meant to replace the store, so this requires exclusive access.
pub(crate) fn run(args: &RebuildArgs, config: &Config) -> anyhow::Result<Exit> {
    // Check first: `open_to_write` would migrate an old store, or create one at a mistyped path.
    if format_of(&config.db).map_err(advise).context(READ_ERROR)? == Some(FORMAT_VERSION) {
        finish_removals(config)?;
    }
    let Some(out) = &args.out else { return compact_in_place(config) };
    let source = CopySource::open_alone(&config.db).map_err(advise);
    let source = source.map_err(|error| in_use(error, IN_USE_ADVICE)).context(READ_ERROR)?;
    copy(out, config, "compact", |dir| source.compact(dir))
}

fn finish_removals(config: &Config) -> anyhow::Result<()> {
    let finish = || {
        let (_, mut writer) = open_to_write(config, IN_USE_ADVICE)?;
        // Nothing has expired at time 0, so this only finishes removals and collects tombstones.
        writer.expire(Timestamp(0))?;
        anyhow::Ok(writer.flush()?)
    };
    // Tolerate a full disk: the copy is valid without this step, and is how users free up space.
    // Even opening the store writes to it if the private kinds have changed.
    match finish() {
        Err(error) if !disk::is_full(&config.db) => Err(error),
        _ => Ok(()),
    }
}

fn compact_in_place(config: &Config) -> anyhow::Result<Exit> {
    ensure_exists(config)?;
    let swap = in_place::begin(config)?;
    let staging = swap.staging_dir();
    let build = || {
        let source = CopySource::open(&config.db).map_err(advise).context(READ_ERROR)?;
        let bytes = source.compact(&staging).map_err(without_source)?;
        FilesCopy::begin(&config.db)?.finish_own(&staging)?;
        remember_access_in_copy(config, &staging)?;
        in_place::verify(&swap).map(|()| bytes)
    };
    let bytes = build().map_err(|error| {
        disk::explain_full(error, &config.db).context("compact failed, and nothing was changed")
    })?;
    terminal::say(format_args!("compacted from {} to {bytes} bytes", data_file_bytes(config)));
    // The events and their `Seq` numbers are the same, so the search index stays valid.
    in_place::commit(swap, "compact", &["lock.mdb", JOURNAL_FILE], config)?;
    if let Err(error) = check_members(&config.db) {
        terminal::print_error(format_args!("{error}; repair that in {}", config.db.display()));
        return Ok(Exit::Findings);
    }
    Ok(Exit::Done)
}
