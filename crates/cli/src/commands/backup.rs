//! `backup` and `compact`: copies of the store. A copy has the format of the store, so the version that
//! wrote the store can open it.

use anyhow::Context;
use zeolite_proto::Timestamp;
use zeolite_store::{CopyError, CopySource, DATA_FILE, FORMAT_VERSION, format_of};

use super::store::open_to_write;
use super::{Exit, disk, in_use, terminal};
use crate::args::OutArgs;
use zeolite_relay::config::Config;
use zeolite_relay::data_dir::{FilesCopy, advise, remember_access_in_copy};

const UNREADABLE: &str = "cannot read the store";

const STOP_IT_FIRST: &str = "stop it first, or events written during the copy would be missing \
    from it; backup works while the relay is running";

/// Copies the store as of this moment, while a relay may write to it.
pub(crate) fn backup(args: &OutArgs, config: &Config) -> anyhow::Result<Exit> {
    let source = CopySource::open(&config.db).map_err(advise).context(UNREADABLE)?;
    copy(args, config, "the backup failed", || source.backup(&args.out))
}

/// Copies the store without its free pages. The copy is meant to replace the store, so no program
/// may write to the store meanwhile.
pub(crate) fn compact(args: &OutArgs, config: &Config) -> anyhow::Result<Exit> {
    const FAILED: &str = "compacting failed";
    // Opening to write would convert an older store, and make one at a mistyped path.
    if format_of(&config.db).map_err(advise).context(UNREADABLE)? != Some(FORMAT_VERSION) {
        let source = CopySource::open_alone(&config.db).map_err(advise);
        let source = source.map_err(|error| in_use(error, STOP_IT_FIRST)).context(UNREADABLE)?;
        return copy(args, config, FAILED, || source.compact(&args.out));
    }
    let (store, mut writer) = open_to_write(config, STOP_IT_FIRST)?;
    // Nothing has expired at time 0, so this only finishes removals and collects tombstones. The copy
    // is whole without these writes, and is the way off a full disk.
    if let Err(error) = writer.expire(Timestamp(0)).and_then(|()| writer.flush())
        && !disk::is_full(&config.db)
    {
        return Err(error.into());
    }
    copy(args, config, FAILED, || store.compact(&args.out))
}

/// `copy_events` returns the bytes that it wrote.
fn copy(
    args: &OutArgs,
    config: &Config,
    failed: &'static str,
    copy_events: impl FnOnce() -> Result<u64, CopyError>,
) -> anyhow::Result<Exit> {
    let files = FilesCopy::begin(&config.db)?;
    let explain = |error| disk::explain_full(error, &args.out);
    // The text of the error includes its source.
    let bytes = copy_events().map_err(anyhow::Error::msg).context(failed).map_err(explain)?;
    let discard = |error| {
        let error = explain(error);
        // Without its members and bans, the copy must not pass for a store.
        let _the_first_error_matters = std::fs::remove_file(args.out.join(DATA_FILE));
        error
    };
    let failures = files.finish(&args.out).map_err(discard)?;
    remember_access_in_copy(config, &args.out).map_err(discard)?;
    let failures: Vec<_> = failures.into_iter().map(explain).collect();
    terminal::say(format_args!("{bytes} bytes in {}", args.out.display()));
    for failure in &failures {
        terminal::complain(format_args!("{failure:#}; the copy has everything else"));
    }
    Ok(if failures.is_empty() { Exit::Done } else { Exit::Findings })
}
