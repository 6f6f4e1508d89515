//! Templates for the configuration file that `init` writes.

use toml::Value;

use super::deployment::Deployment;
use super::network_setup::{NetworkSetup, Transport};
use super::prompts::Answers;
use crate::args::RelayPurpose;

const PER_IP_LIMITS: &str = r#"# Rate limits per client IP.
connections_max = 100
events_per_s = 20
queries_per_s = 200
bytes_per_s = "1 MB"
sent_bytes_per_s = "5 MB"
"#;

const PER_CONNECTION_LIMITS: &str = r#"# All clients share one IP address, so these rate limits apply per connection.
connection_events_per_s = 20
connection_queries_per_s = 200
connection_bytes_per_s = "1 MB"
"#;

const HIDDEN_ACTIVITY: &str = r#"# Keep the web UI from showing visitors when you are online. This also hides its newest notes.
show_activity = false
"#;

const EVICTABLE_LISTS: &str = r#"
# Count other people's profiles and lists toward the size limit. They are evicted after their
# author's last event. Without this rule they are kept forever, and can fill the disk.
[[retention]]
kinds = [0, 3, "10000-19999"]
age_s_max = "100y"
"#;

pub(super) fn render(answers: &Answers, deployment: &Deployment) -> String {
    let owner = Value::from(answers.owner.to_npub());
    let store = store_section(answers.purpose, deployment, &owner);
    let (title, own_part) = match answers.purpose {
        RelayPurpose::Public => {
            ("A public relay: anyone can read and write.", store + EVICTABLE_LISTS)
        }
        RelayPurpose::Private => (
            "A private relay: only invited members can read and write.",
            private_section(&owner, &store),
        ),
        RelayPurpose::Personal => (
            "A personal relay: it collects your events from other relays, and only you can write.",
            personal_section(answers, &owner, &store),
        ),
    };
    let db = Value::from(deployment.db.to_string_lossy().as_ref());
    let listen = Value::from(answers.route.listen.to_string());
    let name = Value::from(answers.name.as_str());
    let url = Value::from(answers.route.address.url());
    let activity = if answers.purpose == RelayPurpose::Personal { HIDDEN_ACTIVITY } else { "" };
    let clients = clients_section(&answers.route);
    let metrics = metrics_section(deployment);
    format!(
        r#"# {title}
# `zeolite-relay config --example` explains every setting.
# After editing this file, apply your changes with the `reload` command.

# Data directory for events, members and the relay's key. The `backup` command copies it.
db = {db}
# IP address and port to listen on, for clients or for your reverse proxy.
listen = {listen}

[relay]
# Shown in Nostr apps and in the relay's web UI.
name = {name}
# description = "For those who grow their own food."
# How to contact you: an npub or an email address.
contact = {owner}
# The relay's public URL, used for authentication (NIP-42) and in invite links.
urls = [{url}]
{activity}
[admin]
# Administrators. They can ban and invite people, including from the admin UI.
pubkeys = [{owner}]

[clients]
{clients}
{metrics}{own_part}"#
    )
}

fn clients_section(route: &NetworkSetup) -> String {
    let limits = match route.transport {
        Transport::Anonymous => PER_CONNECTION_LIMITS,
        _ => PER_IP_LIMITS,
    };
    if route.trusted_proxies.is_empty() {
        return limits.to_owned();
    }
    let proxies = Value::from(route.trusted_proxies.clone());
    format!(
        "# Trust X-Forwarded-For from these reverse proxies. Without this, all clients behind a proxy
# count as one client IP.
trusted_proxies = {proxies}
{limits}"
    )
}

/// Renders `[metrics]` only to keep an address that the operator has chosen.
fn metrics_section(deployment: &Deployment) -> String {
    let Some(listen) = deployment.old.metrics.listen else { return String::new() };
    format!(
        r#"[metrics]
# Point Prometheus here. Keep this address private: the metrics show when private messages arrive.
listen = "{listen}"

"#
    )
}

/// Renders `[store]`. The size limit is enabled only for public relays, which anyone can fill.
fn store_section(purpose: RelayPurpose, deployment: &Deployment, owner: &Value) -> String {
    let comment_sign = if purpose == RelayPurpose::Public { "" } else { "# " };
    let size_limit = Value::from(deployment.size_limit.as_str());
    format!(
        r#"[store]
# Size limit: above it, the oldest events are evicted. If it is not set, all events are kept.
# This value leaves space on your disk for the search index and daily backups (docs/backup.md).
# If your backups go to another disk, you can raise it sixfold.
# Before you set or lower it on a running relay, preview the effect with `retention --dry-run`.
{comment_sign}events_bytes_max = {size_limit}

# Always keep your own events.
[[retention]]
authors = [{owner}]
"#
    )
}

fn private_section(owner: &Value, store: &str) -> String {
    format!(
        r#"[policy]
# Only members can write. The keys listed here are members without an invitation.
authors_only = true
authors = [{owner}]

[auth]
# Only members can read, after authenticating (NIP-42). Note that most apps also send each post
# to the author's other relays, and upload pictures unencrypted to a public server. Those copies
# are not private.
members_only = true

[invites]
# People join through an invite link. Create one with the `invite` command.
enabled = true
# Uncomment to let all members invite people, not just administrators. New members can read all
# earlier posts.
# by_members = true

[live]
# Hold ephemeral events for this many seconds, so that a phone that has switched apps still
# receives a remote signer's response.
ephemeral_keep_s = 120

{store}"#
    )
}

fn personal_section(answers: &Answers, owner: &Value, store: &str) -> String {
    let indexers = Value::from(Vec::from_iter(answers.indexer.iter().map(|indexer| indexer.url())));
    format!(
        r#"[policy]
# Only you can write. Other people cannot even send you direct messages here.
authors_only = true
authors = [{owner}]
# To receive messages, remove this line. To receive replies too, also set accept_mentions = true.
stranger_events_bytes_max = 0

[auth]
# Uncomment so that only you can read, after authenticating (NIP-42). Otherwise anyone can read
# the public events.
# members_only = true

{store}
[[mirror]]
# Where to fetch relay lists (NIP-65). Everything else comes from the relays in those lists.
urls = {indexers}
people = [{owner}]
follows = true
# Also fetch the notes that you and your follows reply to, repost or quote.
context = true
# Collect events that mention you, but not events that mention your follows.
inboxes = "people"
# Most relays serve your private messages only after authentication. To copy them, put your secret
# key in a file and uncomment these two lines. Posts on members-only relays are copied only if you
# also uncomment members_only above, because anyone could read them here otherwise.
# auth_key_file = "owner.key"
# auth_at = "people"
# Store collected events from any author, even though only you can write.
all_authors = true
"#
    )
}
