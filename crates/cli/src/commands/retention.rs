//! `retention`: applies the retention rules, or previews what they would remove.

use anyhow::Context;
use serde_json::json;
use tokio::runtime::Builder;
use zeolite_policy::Retention;
use zeolite_store::Removal;

use super::store::{self, open_to_read, open_to_write};
use super::{Exit, eviction_notice, terminal};
use crate::args::RetentionArgs;
use zeolite_relay::cli::clock::now;
use zeolite_relay::cli::retention::{Pass, Report};
use zeolite_relay::cli::watermark_file;
use zeolite_relay::config::Config;

pub(crate) fn run(args: &RetentionArgs, config: &Config) -> anyhow::Result<Exit> {
    let retention = &config.rules().retention;
    if retention.keeps_all() {
        terminal::print_error(
            "no retention is configured: add [[retention]] rules with age_s_max to the file \
             named by --config, or set store.events_bytes_max or store.archive_age_s_max",
        );
        return Ok(Exit::Usage);
    }
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.context("start the runtime")?;
    let stop = terminal::stop_on_signal(&runtime)?;
    let bar = terminal::progress_bar(None, "{spinner} {pos} events");
    // Advances the progress bar. Returns false if the user has interrupted the command.
    let mut done = |events: usize| {
        bar.inc(events as u64);
        !stop.is_cancelled()
    };
    let report = if args.dry_run {
        eviction_notice::preview(config, &open_to_read(config)?, |slice| done(slice.events()))?
    } else {
        remove(config, retention, &mut done)?
    };
    bar.finish_and_clear();
    let text = if args.json {
        to_json(&report, retention, args)
    } else {
        render(&report, retention, args)
    };
    terminal::print(text)?;
    Ok(if report.is_cut_short { Exit::Interrupted } else { Exit::Done })
}

fn remove(
    config: &Config,
    retention: &Retention,
    done: &mut dyn FnMut(usize) -> bool,
) -> anyhow::Result<Report> {
    let advice = "a running relay applies its retention rules by itself; --dry-run works while \
        it is running";
    store::ensure_exists(config)?;
    let (store, mut writer) = open_to_write(config, advice)?;
    let pass = Pass { store: &store, retention, now: now(), is_dry: false };
    // Commit each batch of removals before scanning for the next.
    let report = pass.run_for(config, &mut |slice| {
        let events = slice.events();
        writer.remove(Removal::Events(slice.removal_stack()))?;
        writer.remove(Removal::Archived(slice.archived))?;
        Ok(done(events))
    })?;
    writer.flush()?;
    if let (Some(bytes_max), Some(_)) = (retention.bytes_max, report.watermark) {
        let before = watermark_file::read(&config.db, Some(bytes_max));
        watermark_file::write(&config.db, bytes_max, before.max(report.watermark))?;
    }
    Ok(report)
}

/// Returns by how many bytes the store would still exceed its size target after evicting every
/// non-exempt event.
fn exempt_excess_bytes(report: &Report, retention: &Retention) -> u64 {
    let Some(exempt_bytes) = report.exempt_bytes else { return 0 };
    let too_old_bytes = report.rules.iter().map(|share| share.bytes).sum();
    let stored_bytes = report.stored_bytes.saturating_sub(too_old_bytes);
    let removable_bytes = stored_bytes.saturating_sub(exempt_bytes);
    retention.excess_bytes(stored_bytes).saturating_sub(removable_bytes)
}

fn render(report: &Report, retention: &Retention, args: &RetentionArgs) -> String {
    let total = report.total();
    let done = if args.dry_run { "would be removed" } else { "removed" };
    let mut lines = vec![format!("{:>12} events {done}, {} bytes", total.events, total.bytes)];
    for (at, (rule, share)) in retention.rules.iter().zip(&report.rules).enumerate() {
        let (events, bytes, number) = (share.events, share.bytes, at + 1);
        lines.push(format!("{events:>12} by rule {number} ({rule}), {bytes} bytes"));
    }
    if let Some(max) = retention.bytes_max {
        let (events, bytes) = (report.size.events, report.size.bytes);
        lines.push(format!("{events:>12} for store.events_bytes_max = {max}, {bytes} bytes"));
    }
    if let Some(age_s_max) = retention.archive_age_s_max {
        let (events, bytes) = (report.archive.events, report.archive.bytes);
        lines.push(format!(
            "{events:>12} of the archive for store.archive_age_s_max = {age_s_max}, {bytes} bytes"
        ));
    }
    let stored = report.stored_bytes;
    lines.push(format!("{stored:>12} bytes were taken by all stored events"));
    if let Some(exempt) = report.exempt_bytes {
        lines.push(format!("{exempt:>12} bytes of them by events that are kept whatever the size"));
    }
    let kept = exempt_excess_bytes(report, retention);
    if kept > 0 {
        lines.push(format!("{kept:>12} bytes are too much and stay: the rules keep them"));
    }
    if report.is_cut_short {
        lines.push(
            "interrupted: the work counted above is done; run the command again to finish".into(),
        );
    }
    lines.join("\n")
}

fn to_json(report: &Report, retention: &Retention, args: &RetentionArgs) -> String {
    let rules: Vec<_> = (report.rules.iter().zip(1..))
        .map(|(share, rule)| json!({"rule": rule, "events": share.events, "bytes": share.bytes}))
        .collect();
    json!({
        "dry_run": args.dry_run,
        "rules": rules,
        "size": {"events": report.size.events, "bytes": report.size.bytes},
        "archive": {"events": report.archive.events, "bytes": report.archive.bytes},
        "stored_bytes": report.stored_bytes,
        "exempt_bytes": report.exempt_bytes,
        "kept_excess_bytes": exempt_excess_bytes(report, retention),
        "interrupted": report.is_cut_short,
    })
    .to_string()
}
