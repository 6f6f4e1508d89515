//! Warns about settings that are valid but have no effect, or not the intended one.

use std::sync::LazyLock;

use std::path::Path;

use zeolite_settings::{Setting, Table, Value, text};

use super::{Config, Resolved};

/// Pairs of a setting and the setting that it requires to have any effect. A trailing dot means the
/// whole table. In addition, each `_burst` setting requires its `_per_s`.
const PREREQUISITES: [(&str, &str); 15] = [
    ("policy.authors", "policy.authors_only"),
    ("policy.kinds_open", "policy.authors_only"),
    ("policy.stranger_bytes_max", "policy.authors_only"),
    ("policy.stranger_events_bytes_max", "policy.authors_only"),
    ("policy.follow_steps", "policy.follows_of"),
    ("policy.plugin_fail", "policy.plugin"),
    ("policy.plugin_answer_ms_max", "policy.plugin"),
    ("policy.plugin_pending_max", "policy.plugin"),
    ("store.archive_age_s_max", "store.archive"),
    ("clients.address_header", "clients.trusted_proxies"),
    ("cluster.nats_key_file", "cluster.nats"),
    ("cluster.stream_bytes_max", "cluster.nats"),
    ("invites.", "invites.enabled"),
    ("search.", "search.enabled"),
    ("negentropy.", "negentropy.enabled"),
];

pub(super) fn warnings(resolved: &Resolved) -> Vec<String> {
    let mut warnings = Vec::new();
    if resolved.config.invites.enabled && resolved.config.relay.pubkey.is_some() {
        warnings.push(format!(
            "{}: if relay.pubkey is set, Jumble and fevela find neither invitations nor members; \
             name the operator in relay.contact instead",
            resolved.source(&["relay.pubkey"])
        ));
    }
    if resolved.config.auth.make_public && resolved.config.auth.members_only {
        warnings.push(format!(
            "{}: the relay is for members only, but auth.make_public would let it become public \
             if auth.members_only were ever lost; remove auth.make_public",
            resolved.source(&["auth.make_public"])
        ));
    }
    let has_key = resolved.config.mirror.iter().any(|mirror| mirror.auth_key_file.is_some());
    if resolved.config.auth.make_public && !resolved.config.auth.members_only && has_key {
        warnings.push(format!(
            "{}: auth.make_public does not let mirrors publish what their keys can read; to republish \
             an upstream, replace it with auth.republish = true",
            resolved.source(&["auth.make_public"])
        ));
    }
    let policy = &resolved.config.policy;
    for (key, value) in &resolved.values {
        let Some(source) = resolved.sources.get(key) else { continue };
        let is_path = key == "db" || key.ends_with("_file");
        let is_below_tilde = |path: String| path.starts_with("~/") && Path::new(&path).exists();
        if is_path && text(value).is_some_and(is_below_tilde) {
            warnings.push(format!(
                "{source}: {key} is below a directory that is named ~; to use the home directory, \
                 stop the relay and move it there"
            ));
        }
        let admits_non_members = match key.as_str() {
            "policy.accept_mentions" => policy.accept_mentions,
            "policy.kinds_open" => !policy.kinds_open.is_empty() && !is_default(key, value),
            _ => false,
        };
        if admits_non_members && policy.stranger_events_bytes_max == Some(0) {
            warnings.push(format!(
                "{source}: {key} has no effect while policy.stranger_events_bytes_max is 0; raise \
                 that quota, or remove the setting"
            ));
        }
        let Some(needed) = prerequisite_of(key) else { continue };
        // A collector archives its people's replaced events even without `store.archive`.
        let is_used_by_people = needed == "store.archive"
            && resolved.config.mirror.iter().any(|mirror| !mirror.people.is_empty());
        if is_default(key, value) || is_on(resolved, &needed) || is_used_by_people {
            continue;
        }
        let consequence = match key.as_str() {
            "policy.authors" => "everybody may write; set policy.authors_only = true",
            "store.archive_age_s_max" => "nothing is archived, and it only empties an old archive",
            _ => "set that too, or remove this",
        };
        warnings.push(format!("{source}: {key} has no effect without {needed}: {consequence}"));
    }
    warnings
}

fn prerequisite_of(key: &str) -> Option<String> {
    if let Some(stem) = key.strip_suffix("_burst") {
        return Some(format!("{stem}_per_s"));
    }
    let (_, needed) = PREREQUISITES.iter().find(|(idle, needed)| {
        key == *idle || (idle.ends_with('.') && key.starts_with(idle) && key != *needed)
    })?;
    Some((*needed).to_owned())
}

/// Explicit defaults cause no warning, because the `config` command prints all of them.
fn is_default(key: &str, value: &Value) -> bool {
    defaults_with(key, value) == defaults_for(key)
}

/// Whether an `.enabled` setting is true, or any other setting differs from its default.
fn is_on(resolved: &Resolved, key: &str) -> bool {
    let Some(value) = resolved.values.get(key) else { return false };
    if key.ends_with(".enabled") {
        defaults_with(key, value) != defaults_with(key, &false.into())
    } else {
        !is_default(key, value)
    }
}

/// Returns the default config with one setting changed, to compare values regardless of spelling.
fn defaults_with(key: &str, value: &Value) -> Config {
    let mut config = defaults_for(key);
    if let Some(Setting { mut set, .. }) = config.settings("").into_iter().find(|it| it.key == key)
    {
        let _was_valid_at_the_load = set(value);
    }
    config
}

/// Returns the default config, without `search.kinds` unless that is `key`. Building and comparing
/// its 55,000 kinds for every setting would dominate the run time of a short command.
fn defaults_for(key: &str) -> Config {
    static WITHOUT_KINDS: LazyLock<Config> = LazyLock::new(|| {
        let mut config = Config::default();
        config.search.kinds.clear();
        config
    });
    if key == "search.kinds" { Config::default() } else { WITHOUT_KINDS.clone() }
}
