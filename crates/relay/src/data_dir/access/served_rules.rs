//! Keeps a mirror from bypassing the allowlist or the size limit of a relay that is stopped.

use zeolite_mirror::Settings;

use super::Restrictions;
use crate::config::Config;
use crate::data_dir::EVICTION_FILE;

/// Fails if the store's relay last ran with a rule that these mirrors would not apply. The store must
/// not be open in this process.
pub fn check_served_rules(config: &Config, mirrors: &[Settings]) -> anyhow::Result<()> {
    let dir = &config.db;
    let Some(saved) = Restrictions::read_unopened(dir) else { return Ok(()) };
    let downloads = || mirrors.iter().filter(|mirror| mirror.dir.is_down());
    // Only a store that has had a size limit has an eviction journal.
    let had_size_limit = saved
        .served_size_limit
        .unwrap_or_else(|| saved.was_served() && dir.join(EVICTION_FILE).exists());
    let rule = if saved.served_authors_only
        && !config.policy.authors_only
        && downloads().any(|mirror| !mirror.all_authors)
    {
        "an allowlist (policy.authors_only)"
    } else if had_size_limit
        && config.store.events_bytes_max.is_none()
        && downloads().next().is_some()
    {
        "a size limit (store.events_bytes_max)"
    } else {
        return Ok(());
    };
    anyhow::bail!(
        "the relay of the store {} last ran with {rule}, which this command would ignore, so nothing \
         was done. Use `zeolitectl mirror`, pass the relay's configuration with --config, or start the \
         relay first",
        dir.display()
    )
}
