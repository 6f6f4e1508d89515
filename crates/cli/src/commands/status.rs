//! `status`: summarises the state of the relay or `zeolite-mirror` process that is using a store.

use std::time::Duration;

use indicatif::{HumanBytes, HumanCount, HumanDuration};
use serde_json::json;
use zeolite_relay::cli::backup_status;
use zeolite_relay::cli::control::{
    AccessSummary, Audience, CollectorSummary, MirrorSummary, PolicyRefusal, Problem, RelayStatus,
    RunningRelay, Severity, UpstreamSummary,
};
use zeolite_relay::cli::retention::{SizeUsage, history_s, load_problems};
use zeolite_relay::cli::service::MirrorProcess;
use zeolite_relay::config::Config;

use super::restore_lines::{restore_lines, time_left};
use super::store::open_to_read;
use super::{Exit, terminal};

/// Maximum number of upstreams to list per mirror. A collector may have thousands.
const UPSTREAM_LINES_MAX: usize = 20;

/// Maximum number of examples to show of follows whose events couldn't be fetched.
const FOLLOWS_SHOWN_MAX: usize = 5;

pub(crate) fn run(is_json: bool, config: &Config) -> anyhow::Result<Exit> {
    let store = open_to_read(config)?;
    let stats = store.stats()?;
    let relay = RunningRelay::find(&config.db)?.map(|relay| relay.status());
    let status = relay.as_ref().and_then(|status| status.as_ref().ok());
    let has_mirror = relay.is_none() && MirrorProcess::is_running(&config.db)?;
    let mirror = has_mirror.then(|| query_mirror(config));
    // Scripts rely on `fault` and the exit code to check that the relay is serving clients.
    let fault = match &relay {
        None => Some("no relay runs on this store".to_owned()),
        Some(Ok(status)) => status.fault.clone(),
        Some(Err(error)) => Some(format!("unknown; the relay is busy: {error:#}")),
    };
    let config_drift = status.and_then(|status| config_drift(status, config));
    let retention = config.rules().retention;
    let problems = match status {
        Some(status) => &status.problems,
        None if has_mirror => &backup_status::problems(&config.db),
        None => {
            let loads = load_problems(&config.db, retention.bytes_max);
            &[backup_status::problems(&config.db), loads].concat()
        }
    };
    let db = config.db.display().to_string();
    // Read errors are left for `check` and the relay's problems to explain.
    let history_s = history_s(&store, &retention).unwrap_or_default();
    let size_limit = match (status, &mirror) {
        (Some(status), _) => status.size_limit,
        (_, Some(MirrorProcess { size_limit: Some(usage), .. })) => Some(*usage),
        _ => SizeUsage::of(&store, &retention).unwrap_or_default(),
    };
    if is_json {
        terminal::print(json!({
            "running": relay.is_some(),
            "healthy": fault.is_none(),
            "fault": fault,
            "problems": problems,
            "config_differs": config_drift,
            "db": db,
            "events": stats.events,
            "file_bytes": stats.file_bytes,
            "limit_bytes": size_limit.map(|usage| usage.bytes_max),
            "limit_used_bytes": size_limit.map(|usage| usage.used_bytes),
            "history_s": history_s,
            "relay": status,
            "mirror": mirror,
        }))?;
    } else {
        let mut lines = Vec::new();
        match (status, &mirror) {
            (Some(status), _) => lines.extend(relay_lines(status)),
            (_, Some(mirror)) => lines.extend(mirror_process_lines(mirror)),
            _ if relay.is_some() => lines.push(("relay", "running".to_owned())),
            _ => lines.push(("relay", "not running".to_owned())),
        }
        if relay.is_some() {
            lines.push(("health", fault.clone().unwrap_or_else(|| health_summary(problems))));
        }
        lines.extend(status.into_iter().flat_map(|status| access_lines(&status.access)));
        lines.extend(config_drift.map(|text| ("config", text)));
        lines.push(("events", HumanCount(stats.events).to_string()));
        lines.push(("size", format!("{} in {db}", HumanBytes(stats.file_bytes))));
        lines.push(("limit", describe_limit(size_limit)));
        if let Some(seconds) = history_s {
            lines.push(("history", format!("reaches back {:.1} days", seconds as f64 / 86_400.0)));
        }
        lines.extend(status.iter().flat_map(|status| &status.mirrors).flat_map(mirror_lines));
        lines.extend(status.iter().flat_map(|status| &status.policy_refusals).map(refusal_line));
        lines.extend(problems.iter().flat_map(problem_lines));
        if let Some(mirror) = &mirror {
            lines.extend(mirror.mirrors.iter().flat_map(mirror_lines));
            lines.extend(mirror.policy_refusals.iter().map(refusal_line));
            lines.extend(mirror.problems.iter().flat_map(problem_lines));
        }
        for (name, text) in lines {
            terminal::print(format_args!("{name:<8} {text}"))?;
        }
    }
    Ok(if fault.is_none() { Exit::Done } else { Exit::Findings })
}

fn describe_limit(usage: Option<SizeUsage>) -> String {
    let Some(SizeUsage { bytes_max, used_bytes, .. }) = usage else { return "none".to_owned() };
    let percent = used_bytes * 100 / bytes_max.max(1);
    format!("{} of {} used ({percent}%)", HumanBytes(used_bytes), HumanBytes(bytes_max))
}

/// Queries the mirror's status. If it doesn't respond, returns a status with only `fault` set.
fn query_mirror(config: &Config) -> MirrorProcess {
    MirrorProcess::ask(&config.db).unwrap_or_else(|error| {
        let fault = Some(format!("unknown; the mirror is busy or stopping: {error:#}"));
        MirrorProcess { fault, ..MirrorProcess::default() }
    })
}

/// Describes how the configuration differs from the running relay's settings, if it does.
fn config_drift(status: &RelayStatus, config: &Config) -> Option<String> {
    if let Some(error) = &status.config_error {
        let error = error.replace("\n ", ":");
        return Some(format!(
            "the relay's file is not in force, and a restart would fail: {error}"
        ));
    }
    let keys = &status.unapplied_settings;
    if !keys.is_empty() {
        let needs_restart = keys.iter().any(|key| key == "listen" || key == "db");
        let step = if needs_restart { "restart the relay" } else { "run `reload`" };
        let keys = keys.join(", ");
        return Some(format!(
            "the file differs from what is in force; to apply it, {step}: {keys}"
        ));
    }
    check_restrictions(status, config).err().map(|error| error.to_string())
}

/// Fails if the running relay is less restrictive than `config`, which can happen if it was started
/// with a different configuration file or with none.
pub(super) fn check_restrictions(status: &RelayStatus, config: &Config) -> anyhow::Result<()> {
    let access = &status.access;
    for (key, is_set, audience, verb) in [
        ("auth.members_only", config.auth.members_only, access.read, "read"),
        ("policy.authors_only", config.policy.authors_only, access.write, "write"),
    ] {
        anyhow::ensure!(
            !is_set || audience == Audience::Members,
            "this configuration differs from what is in force: the relay runs without {key}, so \
             everybody can {verb}; restart it with this configuration"
        );
    }
    Ok(())
}

type Line = (&'static str, String);

fn relay_lines(status: &RelayStatus) -> Vec<Line> {
    let RelayStatus { version, process, url, clients, clients_max, .. } = status;
    let uptime = HumanDuration(Duration::from_secs(status.uptime_s));
    let mut lines = vec![
        ("relay", format!("running for {uptime}, version {version}, process {process}")),
        ("address", url.clone()),
    ];
    lines.extend(status.metrics_url.clone().map(|url| ("metrics", url)));
    lines.push(("clients", format!("{clients} of at most {clients_max}")));
    lines
}

fn mirror_process_lines(mirror: &MirrorProcess) -> [Line; 2] {
    let MirrorProcess { version, process, fault, problems, .. } = mirror;
    let mut running = "zeolite-mirror is running".to_owned();
    if !version.is_empty() {
        let uptime = HumanDuration(Duration::from_secs(mirror.uptime_s));
        running =
            format!("zeolite-mirror, running for {uptime}, version {version}, process {process}");
    }
    [("service", running), ("health", fault.clone().unwrap_or_else(|| health_summary(problems)))]
}

/// Returns "ok" or "degraded: ..." for a process that passes its health check.
fn health_summary(problems: &[Problem]) -> String {
    let errors = problems.iter().filter(|problem| problem.severity == Severity::Error);
    let mut conditions: Vec<_> = errors.map(|problem| problem.condition.as_str()).collect();
    conditions.dedup();
    if conditions.is_empty() {
        "ok".to_owned()
    } else {
        format!("degraded: {}", conditions.join(", "))
    }
}

fn problem_lines(problem: &Problem) -> [Line; 2] {
    let Problem { condition, severity, cause, remedy, .. } = problem;
    let label = if *severity == Severity::Error { "problem" } else { "warning" };
    [(label, format!("{cause} [{condition}]")), ("", remedy.clone())]
}

fn access_lines(access: &AccessSummary) -> Vec<Line> {
    let who = |audience| match audience {
        Audience::Members => "only members",
        Audience::LoggedIn => "everyone, after a login",
        Audience::Everyone => "everyone",
    };
    let mut lines =
        vec![("read", who(access.read).to_owned()), ("write", who(access.write).to_owned())];
    if access.write == Audience::Members {
        let invitations = match access.open_invitations {
            None => "invitations are off".to_owned(),
            Some(1) => "1 open invitation".to_owned(),
            Some(count) => format!("{count} open invitations"),
        };
        lines.push(("members", format!("{}; {invitations}", HumanCount(access.members as u64))));
    }
    lines
}

fn refusal_line(refusal: &PolicyRefusal) -> Line {
    let PolicyRefusal { mirror, events, last_id, .. } = refusal;
    let source = mirror.as_ref().map_or("clients".to_owned(), |name| format!("mirror {name}"));
    let reason = refusal.reason.replace(['\n', '\t'], " ");
    ("policy", format!("refused {events} of {source}: {reason} (the last: {last_id})"))
}

fn mirror_lines(mirror: &MirrorSummary) -> Vec<Line> {
    let MirrorSummary { name, state, stored, sent, refused_down, refused_up, .. } = mirror;
    let mut details = Vec::new();
    if refused_down + refused_up > 0 {
        details.push(format!(
            "rejected: {refused_down} when downloading, {refused_up} when uploading"
        ));
    }
    details.extend(mirror.last_trouble.iter().map(|why| format!("last trouble: {why}")));
    details.extend(mirror.missing.iter().map(|what| format!("missing: {what}")));
    details.extend(mirror.held_back.iter().cloned());
    for UpstreamSummary { url, reason, restore, .. } in &mirror.upstreams {
        if let Some(report) = restore {
            details.extend(restore_lines(url, report, reason.as_deref()));
        }
    }
    details.extend(mirror.notes.iter().map(|what| format!("note: {what}")));
    if let Some(collector) = &mirror.collector {
        details.extend(collector_totals(mirror, collector));
    }
    details.extend(upstream_outcomes(&mirror.upstreams));
    let left = time_left(mirror.seconds_left);
    let mut lines =
        vec![("mirror", format!("{name}, {state}; {stored} stored, {sent} sent{left}"))];
    // Details quote untrusted relays, so prevent line injection. `print` escapes other controls.
    lines.extend(details.iter().map(|text| ("", text.replace(['\n', '\t'], " "))));
    lines
}

fn collector_totals(mirror: &MirrorSummary, collector: &CollectorSummary) -> Vec<String> {
    let CollectorSummary { people, people_without_list, people_not_live, sockets, .. } = collector;
    let mut lines = Vec::new();
    if *people > 0 {
        lines.push(format!(
            "people: {people}; {people_without_list} without a usable relay list, \
             {people_not_live} not followed live"
        ));
    }
    if !collector.unread_follows.is_empty() {
        let unread = &collector.unread_follows;
        let named = unread[..unread.len().min(FOLLOWS_SHOWN_MAX)].join(", ");
        lines.push(format!("follows that cannot be read: {}, such as {named}", unread.len()));
    }
    let counts: Vec<_> =
        mirror.counts_by_state().map(|(state, count)| format!("{count} {state}")).collect();
    let mut relays = format!("relays: {}", counts.join(", "));
    if collector.upstreams_elsewhere > 0 {
        relays += &format!("; other nodes connect to {}", collector.upstreams_elsewhere);
    }
    if collector.urls_left_out > 0 {
        relays += &format!("; {} left out of lists", collector.urls_left_out);
    }
    lines.push(relays);
    let received = HumanBytes(collector.bytes_received);
    let sent = HumanBytes(collector.bytes_sent);
    lines.push(format!("sockets: {sockets}; {received} received, {sent} sent"));
    lines
}

/// Lists upstreams with problems first, and otherwise keeps the relay's order of importance.
fn upstream_outcomes(upstreams: &[UpstreamSummary]) -> Vec<String> {
    let mut ordered: Vec<_> = upstreams.iter().collect();
    ordered.sort_by_key(|upstream| upstream.reason.is_none());
    let mut lines = Vec::new();
    for UpstreamSummary { url, state, reason, .. } in ordered.into_iter().take(UPSTREAM_LINES_MAX) {
        lines.push(match reason {
            Some(reason) => format!("{state:<8} {url}: {reason}"),
            None => format!("{state:<8} {url}"),
        });
    }
    if upstreams.len() > UPSTREAM_LINES_MAX {
        let more = upstreams.len() - UPSTREAM_LINES_MAX;
        lines.push(format!("and {more} more; `status --json` and `admin listupstreams` have all"));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failing_upstreams_are_listed_first_and_cannot_inject_lines() {
        let mut upstreams = vec![json!({"url": "wss://good.example", "state": "live"}); 30];
        upstreams.push(json!({"url": "wss://bad.example", "state": "dead", "reason": "a\nhealth"}));
        let mirror = json!({
            "name": "people", "state": "", "stored": 0, "sent": 0, "missing": [],
            "refused_down": 0, "refused_up": 0, "held_back": [], "notes": [],
            "uploads_live_only": false,
            "collector": {"people": 2}, "upstreams": upstreams,
        });
        let lines = mirror_lines(&serde_json::from_value(mirror).expect("a summary"));
        assert_eq!(lines[2].1, "relays: 0 complete, 30 live, 0 behind, 0 refused, 1 dead");
        assert_eq!(lines[4].1, "dead     wss://bad.example: a health");
        assert_eq!(lines.len(), 4 + UPSTREAM_LINES_MAX + 1);
        assert!(lines[lines.len() - 1].1.starts_with("and 11 more"));
    }
}
