//! Loads the `--seed` files into a temporary relay's store before it starts serving.

use std::path::PathBuf;

use anyhow::{Context, bail};
use tokio_util::sync::CancellationToken;
use zeolite_relay::config::Config;

use crate::args::ImportArgs;
use crate::commands::{Exit, import};

const PRIVATE_FILE_ADVICE: &str = "copy it to another name, and give that to --seed";

/// Fails if any file is unreadable or any event is rejected. Returns early if `stop` is cancelled.
pub(super) fn fill(
    files: &[PathBuf],
    config: &Config,
    stop: &CancellationToken,
) -> anyhow::Result<()> {
    if files.is_empty() {
        return Ok(());
    }
    let args = ImportArgs {
        files: files.to_vec(),
        strict: true,
        protected: true,
        ..ImportArgs::default()
    };
    let mut config = config.clone();
    config.limits.created_at_past_s_max = None;
    config.limits.created_at_future_s_max = None;
    // Retention is for the relay to apply, and is no reason not to start it.
    config.store.events_bytes_max = None;
    config.retention.clear();
    let exit = import::run_until(&args, &config, PRIVATE_FILE_ADVICE, |_| Ok(stop.clone()))
        .context("the relay did not start; --seed needs a readable file of events")?;
    match exit {
        Exit::Done => {}
        Exit::Interrupted => return Ok(()),
        Exit::Findings | Exit::Usage => bail!(
            "the relay did not start, because some --seed events were refused for the reasons \
             above; fix and re-sign them, or remove them"
        ),
    }
    #[cfg(feature = "search")]
    if config.search.enabled {
        index_for_search(&config, stop).context("cannot write the search index for --seed")?;
    }
    Ok(())
}

/// Builds the search index up front. With background indexing, early searches would miss events.
#[cfg(feature = "search")]
fn index_for_search(config: &Config, stop: &CancellationToken) -> anyhow::Result<()> {
    use std::sync::Arc;
    use std::time::Duration;

    use zeolite_relay::cli::clock::now;
    use zeolite_relay::cli::data_dir;
    use zeolite_search::{IndexOpener, SearchKinds};

    let (store, ..) = data_dir::open(&config.db, data_dir::store_options(config))?;
    let kinds = SearchKinds::new(config.search.kinds.iter().copied(), config.private_kinds());
    let time_max = Duration::from_millis(config.search.time_ms_max);
    let opener = IndexOpener::new(zeolite_relay::cli::system::default_pool_size());
    let (_, mut indexer) = opener.open(&store, Arc::new(kinds), time_max);
    let mut has_more = true;
    while has_more && !stop.is_cancelled() {
        has_more = indexer.step(now())?;
    }
    Ok(())
}
