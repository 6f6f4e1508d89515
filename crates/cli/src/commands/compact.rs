//! `compact`: copies the store without its free pages. The copy keeps the original's format version.

use anyhow::Context;
use zeolite_proto::Timestamp;
use zeolite_relay::config::Config;
use zeolite_relay::data_dir::advise;
use zeolite_store::{CopySource, FORMAT_VERSION, format_of};

use crate::args::OutArgs;
use crate::commands::backup::{READ_ERROR, copy};
use crate::commands::store::open_to_write;
use crate::commands::{Exit, disk, in_use};

const IN_USE_ADVICE: &str = "stop it first, or events written during the copy would be missing \
    from it; backup works while the relay is running";

/// The copy is meant to replace the store, so this requires exclusive access.
pub(crate) fn compact(args: &OutArgs, config: &Config) -> anyhow::Result<Exit> {
    // Check first: `open_to_write` would migrate an old store, or create one at a mistyped path.
    if format_of(&config.db).map_err(advise).context(READ_ERROR)? != Some(FORMAT_VERSION) {
        let source = CopySource::open_alone(&config.db).map_err(advise);
        let source = source.map_err(|error| in_use(error, IN_USE_ADVICE)).context(READ_ERROR)?;
        return copy(&args.out, config, "compact", |dir| source.compact(dir));
    }
    let (store, mut writer) = open_to_write(config, IN_USE_ADVICE)?;
    // Nothing has expired at time 0, so this only finishes removals and collects tombstones.
    // Tolerate a full disk: the copy is valid without this step, and is how users free up space.
    if let Err(error) = writer.expire(Timestamp(0)).and_then(|()| writer.flush())
        && !disk::is_full(&config.db)
    {
        return Err(error.into());
    }
    copy(&args.out, config, "compact", |dir| store.compact(dir))
}
