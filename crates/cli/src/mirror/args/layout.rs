//! How `zeolite-mirror --help` presents the flags: headings, order and value names.

use clap::Command;

/// Each heading with the ids of its flags, in the order in which they are shown.
const FLAG_GROUPS: [(&str, &[&str]); 10] = [
    ("Source and destination", &["from", "db", "into", "dir", "private"]),
    ("Running", &["once", "dry_run", "live_only", "full", "config", "set"]),
    ("Selecting events", &["filter", "filters", "since", "until", "vanish"]),
    (
        "Collecting people (outbox model, NIP-65)",
        &["people", "follows", "inboxes", "context", "blocked_relays", "allow_private"],
    ),
    ("Restoring people's events", &["restore", "restore_anyway"]),
    ("Authentication (NIP-42)", &["auth_key_file", "auth_at"]),
    ("Write policy", &["trust", "all_authors", "down_plugin", "up_plugin"]),
    ("Network", &["proxy", "ca", "timeout_s"]),
    ("Tuning", &["mode", "audit_s", "sockets_max", "memory_bytes_max"]),
    ("Output and monitoring", &["json", "verbose", "quiet", "listen", "name"]),
];

/// Puts every flag under its heading.
pub(super) fn group_flags(mut command: Command) -> Command {
    for (heading, ids) in FLAG_GROUPS {
        for (position, id) in ids.iter().enumerate() {
            command = command.mut_arg(id, |arg| arg.help_heading(heading).display_order(position));
        }
    }
    command
}

/// The placeholder for the value of a setting that is not a switch.
pub(super) fn value_name(setting: &str) -> &'static str {
    match setting {
        "people" => "PUBKEY",
        "inboxes" => "WHOSE",
        "blocked_relays" | "proxy" => "URL",
        "restore_anyway" => "CHECK",
        "name" => "NAME",
        "dir" => "DIRECTION",
        "filter" | "filters" => "JSON",
        "since" | "until" => "TIME",
        "mode" => "MODE",
        "audit_s" | "timeout_s" => "DURATION",
        "auth_key_file" => "FILE",
        "auth_at" => "SCOPE",
        "up_plugin" | "down_plugin" => "COMMAND",
        "sockets_max" => "N",
        "memory_bytes_max" => "SIZE",
        _ => "VALUE",
    }
}
