//! Predicts what a relay would remove from a store, for the commands that add events to it.

use bytesize::ByteSize;
use indicatif::HumanCount;
use zeolite_relay::cli::clock::now;
use zeolite_relay::cli::retention::{Pass, Report, Slice, fitting_limit};
use zeolite_relay::config::Config;
use zeolite_store::Store;

/// Says what a relay with this configuration would remove from `store`, and how to keep it. `None`
/// if the size limit and the age limits keep every event. The store is not modified.
pub(super) fn over_limit(config: &Config, store: &Store) -> anyhow::Result<Option<String>> {
    let report = preview(config, store, |_| true)?;
    let mut lines = Vec::new();
    if let Some(bytes_max) = config.rules().retention.bytes_max
        && report.size.events > 0
    {
        lines.push(format!(
            "the store exceeds store.events_bytes_max ({}), so the relay will evict {} events \
             ({}). To keep them, set {} before you start it",
            ByteSize(bytes_max),
            HumanCount(report.size.events),
            ByteSize(report.size.bytes),
            fitting_limit(bytes_max + report.size.bytes),
        ));
    }
    let too_old: u64 = report.rules.iter().map(|share| share.events).sum();
    if too_old > 0 {
        lines.push(format!(
            "{} events are older than a [[retention]] rule allows, so the relay will remove them. \
             To keep them, raise the rule's age_s_max before you start it",
            HumanCount(too_old)
        ));
    }
    Ok((!lines.is_empty()).then(|| lines.join("\n")))
}

/// Runs a retention pass that removes nothing, and calls `each` with the events that it selects.
/// Stops early if that returns false.
pub(super) fn preview(
    config: &Config,
    store: &Store,
    mut each: impl FnMut(&Slice) -> bool,
) -> anyhow::Result<Report> {
    let retention = &config.rules().retention;
    let pass = Pass { store, retention, now: now(), is_dry: true };
    pass.run_for(config, &mut |slice| Ok(each(&slice)))
}
