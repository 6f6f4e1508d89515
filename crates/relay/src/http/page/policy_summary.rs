//! Describes the relay's policy in plain sentences for the web UI, without listing its members.

use std::collections::BTreeSet;

use serde::Serialize;
use zeolite_policy::{Policy, Retention, RetentionRule};
use zeolite_proto::Kind;

use super::{format_duration, format_thousands, plural};
use crate::config::{Config, Fee, FeePurpose};
use crate::http::nip11::private_notice;

/// `init` sets an age limit of 100 years only to make profiles and lists evictable.
const UNLIMITED_AGE_S: u64 = 100 * 365 * 86_400;

#[derive(Serialize)]
pub(super) struct PolicySection {
    pub(super) title: &'static str,
    pub(super) lines: Vec<String>,
}

pub(super) fn describe(config: &Config, policy: &Policy) -> Vec<PolicySection> {
    let terms = [
        PolicySection { title: "Who may write", lines: describe_write_rules(config, policy) },
        PolicySection { title: "Who may read", lines: describe_read_rules(config) },
        PolicySection {
            title: "How long events are kept",
            lines: retention_rules(config, &policy.rules.retention),
        },
        PolicySection { title: "Fees", lines: config.fee.iter().map(describe_fee).collect() },
    ];
    terms.into_iter().filter(|term| !term.lines.is_empty()).collect()
}

fn describe_write_rules(config: &Config, Policy { rules, moderation, .. }: &Policy) -> Vec<String> {
    let join = |configured: &BTreeSet<Kind>, decided: &BTreeSet<u16>| -> BTreeSet<u16> {
        configured.iter().map(|kind| kind.0).chain(decided.iter().copied()).collect()
    };
    let denied = join(&rules.kinds_denied, &moderation.disallowed_kinds);
    let allowed = &join(&rules.kinds, &moderation.allowed_kinds) - &denied;
    let who = if rules.authors_only { "Members" } else { "Everyone" };
    let bits = rules.work_bits_min;
    applicable_lines([
        (true, &format!("{who}{}.", auth_suffix(config))),
        (!rules.follows_of.is_empty(), "You become a member when certain members follow you."),
        (rules.accept_mentions, "Everyone may send replies, reactions and zaps to members."),
        (!rules.kinds.is_empty(), &format!("Accepted: {}.", Kind::describe_all(&allowed))),
        (
            rules.kinds.is_empty() && !denied.is_empty(),
            &format!("Refused: {}.", Kind::describe_all(&denied)),
        ),
        (bits > 0, &format!("Events need {} of proof of work.", plural(bits.into(), "bit"))),
        (bits == 0 && rules.asks_for_work(), "Some kinds need proof of work."),
        (rules.plugin.is_some(), "The operator's filter may refuse events."),
    ])
}

fn describe_read_rules(config: &Config) -> Vec<String> {
    let is_private = config.auth.members_only;
    let private = &config.auth.private_kinds;
    let readers = match config.auth.privileged_pubkeys.is_empty() {
        true => "their authors and recipients",
        false => "their authors, their recipients, and keys that the operator has chosen",
    };
    applicable_lines([
        (!is_private, &format!("Everyone{}.", auth_suffix(config))),
        (is_private, &private_notice(config)),
        (private.is_empty(), "This includes encrypted messages."),
        (
            !private.is_empty(),
            &format!("Private events ({}): only {readers}.", Kind::describe_all(private)),
        ),
    ])
}

fn retention_rules(config: &Config, retention: &Retention) -> Vec<String> {
    // Without a later time limit to be exempt from, a rule matters only if it prevents eviction.
    let last_limit = retention.rules.iter().rposition(|rule| time_limit(rule).is_some());
    let matters = |(at, rule): &(usize, &RetentionRule)| {
        Some(*at) <= last_limit || (rule.age_s_max.is_none() && retention.bytes_max.is_some())
    };
    let rules = retention.rules.iter().enumerate().filter(matters);
    let rules: Vec<_> = rules.map(|(_, rule)| retention_rule(rule)).collect();
    let rest = match (rules.is_empty(), retention.bytes_max) {
        (true, None) => "No time limit.",
        (true, Some(_)) => "Until space runs out; the oldest are removed first.",
        (false, None) => "Others: no time limit.",
        (false, Some(_)) if last_limit.is_none() => {
            "Others: until space runs out; the oldest are removed first."
        }
        (false, Some(_)) => "If space runs out, the oldest events are removed early.",
    };
    let archived = retention.archive_age_s_max.map(|age| format!(" for {}", format_duration(age)));
    let archive = format!(
        "Deleted and replaced events stay in the operator's archive{}.",
        archived.unwrap_or_default()
    );
    let keep_s = config.live.ephemeral_keep_s;
    let ephemeral = format!("Ephemeral events: up to {}.", format_duration(keep_s));
    let others = applicable_lines([
        (true, rest),
        (
            config.policy.authors_only,
            "Events from non-members have limited space and are removed first.",
        ),
        (config.archives(&config.db), &archive),
        (keep_s > 0, &ephemeral),
    ]);
    [rules, others].concat()
}

fn time_limit(rule: &RetentionRule) -> Option<u64> {
    rule.age_s_max.filter(|age_s| *age_s < UNLIMITED_AGE_S)
}

fn retention_rule(rule: &RetentionRule) -> String {
    let is_for_some = !rule.authors.is_empty() || !rule.except_authors.is_empty();
    let which = applicable_lines([
        (!rule.kinds.is_empty(), &format!(" of {}", Kind::describe_all(&rule.kinds))),
        (rule.kinds.is_empty() && rule.age_s_max.is_some(), " other than profiles and lists"),
        (is_for_some, " by some authors"),
        (
            !rule.except_kinds.is_empty(),
            &format!(", except {}", Kind::describe_all(&rule.except_kinds)),
        ),
    ]);
    let time = time_limit(rule).map_or_else(|| "no time limit".to_owned(), format_duration);
    format!("Events{}: {time}.", which.concat())
}

fn describe_fee(fee: &Fee) -> String {
    let price = match &*fee.unit {
        "msats" if fee.amount.is_multiple_of(1000) => plural(fee.amount / 1000, "sat"),
        unit => format!("{} {unit}", format_thousands(fee.amount)),
    };
    match (fee.purpose, fee.period_s) {
        (_, Some(period_s)) => format!("{price} for {}.", format_duration(period_s)),
        (FeePurpose::Admission, _) => format!("{price} once."),
        _ if fee.kinds.is_empty() => format!("{price} for each event."),
        _ => format!("{price} for each event of {}.", Kind::describe_all(&fee.kinds)),
    }
}

/// Returns the strings whose condition is true.
fn applicable_lines<const N: usize>(lines: [(bool, &str); N]) -> Vec<String> {
    lines.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned()).collect()
}

fn auth_suffix(config: &Config) -> &'static str {
    if config.auth.needs_login() { ", after logging in" } else { "" }
}
