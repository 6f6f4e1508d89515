//! Checks whether the local store will keep what was imported into it.

use bytesize::ByteSize;
use indicatif::HumanCount;
use zeolite_relay::cli::control::{RelayStatus, RunningRelay};
use zeolite_relay::cli::data_dir::open_to_read;
use zeolite_relay::cli::retention::{Cause, Intake, SizeUsage, fitting_limit};
use zeolite_relay::config::Config;

use crate::commands::eviction_notice::preview;

const DAY_S: u64 = 86_400;

/// The state of the store before the import.
pub(super) struct SizeCheck {
    /// The command's configuration, with the running relay's size limit if that is lower, and with
    /// its retention rules if the command has none or the relay has not applied them.
    pub(super) config: Config,
    before: SizeUsage,
    last_seq: u64,
}

impl SizeCheck {
    pub(super) fn begin(config: &Config, status: Option<&RelayStatus>) -> Self {
        let in_force = status.and_then(|status| status.size_limit);
        let mut config = config.clone();
        let limits = in_force.map(|usage| usage.bytes_max as usize).into_iter();
        config.store.events_bytes_max = limits.chain(config.store.events_bytes_max).min();
        if let Some(status) = status
            && let Some(rules) = status.retention_rules()
            && (config.retention.is_empty()
                || status.unapplied_settings.iter().any(|key| key.starts_with("retention")))
        {
            config.retention = rules;
        }
        // A missing store is empty. The import itself reports why any other cannot be opened.
        let store = config.store.events_bytes_max.and_then(|_| open_to_read(&config).ok());
        let measure = || SizeUsage::of(store.as_ref()?, &config.rules().retention).ok()?;
        let before = in_force.or_else(measure).unwrap_or_default();
        Self { before, last_seq: store.map_or(0, |store| store.last_seq().0), config }
    }

    /// Returns one warning for each limit that the imported events exceed.
    pub(super) fn finish(
        &self,
        intake: &Intake,
        relay: Option<&RunningRelay>,
    ) -> anyhow::Result<Vec<String>> {
        let mut warnings = Vec::from_iter(self.size_warning(intake, relay)?);
        if intake.too_old_events > 0 {
            warnings.push(format!(
                "{} of these events will not be kept, because they are older than a [[retention]] \
                 rule allows. To keep them, raise its age_s_max to at least \"{}d\", reload the \
                 relay if it is running, and import again",
                HumanCount(intake.too_old_events),
                intake.too_old_age_s / DAY_S + 1,
            ));
        }
        Ok(warnings)
    }

    fn size_warning(
        &self,
        intake: &Intake,
        relay: Option<&RunningRelay>,
    ) -> anyhow::Result<Option<String>> {
        let Self { config, before, last_seq } = self;
        if intake.evictable_bytes == 0 {
            return Ok(None);
        }
        let store = open_to_read(config)?;
        let Some(measured) = SizeUsage::of(&store, &config.rules().retention)? else {
            return Ok(None);
        };
        let mut intake = *intake;
        let pending = preview(config, &store, |slice| {
            intake.is_next_to_evict |=
                slice.cause == Cause::Size && slice.seqs.iter().any(|seq| seq.0 > *last_seq);
            true
        })?;

        // Ask the relay last, since it counts whatever it has evicted during the preview.
        let status = relay.map(RunningRelay::status).transpose()?;
        let in_force = status.as_ref().and_then(|status| status.size_limit);
        let mut after = in_force.unwrap_or(measured);
        after.bytes_max = measured.bytes_max;
        after.watermark = after.watermark.max(pending.watermark.map(|watermark| watermark.0));
        if pending.rules.iter().any(|share| share.events > 0) {
            // Events that are too old are removed first, and make space.
            after.used_bytes = after.used_bytes.min(after.bytes_max + pending.size.bytes);
        }
        let Some(needed_bytes) = intake.needed_bytes(before, &after) else { return Ok(None) };

        if intake.left_out_events > 0 {
            let reload = if relay.is_some() { ", reload the relay" } else { "" };
            return Ok(Some(format!(
                "the import does not fit in store.events_bytes_max ({}), so {} events were left out \
                 to protect the history. To import them, set {}{reload}, and import again",
                ByteSize(after.bytes_max),
                HumanCount(intake.left_out_events),
                fitting_limit(needed_bytes),
            )));
        }
        let (effect, next_step) = match relay {
            Some(_) => ("is evicting", ", reload the relay, and import again"),
            None => ("will evict", " before you start the relay, and import again"),
        };
        Ok(Some(format!(
            "the import does not fit: the store needs {}, but store.events_bytes_max is {}, so the \
             relay {effect} events. To keep them, set {}{next_step}",
            ByteSize(needed_bytes),
            ByteSize(after.bytes_max),
            fitting_limit(needed_bytes),
        )))
    }
}
