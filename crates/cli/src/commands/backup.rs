//! `backup` and `compact`: copies of the store.

use anyhow::Context;
use zeolite_mirror::RecordsCopy;

use super::store::{open_to_read, open_to_write};
use super::{Exit, terminal};
use crate::args::OutArgs;
use zeolite_relay::config::Config;
use zeolite_relay::data_dir::copy_files;

/// Copies the store as of this moment, while a relay may write to it.
pub(crate) fn backup(args: &OutArgs, config: &Config) -> anyhow::Result<Exit> {
    let records = read_records(config)?;
    let bytes = open_to_read(config)?.backup(&args.out).context("the backup failed")?;
    finish(args, config, records, bytes)
}

/// Copies the store without its free pages. The copy is meant to replace the store, so no program
/// may write to the store meanwhile.
pub(crate) fn compact(args: &OutArgs, config: &Config) -> anyhow::Result<Exit> {
    // Opening to write makes a store where there is none; a mistyped path shall not.
    drop(open_to_read(config)?);
    let instead = "stop it first, since what it stores meanwhile would miss in the copy; \
                   backup copies beside a running relay";
    let (store, _admitter, mut committer) = open_to_write(config, instead)?;
    committer.flush_all()?;
    let records = read_records(config)?;
    let bytes = store.compact(&args.out).context("compacting failed")?;
    finish(args, config, records, bytes)
}

fn read_records(config: &Config) -> anyhow::Result<RecordsCopy> {
    RecordsCopy::read(&config.db).context("cannot read the records of mirrors")
}

fn finish(
    args: &OutArgs,
    config: &Config,
    records: RecordsCopy,
    bytes: u64,
) -> anyhow::Result<Exit> {
    records.write(&args.out).context("cannot copy the records of mirrors")?;
    copy_files(&config.db, &args.out)?;
    terminal::say(format_args!("{bytes} bytes in {}", args.out.display()));
    Ok(Exit::Done)
}
