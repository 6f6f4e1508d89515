//! `status`: a few lines on the relay of a store.

use std::time::Duration;

use indicatif::{HumanBytes, HumanCount, HumanDuration};
use serde_json::json;
use zeolite_relay::config::Config;
use zeolite_relay::service::control::{MirrorSummary, RelayStatus, RunningRelay};

use super::store::open_to_read;
use super::{Exit, terminal};

pub(crate) fn run(is_json: bool, config: &Config) -> anyhow::Result<Exit> {
    let stats = open_to_read(config)?.stats()?;
    let relay = RunningRelay::find(&config.db)?.map(|relay| relay.status());
    let status = relay.as_ref().and_then(|status| status.as_ref().ok());
    let fault = match &relay {
        None => Some("no relay runs on this store".to_owned()),
        Some(Ok(status)) => status.fault.clone(),
        Some(Err(error)) => {
            Some(format!("unknown; the relay is busy, or older than this program: {error:#}"))
        }
    };
    let db = config.db.display().to_string();
    if is_json {
        terminal::print(json!({
            "running": relay.is_some(),
            "healthy": fault.is_none(),
            "fault": fault,
            "db": db,
            "events": stats.events,
            "file_bytes": stats.file_bytes,
            "relay": status,
        }))?;
    } else {
        let mut lines = Vec::new();
        match status {
            Some(status) => lines.extend(relay_lines(status)),
            None if relay.is_some() => lines.push(("relay", "running".to_owned())),
            None => lines.push(("relay", "not running".to_owned())),
        }
        if relay.is_some() {
            lines.push(("health", fault.clone().unwrap_or_else(|| "ok".to_owned())));
        }
        lines.push(("events", HumanCount(stats.events).to_string()));
        lines.push(("size", format!("{} in {db}", HumanBytes(stats.file_bytes))));
        lines.extend(status.iter().flat_map(|status| &status.mirrors).flat_map(mirror_lines));
        for (name, text) in lines {
            terminal::print(format_args!("{name:<8} {text}"))?;
        }
    }
    Ok(if fault.is_none() { Exit::Done } else { Exit::Findings })
}

type Line = (&'static str, String);

fn relay_lines(status: &RelayStatus) -> [Line; 3] {
    let RelayStatus { version, process, url, clients, clients_max, .. } = status;
    let uptime = HumanDuration(Duration::from_secs(status.uptime_s));
    [
        ("relay", format!("running for {uptime}, version {version}, process {process}")),
        ("address", url.clone()),
        ("clients", format!("{clients} of at most {clients_max}")),
    ]
}

fn mirror_lines(mirror: &MirrorSummary) -> Vec<Line> {
    let MirrorSummary { name, state, stored, sent, .. } = mirror;
    let mut lines = vec![("mirror", format!("{name}, {state}; {stored} stored, {sent} sent"))];
    lines.extend(mirror.last_trouble.iter().map(|why| ("", format!("last trouble: {why}"))));
    lines.extend(mirror.missing.iter().map(|what| ("", format!("missing: {what}"))));
    lines
}
